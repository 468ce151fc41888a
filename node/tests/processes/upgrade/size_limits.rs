//! Size limits above the defaults, beside a node of the previous release.

use std::time::Duration;

use super::{quorum_client, start_released, wait_settled};
use crate::support::{Node, PATIENCE, Reply, Spec, TempDir, cluster_with, eventually};

/// More than the default limit of a value.
const VALUE_BYTES: usize = 9 << 20;

fn with_higher_limit(spec: Spec) -> Spec {
    spec.with("--max-value-size", "64mib")
}

fn write_large_value(node: &Node, key: &str) {
    let value = vec![7; VALUE_BYTES];
    eventually("the limit applies", || node.client().call(&[b"SET", key.as_bytes(), &value]) == Reply::ok());
}

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_higher_limit_applies_at_both_versions() {
    let dir = TempDir::new();
    let first = with_higher_limit(Spec::keyed(&dir, "a"));
    let second = with_higher_limit(Spec::keyed(&dir, "b")).seed(first.peer());
    let nodes = [start_released(&first), second.start()];
    wait_settled(&nodes);
    for (writer, reader) in [(&nodes[0], &nodes[1]), (&nodes[1], &nodes[0])] {
        let key = &writer.spec.name;
        write_large_value(writer, key);
        let length = Reply::Number(VALUE_BYTES as i64);
        quorum_client(reader.spec.redis()).wait_reply(&format!("STRLEN {key}"), &length);
    }
}

/// A node of 0.5.0 keeps the default limits until it knows the wire version of every member.
#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_previous_release_learns_the_version_of_a_member_that_it_never_reached() {
    let dir = TempDir::new();
    let mut nodes = cluster_with(&dir, 3, with_higher_limit);
    wait_settled(&nodes);
    // The window keeps the node a member while it is down.
    assert!(nodes[2].run(&["maintenance", "15m"]).status.success());
    nodes[2].kill();

    let joiner = start_released(&with_higher_limit(Spec::keyed(&dir, "d")).seed(nodes[0].spec.peer()));
    joiner.wait_ready(PATIENCE);
    // A few rounds of removal pass, in which the node notices the absent member.
    std::thread::sleep(Duration::from_secs(1));
    write_large_value(&joiner, "large");
    let members = &joiner.status()["configuration"]["members"];
    assert!(members.as_array().is_some_and(|members| members.contains(&"c".into())), "{members}");
}
