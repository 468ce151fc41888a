//! Tests what a web service uses: typed caches, loading errors, lists, messages, rate limits, layers and sessions.

#![allow(clippy::unwrap_used, reason = "a test may fail anywhere")]

mod caching;
mod layers;
mod lists;
mod pubsub;
mod typed;

use std::time::Duration;

use rumour::placement::Replicas;
use rumour::{ClusterKey, Node, NodeBuilder};
use tokio::time::{sleep, timeout};

const PATIENCE: Duration = Duration::from_secs(60);

/// Starts nodes with loading enabled, and waits until they have caught up.
async fn cluster(nodes: usize, owners: u16, settings: impl Fn(NodeBuilder) -> NodeBuilder) -> Vec<Node> {
    let (key, mut all) = (ClusterKey::generate().unwrap(), Vec::<Node>::new());
    for number in 0..nodes {
        let node = NodeBuilder::local().name(format!("n{number}")).cluster_key(key.clone());
        let node = settings(node).replicas(Replicas::Count(owners.try_into().unwrap()));
        let seeds = all.first().map(|first| first.addr().to_string());
        all.push(seeds.into_iter().fold(node, NodeBuilder::seed).start().await.unwrap());
    }
    let is_settled = |node: &Node| {
        node.configuration().is_some_and(|known| known.members().len() == nodes)
            && node.engine().check_caught_up().is_ok()
            && !node.status().slots.moving
    };
    eventually(async || all.iter().all(is_settled)).await;
    all
}

async fn eventually(holds: impl AsyncFn() -> bool) {
    let wait = async {
        while !holds().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, wait).await.unwrap();
}
