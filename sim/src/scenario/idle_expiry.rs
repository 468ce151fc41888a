//! Keys expire after idleness, while clients read some of them through any node.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "idle-expiry",
    summary: "a read at any node keeps a key alive on all nodes, and a key without reads expires",
    ..Scenario::on(4, |world, nodes| Box::pin(script(world, nodes))).down_to(2)
};

const IDLE: Duration = Duration::from_secs(4);
/// The clocks of two nodes differ by less than this.
const SKEW: Duration = Duration::from_millis(600);
const OWNERS: NonZeroU16 = NonZeroU16::new(2).unwrap();

async fn script(world: World, nodes: usize) -> Figures {
    let (mut rng, world) = (world.rng("readers"), world.with_replicas(OWNERS));
    let cluster = draw_cluster(&world, nodes);
    cluster.add_stores(|_, node| {
        node.namespace(NamespaceSettings::new("idle", "idle:").expire_after_idle(IDLE))
    });
    skew_clocks(&cluster, &mut rng);
    start_settled(&cluster).await;
    if let Some(cache) = cluster.cache(0) {
        // A failed write fails the reads below.
        let _ = cache.set_many([("idle:text", "1"), ("idle:unread", "1")]).await;
        let _ = cache.counter("idle:counter").add(1).await;
    }
    for _ in 0..8 {
        sleep(rng.random_range(IDLE / 2..IDLE - SKEW)).await;
        for key in ["idle:text", "idle:counter"] {
            expect(&cluster, rng.random_range(0..nodes), key, true).await;
        }
    }
    expect(&cluster, 0, "idle:unread", false).await;
    sleep(IDLE * 9 / 8 + SKEW).await;
    for node in 0..nodes {
        expect(&cluster, node, "idle:text", false).await;
        expect(&cluster, node, "idle:counter", false).await;
    }
    end(&cluster).await
}

async fn expect(cluster: &Cluster, node: usize, key: &str, is_in_use: bool) {
    let Some(cache) = cluster.cache(node) else { return };
    let read = cache.get(key).await;
    let rule = if is_in_use { "a key that is in use does not expire" } else { "an idle key expires" };
    require(cluster, read == Ok(is_in_use.then(|| "1".into())), rule, || {
        format!("{key} at {}: {read:?}", node_name(node))
    });
}
