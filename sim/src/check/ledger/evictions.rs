//! The rules for evicted keys: a key may be missing after an eviction, but it is never old or partial.
//!
//! There are two exceptions. A node that may not evict keeps its copy when every newer copy is evicted, and
//! other nodes may recall that copy. And a write is lost if every node that knew of it has crashed, or has
//! evicted it before joining its cluster.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rumour_crdt::{Entry, Hlc, Stamp};
use tokio::time::Instant;

use super::Ledger;
use super::lives::has_merged;
use crate::check::state::State;
use crate::check::{Checked, Face, require, show};

/// The evictions of one run, and the copies that were exempt from eviction.
#[derive(Debug, Default)]
pub(super) struct Evictions {
    evicted: BTreeMap<Bytes, Vec<Eviction>>,
    /// The foreign copies that nodes have dropped without an eviction. Their writes can cause debts too.
    given_up: BTreeMap<Bytes, Vec<Entry>>,
    /// The evicted keys that have started empty, or of which a node has dropped writes that no other owner had.
    lost: BTreeSet<Bytes>,
    protected: BTreeMap<Bytes, Vec<ProtectedCopy>>,
    /// When each key was last evicted, or when one of its lives was last replaced by a later epoch.
    last_loss: BTreeMap<Bytes, Instant>,
    latest: Option<Instant>,
}

/// An entry that an incarnation evicted, purged, or discarded on arrival.
#[derive(Debug)]
pub(crate) struct Eviction {
    pub(crate) node: String,
    /// Whether the node held the key's slot. Other nodes fetch the key anew each time, from any owner.
    pub(crate) by_owner: bool,
    pub(crate) entry: Entry,
    pub(crate) at: Instant,
}

/// A state that a node held and was not allowed to evict.
#[derive(Debug)]
struct ProtectedCopy {
    /// Empty once the copy has been handed over.
    node: String,
    entry: Entry,
    by_owner: bool,
    replaced_at: Option<Instant>,
}

/// Returns whether merging `other` would leave a state as it is.
pub(crate) fn contains(state: &Entry, other: &Entry) -> bool {
    let is_unchanged = || {
        let mut merged = state.clone();
        let _ = merged.merge(other);
        merged.version() == state.version()
    };
    !other.is_delta() && other.version() == state.version() || is_unchanged()
}

impl Evictions {
    fn of(&self, key: &[u8]) -> &[Eviction] {
        self.evicted.get(key).map_or(&[], Vec::as_slice)
    }

    /// Lists the keys that an incarnation evicted, with the rank of each evicted state.
    pub(super) fn ranks_at<'a>(&'a self, node: &'a str) -> impl Iterator<Item = (&'a Bytes, (Stamp, Stamp))> {
        self.evicted.iter().flat_map(move |(key, all)| {
            all.iter().filter(move |one| one.node == node).map(move |one| (key, Face::of(&one.entry).rank()))
        })
    }

    /// Lists the protected copies of a key that were still held at `since`, or that were never replaced if it is `None`.
    fn protected_since(&self, key: &[u8], since: Option<Instant>) -> impl Iterator<Item = &Entry> {
        let was_held = move |copy: &&ProtectedCopy| {
            copy.replaced_at.is_none_or(|replaced_at| since.is_some_and(|since| replaced_at >= since))
        };
        self.protected.get(key).into_iter().flatten().filter(was_held).map(|copy| &copy.entry)
    }
}

impl Ledger {
    pub(crate) fn evict(&mut self, key: &[u8], eviction: Eviction) {
        self.history_mut(key).forget(&eviction.node);
        let key = Bytes::copy_from_slice(key);
        self.evictions.last_loss.insert(key.clone(), eviction.at);
        self.evictions.latest = Some(eviction.at);
        self.evictions.evicted.entry(key).or_default().push(eviction);
    }

    /// Records that two epochs of a key were merged. If the key was evicted before, the later epoch may be a
    /// fresh start.
    pub(crate) fn epochs_met(&mut self, key: &[u8], now: Instant) {
        if let Some(last_loss) = self.evictions.last_loss.get_mut(key) {
            *last_loss = now;
        }
    }

    /// Records that a node now holds a state which it may not evict. It may also be a foreign copy, which the
    /// node keeps while an owner is absent, and which becomes an owner's copy if the slot moves there.
    pub(crate) fn protect(&mut self, node: &str, key: &[u8], entry: &Entry, by_owner: bool, now: Instant) {
        self.unprotect(node, key, now);
        let copies = self.evictions.protected.entry(Bytes::copy_from_slice(key)).or_default();
        copies.push(ProtectedCopy {
            node: node.to_owned(),
            entry: entry.clone(),
            by_owner,
            replaced_at: None,
        });
    }

    /// Records that a node's foreign copies in the slots that it now holds have become an owner's copies.
    pub(crate) fn adopt(&mut self, node: &str, holds: impl Fn(&[u8]) -> bool) {
        for (key, copies) in &mut self.evictions.protected {
            let foreign = copies.iter_mut().filter(|copy| !copy.by_owner && copy.replaced_at.is_none());
            // Finding the slot of a long key is the expensive part.
            foreign.filter(|copy| copy.node == node && holds(key)).for_each(|copy| copy.by_owner = true);
        }
    }

    /// Records that a node has released its copy of a key. A former owner has handed its protected copy to the
    /// new owners, where it lives on.
    pub(crate) fn release(&mut self, node: &str, key: &[u8], now: Instant) {
        let mut copies = self.evictions.protected.get_mut(key).into_iter().flatten();
        match copies.rfind(|copy| copy.node == node) {
            Some(copy) if copy.by_owner => copy.node.clear(),
            _ => self.unprotect(node, key, now),
        }
    }

    /// Records that a node no longer holds its protected copy of a key, if it had one.
    pub(crate) fn unprotect(&mut self, node: &str, key: &[u8], now: Instant) {
        let mut copies = self.evictions.protected.get_mut(key).into_iter().flatten();
        if let Some(copy) = copies.rfind(|copy| copy.node == node) {
            copy.replaced_at.get_or_insert(now);
        }
    }

    /// Returns when any node last evicted anything.
    pub(crate) fn latest_eviction(&self) -> Option<Instant> {
        self.evictions.latest
    }

    pub(crate) fn was_evicted(&self, key: &[u8]) -> bool {
        !self.evictions.of(key).is_empty()
    }

    /// Records that a node has dropped a copy of another owner's key.
    pub(crate) fn give_up(&mut self, key: &[u8], entry: &Entry) {
        if self.evictions.latest.is_some() {
            self.note_dropped(key, entry);
        }
    }

    /// Records an entry for which a node may owe purges, now or once eviction begins.
    pub(crate) fn note_dropped(&mut self, key: &[u8], entry: &Entry) {
        self.evictions.given_up.entry(Bytes::copy_from_slice(key)).or_default().push(entry.clone());
    }

    pub(crate) fn lose(&mut self, key: &[u8]) {
        self.evictions.lost.insert(Bytes::copy_from_slice(key));
    }

    /// Returns whether eviction explains missing writes. It does not while some owner has always had them all.
    pub(crate) fn was_lost(&self, key: &[u8]) -> bool {
        self.evictions.lost.contains(key)
    }

    /// Returns whether a copy provably has every write to its key that any node has dropped. If a write of an earlier
    /// epoch has outlived the copy's epoch, nothing shows which of the removals before it still matter.
    pub(crate) fn has_all_dropped_writes(&self, key: &[u8], copy: &Entry) -> bool {
        self.dropped(key).rev().all(|entry| {
            !entry.outlives(copy.stamp()) || entry.stamp() == copy.stamp() && contains(copy, entry)
        })
    }

    fn dropped(&self, key: &[u8]) -> impl DoubleEndedIterator<Item = &Entry> {
        let evicted = self.evictions.of(key).iter().map(|eviction| &eviction.entry);
        evicted.chain(self.evictions.given_up.get(key).into_iter().flatten())
    }

    /// Returns whether a node has dropped a write that replaces all of a copy.
    pub(crate) fn has_dropped_replacement(&self, key: &[u8], copy: &Entry) -> bool {
        self.dropped(key).any(|entry| entry.stamp() > copy.newest())
    }

    pub(crate) fn was_evicted_at(&self, node: &str, key: &[u8]) -> bool {
        self.evictions.of(key).iter().any(|eviction| eviction.node == node)
    }

    /// Returns whether any node has evicted a state of a key with a write at or after `time`.
    pub(crate) fn was_evicted_since(&self, key: &[u8], time: Hlc) -> bool {
        self.evictions.of(key).iter().any(|eviction| eviction.entry.newest().time >= time)
    }

    /// Returns when a node last lost part of a key through eviction. Eviction cannot explain a missing write
    /// that began later.
    pub(crate) fn last_loss(&self, key: &[u8]) -> Option<Instant> {
        self.evictions.last_loss.get(key).copied()
    }

    /// Whether a protected copy that passes `test` was still held when the key was evicted after `since`.
    pub(crate) fn outlived_eviction(
        &self,
        key: &[u8],
        since: Instant,
        test: impl Fn(&Entry) -> bool,
    ) -> bool {
        let eviction = self.evictions.of(key).iter().find(|eviction| eviction.at >= since);
        eviction.is_some_and(|eviction| self.evictions.protected_since(key, Some(eviction.at)).any(test))
    }

    /// Checks that the state which an owner has just stored is not older than anything that it evicted.
    ///
    /// Only a state that arrives for an absent key must be complete. Deltas may reach a key that is held in any order.
    pub(crate) fn check_stored(&self, node: &str, key: &[u8], state: &Entry, was_absent: bool) -> Checked {
        let own = self.evictions.of(key).iter().filter(|eviction| eviction.by_owner && eviction.node == node);
        for Eviction { entry, .. } in own {
            let is_partial =
                || self.lacks_part_of(key, state, entry) && !self.is_fresh_start(key, state, entry);
            let is_behind = self.is_replaced_by(key, state, entry) || was_absent && is_partial();
            // Other nodes may have recalled a protected copy at any time after the write was first evicted.
            let first = || self.evictions.of(key).iter().find(|one| has_merged(&one.entry, entry));
            require(
                !is_behind || self.is_from_protected_copy(key, state, entry, first().map(|one| one.at)),
                "an evicted key never returns outdated or incomplete",
                || format!("{} is {} after {} was evicted", show(key), State(state), State(entry)),
            )?;
        }
        Ok(())
    }

    /// Checks that an owner's state in the settled cluster is the latest one, and contains every write of its
    /// lives.
    pub(crate) fn check_at_rest(&self, key: &[u8], state: &Entry, running: &[String]) -> Checked {
        let minted = self.minted.values().filter(|write| write.key == key).map(|write| &write.entry);
        let invalidated = self.invalidated.iter().filter(|((of, _), _)| of == key).map(|(_, entry)| entry);
        for write in minted.chain(invalidated).filter(|write| write.stamp() >= self.flushed) {
            let is_behind = self.is_replaced_by(key, state, write) || self.lacks_part_of(key, state, write);
            let is_excused = || {
                self.is_from_protected_copy(key, state, write, None)
                    || self.died_with_all_who_knew(key, write, running)
                    || self.is_removed(key, Face::of(write).rank())
                        && self.histories.get(key).is_some_and(|history| history.has_outlived_record(state))
            };
            require(
                !is_behind || is_excused(),
                "no outdated or incomplete copy survives an eviction",
                || format!("{} is {} and lacks {}", show(key), State(state), State(write)),
            )?;
        }
        Ok(())
    }

    /// Whether `state` may stem from a protected copy that never received `missing`.
    fn is_from_protected_copy(
        &self,
        key: &[u8],
        state: &Entry,
        missing: &Entry,
        since: Option<Instant>,
    ) -> bool {
        self.evictions.protected_since(key, since).any(|copy| {
            copy.stamp() == state.stamp() && !has_merged(copy, missing) && self.has_beginning(key, copy)
        })
    }

    fn died_with_all_who_knew(&self, key: &[u8], write: &Entry, running: &[String]) -> bool {
        // `has_merged` ranks any tombstone above a collection that was created after the tombstone was gone.
        // Comparing the stamps rules out an entry that is older than the write.
        let includes_write = |entry: &Entry| entry.newest() >= write.newest() && has_merged(entry, write);
        let remembers =
            |eviction: &Eviction| running.contains(&eviction.node) && includes_write(&eviction.entry);
        self.crashed_with(key) >= Some(Face::of(write).rank())
            && !self.evictions.of(key).iter().any(remembers)
    }
}
