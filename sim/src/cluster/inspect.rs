//! Inspects running nodes for the invariants that must hold at all times, and those that must hold after
//! healing.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rumour::EvictionPolicy;
use rumour::config::HANDED_KEYS_LIMIT;
use rumour::placement::SLOTS;
use rumour_crdt::{Entry, Stamp};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::Xxh3;

use super::{Cluster, Running, node_name};
use crate::check::{Face, show};

/// Maximum time for which a client keeps a key in use.
const USE_BOUND: Duration = Duration::from_secs(7);
/// Maximum time until nodes with too many tombstones have found a member unreachable, and removed them without it.
const CROWDING_BOUND: Duration = Duration::from_secs(20);
/// Maximum time until a node has released what it held for a departed peer.
const RELEASE_BOUND: Duration = Duration::from_secs(90);
/// Maximum number of differences listed in one report.
pub(super) const DIFFERENCES_SHOWN: usize = 5;

/// One node's state at one moment.
pub(super) struct Snapshot {
    pub(super) name: String,
    digest: u64,
    /// Hash over all keys and versions, including those on disk.
    versions: u64,
    pub(super) entries: Vec<(Bytes, Entry)>,
    pub(super) now_ms: u64,
}

/// The keys that all running nodes held at one moment.
#[derive(Default)]
pub(crate) struct Held {
    /// For each key, the lowest rank among its copies.
    keys: BTreeMap<Bytes, (Stamp, Stamp)>,
    /// The incarnations that were running.
    holders: Vec<String>,
}

impl Cluster {
    /// Checks the invariants that must hold at every moment, under any faults.
    pub fn inspect(&self) {
        for node in self.all_running() {
            if let Some(reason) = self.stopped_by_itself(node) {
                self.violation("a node stops only on request", format!("{}: {reason}", node_name(node)));
            }
        }
        self.with_running(|name, running| {
            let stale = running.node.audit();
            if !stale.is_empty() {
                let detail =
                    format!("{name}: the cells of slots {stale:?} are not the sums of their entries");
                self.violation("incremental digest = rebuilt digest", detail);
            }
            let engine = running.node.engine();
            if engine.is_serving() && engine.configuration().is_none() {
                self.violation("a node serves only as a part of its cluster", name.to_string());
            }
            let status = running.node.status();
            let memory = &status.memory;
            // A node with nothing left to evict may stay over the limit, and keys that clients are using
            // cannot be evicted until they are released.
            let has_victim = || match memory.policy {
                EvictionPolicy::VolatileTtl => running.watch.has_evictable_value(),
                _ => status.keys > 0,
            };
            let is_over = memory.max_bytes > 0 && memory.used_bytes > memory.max_bytes && has_victim();
            let mut over = self.shared.over_limit.lock();
            // Tombstones that may not be evicted wait for a member behind a bad link, and slow the writers down.
            let awaits_link = memory.policy == EvictionPolicy::NoEviction
                && status.tombstones > 0
                && memory.used_bytes <= 2 * memory.max_bytes
                && self.world().network().is_impaired();
            if !is_over || awaits_link {
                over.remove(name);
            } else if over.entry(name.to_owned()).or_insert_with(Instant::now).elapsed() > USE_BOUND {
                self.violation("memory stays within its limit", format!("{name}: {memory:?}"));
            }
            drop(over);
            let limit = (self.tuning().outbox_keys_limit + HANDED_KEYS_LIMIT) * self.all_nodes().len();
            let queued = status.replication.queued;
            if queued > limit as u64 {
                let detail = format!("{name}: {queued} keys queued, {limit} allowed");
                self.violation("queues are bounded", detail);
            }
        });
        self.inspect_configurations();
        let snapshots = self.snapshots();
        self.check_stores(&snapshots);
        self.inspect_accounts();
        for (at, one) in snapshots.iter().enumerate() {
            for other in &snapshots[at + 1..] {
                let (digests, versions) = (one.digest == other.digest, one.versions == other.versions);
                if digests != versions {
                    let detail = format!(
                        "{} and {}: equal digests {digests}, equal versions {versions}",
                        one.name, other.name
                    );
                    self.violation("equal root <=> equal versions", detail);
                }
            }
        }
    }

    /// Checks that each store holds exactly the entries that its node reported to the observer.
    fn check_stores(&self, snapshots: &[Snapshot]) {
        let mut stores = snapshots.iter();
        self.with_running(|name, running| {
            let Some(Snapshot { entries, .. }) = stores.next() else { return };
            let now_ms = running.node.engine().now_ms();
            running.watch.replica(|replica| {
                let told = replica.entries();
                let same = |(key, entry): &(Bytes, Entry)| {
                    let same = |told: &Entry| {
                        Face::at(told, now_ms) == Face::at(entry, now_ms) && told.version() == entry.version()
                    };
                    told.get(key).is_some_and(same)
                };
                let stray: Vec<_> =
                    entries.iter().filter(|item| !same(item)).map(|(key, _)| show(key)).collect();
                if !stray.is_empty() || entries.len() != told.len() {
                    let detail = format!(
                        "{name}: {} stored, {} observed, differing: {stray:?}",
                        entries.len(),
                        told.len()
                    );
                    self.violation("every change is reported to the observer", detail);
                }
            });
        });
    }

    /// Returns a node that stores a value under a key with this prefix. Unlike a read, this does not reclaim invalidated values.
    pub(crate) fn holder_of(&self, prefix: &[u8]) -> Option<String> {
        let holds = |snapshot: &Snapshot| {
            snapshot.entries.iter().any(|(key, entry)| key.starts_with(prefix) && entry.is_visible())
        };
        self.snapshots().into_iter().find(holds).map(|snapshot| snapshot.name)
    }

    /// Returns the keys that every running node holds at this moment.
    pub(crate) fn held_by_all(&self) -> Held {
        if self.owners() < self.len() {
            // With partial replication, a serving node need not hold every key. It fetches those that other
            // nodes own.
            return Held::default();
        }
        let snapshots = self.snapshots();
        let mut held: BTreeMap<Bytes, (Stamp, Stamp, usize)> = BTreeMap::new();
        for (key, entry) in snapshots.iter().flat_map(|snapshot| &snapshot.entries) {
            let rank = Face::of(entry).rank();
            let (stamp, expiry, holders) = held.entry(key.clone()).or_insert((rank.0, rank.1, 0));
            (*stamp, *expiry) = (*stamp, *expiry).min(rank);
            *holders += 1;
        }
        held.retain(|_, (.., holders)| *holders == snapshots.len());
        let keys = held.into_iter().map(|(key, (stamp, expiry, _))| (key, (stamp, expiry))).collect();
        Held { keys, holders: snapshots.into_iter().map(|snapshot| snapshot.name).collect() }
    }

    /// Checks that a node that has begun to serve holds everything that all nodes held when it started. The
    /// check is skipped if all of those nodes have stopped since, because data that they sent to no other
    /// node is lost.
    pub(crate) fn check_filled(&self, node: usize, held: &Held) {
        let mut is_held = false;
        self.with_running(|name, _| is_held |= held.holders.iter().any(|holder| holder == name));
        let Some(watch) = self.watch(node).filter(|_| is_held) else { return };
        let ledger = self.ledger().lock();
        let missing: Vec<_> = watch.replica(|replica| {
            let reached = |key: &Bytes| replica.entries().get(key).map(|entry| Face::of(entry).rank());
            let missing = held.keys.iter().filter(|(key, rank)| {
                let gone = rank.0 <= replica.flushed() || ledger.is_removed(key, **rank);
                !gone && reached(key) < Some(**rank)
            });
            missing.map(|(key, _)| show(key)).collect()
        });
        if !missing.is_empty() {
            let shown = &missing[..missing.len().min(DIFFERENCES_SHOWN)];
            let detail = format!("{} lacks {} keys, such as {shown:?}", watch.label(), missing.len());
            self.violation("a serving node has all its keys", detail);
        }
    }

    /// Checks that every slot is held by some running node. Call it only if fewer nodes failed at once than a
    /// slot has owners.
    pub fn check_slots(&self) {
        let mut held = vec![false; SLOTS];
        self.with_running(|_, running| {
            let digests = running.node.slot_digests();
            held.iter_mut().zip(digests).for_each(|(held, digest)| *held |= digest.is_some());
        });
        if let Some(slot) = held.iter().position(|held| !held) {
            self.violation("every slot has an owner", format!("slot {slot} has none"));
        }
    }

    /// Returns the number of keys that have a value on some nodes but not on all.
    pub(crate) fn shown_by_some(&self) -> u64 {
        let snapshots = self.snapshots();
        let mut holders: BTreeMap<Bytes, usize> = BTreeMap::new();
        for (key, entry) in snapshots.iter().flat_map(|snapshot| &snapshot.entries) {
            if entry.is_visible() {
                *holders.entry(key.clone()).or_default() += 1;
            }
        }
        holders.values().filter(|holders| **holders < snapshots.len()).count() as u64
    }

    /// Waits until no running node holds a tombstone and all owners agree. Taking longer than `within` is a
    /// violation.
    pub async fn forget_the_dead(&self, within: Duration) {
        let clean = || self.sum(|status| status.tombstones) == 0 && self.unlike_owners().is_none();
        if self.wait_until(within, clean).await.is_none() {
            let mut detail = format!("not within {} s:", within.as_secs());
            self.with_running(|name, running| {
                let status = running.node.status();
                let waiting = status.collection.waiting_for.iter().map(ToString::to_string);
                let (waiting, agreed_ms) =
                    (waiting.collect::<Vec<_>>().join(" "), status.collection.agreed_ms);
                detail += &format!(
                    " {name} has {} dead, agreed {agreed_ms} at {}, waiting for {waiting};",
                    status.tombstones,
                    running.node.engine().now_ms()
                );
                let dead = running.node.export().into_iter().filter(|(_, entry)| !entry.is_visible());
                for (key, entry) in dead.take(DIFFERENCES_SHOWN) {
                    detail += &format!(" {} is {entry:?};", show(&key));
                }
            });
            self.violation("dead entries are collected", detail);
        }
    }

    /// Checks that every node gets down to its tombstone limit, apart from the records that it must keep for absent
    /// members. Clients may go on deleting meanwhile.
    pub async fn check_tombstones(&self) {
        let limit = self.tuning().tombstones_limit as u64;
        for (name, engine) in self.engines().map(|engine| (engine.node().clone(), engine)).collect::<Vec<_>>()
        {
            let dead = || {
                let status = engine.status();
                status.tombstones.saturating_sub(status.collection.kept)
            };
            if self.wait_until(CROWDING_BOUND, || dead() <= limit).await.is_none() {
                self.violation("tombstones are bounded", format!("{name}: {} kept, {limit} allowed", dead()));
            }
        }
    }

    /// Checks that the nodes keep a connection and a queue for each other, and for nobody else. All other nodes must
    /// have left or been forgotten.
    pub async fn check_departures(&self) {
        let peers = self.running().len().saturating_sub(1) as u64;
        let surplus = || {
            let mut found = Vec::new();
            self.with_running(|name, running| {
                let held = running.node.peer_resources();
                if (held.connections, held.queues) != (peers, peers) {
                    found.push(format!("{name} has {held:?} for {peers} peers"));
                }
            });
            (!found.is_empty()).then(|| found.join("; "))
        };
        self.expect_within("a departed peer leaves nothing behind", RELEASE_BOUND, surplus).await;
    }

    /// Crashes all nodes and checks that none of their tasks survives.
    pub async fn end(&self) {
        self.crash_all();
        // This is long enough for every task to notice, including those that wait for a connection to time
        // out.
        sleep(Duration::from_secs(60)).await;
        // The network's own task remains.
        let alive = Handle::current().metrics().num_alive_tasks();
        if alive > 1 {
            let detail = format!("{} tasks are alive a minute after all nodes were killed", alive - 1);
            self.violation("no task outlives its node", detail);
        }
    }

    pub(super) fn snapshots(&self) -> Vec<Snapshot> {
        let mut snapshots = Vec::new();
        self.with_running(|name, running| {
            let entries = running.node.export();
            let mut versions = Xxh3::new();
            for (slot, hash, version) in running.node.versions() {
                for part in [u64::from(slot), hash, version] {
                    versions.update(&part.to_le_bytes());
                }
            }
            let (name, digest) = (name.to_owned(), running.node.digest());
            let now_ms = running.node.engine().now_ms();
            snapshots.push(Snapshot { name, digest, versions: versions.digest(), entries, now_ms });
        });
        snapshots
    }

    pub(super) fn with_running(&self, look: impl FnMut(&str, &Running)) {
        self.with_nodes(&self.running(), look);
    }

    pub(super) fn with_nodes(&self, nodes: &[usize], mut look: impl FnMut(&str, &Running)) {
        let members = self.shared.members.lock();
        for running in nodes.iter().filter_map(|node| members[*node].running.as_ref()) {
            look(running.watch.label(), running);
        }
    }
}
