//! The faults between a healthy cluster's snapshot and the crash of all nodes.

use super::*;
use crate::disk::WriteFault;

/// Consecutive seeds take these in turn.
pub(super) const ENDINGS: [&str; 9] = [
    "cut",
    "disk",
    "midway",
    "stopped",
    "stopped in turn",
    "rolling restart",
    "one by one",
    "survivor",
    "lives",
];

impl Run {
    pub(super) async fn play(&mut self, ending: &str) {
        match ending {
            "cut" => _ = self.snapshot(Some(self.cluster.len() - 1)).await,
            "disk" => self.snapshot_on_faulty_disks().await,
            "midway" => _ = timeout(draw_delay(&mut self.rng, 12_000), self.snapshot(None)).await,
            "stopped" => self.restart_together().await,
            "stopped in turn" => self.stop_in_turn().await,
            "rolling restart" => self.restart_in_turn().await,
            "one by one" => self.crash_while_others_start().await,
            "survivor" => self.restore_beside_survivor().await,
            _ => self.restart_one().await,
        }
    }

    async fn snapshot_on_faulty_disks(&mut self) {
        let fault = WriteFault::ALL.choose(&mut self.rng).copied();
        self.cluster.world().parameter("disk_fault", fault);
        self.disks.iter().for_each(|disk| disk.set_fault(fault));
        // The snapshot may fail, in which case the previous one remains.
        let _ = self.snapshot(None).await;
        self.disks.iter().for_each(|disk| disk.set_fault(None));
    }

    /// Stops all nodes, one of them slightly later and after another write. Each node is restarted as soon as
    /// it has stopped.
    async fn restart_together(&mut self) {
        self.model.change_some(KEYS, 0, &mut self.rng).await;
        let cluster = &self.cluster;
        let restart = async |node| {
            if node == 1 {
                sleep(Duration::from_millis(400)).await;
                self.model.change(node, false).await;
            }
            self.stop(node).await;
            start(cluster, node).await;
        };
        join_all((0..cluster.len()).map(restart)).await;
        self.supervise().await;
        self.check("nodes that are stopped together lose nothing", &self.model.now()).await;
    }

    /// Stops the nodes one after another. The last snapshot must have the keys of all of them.
    async fn stop_in_turn(&mut self) {
        if let Some((_, states)) = self.confirmed.last_mut() {
            *states = self.model.now();
        }
        for node in 0..self.cluster.len() {
            self.stop(node).await;
            sleep(self.rng.millis(0..6_000)).await;
            if node == 1 && self.rng.random() {
                // The remaining nodes take over the slots of the stopped ones.
                sleep(2 * self.cluster.tuning().rebalance_after).await;
            }
        }
    }

    /// Restarts the nodes one after another, and each takes a snapshot when it stops. A snapshot that is
    /// requested during the first stop must outlast them all.
    async fn restart_in_turn(&mut self) {
        let (cluster, asked_after_ms) = (&self.cluster, self.rng.random_range(0..400));
        let request = async {
            sleep(Duration::from_millis(asked_after_ms)).await;
            cluster.engine(1)?.take_cluster_snapshot().await.ok()
        };
        let restart = async {
            for node in 0..cluster.len() {
                Fault::Stop(node).briefly(cluster).await;
                all_count(cluster, &cluster.running()).await;
            }
        };
        let (requested, ()) = tokio::join!(request, restart);
        let number = requested.map(|snapshot| snapshot.number);
        self.check_retention(number.or(self.confirmed.last().map(|(number, _)| *number)));
    }

    async fn stop(&self, node: usize) {
        if let Err(error) = self.cluster.stop(node).await
            && self.hands_over
        {
            self.cluster.violation("a graceful exit succeeds", format!("n{node}: {error}"));
        }
    }

    fn check_retention(&self, requested: Option<u64>) {
        let number_of = |name: String| name.strip_suffix("/manifest")?.split_once('-')?.0.parse::<u64>().ok();
        for disk in &self.disks {
            let kept: Vec<u64> = disk.files().into_keys().filter_map(number_of).collect();
            let detail = format!("{requested:?} was requested, and {kept:?} are kept");
            if requested.is_some_and(|number| !kept.contains(&number)) {
                self.cluster.violation("shutdown snapshots do not displace requested ones", detail);
            } else if kept.len() > 2 * KEPT.get() {
                self.cluster.violation("the number of shutdown snapshots is bounded", detail);
            }
        }
    }

    /// Crashes the last node that has the data while the other nodes, freshly restarted, are learning of the
    /// cluster from it.
    async fn crash_while_others_start(&mut self) {
        // With partial replication, the cluster would survive with the keys that the last node owned.
        if self.cluster.owners() < self.cluster.len() {
            return;
        }
        self.cluster.converge(START_BOUND).await;
        for node in (0..self.cluster.len()).rev() {
            if node == 0 {
                let met = || self.cluster.engines().filter(|engine| engine.configuration().is_some()).count();
                poll_until(START_BOUND, Duration::from_millis(1), || met() > 1).await;
                if self.rng.random() {
                    sleep(draw_delay(&mut self.rng, 3_000)).await;
                }
            }
            Fault::Crash(node).briefly(&self.cluster).await;
        }
        self.supervise().await;
        if let Some((_, states)) = self.confirmed.last() {
            self.check("a cluster does not outlive its data", states).await;
        }
    }

    /// Restores a majority from its snapshot while a partitioned member keeps running with later writes. Neither side
    /// may take the other's writes for removed.
    async fn restore_beside_survivor(&mut self) {
        let (cluster, model) = (&self.cluster, &self.model);
        // With partial replication, the survivor would have only some of the later writes.
        let Some(engine) = cluster.engine(0).filter(|_| cluster.owners() == cluster.len()) else { return };
        cluster.converge(START_BOUND).await;
        let Ok(taken) = engine.take_cluster_snapshot().await else { return };
        drop(engine);
        self.confirmed.push((taken.number, model.now()));
        let write_all = async || _ = join_all(model.keys().map(|key| model.change(key, false))).await;
        write_all().await;
        sleep(Duration::from_secs(self.rng.random_range(2..80))).await;
        let (survivor, others) = (cluster.len() - 1, Vec::from_iter(0..cluster.len() - 1));
        cluster.cut(Cut::BothWays, &[survivor], &others);
        others.iter().for_each(|node| cluster.crash(*node));
        join_all(others.iter().map(|node| start(cluster, *node))).await;
        let is_waiting =
            async || others.iter().copied().find(|node| !cluster.is_serving(*node)).map(node_name);
        eventually(cluster, "a majority starts from its snapshot", START_BOUND, is_waiting).await;
        write_all().await;
        sleep(Duration::from_secs(self.rng.random_range(2..80))).await;
        cluster.join_sides();
        self.supervise().await;
        cluster.converge(START_BOUND).await;
        self.check("a restored cluster and a survivor keep each other's writes", &model.now()).await;
    }

    /// Restarts a node without seeds and partitioned from its peers, which have collected the deletes made
    /// since the snapshot.
    async fn restart_one(&mut self) {
        let cluster = &self.cluster;
        self.model.change_some(KEYS, 0, &mut self.rng).await;
        sleep(Duration::from_secs(70)).await;
        cluster.crash(0);
        cluster.cut(Cut::BothWays, &[0], &cluster.running());
        let started = cluster.start_alone(0).await;
        sleep(Duration::from_secs(18)).await;
        let rule = "a lone node loads no snapshot";
        ensure!(cluster, cluster.engine(0).is_some() && !cluster.is_serving(0), rule, "{started:?}");
        cluster.join_sides();
        all_count(cluster, &cluster.running()).await;
        // If the node had loaded the snapshot, its entries would spread by sync.
        sleep(Duration::from_secs(25)).await;
        self.check("no snapshot is loaded into a running cluster", &self.model.now()).await;
    }
}

/// Draws a delay whose orders of magnitude are equally likely, because most races last only milliseconds.
fn draw_delay(rng: &mut SmallRng, ms_max: u32) -> Duration {
    Duration::from_millis(f64::from(ms_max).powf(rng.random()) as u64)
}
