//! The cluster on which probes run: faultless links with a known delay, and exact clocks.

use std::net::{Ipv4Addr, SocketAddr};

use rumour::{Event, Status};

use crate::check::require;
use crate::cluster::Meter;
use crate::harness::prelude::*;

pub(super) const REMOVES: &str = "a healthy cluster removes tombstones and invalidations";

/// The time in which the sessions and repairs that follow a fault end.
const AFTERMATH: Duration = Duration::from_secs(8);
const SETTLING_BOUND: Duration = Duration::from_secs(30);
const REDIS_PORT: u16 = 6379;
/// The number of keys that [`Stage::write_paced`] writes at once. It is below every outbox limit.
const PACED_KEYS: usize = 20;

pub(super) struct Stage {
    /// Its last node is a spare, which runs only while a probe adds it.
    pub(super) cluster: Cluster,
    pub(super) rng: SmallRng,
    pub(super) setup: Setup,
    /// Whether an earlier probe has injected a fault or changed the members.
    pub(super) has_had_faults: bool,
    /// Whether an earlier probe has sent routed commands.
    pub(super) has_routed: bool,
    /// Whether an earlier probe has read between invalidations, which doubles an owner's usual delay.
    pub(super) has_slowed_reads: bool,
    names: u64,
}

#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Setup {
    pub(super) nodes: usize,
    /// The number of owners of each key. `None` means all nodes.
    owners: Option<NonZeroU16>,
    latency_ms: u64,
    sync_interval_s: u64,
    rebalance_after_s: u64,
    outbox_keys_limit: usize,
    /// The memory limit of every node, if the cluster is full.
    pub(super) memory_bytes: Option<u64>,
    policy: EvictionPolicy,
    /// A tiny limit of tombstones, if the cluster has one.
    pub(super) tombstones_limit: Option<usize>,
}

/// A value that a probe has written.
pub(super) struct Written {
    pub(super) key: String,
    pub(super) value: Bytes,
}

impl From<Failed> for Broken {
    fn from(failed: Failed) -> Self {
        Self { rule: "a healthy cluster answers without errors", detail: failed.to_string() }
    }
}

impl From<CacheError> for Broken {
    fn from(error: CacheError) -> Self {
        Failed::from(error).into()
    }
}

impl Stage {
    pub(super) fn draw(world: &World) -> Self {
        let mut rng = world.rng("probes");
        let is_full = rng.random_ratio(2, 5);
        let forces_out = !is_full && rng.random_ratio(1, 3);
        let setup = Setup {
            nodes: *[3, 3, 4, 5].choose(&mut rng).unwrap_or(&3),
            owners: NonZeroU16::new(3).filter(|_| rng.random_ratio(3, 4)),
            latency_ms: *[1, 2, 10].choose(&mut rng).unwrap_or(&2),
            sync_interval_s: rng.random_range(5..=10),
            rebalance_after_s: rng.random_range(5..=15),
            outbox_keys_limit: rng.random_range(40..=200),
            memory_bytes: is_full.then(|| rng.random_range(300_000..=400_000)),
            policy: if rng.random() { EvictionPolicy::AllKeysLru } else { EvictionPolicy::AllKeysLfu },
            tombstones_limit: forces_out.then(|| rng.random_range(10..30)),
        };
        world.parameter("probe_cluster", setup);
        world.network().set_faults(LinkFaults::latency(setup.latency_ms));
        let tuning = Tuning {
            sync_interval: Duration::from_secs(setup.sync_interval_s),
            rebalance_after: Duration::from_secs(setup.rebalance_after_s),
            outbox_keys_limit: setup.outbox_keys_limit,
            tombstones_limit: setup.tombstones_limit.unwrap_or(Tuning::default().tombstones_limit),
            ..Tuning::default()
        };
        let world = setup.owners.into_iter().fold(world.clone(), World::with_replicas);
        let cluster = Cluster::new(world, setup.nodes + 1, tuning, Writers::Anyone);
        cluster.limit_all(MemoryLimit { bytes: setup.memory_bytes, policy: setup.policy });
        Self {
            cluster,
            rng,
            setup,
            has_had_faults: false,
            has_routed: false,
            has_slowed_reads: false,
            names: 0,
        }
    }

    pub(super) async fn found(&self) -> Checked {
        for node in 0..self.setup.nodes {
            self.start(node).await?;
        }
        self.within("a cluster forms promptly", Duration::from_secs(4), || self.unsettled()).await
    }

    pub(super) async fn start(&self, node: usize) -> Checked {
        start(&self.cluster, node).await;
        self.announce_redis(node)
    }

    pub(super) fn announce_redis(&self, node: usize) -> Checked {
        self.engine(node)?.announce_redis(SocketAddr::from((Ipv4Addr::UNSPECIFIED, REDIS_PORT)), None);
        Ok(())
    }

    pub(super) async fn leave(&self, node: usize) -> Checked {
        self.cluster.leave(node).await.map_err(|error| failed("a healthy node stops cleanly", &error))
    }

    /// Waits until the cluster has finished all work, and checks that it reports so.
    pub(super) async fn settle(&self) -> Checked {
        self.within("a healthy cluster settles", SETTLING_BOUND, || self.unsettled()).await?;
        self.cluster.converge(SETTLING_BOUND).await;
        sleep(AFTERMATH).await;
        self.await_removal(REMOVAL_BOUND).await?;
        self.cluster.inspect();
        self.cluster.check_healthy();
        self.engines().flat_map(|(_, engine)| engine.members()).try_for_each(|member| {
            let expected = SocketAddr::new(member.addr.ip(), REDIS_PORT).to_string();
            let is_known =
                member.redis.as_ref().is_some_and(|addr| addr.to_string() == expected && !addr.is_local());
            require(is_known, "members know each other's Redis addresses", || format!("{member:?}"))
        })
    }

    /// Waits until no node has a tombstone or an invalidation.
    pub(super) async fn await_removal(&self, bound: Duration) -> Checked {
        let remaining = || {
            self.cluster.engines().find_map(|engine| {
                let Status { node, tombstones, collection, .. } = engine.status();
                (tombstones + collection.invalidations > 0)
                    .then(|| format!("{node} has {tombstones} tombstones: {collection:?}"))
            })
        };
        self.within(REMOVES, bound, remaining).await
    }

    /// Describes a node that has not caught up with a configuration of exactly the running nodes.
    pub(super) fn unsettled(&self) -> Option<String> {
        self.unsettled_among(&self.cluster.running())
    }

    pub(super) fn unsettled_among(&self, nodes: &[usize]) -> Option<String> {
        self.engines().filter(|(node, _)| nodes.contains(node)).find_map(|(node, engine)| {
            let members = engine.configuration().map_or(0, |known| known.members().len());
            let is_settled =
                members == nodes.len() && engine.check_caught_up().is_ok() && !engine.status().slots.moving;
            (!is_settled)
                .then(|| format!("{} has {members} members: {:?}", node_name(node), engine.check_caught_up()))
        })
    }

    pub(super) fn is_full(&self) -> bool {
        self.setup.memory_bytes.is_some()
    }

    /// Returns the time of this many round trips, with a margin for timers of a millisecond.
    pub(super) fn trips(&self, count: u64) -> Duration {
        Duration::from_millis(count * 2 * (self.setup.latency_ms + 1) + 2)
    }

    pub(super) fn engines(&self) -> impl Iterator<Item = (usize, Engine)> {
        self.cluster.running().into_iter().filter_map(|node| Some((node, self.cluster.engine(node)?)))
    }

    pub(super) fn cache(&self, node: usize) -> Result<Cache, CacheError> {
        self.cluster.try_cache(node)
    }

    pub(super) fn engine(&self, node: usize) -> Result<Engine, CacheError> {
        self.cluster.try_engine(node)
    }

    /// Returns up to three different random nodes.
    pub(super) fn pick<const N: usize>(&mut self) -> [usize; N] {
        let mut nodes = self.cluster.running();
        nodes.shuffle(&mut self.rng);
        std::array::from_fn(|at| nodes[at])
    }

    /// Returns a name that has not been used before.
    pub(super) fn name(&mut self, prefix: &str) -> String {
        self.names += 1;
        format!("{prefix}-{}-", self.names)
    }

    /// Returns a new key that all of these nodes own.
    pub(super) fn key_of(&mut self, prefix: &str, nodes: &[usize]) -> Result<String, Broken> {
        for _ in 0..1_000 {
            let key = self.name(prefix);
            if nodes.iter().all(|node| self.cluster.owners_of(&key).contains(node)) {
                return Ok(key);
            }
        }
        Err(Broken { rule: "keys are spread over the nodes", detail: format!("{nodes:?} share no key") })
    }

    /// Writes a random value without yielding.
    pub(super) fn write(&mut self, node: usize, key: String, value_bytes: usize) -> Result<Written, Broken> {
        let value = Bytes::from_iter((0..value_bytes).map(|_| self.rng.random::<u8>()));
        self.engine(node)?.set(key.as_bytes(), value.clone(), SetOptions::default())?;
        Ok(Written { key, value })
    }

    /// Writes `count` new keys without yielding.
    pub(super) fn write_burst(
        &mut self,
        node: usize,
        count: usize,
        value_bytes: usize,
    ) -> Result<Vec<Written>, Broken> {
        let prefix = self.name("key");
        (0..count).map(|number| self.write(node, format!("{prefix}{number}"), value_bytes)).collect()
    }

    /// Writes `count` new keys, slowly enough that no queue to a connected node overflows.
    pub(super) async fn write_paced(
        &mut self,
        node: usize,
        count: usize,
        value_bytes: usize,
    ) -> Result<Vec<Written>, Broken> {
        let mut written = Vec::new();
        while written.len() < count {
            written.extend(self.write_burst(node, PACED_KEYS.min(count - written.len()), value_bytes)?);
            sleep(self.trips(5)).await;
        }
        Ok(written)
    }

    /// Returns the value that a node stores. Unlike a read, this neither uses nor reclaims it.
    pub(super) fn stored(&self, node: usize, key: &str) -> Option<Bytes> {
        let now_ms = self.cluster.engine(node)?.now_ms();
        self.cluster.watch(node)?.replica(|replica| replica.visible(key.as_bytes(), now_ms).cloned())
    }

    pub(super) fn was_evicted(&self, key: &str) -> bool {
        self.cluster.ledger().lock().was_evicted(key.as_bytes())
    }

    /// Describes a value that one of its owners lacks, although no node has evicted it.
    pub(super) fn undelivered(&self, written: &[Written]) -> Option<String> {
        self.undelivered_except_to(&[], written)
    }

    pub(super) fn undelivered_except_to(&self, excused: &[usize], written: &[Written]) -> Option<String> {
        written.iter().filter(|one| !self.was_evicted(&one.key)).find_map(|Written { key, value }| {
            let mut owners = self.cluster.owners_of(key).into_iter().filter(|node| !excused.contains(node));
            let lacking = owners.find(|node| self.stored(*node, key).as_ref() != Some(value));
            lacking.map(|node| format!("{} lacks {key}", node_name(node)))
        })
    }

    /// Describes a value that a node still stores, although it was deleted, invalidated or replaced.
    pub(super) fn survivor(&self, removed: &[Written]) -> Option<String> {
        removed.iter().find_map(|Written { key, value }| {
            let mut nodes = self.cluster.running().into_iter();
            let holder = nodes.find(|node| self.stored(*node, key).as_ref() == Some(value));
            holder.map(|node| format!("{} still stores {key}", node_name(node)))
        })
    }

    /// Waits until `amiss` finds nothing. Fails with `rule` if that takes longer than `bound`.
    pub(super) async fn within(
        &self,
        rule: &'static str,
        bound: Duration,
        amiss: impl Fn() -> Option<String>,
    ) -> Checked {
        let (began, step) =
            (Instant::now(), (bound / 20).clamp(Duration::from_millis(1), Duration::from_secs(1)));
        while let Some(detail) = amiss() {
            require(began.elapsed() < bound, rule, || format!("not within {bound:?}: {detail}"))?;
            sleep(step).await;
        }
        Ok(())
    }

    /// Checks that the cluster has dealt with no fault since `meter` was started.
    pub(super) fn check_undisturbed(&self, meter: &Meter) -> Checked {
        const RULE: &str = "a healthy cluster has nothing to repair";
        let work = meter.read();
        work.require_none(
            RULE,
            &[Count::Overflowed, Count::FailedOperations, Count::Refusals, Count::FailedSessions],
        )?;
        // After a fault, the eviction of an older write may still need a purge.
        if !self.has_had_faults {
            work.require_none(RULE, &[Count::Purges, Count::Repairs])?;
        }
        self.check_members_unchanged(meter)
    }

    pub(super) fn check_members_unchanged(&self, meter: &Meter) -> Checked {
        self.cluster.running().into_iter().try_for_each(|node| {
            let mut events = meter.events(node);
            events.retain(|event| {
                !matches!(event, Event::EvictionBegan { .. } | Event::ReplicationCaughtUp { .. })
            });
            require(events.is_empty(), "no member changes while links are healthy", || {
                format!("{}: {events:?}", node_name(node))
            })
        })
    }
}

/// Fails with `rule` unless the time since `began` is in the `allowed` range.
pub(super) fn require_elapsed(
    rule: &'static str,
    began: Instant,
    allowed: RangeInclusive<Duration>,
) -> Checked {
    let ms = |time: &Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    require_in(rule, "milliseconds", ms(&began.elapsed()), ms(allowed.start())..=ms(allowed.end()))
}

pub(super) fn failed(rule: &'static str, error: &impl ToString) -> Broken {
    Broken { rule, detail: error.to_string() }
}
