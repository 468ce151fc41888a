//! Large collections that all nodes change and read at `Quorum` and `All`.
//!
//! The nodes are not watched, because the models compare every member after every change.

use rumour::internals::{End, Score, Writer};
use rumour_crdt::{StreamId, ValueType};

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "large-keys",
    summary: "a change of a large collection at Quorum or All moves few bytes, also with writers at all nodes, and \
              a quorum read sees it although replication to the reader is slow or cut",
    evidence: &[WRITE],
    ..Scenario::on(3, |world, nodes| Box::pin(script(world, nodes)))
};

/// A key of this many members takes over 100 kB to send. The cost of a change does not depend on it.
pub(super) const MEMBERS: u64 = 5_000;
const ROUNDS: u64 = 12;
/// The most that all links together may carry for one change, for each other node.
const CHANGE_BYTES_BOUND: u64 = 1_000;
/// The most that a read may cost when it fetches one missing change from another owner.
const COMPARISON_BYTES_BOUND: u64 = 40_000;
/// A link that a quorum write and the next quorum read overtake.
const SLOW: LinkFaults = LinkFaults::latency(60);
const TYPES: [ValueType; 5] =
    [ValueType::Set, ValueType::Map, ValueType::SortedSet, ValueType::List, ValueType::Stream];

async fn script(world: World, nodes: usize) -> Figures {
    // Sync sends a key that one side has not changed recently whole, which is not what this scenario measures.
    let tuning = Tuning { sync_interval: 60 * SECOND, ..Tuning::default() };
    let cluster = Cluster::new(world, nodes, tuning, Writers::Anyone);
    cluster.stop_watching();
    start_settled(&cluster).await;
    sleep(cluster.tuning().sync_interval).await;
    let mut clients = Clients { cluster: &cluster, next_member: 0 };
    require_ok(&cluster, clients.check().await, SERVES_CLIENTS);
    let acked_writes = clients.next_member;
    cluster.heal();
    Figures { acked_writes, ..end(&cluster).await }
}

struct Clients<'a> {
    cluster: &'a Cluster,
    next_member: u64,
}

impl Clients<'_> {
    async fn check(&mut self) -> Result<(), CacheError> {
        for value_type in TYPES {
            add(&self.cache(0, Consistency::All)?, value_type, self.take(MEMBERS)).await?;
            for level in [Consistency::Quorum, Consistency::All] {
                self.check_bytes(value_type, level).await?;
            }
        }
        let nodes = shuffled_nodes(self.cluster, &mut self.cluster.world().rng("large keys"));
        let (writer, reader) = (nodes[0], nodes[1]);
        self.cluster.cut(Cut::BothWays, &[writer], &[reader]);
        let bytes = self.check_read(writer, reader).await?;
        let rule = "only the parts that differ are sent";
        ensure!(self.cluster, bytes < COMPARISON_BYTES_BOUND, rule, "a read took {bytes} bytes");
        self.cluster.join_sides();
        sleep(10 * SECOND).await;
        self.cluster.slow_down(writer, reader, Some(SLOW));
        for _ in 0..ROUNDS {
            self.check_read(writer, reader).await?;
        }
        Ok(())
    }

    /// Changes a key at all nodes at once, and bounds the bytes of one change.
    async fn check_bytes(&mut self, value_type: ValueType, level: Consistency) -> Result<(), CacheError> {
        let (cluster, nodes) = (self.cluster, self.cluster.len() as u64);
        let synced = || cluster.sync_entries_sent() + cluster.entries_handed();
        loop {
            let synced_before = synced();
            // The first reads compare the key.
            self.change_everywhere(value_type, level).await?;
            let before = self.bytes();
            self.change_everywhere(value_type, level).await?;
            let bytes = (self.bytes() - before) / (ROUNDS * nodes);
            sleep(SECOND).await;
            if synced() == synced_before {
                let is_cheap = bytes < CHANGE_BYTES_BOUND * (nodes - 1);
                require(cluster, is_cheap, "a change of a large key moves few bytes", || {
                    format!("a change of a {value_type:?} at {level:?} took {bytes} bytes")
                });
                return Ok(());
            }
        }
    }

    async fn change_everywhere(
        &mut self,
        value_type: ValueType,
        level: Consistency,
    ) -> Result<(), CacheError> {
        let mut clients = Vec::new();
        for node in 0..self.cluster.len() {
            let (cache, members) = (self.cache(node, level)?, self.take(ROUNDS));
            clients.push(async move {
                for member in members {
                    if value_type == ValueType::Set && member % 4 == 0 {
                        // A write that changes nothing must not send the key either.
                        _ = cache.set_of(key_of(value_type)).remove("absent").await?;
                    } else {
                        add(&cache, value_type, member..member + 1).await?;
                    }
                }
                Ok::<(), CacheError>(())
            });
        }
        try_join_all(clients).await.map(drop)
    }

    /// Adds and removes a member at one node, and reads it at another each time. Returns the bytes of the costlier read.
    async fn check_read(&mut self, writer: usize, reader: usize) -> Result<u64, CacheError> {
        let (writing, reading) =
            (self.cache(writer, Consistency::Quorum)?, self.cache(reader, Consistency::Quorum)?);
        let (key, member, mut bytes) = (key_of(ValueType::Set), name_of(self.take(1).start), 0);
        for is_member in [true, false] {
            if is_member {
                writing.set_of(key.clone()).insert(&member).await?
            } else {
                writing.set_of(key.clone()).remove(&member).await?
            };
            let before = self.bytes();
            let is_seen = reading.set_of(key.clone()).contains(&member).await? == is_member;
            require(self.cluster, is_seen, "a quorum read sees every acknowledged quorum write", || {
                format!("{member} was not read as {}", if is_member { "added" } else { "removed" })
            });
            bytes = bytes.max(self.bytes() - before);
            sleep(SECOND / 4).await;
        }
        Ok(bytes)
    }

    fn cache(&self, node: usize, level: Consistency) -> Result<Cache, CacheError> {
        Ok(self.cluster.try_cache(node)?.with(level))
    }

    fn take(&mut self, members: u64) -> Range<u64> {
        self.next_member += members;
        self.next_member - members..self.next_member
    }

    fn bytes(&self) -> u64 {
        self.cluster.world().network().traffic().delivered_bytes
    }
}

pub(super) fn key_of(value_type: ValueType) -> String {
    format!("large-{value_type:?}")
}

fn name_of(member: u64) -> String {
    format!("member-{member:07}")
}

/// Adds members in one write. It uses the engine, because a cache has no streams and adds one member at a time.
pub(super) async fn add(cache: &Cache, value_type: ValueType, members: Range<u64>) -> Result<(), CacheError> {
    let (key, mut engine) = (key_of(value_type), cache.engine().at(cache.engine().levels()));
    let key = key.as_bytes();
    let _kept = engine.prepare([key], Access::Write, engine.level(key, Access::Write)).await?;
    engine.write(key, |key| members.into_iter().try_for_each(|member| put(key, value_type, member)))??;
    engine.confirm().await
}

fn put(key: &mut Writer<'_>, value_type: ValueType, member: u64) -> Result<(), CacheError> {
    let name = name_of(member);
    let name = name.as_bytes();
    match value_type {
        ValueType::Map => key.map()?.put(name, Bytes::from_static(b"value"), None),
        ValueType::SortedSet => key.sorted()?.put(name, Score(member as f64), None),
        ValueType::List => _ = key.list()?.push(End::Tail, [name].into_iter())?,
        ValueType::Stream => key.stream()?.add(StreamId { ms: member + 1, seq: 0 }, name)?,
        _ => key.members()?.put(name, (), None),
    }
    Ok(())
}
