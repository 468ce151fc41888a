//! Tests that a stopping node notifies its peers and hands over its pending writes.

use crate::support::{
    Contents, PATIENCE, Reply, Spec, TempDir, cluster, cluster_with, free_ports, wait_all_list, wait_for,
    write_keys, written,
};

#[test]
fn stopped_node_is_unlisted_and_its_last_writes_survive() {
    let mut nodes = cluster(&TempDir::new(), 3);
    write_keys(nodes[2].addr(), 0..5_000, "last words");
    assert_eq!(nodes[2].terminate(), Some(0));
    for node in &nodes[..2] {
        node.wait_members(&["a healthy", "b healthy"], PATIENCE);
        node.wait_contents(&written(0..5_000, "last words"), PATIENCE);
    }
    // The node can rejoin under the same name without any waiting period.
    nodes[2] = nodes[2].spec.serve();
    wait_all_list(&nodes, &["a healthy", "b healthy", "c healthy"]);
    nodes[2].wait_contents(&written(0..5_000, "last words"), PATIENCE);
}

#[test]
fn pending_writes_reach_a_slow_peer_before_the_node_stops() {
    let mut nodes = cluster(&TempDir::new(), 2);
    nodes[0].signal("STOP");
    // Write more data than the socket buffers between the nodes can hold.
    let value = vec![b'x'; 100_000];
    let mut expected = Contents::new();
    let mut door = nodes[1].client();
    for number in 0..400 {
        let key = format!("key:{number}").into_bytes();
        assert_eq!(door.call(&[b"SET", &key, &value]), Reply::ok());
        expected.insert(key, value.clone());
    }
    nodes[1].signal("TERM");
    nodes[1].wait_log("a second signal stops at once");
    nodes[0].signal("CONT");
    assert_eq!(nodes[1].wait_end(PATIENCE).code(), Some(0));
    nodes[0].wait_contents(&expected, PATIENCE);
}

#[test]
fn unacknowledged_writes_are_reported_at_stop() {
    let mut nodes = cluster_with(&TempDir::new(), 2, |spec| spec.with("--handover-timeout", "1s"));
    nodes[0].signal("STOP");
    write_keys(nodes[1].addr(), 0..1_000, "alone");
    assert_eq!(nodes[1].terminate(), Some(1));
    let log = nodes[1].log();
    let last = log.lines().last().unwrap_or_default();
    assert!(last.contains("1000 keys that no peer had acknowledged"), "{last}");
    assert!(!log.contains('\x1b'), "a file has no colours");
}

#[test]
fn a_node_leaves_in_time_although_a_peer_has_just_died() {
    let mut nodes = cluster_with(&TempDir::new(), 3, |spec| spec.with("--handover-timeout", "2s"));
    nodes[1].kill();
    write_keys(nodes[2].addr(), 0..1_000, "x");
    nodes[0].wait_contents(&written(0..1_000, "x"), PATIENCE);
    assert_eq!(nodes[2].terminate(), Some(0), "a living peer has everything");
}

#[test]
fn a_node_stops_while_it_still_looks_for_its_seeds() {
    let mut node = Spec::keyed(&TempDir::new(), "a").seed(free_ports(1)).start();
    wait_for("its admin door is open", PATIENCE, || node.try_status());
    node.signal("INT");
    assert_eq!(node.wait_end(PATIENCE).code(), Some(0));
}
