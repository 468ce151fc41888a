//! Owners crash or hang while their keys are read through all other nodes. The remaining owners must answer
//! in their place, and quickly.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "silent-owners",
    summary: "owners crash or hang one at a time: reads through other nodes miss nothing and are barely \
              delayed",
    evidence: &[READ, LOST_ENTRY],
    ..Scenario::on(6, |world, nodes| Box::pin(script(world, nodes))).down_to(5)
};

const KEYS: usize = 100;
const READERS: usize = 4;
/// Maximum duration of a read while two owners of each key are healthy: a few round trips, plus the delay
/// caused by the silent third owner.
const READ_BOUND: Duration = Duration::from_millis(150);

const RECONNECTED_WITHIN: Duration = Duration::from_secs(2);

/// The currently silent node, and past silences.
#[derive(Debug)]
struct Silences {
    now: Option<usize>,
    /// How often each node has been silent.
    counts: Vec<u32>,
}

async fn script(world: World, nodes: usize) -> Figures {
    let cluster = draw_cluster(&world.clone().with_replicas(THREE_OWNERS), nodes);
    let mut rng = world.rng("silences");
    let all: Vec<usize> = (0..nodes).collect();
    start_each(&cluster, &all).await;
    if !all_count(&cluster, &all).await || !write_all(&cluster).await {
        return Figures::default();
    }
    let silences = Arc::new(Mutex::new(Silences { now: None, counts: vec![0; nodes] }));
    let reads = Arc::<Mutex<u64>>::default();
    let reader = |number: usize| {
        let rng = world.rng(&format!("reader {number}"));
        tokio::spawn(read(cluster.clone(), rng, Arc::clone(&reads), Arc::clone(&silences)))
    };
    let readers: Vec<_> = (0..READERS).map(reader).collect();
    for _ in 0..rng.random_range(2..=5) {
        pass(&cluster, rng.millis(500..3_000)).await;
        let node = rng.random_range(0..nodes);
        let lasting = rng.millis(100..15_000);
        {
            let mut silences = silences.lock();
            silences.now = Some(node);
            silences.counts[node] += 1;
        }
        if rng.random() {
            Fault::Crash(node).during(&cluster, pass(&cluster, lasting)).await;
        } else {
            Fault::Stall(node).during(&cluster, pass(&cluster, lasting)).await;
            // The node's connections may have timed out meanwhile.
            pass(&cluster, RECONNECTED_WITHIN).await;
        }
        if !all_count(&cluster, &all).await {
            break;
        }
        silences.lock().now = None;
    }
    readers.iter().for_each(JoinHandle::abort);
    let reads = *reads.lock();
    Figures { reads, ..end(&cluster).await }
}

fn entry(key: usize) -> (String, Bytes) {
    (format!("silent-{key}"), Bytes::from(format!("value {key}")))
}

/// Writes every key to all of its owners. Returns whether all writes succeeded.
async fn write_all(cluster: &Cluster) -> bool {
    let Some(cache) = cluster.cache(0).map(|cache| cache.with(Consistency::All)) else { return false };
    for (key, value) in (0..KEYS).map(entry) {
        cluster.ledger().lock().issue(key.as_bytes(), &value);
        if let Err(error) = cache.set(key, value).await {
            cluster.violation("healthy owners accept a write", error.to_string());
            return false;
        }
    }
    true
}

/// Reads random keys through any node except the silent one.
async fn read(cluster: Cluster, mut rng: SmallRng, reads: Arc<Mutex<u64>>, silences: Arc<Mutex<Silences>>) {
    loop {
        sleep(rng.millis(1..=20)).await;
        let away = silences.lock().now;
        let others: Vec<usize> = cluster.running().into_iter().filter(|node| Some(*node) != away).collect();
        let Some(node) = others.choose(&mut rng).copied() else { continue };
        let Some(cache) = cluster.cache(node) else { continue };
        let silences_before = silences.lock().counts[node];
        let ((key, value), began) = (entry(rng.random_range(0..KEYS)), Instant::now());
        let shown = cache.get(&key).await;
        // Skip the checks if this node itself went silent during the read.
        if silences.lock().counts[node] != silences_before {
            continue;
        }
        let rule = "a key is readable while one owner is healthy";
        ensure!(&cluster, shown == Ok(Some(value)), rule, "{key} at {}: {shown:?}", node_name(node));
        if began.elapsed() > READ_BOUND {
            let detail =
                format!("{key} at {}: {:?}, {away:?} is unresponsive", node_name(node), began.elapsed());
            cluster.violation("other owners answer promptly for an unresponsive owner", detail);
        }
        *reads.lock() += 1;
    }
}
