//! Tests of entries that exceed the maximum frame size.

use std::time::Duration;

use crate::support::{Node, Reply, Spec, TempDir, cluster, eventually, wait_value};

const FIELDS: u8 = 6;
const FIELD_BYTES: usize = 5 * 1024 * 1024;

/// Writes a hash that is larger than a frame.
fn fill(node: &Node, key: &str) {
    let mut client = node.client();
    for field in 0..FIELDS {
        let value = vec![field; FIELD_BYTES];
        assert_eq!(client.call(&[b"HSET", key.as_bytes(), &[field], &value]), Reply::Number(1));
    }
}

/// Waits until the node has the key, and checks every byte.
#[track_caller]
fn wait_filled(node: &Node, key: &str) {
    let mut client = node.client();
    client.wait_reply(&format!("HLEN {key}"), &Reply::Number(FIELDS.into()));
    for field in 0..FIELDS {
        assert!(
            client.call(&[b"HGET", key.as_bytes(), &[field]]) == Reply::Bulk(vec![field; FIELD_BYTES]),
            "{field}"
        );
    }
}

fn parts_received(node: &Node) -> u64 {
    node.try_status().ok().and_then(|status| status["replication"]["parts_received"].as_u64()).unwrap_or(0)
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_oversized_entry_reaches_live_joining_and_restarted_nodes() {
    let dir = TempDir::new();
    let nodes = cluster(&dir, 2);
    fill(&nodes[0], "live");
    wait_filled(&nodes[1], "live");
    assert!(parts_received(&nodes[1]) > 0);

    let spec = Spec::keyed(&dir, "c").seed(nodes[0].spec.peer());
    let mut late = spec.start();
    eventually("a part is there", || parts_received(&late) > 0);
    late.kill();
    let late = spec.serve();
    // Until the node has the whole entry, it reads from the nodes that do.
    let fields = late.client().call(&[b"HLEN", b"live"]);
    assert_eq!(fields, Reply::Number(i64::from(FIELDS)));
    wait_filled(&late, "live");
    let pieces = u64::from(FIELDS) * FIELD_BYTES as u64 / (256 * 1024);
    wait_value("all but the last came as parts", || parts_received(&late), |parts| parts + 1 >= pieces);
    let handed: u64 = nodes.iter().filter_map(|node| node.status()["sync"]["entries_handed"].as_u64()).sum();
    assert!(handed > 0, "sync brought it itself");

    fill(&late, "later");
    for node in &nodes {
        wait_filled(node, "later");
    }
    // The nodes are now in sync, so anti-entropy must not resend anything.
    let sent = parts_received(&nodes[0]) + parts_received(&nodes[1]);
    std::thread::sleep(Duration::from_secs(13));
    assert_eq!(parts_received(&nodes[0]) + parts_received(&nodes[1]), sent);
}
