//! Tests that each name belongs to at most one running node.

use std::time::Duration;

use crate::support::{PATIENCE, Spec, TempDir, cluster, local, write_keys, written};

/// Starts a second node named `b`, and checks that it is refused and that the running `b` is unaffected.
fn is_refused(seed: usize) {
    let mut nodes = cluster(&TempDir::new(), 2);
    let incarnation = nodes[0].incarnation_of("b");
    let line = Spec::keyed(&nodes[1].spec.dir, "b").seed(nodes[seed].spec.peer()).fails(1);
    let holder = local(nodes[1].spec.peer()).to_string();
    assert!(line.contains("the name b is taken by a running node at ") && line.contains(&holder), "{line}");
    // Sleep longer than the running node waits before it checks whether the duplicate has gone.
    std::thread::sleep(Duration::from_secs(4));
    assert!(nodes[1].is_running());
    for node in &nodes {
        assert_eq!(node.members().expect("it answers"), ["a healthy", "b healthy"]);
        assert_eq!(node.incarnation_of("b"), incarnation);
    }
    assert!(nodes[seed].refused("name_taken") >= 1);
    write_keys(nodes[1].addr(), 0..100, "afterwards");
    nodes[0].wait_contents(&written(0..100, "afterwards"), PATIENCE);
}

#[test]
fn duplicate_name_is_refused_by_its_holder() {
    is_refused(1);
}

#[test]
fn duplicate_name_is_refused_by_a_peer_that_probes_the_holder() {
    is_refused(0);
}

/// Two separate clusters each have a node `a`. A new node with seeds in both clusters connects them.
#[test]
fn later_of_two_running_nodes_with_one_name_stops() {
    let dir = TempDir::new();
    // Each pair founds its own cluster. The younger cluster yields when they meet.
    let pair = |second: &str| {
        let first = Spec::keyed(&dir, "a").with("--bootstrap-expect", "2");
        let second = Spec::keyed(&dir, second).with("--bootstrap-expect", "2").seed(first.peer());
        let first = first.seed(second.peer()).start();
        let nodes = [first, second.start()];
        nodes.iter().for_each(|node| node.wait_member(PATIENCE));
        nodes
    };
    let mut elders = pair("b");
    let [mut later, friend] = pair("y");
    let bridge = Spec::keyed(&dir, "z").seed(elders[1].spec.peer()).seed(friend.spec.peer()).serve();
    assert_eq!(later.wait_end(PATIENCE).code(), Some(1));
    for node in [&elders[0], &elders[1], &friend, &bridge] {
        node.wait_members(&["a healthy", "b healthy", "y healthy", "z healthy"], PATIENCE);
        assert_eq!(node.incarnation_of("a"), elders[0].incarnation_of("a"));
    }
    assert!(elders[0].is_running());
}
