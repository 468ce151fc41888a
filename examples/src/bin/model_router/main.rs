//! The cache of a service that sends requests to one of several language models: `cargo run --release --example model_router`.
//!
//! Three nodes of the service run in this process and share their cached results. Under load, one model
//! becomes more expensive, and then a node crashes. The program prints a report at the end.

mod catalog;
mod report;
mod router;

use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumour::{Cache, ClusterKey, NamespaceSettings, Node, NodeBuilder};
use tokio::task::{JoinSet, yield_now};
use tokio::time::Instant;

use catalog::{Catalog, TASKS};
use report::{Phase, Report};
use router::Router;

/// Routes requests for a while and prints a report.
#[derive(Parser)]
struct Args {
    /// Length of each of the three phases, in seconds.
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Number of concurrent requests per node.
    #[arg(long, default_value_t = 16)]
    clients: u64,
    /// Number of distinct users.
    #[arg(long, default_value_t = 50_000)]
    users: u64,
}

const NODES: [&str; 3] = ["frankfurt", "oregon", "osaka"];

/// Returns the expiry and loading rules for each kind of key.
fn namespaces() -> [NamespaceSettings; 4] {
    let seconds = Duration::from_secs;
    [
        // Decisions are cheap to recompute and soon out of date. Their time limit includes the loads of the models.
        NamespaceSettings::new("decisions", "decision:").ttl(seconds(2)).load_within(seconds(30)),
        // Everything depends on the models, so stale values are served if the catalog is unavailable.
        NamespaceSettings::new("models", "model:")
            .ttl(seconds(60))
            .load_within(seconds(10))
            .stale_for(seconds(3600))
            .refresh_from(0.8),
        NamespaceSettings::new("prompts", "prompt:").ttl(seconds(600)).load_within(seconds(10)),
        NamespaceSettings::new("sessions", "session:").ttl(seconds(1800)),
    ]
}

async fn start() -> anyhow::Result<Vec<Node>> {
    let key = ClusterKey::generate()?;
    let mut nodes: Vec<Node> = Vec::new();
    for name in NODES {
        let node = Node::builder().name(name).cluster_key(key.clone()).listen("127.0.0.1:0");
        let node = namespaces().into_iter().fold(node, NodeBuilder::namespace);
        let node = nodes.first().into_iter().fold(node, |node, first| node.seed(first.addr().to_string()));
        nodes.push(node.start().await?);
    }
    Ok(nodes)
}

/// Sends requests until the deadline `until`.
async fn ask(router: Router, number: u64, users: u64, until: Instant) -> Phase {
    let mut rng = SmallRng::seed_from_u64(number);
    let mut phase = Phase::default();
    while Instant::now() < until {
        // Some users send far more requests than others.
        let user = rng.random_range(0..users).min(rng.random_range(0..users));
        let task = TASKS[rng.random_range(0..TASKS.len())];
        let words = rng.random_range(10..4_000);
        let began = Instant::now();
        let routed = router.route(user, task, words).await;
        phase.request(began.elapsed(), routed);
        // A real service would now wait for the model, which would let other tasks run.
        yield_now().await;
    }
    phase
}

/// Puts load on all nodes for one phase.
async fn busy(nodes: &[Node], catalog: &Arc<Catalog>, args: &Args, seed: u64) -> anyhow::Result<Phase> {
    let until = Instant::now() + Duration::from_secs_f64(args.seconds);
    let mut clients = JoinSet::new();
    for (place, node) in nodes.iter().enumerate() {
        for client in 0..args.clients {
            let router = Router::new(node.cache(), Arc::clone(catalog));
            clients.spawn(ask(router, seed + 1_000 * place as u64 + client, args.users, until));
        }
    }
    let mut all = Phase::default();
    while let Some(phase) = clients.join_next().await {
        all.add(&phase?);
    }
    Ok(all)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let mut nodes = start().await?;
    let catalog = Arc::new(Catalog::default());
    let caches = |nodes: &[Node]| -> Vec<Cache> { nodes.iter().map(Node::cache).collect() };
    let mut report = Report::new(args.seconds);

    let began = Instant::now();
    Router::new(nodes[0].cache(), Arc::clone(&catalog)).warm_up().await?;
    println!("warmed up in {:.0?}", began.elapsed());
    report.phase("all is well", busy(&nodes, &catalog, &args, 1).await?);

    // This invalidates every decision that was based on the old price, on all nodes.
    catalog.raise_price("opal");
    nodes[1].cache().invalidate_tag("model:opal").await?;
    report.phase("opal became dearer", busy(&nodes, &catalog, &args, 2).await?);

    report.count(&caches(&nodes[2..]));
    // Dropping the node without leaving simulates a power failure.
    drop(nodes.remove(2));
    report.phase("osaka died", busy(&nodes, &catalog, &args, 3).await?);
    report.count(&caches(&nodes));

    println!("\n{report}");
    Ok(())
}
