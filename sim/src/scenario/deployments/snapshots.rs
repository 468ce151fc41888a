//! Checks that a snapshot which is taken beside writes holds each of them whole.

use super::clients::Data;
use super::plan::Goal;
use super::*;

/// More than one file of a snapshot holds.
const BALLAST_MIB: usize = 9;

impl Run {
    /// Takes a snapshot while jobs move, and reads it by crashing and starting all nodes.
    pub(super) async fn check_snapshot_beside_moves(&self, data: &Data<'_>) -> Option<()> {
        let mut client = data.connect(Consistency::One)?;
        let is_done = Cell::new(false);
        let moves = async {
            while !is_done.get() && data.move_job(&mut client).await.is_some() {
                sleep(SECOND / 100).await;
            }
        };
        join(self.take_snapshot().inspect(|_| is_done.set(true)), moves).await.0?;
        self.load_snapshot().await?;
        data.check_jobs("a snapshot holds each job once").await
    }

    /// Takes a snapshot of a single node while `MSET` changes two keys. Clients run only between the files of a
    /// snapshot, so more than a file of ballast lies between the keys: the order of the slots is `b`, `c`, `a`.
    pub(super) async fn check_large_snapshot(&self) -> Option<()> {
        let cluster = &self.cluster;
        let node = *cluster.running().first()?;
        let mut client = Client::open(cluster, node, Consistency::One)?;
        let ballast = ".".repeat(1 << 20);
        for number in 0..BALLAST_MIB {
            client.call(&["SET", &format!("{{c}}{number}"), &ballast]).await.ok()?;
        }
        self.disks.iter().for_each(|disk| disk.set_latency(200));

        let is_done = Cell::new(false);
        let writes = async {
            while !is_done.get() {
                let value = self.now_ms().to_string();
                client.call(&["MSET", "a", &value, "b", &value]).await.ok()?;
                sleep(SECOND / 200).await;
            }
            Some(())
        };
        let (written, taken) = join(writes, self.take_snapshot().inspect(|_| is_done.set(true))).await;
        written.and(taken)?;
        drop(client);
        self.load_snapshot().await?;

        let cache = cluster.cache(node)?;
        let early = cache.get("b").await.ok()?;
        let late = cache.get("a").await.ok()?;
        require(cluster, early.is_some() && early == late, "a snapshot holds each command whole", || {
            format!("MSET wrote equal values, but the snapshot has {early:?} and {late:?}")
        });
        Some(())
    }

    /// Crashes and starts all nodes.
    async fn load_snapshot(&self) -> Option<()> {
        let nodes = self.cluster.running();
        nodes.iter().for_each(|node| self.cluster.crash(*node));
        for node in nodes {
            self.start(node).await;
        }
        self.reach(Goal::Settled).await
    }

    pub(super) async fn take_snapshot(&self) -> Option<()> {
        let taken = self.cluster.engines().next()?.take_cluster_snapshot().await;
        self.note(format_args!("snapshot: {taken:?}"));
        ensure!(&self.cluster, taken.is_ok(), "a healthy cluster takes a snapshot", "{taken:?}");
        taken.ok().map(drop)
    }
}
