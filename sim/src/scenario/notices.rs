//! Services cache keys that their nodes do not own, and drop them only when notified. No copy may stay
//! outdated.

use rumour::cache::Change;

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "notices",
    summary: "services cache keys that others own, during partitions and restarts: they are notified of \
              every change",
    evidence: &[Evidence::new("a copy that was kept", |report| report.figures.reads > 0)],
    ..Scenario::on(4, |world, nodes| Box::pin(script(world, nodes)))
};

const OWNERS: NonZeroU16 = NonZeroU16::new(2).unwrap();
const PREFIX: &str = "copied:";
const KEYS: usize = 12;
/// Number of nodes with a service that keeps copies. These nodes never crash.
const SERVICES: usize = 2;
/// Maximum time for the owners to converge. `NOTICE_BOUND` is the maximum time from then until outdated
/// copies are dropped.
const SPREAD_BOUND: Duration = Duration::from_secs(90);
const NOTICE_BOUND: Duration = Duration::from_secs(8);

type Copies = Arc<Mutex<BTreeMap<Bytes, Option<Bytes>>>>;

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let cluster = start_skewed(&world.clone().with_replicas(OWNERS), nodes, &mut rng).await;
    change_before_first_poll(&cluster).await;
    let services: Vec<(Cache, Copies)> =
        (0..SERVICES).filter_map(|node| Some((cluster.cache(node)?, Copies::default()))).collect();
    let tasks: Vec<_> =
        services.iter().cloned().map(|(cache, copies)| tokio::spawn(keep_copies(cache, copies))).collect();
    let mut reads = 0;
    for round in 0..3 {
        draw_links(&world);
        tokio::join!(write(&cluster, round), disturb(&cluster, &mut rng));
        cluster.heal();
        cluster.converge(SPREAD_BOUND).await;
        for (cache, copies) in &services {
            let rule = "a client that caches a key is notified when it changes";
            eventually(&cluster, rule, NOTICE_BOUND, || old_copy(cache, copies)).await;
            reads += copies.lock().values().flatten().count() as u64;
        }
    }
    eventually(&cluster, "a notice names the key that changed", SPREAD_BOUND, || not_named(&cluster)).await;
    tasks.iter().for_each(JoinHandle::abort);
    Figures { reads, ..end(&cluster).await }
}

fn name(key: usize) -> Bytes {
    format!("{PREFIX}{key}").into()
}

/// Changes a key after a service has subscribed, but before its owners have learned of that.
async fn change_before_first_poll(cluster: &Cluster) -> Option<()> {
    // The notices that follow the start of a cluster would hide a missing one.
    sleep(NOTICE_BOUND).await;
    let (service, writer) = (cluster.cache(0)?, cluster.cache(SERVICES)?);
    let is_suited = |key: &Bytes| !service.engine().holds(key) && writer.engine().holds(key);
    let key = (KEYS..1_000).map(name).find(is_suited)?;
    let mut changes = service.changes(PREFIX);
    writer.set(key.clone(), issue(cluster, &key, "first")).await.ok()?;
    let is_notified = timeout(NOTICE_BOUND, changes.next()).await.is_ok();
    require(cluster, is_notified, "a new subscription misses no change", || key.escape_ascii().to_string());
    Some(())
}

/// Rereads each key as soon as its copy is dropped, which is when the owners are most likely to differ.
async fn keep_copies(cache: Cache, copies: Copies) {
    let mut changes = cache.changes(PREFIX);
    loop {
        let missing: Vec<Bytes> =
            (0..KEYS).map(name).filter(|key| !copies.lock().contains_key(key)).collect();
        if let Ok(values) = cache.get_many(&missing).await {
            copies.lock().extend(missing.into_iter().zip(values));
        }
        let mut wait = Duration::from_millis(500);
        while let Ok(change) = timeout(std::mem::take(&mut wait), changes.next()).await {
            match change {
                Change::Key(key) => _ = copies.lock().remove(&key),
                _ => copies.lock().clear(),
            }
        }
    }
}

async fn write(cluster: &Cluster, round: usize) {
    let mut rng = cluster.world().rng(&format!("writes {round}"));
    for count in 0..rng.random_range(1..25) {
        sleep(rng.millis(0..400)).await;
        let Some(cache) = cluster.running().choose(&mut rng).and_then(|node| cluster.cache(*node)) else {
            continue;
        };
        let key = name(rng.random_range(0..KEYS));
        let value = issue(cluster, &key, format!("write {count} of round {round}"));
        // The result does not matter, because copies are compared with what the cluster serves.
        match rng.random_range(0..10) {
            0 => _ = cache.invalidate_tag("tag").await,
            1 => _ = cache.delete(key).await,
            2 => _ = cache.set(key, value).ttl(Duration::from_secs(1)).await,
            3..6 => _ = cache.set(key, value).tags(["tag"]).await,
            _ => _ = cache.set(key, value).await,
        }
    }
}

async fn disturb(cluster: &Cluster, rng: &mut SmallRng) {
    sleep(rng.millis(0..2_000)).await;
    match rng.random_range(0..4) {
        0 => {}
        1 => {
            let node = rng.random_range(SERVICES..cluster.len());
            Fault::Crash(node).lasting(cluster, rng.millis(0..4_000)).await;
            all_count(cluster, &cluster.running()).await;
        }
        _ => cut_for_a_while(cluster, rng, Duration::from_secs(12)).await,
    }
}

async fn old_copy(cache: &Cache, copies: &Copies) -> Option<String> {
    let copies = copies.lock().clone();
    for (key, copy) in copies {
        let shown = cache.get(&key).await;
        if shown.as_ref() != Ok(&copy) {
            let node = cache.engine().node();
            return Some(format!("{} is kept at {node} as {copy:?} and shows {shown:?}", key.escape_ascii()));
        }
    }
    None
}

/// Reports a change whose notification does not name its key. A node that constantly invalidated all copies
/// would pass every other check.
async fn not_named(cluster: &Cluster) -> Option<String> {
    let (service, writer) = (cluster.cache(0)?, cluster.cache(SERVICES)?);
    let mut changes = service.changes(PREFIX);
    for key in (0..KEYS).map(name) {
        // Drain earlier notifications, including duplicates from other owners.
        sleep(Duration::from_millis(100)).await;
        while timeout(Duration::ZERO, changes.next()).await.is_ok() {}
        let written = writer.set(key.clone(), issue(cluster, &key, [&key[..], b" at last"].concat())).await;
        let told = timeout(NOTICE_BOUND, changes.next()).await;
        if told != Ok(Change::Key(key.clone())) {
            return Some(format!("{}: {told:?} after {written:?}", key.escape_ascii()));
        }
    }
    None
}
