//! A member or a seed is gone for good, and no operator tells the cluster.

use std::net::UdpSocket;
use std::time::Duration;

use super::{QUORUM, REMOVAL_LIMIT, check, tombstones, wait_no_tombstones};
use crate::slots::settled_cluster;
use crate::support::{Node, PATIENCE, Reply, Spec, TempDir, local};

/// The shortest time that a node accepts.
const ACCEPT_LOSS_AFTER: Duration = Duration::from_secs(120);
/// Three times as many as may be active together.
const INVALIDATIONS: usize = 50;

/// Returns a cluster of three in which `c` was killed and `d` has taken its place.
fn with_replaced_member() -> Vec<Node> {
    let settings = |spec: Spec| {
        spec.with("--accept-loss-after", &format!("{}s", ACCEPT_LOSS_AFTER.as_secs()))
            .with("--rebalance-after", "2s")
    };
    let mut nodes = settled_cluster(&TempDir::new(), 3, settings);
    nodes.pop().unwrap().kill();
    let spec = settings(Spec::keyed(&nodes[0].spec.dir, "d")).seed(nodes[0].spec.peer());
    nodes.push(spec.serve());
    nodes[2].wait_member(2 * PATIENCE);
    crate::slots::wait_settled(&nodes);
    nodes
}

/// Leaves tombstones on every node.
fn delete_keys(nodes: &[Node]) {
    let steps = (0..100).flat_map(|key| {
        [(format!("SET key:{key} x"), Reply::ok()), (format!("DEL key:{key}"), Reply::Number(1))]
    });
    check(&mut nodes[0].client_with("RUMOUR.CONSISTENCY READ ALL WRITE ALL"), steps);
    assert!(tombstones(nodes).iter().any(|count| *count > 0));
}

/// Invalidates many patterns through all nodes. One may have to wait until earlier ones have retired.
fn invalidate_patterns(nodes: &[Node]) {
    let mut clients = Vec::from_iter(nodes.iter().map(|node| node.client_with(QUORUM)));
    for number in 0..INVALIDATIONS {
        let client = &mut clients[number % nodes.len()];
        assert_eq!(client.say(&format!("MSET page:a:{number} x kept:{number} x")), Reply::ok());
        client.wait_reply(&format!("RUMOUR.INVALIDATE PATTERN page:*:{number}"), &Reply::ok());
    }
    for client in &mut clients {
        let reads = (0..INVALIDATIONS).flat_map(|number| {
            [(format!("GET page:a:{number}"), Reply::Nil), (format!("GET kept:{number}"), Reply::bulk("x"))]
        });
        check(client, reads);
    }
}

#[test]
#[ignore = "takes two and a half minutes"]
fn release_only_replaced_member_blocks_neither_invalidations_nor_removal() {
    let nodes = with_replaced_member();
    delete_keys(&nodes);
    invalidate_patterns(&nodes);
    wait_no_tombstones(&nodes, ACCEPT_LOSS_AFTER + REMOVAL_LIMIT);
    invalidate_patterns(&nodes);
}

#[test]
#[ignore = "takes half a minute"]
fn release_only_missing_seed_blocks_neither_removal_nor_invalidations() {
    let silent = UdpSocket::bind(local(0)).unwrap();
    let port = silent.local_addr().unwrap().port();
    // A node founds a cluster by itself only if it has no seeds.
    let nodes =
        settled_cluster(&TempDir::new(), 3, |spec| if spec.name == "a" { spec } else { spec.seed(port) });
    delete_keys(&nodes);
    wait_no_tombstones(&nodes, REMOVAL_LIMIT);
    invalidate_patterns(&nodes);
}
