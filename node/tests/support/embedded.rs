//! Nodes and clusters inside this process.

use std::time::Duration;

use rumour::{ClusterKey, Node, NodeBuilder};

use super::PATIENCE;

/// Returns the builder of a node that founds its own cluster on loopback.
pub(crate) fn single() -> NodeBuilder {
    member(Node::builder(), "a", &new_key(), None)
}

pub(crate) fn new_key() -> ClusterKey {
    ClusterKey::generate().expect("the system has random numbers")
}

/// Makes `node` a member of the cluster that has this key. Without seeds, it founds the cluster.
pub(crate) fn member<'a>(
    node: NodeBuilder,
    name: &str,
    key: &ClusterKey,
    seeds: impl IntoIterator<Item = &'a Node>,
) -> NodeBuilder {
    let node = node.name(name).cluster_key(key.clone()).listen("127.0.0.1:0");
    seeds.into_iter().fold(node, |node, seed| node.seed(seed.addr().to_string()))
}

/// Returns whether the node knows `members` members, has caught up, and has no slots moving.
pub(crate) fn is_settled(node: &Node, members: usize) -> bool {
    node.configuration().is_some_and(|known| known.members().len() == members)
        && node.engine().check_caught_up().is_ok()
        && !node.status().slots.moving
}

/// Starts nodes named `n0`, `n1` and so on, and waits until they have settled.
pub(crate) async fn cluster(count: usize, settings: impl Fn() -> NodeBuilder) -> Vec<Node> {
    let (key, mut nodes) = (new_key(), Vec::new());
    for number in 0..count {
        let node = member(settings(), &format!("n{number}"), &key, nodes.first());
        // The box keeps the futures of callers within the compiler's depth limit.
        nodes.push(Box::pin(node.start()).await.expect("a node starts"));
    }
    eventually(async || nodes.iter().all(|node| is_settled(node, count))).await;
    nodes
}

/// Polls until `holds` returns true, without blocking the runtime. Panics after [`PATIENCE`].
pub(crate) async fn eventually(holds: impl AsyncFn() -> bool) {
    let wait = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(PATIENCE, wait).await.expect("the condition holds in time");
}
