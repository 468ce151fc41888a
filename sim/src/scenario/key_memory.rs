//! The memory of a key follows its contents, not its history. Elements of every type are added at one node and removed
//! at another, while nodes restart. Each key is then compared with a fresh copy.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "key-memory",
    summary: "after churn and restarts, a key takes at most twice the memory of a fresh copy, and keeps concurrent \
              increments",
    evidence: &[WRITE],
    ..Scenario::on(3, |world, nodes| Box::pin(script(world, nodes)))
};

/// What each incarnation may leave in a key. This also covers the 64 generations that a stream keeps at most for
/// its destroyed groups.
const INCARNATION_BYTES: i64 = 512;
/// The time for two agreements on a watermark, which the shares of an ended writer need.
const QUIET_BOUND: Duration = Duration::from_secs(180);
const ITEMS_PER_ROUND: usize = 10;
const ROUNDS_PER_PHASE: usize = 20;
const MEMORY_RULE: &str = "the memory of a key follows its contents";

/// A key, and the commands that add an item to it and remove one. `K` is the key, and `#` the item's number.
struct Load {
    key: &'static str,
    add: &'static str,
    remove: &'static str,
}

const TOP: Load = Load { key: "top", add: "ZINCRBY K # item-#", remove: "ZREMRANGEBYRANK K 0 -101" };
const LOADS: [Load; 9] = [
    TOP,
    Load { key: "one-field", add: "HSET K kept 1, HINCRBY K field 1", remove: "HDEL K field" },
    // A node that does not own the key runs a transaction on a copy.
    Load {
        key: "fields",
        add: "MULTI, HSET K kept 1, HINCRBY K f# 1, HINCRBY K f# 1, EXEC",
        remove: "HDEL K f#",
    },
    Load { key: "reset", add: "ZINCRBY K 1 member", remove: "ZADD K 0 member" },
    Load {
        key: "expiring",
        add: "HSET K kept 1 f# 1, HPEXPIRE K 2000 FIELDS 1 f#, HINCRBY K f# 1",
        remove: "HLEN K",
    },
    Load { key: "set", add: "SADD K kept item-#", remove: "SREM K item-#" },
    Load { key: "list", add: "RPUSH K item-#", remove: "LTRIM K -20 -1" },
    Load {
        key: "consumers",
        add: "XADD K MAXLEN 20 * f v, XREADGROUP GROUP g c# STREAMS K >",
        remove: "XGROUP DELCONSUMER K g c#",
    },
    Load {
        key: "groups",
        add: "XADD K MAXLEN 20 * f v, XGROUP CREATE K g# 0",
        remove: "XGROUP DESTROY K g#",
    },
];
/// These keys grow at one node, shrink at another, and are never written again.
const SHRUNK: [Load; 3] = [
    Load { key: "trimmed", ..TOP },
    Load { key: "stack", add: "RPUSH K item-# item-#, LTRIM K 0 200", remove: "RPOP K" },
    Load { key: "idle-consumers", add: "XGROUP CREATECONSUMER K g c#", remove: "XGROUP DELCONSUMER K g c#" },
];

struct Run {
    cluster: Cluster,
    rng: SmallRng,
    items: usize,
    incarnations: usize,
}

async fn script(world: World, nodes: usize) -> Figures {
    let rng = world.rng("events");
    let disk = SimDisk::new(world.rng("disk"), 1);
    let cluster = Cluster::new(world, nodes, Tuning::default(), Writers::Anyone);
    cluster.add_stores(move |_, node| node.snapshots(SnapshotSettings::in_storage(Arc::new(disk.clone()))));
    start_settled(&cluster).await;

    let mut run = Run { cluster, rng, items: 0, incarnations: nodes };
    let checked = run.steps().await;
    require_ok(&run.cluster, checked, SERVES_CLIENTS);
    Figures { acked_writes: run.items as u64, ..end(&run.cluster).await }
}

impl Run {
    async fn steps(&mut self) -> Result<(), Failed> {
        let latency_ms = self.rng.random_range(1..20);
        self.cluster.world().network().set_faults(LinkFaults::latency(latency_ms));
        for key in ["consumers", "idle-consumers"] {
            self.send(0, &format!("XGROUP CREATE {key} g 0 MKSTREAM")).await?;
        }
        self.check_concurrent_increments().await?;
        self.check_writer_without_a_member().await?;

        for _ in 0..2 {
            for _ in 0..ROUNDS_PER_PHASE {
                self.churn(&LOADS, ITEMS_PER_ROUND).await?;
            }
            self.churn(&SHRUNK, 200).await?;
            self.restart().await;
        }
        self.churn(&LOADS, 100).await?;

        let keys = Vec::from_iter(LOADS.iter().chain(&SHRUNK).map(|load| load.key));
        self.check_memory(&keys).await?;
        self.cluster.check_shares_are_dropped().await;
        self.cluster.converge(Duration::ZERO).await;
        self.cluster.check_idle(20 * SECOND).await;
        Ok(())
    }

    /// Sends commands that are separated by commas, and returns the last reply.
    async fn send(&self, node: usize, commands: &str) -> Result<Reply, Failed> {
        let mut client = Client::connect(&self.cluster, node, "LOCAL").await?;
        let mut reply = Reply::Status;
        for command in commands.split(", ") {
            reply = client.run(command).await?;
        }
        Ok(reply)
    }

    /// Sends the commands of a load once for each of the next `count` items.
    async fn repeat(&self, node: usize, key: &str, commands: &str, count: usize) -> Result<(), Failed> {
        let commands = commands.replace(" K", &format!(" {key}"));
        let all = (self.items..self.items + count).map(|item| commands.replace('#', &item.to_string()));
        self.send(node, &Vec::from_iter(all).join(", ")).await.map(drop)
    }

    async fn churn(&mut self, loads: &[Load], count: usize) -> Result<(), Failed> {
        let writer = self.rng.random_range(0..self.cluster.len());
        let remover = self.rng.random_range(0..self.cluster.len());
        for load in loads {
            self.repeat(writer, load.key, load.add, count).await?;
        }
        sleep(SECOND / 4).await;
        for load in loads {
            self.repeat(remover, load.key, load.remove, count).await?;
        }
        sleep(SECOND / 4).await;
        self.items += count;
        Ok(())
    }

    /// Restarts one node, or all of them from a snapshot.
    async fn restart(&mut self) {
        let cluster = &self.cluster;
        if self.rng.random() && self.send(0, "SAVE").await.is_ok() {
            (0..cluster.len()).for_each(|node| cluster.crash(node));
            sleep(5 * SECOND).await;
            start_settled(cluster).await;
            self.incarnations += cluster.len();
        } else {
            Fault::Crash(self.rng.random_range(0..cluster.len())).lasting(cluster, SECOND).await;
            all_settled(cluster, &cluster.running()).await;
            self.incarnations += 1;
        }
    }

    /// A writer that is cut off continues its share long after another node has removed the field.
    async fn check_concurrent_increments(&mut self) -> Result<(), Failed> {
        let [writer, remover, ..] = self.cluster.owners_of("votes")[..] else { return Ok(()) };
        self.send(writer, "HSET votes kept 1, HINCRBY votes field 5").await?;
        // A tombstone makes the owners find out which writes they have merged.
        self.send(writer, "SET gone 1, DEL gone").await?;
        sleep(3 * SECOND).await;
        self.cluster.isolate(writer);
        self.send(remover, "HDEL votes field").await?;
        sleep(self.rng.random_range(5..90) * SECOND).await;
        self.send(writer, "HINCRBY votes field 3").await?;
        self.cluster.join_sides();
        all_settled(&self.cluster, &self.cluster.running()).await;
        self.cluster.converge(QUIET_BOUND).await;

        let votes = self.send(remover, "HGET votes field").await?.value()?;
        let rule = "an increment survives a concurrent removal";
        ensure!(&self.cluster, votes.as_deref() == Some(b"3"), rule, "{votes:?}, expected 3");
        Ok(())
    }

    /// A node frees its own removed increments at once, even if it has never reached one of the members.
    async fn check_writer_without_a_member(&mut self) -> Result<(), Failed> {
        let [_, writer, absent, ..] = self.cluster.owners_of(TOP.key)[..] else { return Ok(()) };
        self.cluster.crash(writer);
        self.cluster.cut(Cut::BothWays, &[writer], &[absent]);
        start(&self.cluster, writer).await;
        self.incarnations += 1;
        self.cluster.wait_until_serving(writer).await;
        sleep(10 * SECOND).await;

        self.repeat(writer, TOP.key, &format!("{}, {}", TOP.add, TOP.remove), 500).await?;
        self.items += 500;
        self.copy(writer, TOP.key).await?;
        let excess = self.excess(writer, TOP.key).await?;
        require_none(&self.cluster, excess, "a writer frees its removed increments at once");
        self.cluster.join_sides();
        all_settled(&self.cluster, &self.cluster.running()).await;
        self.cluster.converge(QUIET_BOUND).await;
        Ok(())
    }

    /// Writes the contents of a key to a fresh key with the same owners.
    async fn copy(&self, node: usize, key: &str) -> Result<Reply, Failed> {
        self.send(node, &format!("COPY {key} {{{key}}} REPLACE")).await
    }

    async fn check_memory(&self, keys: &[&str]) -> Result<(), Failed> {
        // The last fields expire.
        sleep(3 * SECOND).await;
        for key in keys {
            self.copy(0, key).await?;
        }
        eventually(&self.cluster, MEMORY_RULE, QUIET_BOUND, async || {
            sleep(5 * SECOND).await;
            let mut found = Vec::new();
            for key in keys {
                for owner in self.cluster.owners_of(key) {
                    found.extend(
                        self.excess(owner, key).await.unwrap_or_else(|error| Some(format!("{key}: {error}"))),
                    );
                }
            }
            (!found.is_empty()).then(|| found.join("; "))
        })
        .await;
        Ok(())
    }

    /// Describes a key that is too large beside its [copy](Self::copy).
    async fn excess(&self, node: usize, key: &str) -> Result<Option<String>, Failed> {
        let used = self.send(node, &format!("MEMORY USAGE {key}")).await?.number()?;
        let fresh = self.send(node, &format!("MEMORY USAGE {{{key}}}")).await?.number()?;
        let allowed = 2 * fresh + INCARNATION_BYTES * self.incarnations as i64;
        Ok((used > allowed)
            .then(|| format!("{key} takes {used} bytes at {}, and {fresh} when fresh", node_name(node))))
    }
}
