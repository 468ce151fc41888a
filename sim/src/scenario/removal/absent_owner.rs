//! One owner is away while keys are deleted and their tombstones go. Each episode provokes one rule on a new cluster,
//! whatever the seed.

use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "absent-owner",
    summary: "tombstones go without an owner, after relayed writes, an overflow or a move of slots: no key returns",
    evidence: &[FORCED_TOMBSTONE],
    ..Scenario::on(NODES, |world, _| Box::pin(script(world)))
};

const SUCCEEDS: &str = "a command succeeds if enough owners answer";
const NODES: usize = 4;
/// The number of keys that are written and deleted together. They exceed the limit of tombstones.
const GROUP_KEYS: usize = 4;
const TOMBSTONES_LIMIT: usize = 1;
const OUTBOX_KEYS_LIMIT: usize = 20;
/// Enough time for the owners to ask a writer how far it has delivered its writes.
const PAUSE: Duration = Duration::from_secs(3);
/// Maximum time until a node that returns is a member again, and has synced with its peers.
const RETURN_BOUND: Duration = Duration::from_secs(90);
const NEVER: Duration = Duration::from_secs(3_600);

/// A cluster, and the role of each node for the keys of [`group`].
struct Episode {
    cluster: Cluster,
    away: usize,
    deleter: usize,
    third_owner: usize,
    non_owner: usize,
}

async fn script(world: World) -> Figures {
    let world = world.with_replicas(THREE_OWNERS);
    for number in 0..3 {
        let Some(episode) = Episode::start(&world, NEVER).await else { continue };
        match number {
            0 => episode.relay_writes().await,
            1 => episode.leave_gap().await,
            _ => episode.miss_increment().await,
        }
        episode.cluster.end().await;
    }
    let Some(episode) = Episode::start(&world, PAUSE).await else { return Figures::default() };
    episode.move_slots().await;
    end(&episode.cluster).await
}

/// Returns the keys of some groups, each followed by `suffix`. All keys are in one slot.
fn group(names: &[&str], suffix: &str) -> String {
    let keys = names.iter().flat_map(|name| {
        (0..GROUP_KEYS).map(move |number| format!("{SEQUENTIAL_MARK}{{slot}}{name}-{number}{suffix}"))
    });
    Vec::from_iter(keys).join(" ")
}

impl Episode {
    /// Returns `None` if the number of owners was overridden.
    async fn start(world: &World, rebalance_after: Duration) -> Option<Self> {
        let tuning = Tuning {
            rebalance_after,
            sync_interval: Duration::from_secs(5),
            tombstones_limit: TOMBSTONES_LIMIT,
            outbox_keys_limit: OUTBOX_KEYS_LIMIT,
            ..Tuning::default()
        };
        let cluster = Cluster::new(world.clone(), NODES, tuning, Writers::Anyone);
        (cluster.owners() == NODES - 1).then_some(())?;
        start_settled(&cluster).await;
        pass(&cluster, PAUSE).await;
        let mut nodes: [usize; NODES] = std::array::from_fn(|node| node);
        nodes.sort_by_key(|node| cluster.engine(*node).is_some_and(|engine| engine.holds(b"{slot}")));
        let [non_owner, away, deleter, third_owner] = nodes;
        Some(Self { cluster, away, deleter, third_owner, non_owner })
    }

    /// An owner loses its links to the other owners one at a time, and writes in between.
    async fn relay_writes(&self) {
        let Self { ref cluster, away, deleter, third_owner, non_owner } = *self;
        // Quorum reads at the non-owner therefore prefer the owner that is away.
        self.slow_down(20);
        self.write(away, Consistency::All, "known").await;
        pass(cluster, PAUSE).await;
        // Only the deleter can tell the third owner that these writes count as merged.
        cluster.cut(Cut::BothWays, &[away], &[third_owner]);
        self.write(away, Consistency::Quorum, "relayed").await;
        pass(cluster, PAUSE).await;
        // Nobody learns that of these writes, so their tombstones must stay.
        self.write(away, Consistency::Quorum, "last").await;
        cluster.cut(Cut::BothWays, &[away], &[deleter]);
        let groups = ["known", "relayed", "last"];
        self.delete(deleter, &groups).await;
        self.await_removal(&[deleter, third_owner], GROUP_KEYS).await;
        let shown = self.shown(non_owner, Consistency::Quorum, &groups).await;
        let rule = "a quorum read does not count an owner that was left behind";
        require_none(cluster, shown, rule);
        self.reunite(&groups).await;
    }

    /// A writer's queues overflow just after it has written some keys, which leaves a gap in every owner's merged
    /// writes. It writes those keys again while an owner is away.
    async fn leave_gap(&self) {
        let Self { ref cluster, away, deleter, third_owner, non_owner } = *self;
        // The writer's report then arrives before sync has repaired the overflow.
        self.slow_down(300);
        self.write(deleter, Consistency::All, "known").await;
        pass(cluster, PAUSE).await;
        let Some(engine) = cluster.engine(non_owner) else { return };
        let fillers = (0..10 * OUTBOX_KEYS_LIMIT).map(|number| format!("{SEQUENTIAL_MARK}filler-{number}"));
        for key in group(&["twice"], "").split(' ').map(str::to_owned).chain(fillers) {
            let set = engine.set(key.as_bytes(), "first".into(), SetOptions::default());
            ensure!(cluster, set.is_ok(), "a healthy node accepts writes", "{key}: {set:?}");
        }
        pass(cluster, PAUSE).await;
        self.write_copies(Consistency::All, "after-gap").await;
        pass(cluster, PAUSE).await;
        cluster.isolate(away);
        self.write_copies(Consistency::Quorum, "twice").await;
        let groups = ["known", "twice"];
        self.delete(deleter, &groups).await;
        self.await_removal(&[deleter, third_owner], GROUP_KEYS).await;
        self.reunite(&groups).await;
    }

    /// The absent owner misses an increment whose writer drops its copy. The writer then reaches only that owner, and
    /// must not continue its share from the total that it finds there.
    async fn miss_increment(&self) {
        let Self { ref cluster, away, deleter, third_owner, non_owner } = *self;
        let key = format!("{SEQUENTIAL_MARK}{{slot}}counter");
        let add = async |level: Consistency, amount: i64| {
            let added = self
                .change_copies(level, &key, |engine, key| engine.write(key, |counter| counter.add(amount))?)
                .await;
            ensure!(cluster, added.is_ok(), SUCCEEDS, "adding {amount}: {added:?}");
        };
        add(Consistency::All, 1).await;
        self.write(deleter, Consistency::All, "known").await;
        pass(cluster, PAUSE).await;
        cluster.isolate(away);
        self.delete(deleter, &["known"]).await;
        self.await_removal(&[deleter, third_owner], 0).await;
        add(Consistency::Quorum, 10).await;
        pass(cluster, PAUSE).await;
        cluster.join_sides();
        cluster.cut(Cut::BothWays, &[non_owner, away], &[deleter, third_owner]);
        pass(cluster, DETECTION).await;
        add(Consistency::One, 100).await;
        self.reunite(&["known"]).await;
        let read = &format!("GET {key}");
        let wrong = || async move {
            let total = call(cluster, deleter, Consistency::All, read).await.and_then(Reply::number);
            (total != Ok(111)).then(|| format!("{total:?}"))
        };
        eventually(cluster, "every acknowledged increment counts", DETECTION, wrong).await;
    }

    /// An isolated owner deletes keys and removes their tombstones, while the other members take over its slots.
    async fn move_slots(&self) {
        let Self { ref cluster, away, deleter, third_owner, non_owner } = *self;
        self.write(deleter, Consistency::All, "known").await;
        pass(cluster, PAUSE).await;
        cluster.isolate(away);
        self.delete(away, &["known"]).await;
        self.await_removal(&[away], 0).await;
        let members = [deleter, third_owner, non_owner];
        all_settled(cluster, &members).await;
        // After a second move, the returning node is not even a former owner, so no regular session covers its slots.
        pass(cluster, PAUSE).await;
        Fault::Crash(non_owner).lasting(cluster, PAUSE).await;
        all_settled(cluster, &members).await;
        pass(cluster, PAUSE).await;
        self.reunite(&["known"]).await;
    }

    fn slow_down(&self, latency_ms: u64) {
        let faults = LinkFaults::latency(latency_ms);
        self.cluster.slow_down(self.third_owner, self.non_owner, Some(faults));
    }

    async fn write(&self, node: usize, level: Consistency, name: &str) {
        self.expect(node, level, &format!("MSET {}", group(&[name], " value")), Reply::Status).await;
    }

    async fn write_copies(&self, level: Consistency, name: &str) {
        let set = |engine: &Engine, key: &[u8]| engine.set(key, "value".into(), SetOptions::default());
        let written = self.change_copies(level, &group(&[name], ""), set).await;
        ensure!(&self.cluster, written.is_ok(), SUCCEEDS, "writing {name}: {written:?}");
    }

    /// Makes the non-owner the writer of `keys`, which are separated by spaces. It would forward a plain command.
    async fn change_copies<R>(
        &self,
        level: Consistency,
        keys: &str,
        change: impl Fn(&Engine, &[u8]) -> Result<R, CacheError>,
    ) -> Result<(), CacheError> {
        let mut engine = self.cluster.try_engine(self.non_owner)?.at(level.into());
        let keys = Vec::from_iter(keys.split(' ').map(str::as_bytes));
        let _pins = engine.prepare(keys.clone(), Access::Write, level).await?;
        for key in keys {
            change(&engine, key)?;
        }
        engine.confirm().await
    }

    async fn delete(&self, node: usize, groups: &[&str]) {
        let deleted = Reply::Integer((groups.len() * GROUP_KEYS) as i64);
        self.expect(node, Consistency::One, &format!("DEL {}", group(groups, "")), deleted).await;
    }

    async fn expect(&self, node: usize, level: Consistency, command: &str, expected: Reply) {
        let reply = call(&self.cluster, node, level, command).await;
        require(&self.cluster, reply == Ok(expected), SUCCEEDS, || {
            format!("{command} at {}: {reply:?}", node_name(node))
        });
    }

    /// Waits until `nodes` have no more tombstones than their limit, besides the `kept` ones that must stay.
    async fn await_removal(&self, nodes: &[usize], kept: usize) {
        // The deletes must first have arrived.
        pass(&self.cluster, PAUSE).await;
        let crowded = |node: &usize| {
            let status = self.cluster.engine(*node)?.status();
            (status.tombstones > (kept + TOMBSTONES_LIMIT) as u64).then(|| {
                format!("{} has {} tombstones: {:?}", node_name(*node), status.tombstones, status.collection)
            })
        };
        let rule = "a tombstone goes once a connected owner has merged the writes that it removed";
        eventually(&self.cluster, rule, DETECTION + REMOVAL_BOUND, async || nodes.iter().find_map(crowded))
            .await;
    }

    /// Describes the reply of a node, unless it shows none of the keys.
    async fn shown(&self, node: usize, level: Consistency, groups: &[&str]) -> Option<String> {
        let reply = call(&self.cluster, node, level, &format!("EXISTS {}", group(groups, ""))).await;
        (reply != Ok(Reply::Integer(0))).then(|| format!("EXISTS at {}: {reply:?}", node_name(node)))
    }

    async fn reunite(&self, deleted: &[&str]) {
        self.cluster.heal();
        let shown = || async move {
            for node in 0..NODES {
                if let Some(shown) = self.shown(node, Consistency::One, deleted).await {
                    return Some(shown);
                }
            }
            None
        };
        eventually(&self.cluster, "a member that returns revives no deleted key", RETURN_BOUND, shown).await;
    }
}
