//! Convergence checks: all running nodes list each other, and owners hold the same data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour::internals::Engine;
use rumour::placement::SLOTS;
use rumour::{EvictionPolicy, MemberState};
use rumour_crdt::{ActorId, Contents, Entry};
use tokio::time::sleep;

use super::Cluster;
use super::inspect::DIFFERENCES_SHOWN;
use crate::check::{Ledger, Replica, Watch, show};

/// Time after which the eviction of an unconfirmed write has become a debt.
const DEBT_DELAY: Duration = Duration::from_millis(2_500);
/// Maximum time until a healthy cluster has swept the shares of ended writers, which takes two agreed watermarks.
const SWEEP_BOUND: Duration = Duration::from_secs(180);

/// A running node with its entries at one moment.
struct Holder {
    watch: Arc<Watch>,
    engine: Engine,
    actor: Option<ActorId>,
    may_evict: bool,
    has_evicted: bool,
    entries: BTreeMap<Bytes, Entry>,
}

impl Cluster {
    /// Waits until all running nodes list each other as healthy and hold the same data, apart from keys that
    /// they evicted. Returns how long that took. Taking longer than `within` is a violation.
    pub async fn converge(&self, within: Duration) -> Option<Duration> {
        let took = self.wait_until(within, || self.unlike().is_none()).await;
        if took.is_none()
            && let Some(unlike) = self.unlike()
        {
            let detail = format!("not within {} s: {unlike}", within.as_secs());
            self.violation("replicas are equal after healing", detail);
        }
        took
    }

    /// Waits until no live key holds what removed increments have left. Call it with no faults and no writes.
    pub(crate) async fn check_shares_are_dropped(&self) {
        let is_unswept =
            |entry: &Entry| entry.is_visible() && entry.contents().is_some_and(Contents::has_spent_shares);
        let unswept = || {
            self.holders(&self.running()).into_iter().find_map(|holder| {
                let (key, entry) = holder.entries.iter().find(|(_, entry)| is_unswept(entry))?;
                Some(format!("{} at {} is {entry:?}", show(key), holder.watch.label()))
            })
        };
        self.expect_within("spent shares are dropped", SWEEP_BOUND, unswept).await;
    }

    /// Waits for `time` and checks that evicting nodes do no work meanwhile. Call it only after convergence,
    /// with no writes in progress.
    pub(crate) async fn check_idle(&self, time: Duration) {
        let work = || {
            let evicted: u64 = self.memory().iter().map(|memory| memory.evicted).sum();
            let listed: u64 = self.engines().map(|engine| engine.eviction().listed).sum();
            (self.sync_entries_sent() + self.entries_handed(), evicted, listed)
        };
        let before = work();
        sleep(time).await;
        let after = work();
        let (sent, evicted, listed) = (after.0 - before.0, after.1 - before.1, after.2 - before.2);
        if sent > 0 || evicted > 0 || listed > self.routinely_listed_slots() {
            let detail = format!("{sent} entries were sent, {evicted} evicted and {listed} slots listed");
            self.violation("an idle cluster exchanges only digests", detail);
        }
    }

    /// Returns how many slots idle nodes may list within minutes. Owners that have evicted very different keys list
    /// them in their routine comparison.
    pub(crate) fn routinely_listed_slots(&self) -> u64 {
        let servers = self.running().len();
        if self.has_memory_limits() { (servers * servers.saturating_sub(1) * SLOTS) as u64 } else { 0 }
    }

    /// Describes the first reason why the nodes have not converged, if any.
    fn unlike(&self) -> Option<String> {
        let mut views = Vec::new();
        self.with_running(|name, running| views.push((name.to_owned(), running.node.members())));
        let nodes = self.all_running().len();
        for (name, members) in &views {
            let healthy = members.iter().filter(|member| member.state == MemberState::Healthy).count();
            if healthy != nodes || members.len() != nodes {
                let members = members.iter().map(|member| format!("{} {}", member.node, member.state));
                return Some(format!("{name} sees {}", members.collect::<Vec<_>>().join(", ")));
            }
        }
        if self.ledger().lock().latest_eviction().is_some_and(|at| at.elapsed() < DEBT_DELAY) {
            return Some("nodes are still evicting".to_owned());
        }
        if let Some(debtor) = self.engines().find(|engine| engine.eviction().debts > 0) {
            return Some(format!("{} still owes a purge", debtor.node()));
        }
        self.unlike_owners()
    }

    /// Describes the first slot that has the wrong number of holders or whose owners differ, if any.
    pub(super) fn unlike_owners(&self) -> Option<String> {
        self.unlike_owners_among(&self.running())
    }

    /// Like `unlike_owners`, but only for the nodes on one side of a partition.
    pub(super) fn unlike_owners_among(&self, group: &[usize]) -> Option<String> {
        let is_alike = match self.world().ownership().replicas {
            Some(_) => match self.compare_slots(group) {
                Ok(is_alike) => is_alike,
                Err(misplaced) => return Some(misplaced),
            },
            None => {
                let mut digests = Vec::new();
                self.with_nodes(group, |_, running| digests.push(running.node.digest()));
                digests.windows(2).all(|pair| pair[0] == pair[1])
            }
        };
        let differences = if is_alike { Vec::new() } else { self.differences(group) };
        (!differences.is_empty()).then(|| format!("owners differ: {}", differences.join("; ")))
    }

    /// Returns whether the owners of each slot have equal digests. Fails if a slot or a key is not held by
    /// exactly its owners.
    fn compare_slots(&self, group: &[usize]) -> Result<bool, String> {
        let mut foreign = None;
        self.with_nodes(group, |name, running| {
            let copies = if foreign.is_none() { running.node.foreign_copies() } else { 0 };
            if copies > 0 {
                foreign = Some(format!("{name} has {copies} keys that others own"));
            }
        });
        if let Some(foreign) = foreign {
            return Err(foreign);
        }
        let mut nodes = Vec::new();
        self.with_nodes(group, |name, running| {
            nodes.push((name.to_owned(), running.node.slot_digests()));
        });
        let owners = self.owners().min(nodes.len());
        let mut is_alike = true;
        for slot in 0..SLOTS {
            let held: Vec<_> =
                nodes.iter().filter_map(|(name, digests)| Some((name, digests[slot]?))).collect();
            if held.len() != owners {
                let holders: Vec<_> = held.iter().map(|(name, _)| *name).collect();
                return Err(format!("slot {slot} is held by {holders:?} and has {owners} owners"));
            }
            is_alike &= held.windows(2).all(|pair| pair[0].1 == pair[1].1);
        }
        Ok(is_alike)
    }

    /// Describes a few keys on which their owners disagree. A dead entry may have been removed at some of them.
    fn differences(&self, group: &[usize]) -> Vec<String> {
        let holders = self.holders(group);
        let ledger = self.ledger().lock();
        let is_partial = self.owners() < self.len();
        let keys: BTreeSet<&Bytes> = holders.iter().flat_map(|holder| holder.entries.keys()).collect();
        let describe = |key: &Bytes| {
            let owners = holders.iter().filter(|holder| !is_partial || holder.engine.holds(key));
            let copies: Vec<_> =
                owners.clone().filter_map(|owner| Some((owner, owner.entries.get(key)?))).collect();
            let is_shown = copies.iter().any(|(owner, entry)| entry.kind(owner.engine.now_ms()).is_some());
            let writer_kept_it = copies.iter().any(|(owner, entry)| {
                owner.actor == Some(entry.newest().actor) && !ledger.was_evicted_at(owner.watch.label(), key)
            });
            let mut lacking = owners.filter(|owner| !owner.entries.contains_key(key));
            let lacking =
                lacking.find(|owner| is_shown && !owner.may_lack(&ledger, key, writer_kept_it, is_partial));
            // An invalidation makes no tombstone of a copy that has just expired, and evicting owners do not compare
            // their entries, so such dead copies differ until they are collected.
            let may_differ = !is_shown
                && holders.iter().any(|holder| holder.has_evicted)
                && copies.iter().any(|(owner, entry)| entry.is_due(owner.engine.now_ms()));
            let differs =
                !may_differ && copies.windows(2).any(|pair| pair[0].1.version() != pair[1].1.version());
            (differs || lacking.is_some()).then(|| {
                let versions: BTreeMap<_, _> =
                    copies.iter().map(|(owner, entry)| (owner.watch.label(), entry.version())).collect();
                let lacking = lacking.map(|owner| format!(" and is missing at {}", owner.watch.label()));
                format!("{} is {versions:x?}{}", show(key), lacking.unwrap_or_default())
            })
        };
        keys.into_iter().filter_map(describe).take(DIFFERENCES_SHOWN).collect()
    }

    fn holders(&self, group: &[usize]) -> Vec<Holder> {
        let mut holders = Vec::new();
        self.with_nodes(group, |_, running| {
            let engine = running.node.engine();
            let memory = engine.memory();
            let has_policy = self.has_memory_limits()
                && memory.max_bytes > 0
                && memory.policy != EvictionPolicy::NoEviction;
            holders.push(Holder {
                watch: running.watch.clone(),
                engine,
                actor: running.watch.replica(Replica::actor),
                may_evict: has_policy || running.watch.protection().has_share,
                has_evicted: memory.evicted > 0,
                entries: running.node.export().into_iter().collect(),
            });
        });
        holders
    }
}

impl Holder {
    /// Whether this owner may lack a key that another owner serves.
    fn may_lack(&self, ledger: &Ledger, key: &[u8], writer_kept_it: bool, slots_move: bool) -> bool {
        // A new owner receives only the keys that its source still holds, and only as many as fit.
        let was_filled = slots_move || !self.watch.saw_all_writes();
        self.may_evict
            && (ledger.was_evicted_at(self.watch.label(), key)
                || ledger.was_evicted(key) && (was_filled || !writer_kept_it)
                || was_filled && self.has_evicted)
    }
}
