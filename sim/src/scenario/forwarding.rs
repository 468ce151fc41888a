//! Redis clients that update keys through a node that does not own them.
//!
//! All keys start with [`SEQUENTIAL_MARK`], so the ledger ignores them and the script checks their values.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "forwarding",
    summary: "an update through a node that does not own its key moves few bytes, keeps its order, runs at most \
              once, and fails with its owner only if it was in flight",
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(4)
};

/// A link between owners that requests from the receiver overtake. It stays below the limit at which a member lags.
const SLOW: LinkFaults = LinkFaults::latency(90);
/// A link on which a command often overtakes the write that was sent before it, and replies are often late.
const SHUFFLING: LinkFaults = LinkFaults { reorder_share: 0.3, hold_back_ms_max: 30, ..LinkFaults::NONE };
/// The most that all links together may carry for one small update of a large key.
const UPDATE_BYTES_BOUND: u64 = 6_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OwnerExit {
    Crash,
    CrashWhileIdle,
    Stop,
}

/// The node to which the clients are connected.
struct Receiver<'a> {
    cluster: &'a Cluster,
    node: usize,
}

async fn script(world: World, nodes: usize) -> Figures {
    let node = world.rng("receiver").random_range(0..nodes);
    let cluster = settled_cluster(world.with_replicas(THREE_OWNERS), nodes, Tuning::default()).await;
    sleep(cluster.tuning().sync_interval).await;
    require_ok(&cluster, Receiver { cluster: &cluster, node }.check().await, SERVES_CLIENTS);
    cluster.heal();
    converge_and_end(&cluster).await
}

impl Receiver<'_> {
    async fn check(&self) -> Result<(), Failed> {
        self.check_bytes().await?;
        self.set_links(Some(SLOW), None).await;
        self.check_replication().await?;
        self.set_links(Some(SLOW), Some(SHUFFLING)).await;
        self.check_order().await?;
        self.check_order_across_keys().await?;
        self.check_paused_owner().await?;
        self.check_lost_reply().await?;
        for fault in [OwnerExit::Crash, OwnerExit::CrashWhileIdle, OwnerExit::Stop] {
            self.check_failure(fault).await?;
        }
        self.set_links(None, Some(SHUFFLING)).await;
        self.check_fetch_after_write().await
    }

    async fn connect(&self) -> Result<Client, Failed> {
        Client::connect(self.cluster, self.node, "local").await
    }

    /// Returns a key that the receiver owns or does not own. Appending to it keeps its slot.
    fn key(&self, name: impl std::fmt::Display, is_owned: bool) -> String {
        let mut keys = (0..1_000).map(|number| format!("{SEQUENTIAL_MARK}{{{name}-{number}}}"));
        keys.find(|key| self.cluster.owns(self.node, key) == is_owned).unwrap_or_default()
    }

    fn links(&self) -> impl Iterator<Item = (usize, usize)> {
        let nodes = self.cluster.len();
        (0..nodes).flat_map(move |from| (0..nodes).map(move |to| (from, to))).filter(|(from, to)| from != to)
    }

    /// Sets the faults of the links among the other nodes, and of the receiver's `own` links.
    async fn set_links(&self, others: Option<LinkFaults>, own: Option<LinkFaults>) {
        for (from, to) in self.links() {
            self.cluster.slow_down(from, to, if from == self.node || to == self.node { own } else { others });
        }
        sleep(SECOND).await;
    }

    fn holders(&self, key: &str) -> Vec<usize> {
        self.cluster.all_but(&[self.node]).into_iter().filter(|node| self.cluster.shows(*node, key)).collect()
    }

    /// Increments a new key, and returns the owner that has executed that.
    async fn find_owner(&self, key: &str) -> Result<usize, Failed> {
        self.set_links(Some(SLOW), None).await;
        self.connect().await?.call(&["INCR", key]).await?;
        let holders = self.holders(key);
        self.set_links(None, None).await;
        match holders[..] {
            [owner] => Ok(owner),
            _ => Err(Failed::Other(format!("one owner should have executed the update, not {holders:?}"))),
        }
    }

    async fn check_bytes(&self) -> Result<(), Failed> {
        let (mut client, key, value) = (self.connect().await?, self.key("large", false), "x".repeat(100));
        let names = Vec::from_iter((0..500).map(|field| format!("field:{field}")));
        for names in names.chunks(100) {
            let fields = names.iter().flat_map(|name| [name.as_str(), value.as_str()]);
            client.call(&Vec::from_iter(["HSET", key.as_str()].into_iter().chain(fields))).await?;
        }
        let (network, address) = (self.cluster.world().network(), |node| self.cluster.address(node));
        let sent =
            || self.links().map(|(from, to)| network.link_bytes(address(from), address(to))).sum::<u64>();
        // Take the minimum, because gossip and sync use the links too.
        let mut least = u64::MAX;
        for name in &names[..10] {
            sleep(SECOND / 7).await;
            let before = sent();
            client.call(&["HSET", &key, name, "new"]).await?;
            sleep(SECOND / 50).await;
            least = least.min(sent() - before);
        }
        let rule = "an update through a non-owner does not move its key";
        ensure!(self.cluster, least < UPDATE_BYTES_BOUND, rule, "it took {least} bytes");
        Ok(())
    }

    /// Checks the commands that promise that earlier updates have been replicated.
    async fn check_replication(&self) -> Result<(), Failed> {
        for round in 0..8 {
            // `WAIT` reports the minimum over all keys of a connection, and a list has only two other owners.
            let mut client = self.connect().await?;
            let (counted, job) = (self.key(round, false), self.key(format_args!("job-{round}"), false));
            client.call(&["INCR", &counted]).await?;
            let (reported, holders) =
                (client.call(&["WAIT", "3", "5000"]).await?.number()?, self.holders(&counted));
            let rule = "WAIT covers forwarded updates";
            require(self.cluster, reported == 3 && holders.len() == 3, rule, || {
                format!("it returned {reported}, and {holders:?} have the key")
            });
            // Only the receiver replicates a push before a slow link delivers the job, and it leads some of these lists.
            let queue = self.key(format_args!("queue-{round}"), true);
            client.call(&["HSET", &job, "field", "value"]).await?;
            client.call(&["RPUSH", &queue, &job]).await?;
            let holders = self.holders(&job);
            let rule = "a routed write follows the updates before it";
            ensure!(self.cluster, holders.len() == 3, rule, "only {holders:?} have the job");
        }
        Ok(())
    }

    async fn check_order(&self) -> Result<(), Failed> {
        let mut client = self.connect().await?;
        for round in 0..12 {
            let key = self.key(format_args!("order-{round}"), false);
            let steps: [(&[&str], Option<i64>); 14] = [
                (&["INCR", &key], Some(1)),
                (&["GET", &key], Some(1)),
                (&["SET", &key, "10"], None),
                (&["INCR", &key], Some(11)),
                (&["GET", &key], Some(11)),
                (&["DEL", &key], Some(1)),
                (&["EXISTS", &key, &key], Some(0)),
                (&["INCRBY", &key, "5"], Some(5)),
                (&["EXISTS", &key, &key], Some(2)),
                (&["INCR", &key], Some(6)),
                (&["GET", &key], Some(6)),
                (&["DEL", &key], Some(1)),
                (&["SET", &key, "20"], None),
                (&["EXISTS", &key, &key], Some(2)),
            ];
            let (commands, mut replies) = (steps.map(|(command, _)| command), Vec::new());
            for pipeline in commands.chunks(if round % 2 == 0 { 1 } else { commands.len() }) {
                replies.extend(client.pipeline(pipeline).await?.into_iter().map(|reply| reply.number().ok()));
            }
            let is_right = replies == steps.map(|(_, expected)| expected);
            let rule = "a client reads its writes, and a pipeline keeps its order";
            ensure!(self.cluster, is_right, rule, "{commands:?} returned {replies:?}");
        }
        Ok(())
    }

    /// A command that cannot be forwarded fetches its keys, and the fetch may overtake an earlier write.
    async fn check_fetch_after_write(&self) -> Result<(), Failed> {
        let mut client = self.connect().await?;
        let engine = self.cluster.try_engine(self.node)?;
        for round in 0..40 {
            sleep(SECOND / 10).await;
            let key = self.key(format_args!("fetched-{round}"), false);
            client.call(&["SET", &key, "1"]).await?;
            let _pinned = engine.recall([key.as_bytes()], Access::Write).await;
            let rule = "a fetch shows the node's earlier writes";
            ensure!(self.cluster, engine.exists(key.as_bytes()), rule, "{key} is missing");
        }
        Ok(())
    }

    /// One client increments several keys in pipelines, while others read a later key and then an earlier one.
    async fn check_order_across_keys(&self) -> Result<(), Failed> {
        let keys = [0, 1, 2, 3, 4].map(|at| self.key(format_args!("across-{at}"), at == 0));
        let increments = keys.each_ref().map(|key| ["INCR", key.as_str()]);
        let (mut writer, pipeline) = (self.connect().await?, increments.each_ref().map(|it| &it[..]));
        writer.pipeline(&pipeline).await?;
        let (keys, until) = (&keys, Instant::now() + SECOND / 2);
        let write = async {
            while Instant::now() < until {
                writer.pipeline(&pipeline).await?;
                sleep(SECOND / 1_000).await;
            }
            Ok::<_, Failed>(())
        };
        let observe = |(later, earlier, fetches): (usize, usize, bool)| async move {
            let (mut client, later, earlier) =
                (self.connect().await?, keys[later].as_str(), keys[earlier].as_str());
            while Instant::now() < until {
                let seen = if fetches {
                    client.call(&["MGET", later, later]).await?.items()?.swap_remove(0).number()?
                } else {
                    client.call(&["GET", later]).await?.number()?
                };
                let total = client.call(&["GET", earlier]).await?.number()?;
                require(self.cluster, total >= seen, "other clients see a pipeline in its order", || {
                    format!("{later} was {seen}, and afterwards {earlier} was {total}")
                });
                sleep(SECOND / 1_000).await;
            }
            Ok::<_, Failed>(())
        };
        let observers = [(1, 0, false), (2, 0, true), (3, 1, false), (4, 2, false)].map(observe);
        try_join(write, try_join_all(observers)).await.map(drop)
    }

    /// A read waits for a paused owner if no other has its client's update, and only then.
    async fn check_paused_owner(&self) -> Result<(), Failed> {
        let (cluster, mut client, key) = (self.cluster, self.connect().await?, self.key("paused", false));
        let owner = self.find_owner(&key).await?;
        let others = cluster.all_but(&[owner, self.node]);
        for is_replicated in [true, false] {
            if !is_replicated {
                cluster.cut(Cut::OneWay, &[owner], &others);
            }
            let expected = client.call(&["INCR", &key]).await?.number()?;
            sleep(SECOND / 20).await;
            cluster.pause(owner);
            let began = Instant::now();
            let read = async { (client.call(&["GET", &key]).await, began.elapsed()) };
            let resume = async {
                sleep(SECOND * 8 / 10).await;
                cluster.resume(owner);
            };
            let ((total, took), ()) = join(read, resume).await;
            let total = total?.number()?;
            let rule = "a client reads its update while the owner is late";
            ensure!(cluster, total == expected, rule, "it read {total} after {expected}");
            let is_prompt = !is_replicated || took < SECOND * 7 / 10;
            let rule = "a read leaves a late owner whose updates are replicated";
            ensure!(cluster, is_prompt, rule, "it took {took:?}");
            cluster.join_sides();
            sleep(2 * SECOND).await;
        }
        Ok(())
    }

    async fn check_lost_reply(&self) -> Result<(), Failed> {
        let (mut client, key) = (self.connect().await?, self.key("lost", false));
        let owner = self.find_owner(&key).await?;
        // An idle owner would be probed first.
        client.call(&["INCR", &key]).await?;
        self.cluster.cut(Cut::OneWay, &[owner], &[self.node]);
        let reply = client.call(&["INCR", &key]).await;
        self.cluster.join_sides();
        sleep(20 * SECOND).await;
        let total = client.call(&["GET", &key]).await?.number()?;
        let is_right = total == 3 && matches!(reply, Err(Failed::Unconfirmed(_)));
        require(self.cluster, is_right, "an update whose reply is lost is not repeated", || {
            format!("the third increment returned {reply:?}, and the total is {total}")
        });
        Ok(())
    }

    async fn check_failure(&self, fault: OwnerExit) -> Result<(), Failed> {
        let (cluster, slot) = (self.cluster, self.key(format_args!("{fault:?}"), false));
        let owner = self.find_owner(&slot).await?;
        if fault == OwnerExit::CrashWhileIdle {
            cluster.crash(owner);
        }
        // The last client begins once the failure must have been noticed.
        let clients = [0, 3, 6, 1_000].map(|delay_ms| self.count(format!("{slot}{delay_ms}"), delay_ms));
        let strike = async {
            sleep(SECOND / 5).await;
            match fault {
                OwnerExit::Crash => cluster.crash(owner),
                OwnerExit::CrashWhileIdle => {}
                OwnerExit::Stop => drop(cluster.stop(owner).await),
            }
        };
        let (failures, ()) = join(join_all(clients), strike).await;
        let failures = failures.into_iter().collect::<Result<Vec<_>, _>>()?;
        let allowed = if fault == OwnerExit::Crash { [1, 1, 1, 0] } else { [0; 4] };
        let is_right = failures.iter().zip(allowed).all(|(failed, allowed)| *failed <= allowed);
        let rule = "only the updates in flight fail with their owner";
        ensure!(cluster, is_right, rule, "after {fault:?}, the clients had {failures:?} errors");
        cluster.start(owner).await.map_err(|error| Failed::Other(error.to_string()))?;
        all_settled(cluster, &cluster.running()).await;
        sleep(cluster.tuning().sync_interval).await;
        Ok(())
    }

    /// Increments a key for longer than a reply may take. Returns the number of increments that were left in doubt.
    async fn count(&self, key: String, delay_ms: u64) -> Result<i64, Failed> {
        sleep(Duration::from_millis(delay_ms)).await;
        let (mut client, began) = (self.connect().await?, Instant::now());
        let (mut sent, mut in_doubt) = (0, 0);
        while began.elapsed() < 7 * SECOND {
            sent += 1;
            match client.call(&["INCR", &key]).await {
                Err(Failed::Unconfirmed(_)) => in_doubt += 1,
                reply => {
                    let total = reply?.number()?;
                    let rule = "an update runs at most once";
                    ensure!(self.cluster, total <= sent, rule, "{sent} increments have counted {total}");
                }
            }
            sleep(if began.elapsed() < SECOND / 2 { SECOND / 100 } else { SECOND / 4 }).await;
        }
        Ok(in_doubt)
    }
}
