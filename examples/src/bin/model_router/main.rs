//! The cache of a service that sends requests to one of several language models: `cargo run --release --example model_router`.
//!
//! Three nodes of the service run in this process and share what each has found out. While they are busy one of the models becomes dearer, and then a node
//! dies. At the end there is a report.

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

/// Routes requests for a while and reports how that went.
#[derive(Parser)]
struct Args {
    /// Length of each of the three phases, in seconds.
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Requests that each node works on at a time.
    #[arg(long, default_value_t = 16)]
    clients: u64,
    /// People who use the service.
    #[arg(long, default_value_t = 50_000)]
    users: u64,
}

const NODES: [&str; 3] = ["frankfurt", "oregon", "osaka"];

/// What each kind of key is good for, and for how long.
fn namespaces() -> [NamespaceSettings; 4] {
    let seconds = Duration::from_secs;
    [
        // Cheap to find out anew, and old soon.
        NamespaceSettings::new("decisions", "decision:").ttl(seconds(2)).load_within(seconds(1)),
        // Everything hangs on these: they are there even if the catalog is not.
        NamespaceSettings::new("models", "model:")
            .ttl(seconds(60))
            .load_within(seconds(2))
            .stale_for(seconds(3600))
            .refresh_from(0.8),
        NamespaceSettings::new("prompts", "prompt:").ttl(seconds(600)).load_within(seconds(2)),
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

/// Sends requests until the time is up.
async fn ask(router: Router, number: u64, users: u64, until: Instant) -> Phase {
    let (mut rng, mut phase) = (SmallRng::seed_from_u64(number), Phase::default());
    while Instant::now() < until {
        // Some ask far more than others.
        let user = rng.random_range(0..users).min(rng.random_range(0..users));
        let (task, words) = (TASKS[rng.random_range(0..TASKS.len())], rng.random_range(10..4_000));
        let began = Instant::now();
        let routed = router.route(user, task, words).await;
        phase.request(began.elapsed(), routed);
        // A real service would wait for the model now, and others would have their turn.
        yield_now().await;
    }
    phase
}

/// All nodes are busy for so long.
async fn busy(nodes: &[Node], catalog: &Arc<Catalog>, args: &Args, seed: u64) -> anyhow::Result<Phase> {
    let (until, mut clients) = (Instant::now() + Duration::from_secs_f64(args.seconds), JoinSet::new());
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
    let (mut nodes, catalog) = (start().await?, Arc::new(Catalog::default()));
    let caches = |nodes: &[Node]| -> Vec<Cache> { nodes.iter().map(Node::cache).collect() };
    let mut report = Report::new(args.seconds);

    let began = Instant::now();
    Router::new(nodes[0].cache(), Arc::clone(&catalog)).warm_up().await?;
    println!("warmed up in {:.0?}", began.elapsed());
    report.phase("all is well", busy(&nodes, &catalog, &args, 1).await?);

    // Whatever was decided with the old price goes, at all nodes.
    catalog.raise_price("opal");
    nodes[1].cache().invalidate_tag("model:opal").await?;
    report.phase("opal became dearer", busy(&nodes, &catalog, &args, 2).await?);

    report.count(&caches(&nodes[2..]));
    // As if the machine had lost power.
    drop(nodes.remove(2));
    report.phase("osaka died", busy(&nodes, &catalog, &args, 3).await?);
    report.count(&caches(&nodes));

    println!("\n{report}");
    Ok(())
}
