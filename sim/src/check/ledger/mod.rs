//! The cluster-wide record of every value that a client asked to write and every state that a node created.

mod evictions;
mod lives;
mod rollbacks;
mod volume;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;

use bytes::Bytes;
use rumour::internals::Removal;
use rumour_crdt::{ActorId, Body, Dot, Entry, Stamp};
use tokio::time::Instant;

use self::evictions::Evictions;
pub(crate) use self::evictions::{Eviction, contains};
pub(crate) use self::lives::Origins;
pub(crate) use self::volume::WriteVolume;
use super::{
    Broken, Checked, ContributionHistory, Face, Watch, is_collection, is_journal, is_sourced, is_unrecorded,
    require, show,
};
use crate::cluster::Writers;

/// All writes of one run. Records are kept even after their node is gone.
#[derive(Debug)]
pub(crate) struct Ledger {
    writers: Writers,
    /// The key that each value was issued for. Workloads never write a value twice.
    issued: BTreeMap<Bytes, Bytes>,
    minted: BTreeMap<Dot, Minted>,
    histories: BTreeMap<Bytes, ContributionHistory>,
    flushed: Stamp,
    /// The entries that invalidations produced, by key and stamp.
    invalidated: BTreeMap<(Bytes, Stamp), Entry>,
    evictions: Evictions,
    /// For each key, the rank of the highest state that a node held or had evicted when it lost its memory.
    /// `crashed_flush` is the highest flush known to such a node.
    crashed: BTreeMap<Bytes, (Stamp, Stamp)>,
    crashed_flush: Stamp,
    has_crash: bool,
    /// For each key, the rank of the highest state whose routed writes a rollback has undone.
    undone: BTreeMap<Bytes, (Stamp, Stamp)>,
    /// The writes that workers have stamped, unless a client has reported their answer.
    unanswered: BTreeMap<Bytes, Vec<Entry>>,
    /// For each key, the rank of the highest dead record that a node has removed.
    removed: BTreeMap<Bytes, (Stamp, Stamp)>,
    removals: Removals,
    /// The keys of the journal whose records a node has removed without an absent member.
    forced_markers: BTreeSet<Bytes>,
    /// When a node last reported each slot as lost.
    lost_slots: BTreeMap<u16, Instant>,
    /// When a node last skipped the member that grants loads because that member did not respond in time, or
    /// ended the loads of a suspect member.
    pub(crate) granter_silent: Option<Instant>,
    /// The observer of each incarnation.
    pub(super) watches: BTreeMap<ActorId, Weak<Watch>>,
}

/// Number of dead records that all nodes together removed, by reason.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Removals {
    /// Records removed because every member knew of them.
    pub collected: u64,
    /// Records removed without waiting for an absent member.
    pub forced: u64,
    /// Records removed because a peer reported them as dead.
    pub gone: u64,
    /// Records removed because other nodes own them. These need not be dead.
    pub released: u64,
}

impl Removals {
    pub(super) fn count(&mut self, why: Removal) {
        *match why {
            Removal::Collected => &mut self.collected,
            Removal::Forced => &mut self.forced,
            Removal::Gone => &mut self.gone,
            Removal::Released => &mut self.released,
        } += 1;
    }
}

#[derive(Debug)]
struct Minted {
    key: Bytes,
    entry: Entry,
    origins: Origins,
}

impl Ledger {
    pub(crate) fn new(writers: Writers) -> Self {
        Self {
            writers,
            issued: BTreeMap::new(),
            minted: BTreeMap::new(),
            histories: BTreeMap::new(),
            flushed: Stamp::ZERO,
            invalidated: BTreeMap::new(),
            evictions: Evictions::default(),
            crashed: BTreeMap::new(),
            crashed_flush: Stamp::ZERO,
            has_crash: false,
            undone: BTreeMap::new(),
            unanswered: BTreeMap::new(),
            removed: BTreeMap::new(),
            removals: Removals::default(),
            forced_markers: BTreeSet::new(),
            lost_slots: BTreeMap::new(),
            granter_silent: None,
            watches: BTreeMap::new(),
        }
    }

    pub(crate) fn lose_slots(&mut self, slots: &[u16], now: Instant) {
        self.lost_slots.extend(slots.iter().map(|slot| (*slot, now)));
    }

    /// Returns when the key's slot was last reported as lost. Quorum reads may miss writes that began
    /// earlier.
    pub(crate) fn slot_lost(&self, key: &[u8]) -> Option<Instant> {
        self.lost_slots.get(&rumour::placement::slot_of(key)).copied()
    }

    pub(crate) fn is_any_slot_lost(&self) -> bool {
        !self.lost_slots.is_empty()
    }

    /// Records that a client is about to write this value.
    pub(crate) fn issue(&mut self, key: &[u8], value: &Bytes) {
        self.issued.insert(value.clone(), Bytes::copy_from_slice(key));
    }

    /// Returns whether a client has asked to write this value to this key.
    pub(crate) fn is_issued(&self, key: &[u8], value: &Bytes) -> bool {
        self.issued.get(value).is_some_and(|meant_for| meant_for == key)
    }

    /// Records and checks a state that a node created for a client's write.
    pub(crate) fn mint(&mut self, key: &[u8], before: Option<&Entry>, after: &Entry) -> Checked {
        let newest = after.newest();
        // The journal repeats a stamp to mark its write as done.
        if let Some(before) = before.filter(|_| !is_journal(key)) {
            require(
                newest > before.newest(),
                "a write has a later timestamp than the state it replaces",
                || format!("{} of {} is not later than {}", newest, show(key), before.newest()),
            )?;
        }
        if is_unrecorded(key) {
            return Ok(());
        }
        if !is_collection(key) {
            self.check_register(key, before, after)?;
        }
        let origins = self.origins_of_write(key, before, after);
        let minted = Minted { key: Bytes::copy_from_slice(key), entry: after.clone(), origins };
        match self.minted.insert(newest.dot(), minted) {
            None => Ok(()),
            Some(first) => Err(Broken {
                rule: "a dot identifies one write",
                detail: format!(
                    "{} identifies writes of {} and {}",
                    newest.dot(),
                    show(&first.key),
                    show(key)
                ),
            }),
        }
    }

    fn check_register(&self, key: &[u8], before: Option<&Entry>, after: &Entry) -> Checked {
        if after.stamp() == after.newest() {
            return self.check_issued(key, after.body());
        }
        // Only the expiry changed, so the value must be the same as before.
        let same_value =
            before.is_some_and(|before| (before.stamp(), before.body()) == (after.stamp(), after.body()));
        require(same_value, "changing the expiry does not change the value", || show(key))
    }

    fn check_issued(&self, key: &[u8], body: &Body) -> Checked {
        let asked_for = match body {
            Body::Value(value) => self.writers == Writers::Anyone || self.is_issued(key, value),
            Body::Tombstone => true,
            Body::Expired => false,
        };
        require(asked_for, "a value was written by a client", || format!("{} = {body:?}", show(key)))
    }

    /// Returns whether anything has been written yet.
    pub(crate) fn has_writes(&self) -> bool {
        !self.minted.is_empty()
    }

    /// Records that a node lost its memory while it held these entries and knew of this flush.
    pub(crate) fn crash(&mut self, node: &str, entries: &BTreeMap<Bytes, Entry>, flushed: Stamp) {
        let held = entries.iter().map(|(key, entry)| (key, Face::of(entry).rank()));
        for (key, rank) in held.chain(self.evictions.ranks_at(node)) {
            let highest = self.crashed.entry(key.clone()).or_insert(rank);
            *highest = rank.max(*highest);
        }
        self.crashed_flush = self.crashed_flush.max(flushed);
        self.has_crash = true;
        entries.iter().for_each(|(key, entry)| self.history_mut(key).crash(entry));
    }

    /// Records that a node has stopped, and so owns no key any more.
    pub(crate) fn stop(&mut self, node: &str) {
        self.histories.values_mut().for_each(|history| history.forget(node));
    }

    /// Returns whether any node has lost its memory.
    pub(crate) fn has_crash(&self) -> bool {
        self.has_crash
    }

    /// Returns the rank of the highest state of a key that may have been lost in a crash, or before a worker or a
    /// primary answered it.
    pub(crate) fn crashed_with(&self, key: &[u8]) -> Option<(Stamp, Stamp)> {
        self.crashed.get(key).max(self.undone.get(key)).copied().max(self.unanswered_rank(key))
    }

    /// Returns whether the highest flush may have been lost in a crash.
    pub(crate) fn crashed_with_flush(&self) -> bool {
        self.crashed_flush == self.flushed
    }

    /// Records that a node replaced an invalidated value with a tombstone. All nodes produce the same
    /// tombstone.
    pub(crate) fn invalidate(&mut self, key: &[u8], after: &Entry) -> Checked {
        require(!after.is_visible(), "invalidated values are not returned", || {
            format!("{}: {after:?}", show(key))
        })?;
        if !is_unrecorded(key) {
            self.invalidated.insert((Bytes::copy_from_slice(key), after.stamp()), after.clone());
        }
        Ok(())
    }

    /// Returns whether an invalidation has hidden a value of the key with this epoch, or a later one.
    pub(crate) fn is_invalidated(&self, key: &Bytes, epoch: Stamp) -> bool {
        self.invalidated.range((key.clone(), epoch)..).next().is_some_and(|((of, _), _)| of == key)
    }

    /// Returns the number of invalidated values.
    pub(crate) fn invalidated(&self) -> usize {
        self.invalidated.len()
    }

    /// Records that some node applied a flush.
    pub(crate) fn flush(&mut self, watermark: Stamp) {
        self.flushed = self.flushed.max(watermark);
        self.histories.values_mut().for_each(|history| history.sweep(watermark));
    }

    /// Records that a node removed a record. Unless other owners have it, it must be dead.
    pub(crate) fn remove(&mut self, key: &[u8], entry: &Entry, why: Removal, now_ms: u64) -> Checked {
        let is_dead = why == Removal::Released || entry.kind(now_ms).is_none();
        require(is_dead, "only dead entries are removed", || format!("{}: {entry:?}, {why:?}", show(key)))?;
        self.removals.count(why);
        if why == Removal::Forced && is_journal(key) {
            self.forced_markers.insert(Bytes::copy_from_slice(key));
        }
        if why != Removal::Released {
            let rank = Face::of(entry).rank();
            let highest = self.removed.entry(Bytes::copy_from_slice(key)).or_insert(rank);
            *highest = rank.max(*highest);
        }
        Ok(())
    }

    /// Returns whether some node has removed a dead record of the key with at least this rank.
    pub(crate) fn is_removed(&self, key: &[u8], rank: (Stamp, Stamp)) -> bool {
        self.removed.get(key).is_some_and(|removed| rank <= *removed)
    }

    /// Returns whether a node has forgotten a write of this key to its source without an absent member.
    pub(crate) fn has_forced_marker(&self, key: &[u8]) -> bool {
        self.forced_markers.iter().any(|marker| marker.ends_with(key))
    }

    pub(crate) fn removals(&self) -> Removals {
        self.removals
    }

    /// Returns the highest flush watermark.
    pub(crate) fn flushed(&self) -> Stamp {
        self.flushed
    }

    /// Checks a register that was sent between nodes. It must equal a recorded write, except that it may have
    /// expired since.
    pub(crate) fn recognise(&self, key: &[u8], entry: &Entry) -> Checked {
        if is_unrecorded(key) || is_collection(key) {
            return Ok(());
        }
        // No client writes the tombstone of an invalidation, or of a value that a peer knows to be removed.
        let is_invalidated = || self.invalidated.contains_key(&(Bytes::copy_from_slice(key), entry.stamp()));
        if !entry.is_visible() && (entry.stamp().is_derived() || is_invalidated()) {
            return Ok(());
        }
        let minted = self.minted.get(&entry.newest().dot()).filter(|minted| minted.key == key);
        let Some(Minted { entry: minted, .. }) = minted else {
            return Err(Broken {
                rule: "every entry was written by a client",
                detail: format!("no client wrote {} under {}", show(key), entry.newest()),
            });
        };
        let (seen, mut wrote) = (Face::of(entry), Face::of(minted));
        let value = self.minted.get(&seen.stamp.dot()).filter(|value| value.key == key);
        if let Some(value) = value
            && wrote.stamp < seen.stamp
        {
            // A change of the expiry applies to an earlier value that its writer has not seen.
            wrote = Face { expiry: wrote.expiry, ..Face::of(&value.entry) };
        }
        let expired =
            *seen.body == Body::Expired && wrote.expiry.at_ms.is_some() && *wrote.body != Body::Tombstone;
        let same = seen.rank() == wrote.rank()
            && seen.expiry == wrote.expiry
            && (seen.body == wrote.body || expired);
        require(same, "a timestamp identifies one value", || {
            format!("{} is {seen:?} and was written as {wrote:?}", show(key))
        })
    }

    /// Returns the history of every key.
    pub(crate) fn histories(&self) -> &BTreeMap<Bytes, ContributionHistory> {
        &self.histories
    }

    /// Returns the history of a key, to record an event in it.
    pub(crate) fn history_mut(&mut self, key: &[u8]) -> &mut ContributionHistory {
        let history = self.histories.entry(Bytes::copy_from_slice(key)).or_default();
        history.sweep(self.flushed);
        history.is_unjudged |= is_sourced(key);
        history
    }

    /// Returns `latest` with each later change of the expiry that was made to an older value. Whether such a change
    /// applies depends on the namespace, and on whether some owner had both before the value expired.
    pub(crate) fn with_later_expiries(&self, key: &[u8], latest: &Entry) -> Vec<Entry> {
        let older =
            self.minted.values().filter(|write| write.key == key && write.entry.stamp() < latest.stamp());
        let changed = older.map(|write| write.entry.expiry()).filter_map(|expiry| {
            let mut changed = latest.clone();
            changed.set_expiry(expiry.at_ms, expiry.stamp).then_some(changed)
        });
        changed.collect()
    }

    /// Returns the expected final state of every register: the highest state that a client wrote after the last
    /// flush. Assumes that no write was lost in a crash of the only nodes that held it.
    pub(crate) fn expected(&self) -> BTreeMap<&Bytes, &Entry> {
        let mut expected: BTreeMap<&Bytes, &Entry> = BTreeMap::new();
        let minted = self.minted.values().map(|minted| (&minted.key, &minted.entry));
        let registers = minted.filter(|(key, _)| !is_collection(key));
        for (key, entry) in registers.filter(|(_, entry)| entry.stamp() > self.flushed) {
            let best = expected.entry(key).or_insert(entry);
            if Face::of(entry).rank() > Face::of(best).rank() {
                *best = entry;
            }
        }
        expected
    }
}
