//! Clients add and delete jobs on nodes that may not evict, until the tombstones would fill the memory several
//! times. Slow loads run meanwhile, and a member may be absent.

use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "full-of-tombstones",
    summary: "jobs are added and deleted at a byte limit, during slow loads: no write is refused and no job returns",
    evidence: &[COLLECTED_TOMBSTONE, FORCED_TOMBSTONE],
    ..Scenario::on(3, |world, nodes| Box::pin(script(world, nodes)))
};

const LIMIT_BYTES: u64 = 1_500_000;
/// Long keys make large tombstones, so that few commands fill the memory.
const KEY_BYTES: usize = 800;
const JOBS: usize = 3 * LIMIT_BYTES as usize / KEY_BYTES;
const CLIENTS: usize = 4;
/// The jobs that exist on every node before the churn starts.
const OLD_JOBS: usize = 40;
const LOADS: usize = 8;
/// Nearly as long as the namespace allows.
const LOAD_TIME: Duration = Duration::from_secs(4);

fn job(number: usize) -> String {
    format!("{SEQUENTIAL_MARK}{number:.<KEY_BYTES$}")
}

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let (live_percent, is_one_absent) = (rng.random_range(40..=65), rng.random::<bool>());
    let pause = rng.millis(1..=40);
    world.parameter("churn", (live_percent, is_one_absent, pause));
    let cluster = draw_cluster(&world, nodes);
    cluster.limit_all(MemoryLimit { bytes: Some(LIMIT_BYTES), policy: EvictionPolicy::NoEviction });
    start_settled(&cluster).await;
    let all = cluster.running();
    for number in 0..OLD_JOBS {
        write(&cluster, 0, Consistency::All, &format!("HSET {} field value", job(number))).await;
    }
    let (value, mut lasting) = (".".repeat(10_000), 0);
    while cluster.memory().iter().all(|memory| memory.used_bytes < LIMIT_BYTES * live_percent / 100) {
        write(&cluster, 0, Consistency::All, &format!("SET {SEQUENTIAL_MARK}lasting-{lasting} {value}"))
            .await;
        lasting += 1;
    }
    pass(&cluster, rng.millis(0..12_000)).await;
    let (present, absent) = all.split_at(nodes - usize::from(is_one_absent));
    if is_one_absent {
        cluster.cut(Cut::BothWays, present, absent);
    }
    let node = |number: usize| present[number % present.len()];
    let clients = join_all((0..CLIENTS).map(|client| work(&cluster, node(client), client, pause)));
    let (_, loaded) =
        tokio::join!(clients, join_all((0..LOADS).map(|number| load(&cluster, node(number), number))));
    cluster.heal();
    all_settled(&cluster, &all).await;
    cluster.converge(CONVERGENCE_BOUND).await;
    let expected = lasting + loaded.into_iter().filter(|stays| *stays).count() as u64;
    let wrong = |node: &usize| {
        let keys = cluster.engine(*node)?.status().keys;
        (keys != expected).then(|| format!("{} has {keys} keys, expected {expected}", node_name(*node)))
    };
    let rule = "deleted jobs stay deleted, and other keys stay";
    eventually(&cluster, rule, CONVERGENCE_BOUND, async || all.iter().find_map(wrong)).await;
    Figures { acked_writes: 2 * JOBS as u64, ..end(&cluster).await }
}

/// Sends a command that must succeed. Returns whether it did.
async fn write(cluster: &Cluster, node: usize, level: Consistency, command: &str) -> bool {
    succeeds(cluster, node, level, command, "tombstones never cause a write to be refused").await
}

async fn work(cluster: &Cluster, node: usize, client: usize, pause: Duration) {
    for job in (client..JOBS).step_by(CLIENTS).map(job) {
        for command in [format!("HSET {job} field value"), format!("DEL {job}")] {
            if !write(cluster, node, Consistency::One, &command).await {
                return;
            }
        }
        sleep(pause).await;
    }
}

/// Loads a key slowly, so that its stamp is older than tombstones that go meanwhile. Every second key is deleted
/// during its load. Returns whether the key must stay.
async fn load(cluster: &Cluster, node: usize, number: usize) -> bool {
    sleep(Duration::from_secs(number as u64)).await;
    let (key, is_deleted) = (format!("{LOADED_PREFIX}{number}"), number % 2 == 1);
    let Some(cache) = cluster.cache(node) else { return false };
    let load = async || {
        sleep(LOAD_TIME / 4).await;
        if is_deleted {
            write(cluster, 0, Consistency::One, &format!("DEL {key}")).await;
        }
        sleep(LOAD_TIME - LOAD_TIME / 4).await;
        Ok::<_, &str>(Loaded::from(issue(cluster, &key, key.clone())).ttl(Duration::from_secs(86_400)))
    };
    // A node that is short of room need not keep a loaded value.
    cache.get_with(key.clone(), load).await.is_ok()
        && !is_deleted
        && cache.get(key).await.is_ok_and(|kept| kept.is_some())
}
