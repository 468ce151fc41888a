//! Function libraries are loaded, replaced and deleted through a broken link, a partition and restarts.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "functions",
    summary: "function libraries change on both sides of a partition, and nodes restart: all nodes get the latest",
    evidence: &[WRITE],
    ..Scenario::on(3, |world, nodes| Box::pin(script(world, nodes)))
};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const CHANGES: u64 = 12;
const SPREAD_BOUND: Duration = Duration::from_secs(30);

/// The number in the latest source of each library that exists.
type Versions = BTreeMap<&'static str, u64>;

async fn script(world: World, nodes: usize) -> Figures {
    let (cluster, mut rng) = (draw_cluster(&world, nodes), world.rng("changes"));
    start_settled(&cluster).await;
    let mut expected = Versions::new();

    cluster.cut(Cut::BothWays, &[0], &[1]);
    pass(&cluster, Duration::from_secs(15)).await;
    load(&cluster, 1, ("a", 0), &mut expected).await;
    let amiss = difference(&cluster, &expected).await;
    require_none(&cluster, amiss, "every node has a library once it is loaded");

    change_at_every_node(&cluster).await;

    cluster.isolate(0);
    for version in 1..=CHANGES {
        // The clocks agree, so the later change wins on whichever side it is made.
        pass(&cluster, Duration::from_secs(1)).await;
        let (node, name) = (rng.random_range(0..nodes), NAMES.choose(&mut rng).copied().unwrap_or("a"));
        if rng.random_ratio(2, 3) {
            load(&cluster, node, (name, version), &mut expected).await;
        } else if call_once(&cluster, node, "local", &["FUNCTION", "DELETE", name]).await.is_ok() {
            expected.remove(name);
        }
    }
    cluster.join_sides();
    let converges = async || difference(&cluster, &expected).await;
    eventually(&cluster, "the latest change of each library reaches every node", SPREAD_BOUND, converges)
        .await;
    for node in 0..nodes {
        all_settled(&cluster, &cluster.running()).await;
        Fault::Crash(node).lasting(&cluster, Duration::from_secs(rng.random_range(0..5))).await;
        cluster.wait_until_serving(node).await;
        eventually(&cluster, "a restarted node gets the libraries", SPREAD_BOUND, converges).await;
    }
    Figures { acked_writes: CHANGES, ..end(&cluster).await }
}

/// Loads and deletes a library as a cluster client does, and then repeats each command.
async fn change_at_every_node(cluster: &Cluster) {
    for request in [["FUNCTION", "LOAD", &source("everywhere", 0)], ["FUNCTION", "DELETE", "everywhere"]] {
        for is_first in [true, false] {
            for node in cluster.running() {
                let reply = call_once(cluster, node, "local", &request).await;
                ensure!(cluster, reply.is_ok() == is_first, "each node accepts a change once", "{reply:?}");
            }
        }
    }
}

fn source(name: &str, version: u64) -> String {
    format!("#!lua name={name}\nredis.register_function('{name}', function() return {version} end)")
}

async fn load(cluster: &Cluster, node: usize, (name, version): (&'static str, u64), expected: &mut Versions) {
    let reply =
        call_once(cluster, node, "local", &["FUNCTION", "LOAD", "REPLACE", &source(name, version)]).await;
    ensure!(cluster, reply.is_ok(), "any node loads a library", "{reply:?}");
    expected.insert(name, version);
}

/// Describes the first node whose sources are not the expected ones.
async fn difference(cluster: &Cluster, expected: &Versions) -> Option<String> {
    let expected = Vec::from_iter(expected.iter().map(|(name, version)| source(name, *version)));
    for node in cluster.running() {
        let listed = sources(cluster, node).await;
        if listed.as_ref() != Ok(&expected) {
            return Some(format!("{} has {listed:?}, not {expected:?}", node_name(node)));
        }
    }
    None
}

async fn sources(cluster: &Cluster, node: usize) -> Result<Vec<String>, Failed> {
    let libraries = call_once(cluster, node, "local", &["FUNCTION", "LIST", "WITHCODE"]).await?;
    libraries.items()?.into_iter().map(Reply::last_text).collect()
}
