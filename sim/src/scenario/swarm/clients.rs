//! The clients of a swarm run, and their checks of the healed cluster.

use rumour::values::Kind;

use super::plan::{Crowding, SwarmPlan};
use super::setup::Setup;
use crate::harness::prelude::*;
use crate::workload::queued_rows;
use crate::workload::{
    LockClients, Pressure, RowUser, TagClients, library_disagreement, start_function_client,
    start_interface_clients, start_reusers, start_routed_reusers,
};

/// Low, so that a short run has several invalidations.
const TAG_READS_PER_WRITE: u32 = 3;
/// Maximum time until a healthy cluster has written its queues to the source.
const SOURCE_BOUND: Duration = Duration::from_secs(120);
/// Maximum time until a healthy cluster has finished or abandoned a snapshot.
const SNAPSHOT_BOUND: Duration = Duration::from_secs(120);
/// Maximum time until the nodes of a healthy cluster have compared their function libraries.
const LIBRARIES_BOUND: Duration = Duration::from_secs(120);

pub(super) struct Clients {
    pub(super) quorum: QuorumClients,
    pub(super) workload: Workload,
    pub(super) pressure: Option<Pressure>,
    pub(super) locks: Option<LockClients>,
    pub(super) tags: TagClients,
    pub(super) rows: Option<RowUser>,
    /// The clients that run until they are aborted, in the order in which to stop them.
    pub(super) tasks: Vec<JoinSet<()>>,
}

impl Clients {
    pub(super) fn start(setup: &Setup, plan: &SwarmPlan) -> Self {
        let cluster = &setup.cluster;
        let features = plan.features;
        let quorum = QuorumClients::start_over(cluster, plan.quorum, plan.quorum_keys);
        let settings = draw_workload(cluster, plan, setup.keys);
        let workload = Workload::start_skewed(cluster, settings, plan.skew);
        let pressure = match plan.crowding {
            Some(Crowding::Bytes(bytes)) => Some(Pressure::start_deleting(cluster, bytes)),
            _ if features.has(Feature::VolatileTtl) => Some(Pressure::start_expiring(cluster)),
            _ => (plan.full > 0).then(|| Pressure::start(cluster)),
        };
        let has_flushes = settings.flush_permille > 0;
        let reusers = start_reusers(cluster, plan.reused_keys, !has_flushes);
        let locks = plan.uses_locks.then(|| LockClients::start(cluster, 3));
        let tags = TagClients::new(cluster);
        let mut tasks = vec![tags.start(plan.tag_clients, TAG_READS_PER_WRITE), reusers];

        if plan.has_interface_clients() {
            tasks.push(start_interface_clients(cluster, settings, features.has(Feature::Loading)));
        }
        if features.has(Feature::Routes) {
            // Without the majority rule, each side of a partition has its own primary.
            tasks.push(start_routed_reusers(cluster, plan.needs_majority && !has_flushes));
        }
        if plan.has_preset() {
            tasks.push(start_function_client(cluster));
        }
        if features.has(Feature::Snapshots) {
            tasks.push(JoinSet::from_iter([take_snapshots(cluster.clone())]));
        }
        let rows = features.has(Feature::Sources).then(|| RowUser::new(cluster, setup.table.clone()));
        tasks.extend(rows.as_ref().map(RowUser::start));
        Self { quorum, workload, pressure, locks, tags, rows, tasks }
    }
}

/// Requests snapshots beside the faults. Scheduled ones would keep the cluster from going quiet in the end.
async fn take_snapshots(cluster: Cluster) {
    let mut rng = cluster.world().rng("snapshot requests");
    loop {
        sleep(rng.millis(1_000..10_000)).await;
        let server = cluster.responsive().choose(&mut rng).copied().filter(|_| !cluster.clients_rest());
        let Some(node) = server else { continue };
        if let Some((engine, process)) = cluster.engine(node).zip(cluster.process(node)) {
            // A snapshot may fail during a fault. Its own task lets it end even if this client is stopped.
            let _ =
                tokio::spawn(async move { drop(process.serve(engine.take_cluster_snapshot()).await) }).await;
        }
    }
}

/// Waits for the snapshots that began during the faults, because they hold back the removal of tombstones.
pub(super) async fn await_snapshots(cluster: &Cluster) {
    let running = async || {
        cluster
            .engines()
            .find_map(|engine| Some(format!("{}: {:?}", engine.node(), engine.status().snapshots?.progress?)))
    };
    eventually(cluster, "every snapshot ends", SNAPSHOT_BOUND, running).await;
}

pub(super) async fn check_libraries(cluster: &Cluster) {
    let disagreement = async || library_disagreement(cluster);
    eventually(cluster, "all nodes have the same function libraries", LIBRARIES_BOUND, disagreement).await;
}

/// Checks that the source has every write, and that all nodes agree with it.
pub(super) async fn check_rows(cluster: &Cluster, rows: &RowUser) {
    let queued = async || queued_rows(cluster);
    eventually(cluster, "no write stays queued for a healthy source", SOURCE_BOUND, queued).await;
    eventually(cluster, "the source receives the latest write", SOURCE_BOUND, async || rows.lost_write())
        .await;
    eventually(cluster, "the cache agrees with its source", SOURCE_BOUND, || rows.disagreement()).await;
}

fn draw_workload(cluster: &Cluster, plan: &SwarmPlan, keys: usize) -> WorkloadSettings {
    draw_settings(cluster, |settings, rng| {
        settings.keys = keys;
        if plan.is_brief {
            // The final checks wait for the longest TTL.
            settings.ttl_ms_max = settings.ttl_ms_max.min(4_000);
        }
        if plan.quorum.clients > 0 {
            settings.flush_permille = 0;
        }
        // Races between updates of one element are common only if most operations use one type.
        if rng.random_ratio(1, 4) {
            settings.collections.kind =
                [Kind::String, Kind::Set, Kind::Map, Kind::SortedSet].choose(rng).copied();
            settings.collections.permille = rng.random_range(600..=1000);
        }
    })
}
