//! A node serves keys that other nodes own from near copies. The copies must follow every change, and must
//! not be served once the owners are silent.

use super::key_model::KeyModel;
use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "near-copies",
    summary: "nodes keep near copies of keys that others own, during writes, network faults, crashes and \
              partitions",
    evidence: &[Evidence::new("a read from a near copy", |report| report.figures.reads > 0)],
    ..Scenario::on(4, |world, nodes| Box::pin(script(world, nodes)))
};

const OWNERS: NonZeroU16 = NonZeroU16::new(2).unwrap();
const KEYS: usize = 21;
const SPREAD_BOUND: Duration = Duration::from_secs(45);

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let cluster =
        Cluster::new(world.clone().with_replicas(OWNERS), nodes, Tuning::default(), Writers::Anyone);
    cluster.add_stores(|_, builder| builder.near_memory(1_000_000));
    skew_clocks(&cluster, &mut rng);
    start_settled(&cluster).await;
    let model = KeyModel::new(&cluster, 2, KEYS, 0);
    let Some(cache) = cluster.cache(0) else { return Figures::default() };
    let read_all = || join_all(model.keys().map(|key| KeyModel::read(&cache, key)));
    let hits = || cache.engine().status().slots.near_hits;
    for round in 0..3 {
        if round == 1 {
            draw_links(&world);
        } else if round == 2 {
            Fault::Crash(nodes - 1).briefly(&cluster).await;
        }
        let pause = rng.millis(1..100);
        let read = async {
            loop {
                read_all().await;
                sleep(pause).await;
            }
        };
        tokio::select! {
            biased;
            () = model.change_some(3 * KEYS, 60, &mut rng) => {}
            () = read => {}
        }
        world.network().heal();
        sleep(Duration::from_secs(2)).await;
        let now = model.now();
        eventually(&cluster, "a near copy follows its key", SPREAD_BOUND, || model.older_than(0, &now)).await;
    }
    read_all().await;
    cluster.cut(Cut::BothWays, &[0], &cluster.running()[1..]);
    sleep(Duration::from_secs(3)).await;
    let reads = hits();
    read_all().await;
    let rule = "no near copy is served once its owner is unresponsive";
    ensure!(&cluster, hits() <= reads, rule, "{} were served", hits() - reads);
    Figures { reads, ..end(&cluster).await }
}
