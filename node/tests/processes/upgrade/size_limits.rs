//! Size limits above the defaults, beside a node of the previous release.

use super::{quorum_client, start_released, wait_settled};
use crate::support::{Node, Reply, Spec, TempDir, eventually};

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
