//! Snapshots are taken during writes, partitions and disk faults. Then all nodes crash and restart from the
//! stored snapshots.

mod endings;

use super::key_model::KeyModel;
use crate::harness::prelude::*;
use endings::ENDINGS;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "snapshots",
    summary: "all nodes stop and restart from a snapshot taken during writes, partitions and disk faults",
    evidence: &[Evidence::new("a start from a snapshot", |report| report.figures.reads > 0)],
    ..Scenario::on(4, |world, nodes| Box::pin(script(world, nodes))).down_to(3)
};

const KEPT: NonZeroUsize = NonZeroUsize::new(2).unwrap();
const KEYS: usize = 56;
const FAMILIES: usize = 6;
const START_BOUND: Duration = Duration::from_secs(90);
const CLOCKS_BACK_MS: i64 = 3_600_000;

struct Run {
    cluster: Cluster,
    disks: Vec<SimDisk>,
    model: KeyModel,
    /// The number of each confirmed snapshot, and the oldest state of each key that it may contain.
    confirmed: Vec<(u64, Vec<usize>)>,
    /// Whether stopping nodes get the time for a handover.
    hands_over: bool,
    rng: SmallRng,
}

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let ending = ENDINGS[(world.seed() % ENDINGS.len() as u64) as usize];
    world.parameter("ending", ending);
    let replicas = match ending {
        "one by one" | "survivor" => None,
        _ => NonZeroU16::new(*[0, 2, 3].choose(&mut rng).unwrap_or(&0)),
    };
    let (places, latency_ms_max) =
        (*[1, 1, 2, nodes].choose(&mut rng).unwrap_or(&1), *[1, 40, 600].choose(&mut rng).unwrap_or(&1));
    world.parameter("replicas_places_latency", (replicas, places, latency_ms_max));
    let cluster = draw_cluster(&replicas.into_iter().fold(world.clone(), World::with_replicas), nodes);
    let disks: Vec<_> =
        (0..places).map(|place| SimDisk::new(world.rng(&format!("disk {place}")), latency_ms_max)).collect();
    let of_nodes = disks.clone();
    let hands_over = ending != "stopped in turn" || world.rng("handover").random();
    world.parameter("hands_over", hands_over);
    cluster.add_stores(move |node, builder| {
        let settings = SnapshotSettings::in_storage(Arc::new(of_nodes[node % places].clone()));
        let builder = if hands_over { builder } else { builder.handover_timeout(Duration::ZERO) };
        builder.snapshots(settings.keep(KEPT))
    });
    skew_clocks(&cluster, &mut rng);
    start_settled(&cluster).await;
    let model = KeyModel::new(&cluster, nodes, KEYS, 0);
    model.change_some(2 * KEYS, 5, &mut rng).await;
    let mut run = Run { cluster, disks, model, confirmed: Vec::new(), hands_over, rng };
    // The third snapshot replaces the first.
    for _ in 0..if run.rng.random_ratio(1, 4) { 3 } else { 1 } {
        let taken = run.snapshot(None).await;
        require_ok(&run.cluster, taken, "a healthy cluster takes a snapshot");
    }
    run.play(ending).await;
    let reads = run.crash_and_start(ending.starts_with("stopped")).await;
    Figures { reads, ..end(&run.cluster).await }
}

impl Run {
    /// Takes a snapshot while one node's writes are delayed, and optionally while the node `cut_off` is
    /// partitioned.
    async fn snapshot(&mut self, cut_off: Option<usize>) -> Result<(), String> {
        let Self { cluster, model, rng, .. } = self;
        let others: Vec<usize> = (0..cluster.len()).filter(|node| Some(*node) != cut_off).collect();
        if let Some(node) = cut_off {
            cluster.cut(Cut::BothWays, &[node], &others);
            sleep(Duration::from_secs(rng.random_range(0..15))).await;
        }
        let (slow, delay_ms) = (rng.random_range(1..cluster.len()), rng.random_range(0..300));
        for node in (1..cluster.len()).filter(|node| *node != slow) {
            cluster.slow_down(slow, node, Some(LinkFaults::latency(delay_ms)));
        }
        model.change_some(KEYS, 0, rng).await;
        let mut states = model.now();
        model.keys().filter(|key| Some(model.writer(*key)) == cut_off).for_each(|key| states[key] = 0);
        let engine = cluster.engine(0).ok_or("it is not running")?;
        let (taken, (), ()) = tokio::join!(
            engine.take_cluster_snapshot(),
            model.change_some(10, 500, rng),
            change_parents(cluster)
        );
        cluster.world().network().heal();
        self.confirmed.push((taken.map_err(|error| error.to_string())?.number, states));
        Ok(())
    }

    /// Crashes all nodes, restarts them from their snapshots and checks the result. Returns the number of
    /// keys compared.
    ///
    /// If the cluster `may_have_shrunk` as it stopped, one node may load the snapshot alone. That node then has the only
    /// copy, and takes a new snapshot once the others have joined.
    async fn crash_and_start(&mut self, may_have_shrunk: bool) -> u64 {
        let cluster = &self.cluster;
        let mut nodes: Vec<usize> = (0..cluster.len()).collect();
        nodes.iter().for_each(|node| cluster.crash(*node));
        cluster.world().network().heal();
        let are_clocks_back = self.rng.random_ratio(1, 6) && !may_have_shrunk;
        nodes.iter().filter(|_| are_clocks_back).for_each(|node| cluster.jump_clock(*node, -CLOCKS_BACK_MS));
        sleep(Duration::from_secs(5)).await;
        let files: Vec<_> = self.disks.iter().map(SimDisk::files).collect();
        nodes.shuffle(&mut self.rng);
        // One node crashes a second time, possibly while all nodes are loading.
        for node in
            nodes.iter().chain(nodes.choose(&mut self.rng).filter(|_| !are_clocks_back && !may_have_shrunk))
        {
            Fault::Crash(*node).briefly(cluster).await;
            sleep(self.rng.millis(0..2_000)).await;
        }
        let has_started = self.supervise().await;
        if !may_have_shrunk && self.disks.iter().map(SimDisk::files).ne(files) {
            cluster.violation("a start changes no snapshot", "the files differ");
        }
        if !has_started {
            return 0;
        }
        if are_clocks_back {
            self.check_clocks().await;
        }
        // A disk may have lost the latest manifest.
        let lost = usize::from(
            self.disks.iter().any(SimDisk::has_lied)
                && self.loaded() < self.confirmed.last().map(|(number, _)| *number),
        );
        if let Some((_, states)) = self.confirmed.iter().nth_back(lost) {
            self.check("a snapshot contains all earlier writes", states).await;
        }
        eventually(cluster, "the parts of a snapshot are consistent", START_BOUND, || orphan(cluster)).await;
        cluster.check_quorums().await;
        KEYS as u64
    }

    fn loaded(&self) -> Option<u64> {
        let latest = |node| Some(self.cluster.engine(node)?.status().snapshots?.latest?.number);
        self.cluster.running().into_iter().filter_map(latest).min()
    }

    /// Restarts the nodes that ask for it, until all are ready. Returns whether they are. They may refuse to
    /// start after a disk has lost or torn a write.
    async fn supervise(&self) -> bool {
        let (cluster, until) = (&self.cluster, Instant::now() + START_BOUND);
        let is_ready = |node| cluster.is_ready(node);
        while !(0..cluster.len()).all(is_ready) {
            for node in 0..cluster.len() {
                match cluster.stopped_by_itself(node) {
                    Some(reason) if reason.ends_with("start it again") => {
                        Fault::Crash(node).briefly(cluster).await;
                    }
                    Some(reason)
                        if reason.contains("move its folder away")
                            && self.disks.iter().any(SimDisk::has_lied) =>
                    {
                        return false;
                    }
                    None if is_ready(node) || Instant::now() < until => {}
                    reason => {
                        let engine = cluster.engine(node);
                        let waiting = engine.as_ref().and_then(|engine| engine.status().snapshots?.waiting);
                        let lacks_files = waiting.is_some() && self.disks.iter().any(SimDisk::has_lied);
                        if !lacks_files {
                            let detail = format!(
                                "n{node}: {:?} {:?}",
                                reason.or(waiting),
                                engine.map(|engine| engine.check_ready())
                            );
                            cluster.violation("nodes start from a complete snapshot", detail);
                        }
                        return false;
                    }
                }
            }
            sleep(Duration::from_millis(200)).await;
        }
        true
    }

    async fn check_clocks(&self) {
        let Some(cache) = self.cluster.cache(0) else { return };
        let is_right = || self.cluster.engines().all(|engine| engine.status().clock.fault.is_none());
        poll_until(10 * SECOND, SECOND / 10, is_right).await;
        let written = cache.set("early", issue(&self.cluster, "early", "value")).await;
        let off_ms = cache.engine().now_ms().abs_diff(self.cluster.clock(0).right_ms());
        let continues = written.is_ok() && off_ms < CLOCKS_BACK_MS.unsigned_abs() / 2;
        ensure!(
            &self.cluster,
            continues,
            "the time continues from the snapshot",
            "{written:?}, {off_ms} ms off"
        );
        (0..self.cluster.len()).for_each(|node| self.cluster.jump_clock(node, CLOCKS_BACK_MS));
        sleep(Duration::from_secs(15)).await;
    }

    async fn check(&self, rule: &str, since: &[usize]) {
        all_count(&self.cluster, &self.cluster.running()).await;
        for node in self.cluster.running() {
            if let Some(detail) = self.model.older_than(node, since).await {
                return self.cluster.violation(rule, detail);
            }
        }
    }
}

fn family(number: usize) -> [String; 2] {
    [format!("{PARENT_PREFIX}{number}"), format!("child:{number}")]
}

/// Derives values from parent keys, and then changes the parents one after another.
async fn change_parents(cluster: &Cluster) {
    let Some(cache) = cluster.cache(0) else { return };
    let now = || cache.engine().now_ms().to_string();
    for [parent, child] in (0..FAMILIES).map(family) {
        let value = now();
        if cache.set(parent.clone(), value.clone()).await.is_ok() {
            let _ = cache.set(child, value).made_from([parent]).await;
        }
    }
    for [parent, _] in (0..FAMILIES).map(family) {
        sleep(Duration::from_millis(700)).await;
        let _ = cache.set(parent, now()).await;
    }
}

/// Describes a value that was derived from an earlier state of its parent.
async fn orphan(cluster: &Cluster) -> Option<String> {
    for keys in (0..FAMILIES).map(family) {
        let shown = cluster.cache(0)?.get_many(&keys).await;
        if !shown.as_ref().is_ok_and(|shown| shown[1].is_none() || shown[1] >= shown[0]) {
            return Some(format!("{keys:?} show {shown:?}"));
        }
    }
    None
}
