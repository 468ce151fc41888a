//! The model of one incarnation: the entries that it must hold, given the changes that it reported.

use std::collections::BTreeMap;

use bytes::Bytes;
use crdts::CvRDT as _;
use rumour::internals::Removal;
use rumour_crdt::{ActorId, Body, Entry, Stamp};
use tokio::time::Instant;

use super::{Broken, Checked, Face, Removals, is_journal, require, show};

/// The expected state of one incarnation of a node. Verifies every merge independently, and checks that no
/// key regresses.
#[derive(Debug)]
pub(crate) struct Replica {
    entries: BTreeMap<Bytes, Entry>,
    /// When each key was last stored or removed, apart from flushes.
    changed: BTreeMap<Bytes, Instant>,
    /// The tombstones that the node has dropped early, for lack of memory.
    forced: BTreeMap<Bytes, Entry>,
    flushed: Stamp,
    actor: Option<ActorId>,
    expired: u64,
    evicted: u64,
    evicted_dead: u64,
    removals: Removals,
}

impl Replica {
    pub(crate) fn new() -> Self {
        Self {
            entries: BTreeMap::new(),
            changed: BTreeMap::new(),
            forced: BTreeMap::new(),
            flushed: Stamp::ZERO,
            actor: None,
            expired: 0,
            evicted: 0,
            evicted_dead: 0,
            removals: Removals::default(),
        }
    }

    /// Returns every entry that the node must hold, including tombstones.
    pub(crate) fn entries(&self) -> &BTreeMap<Bytes, Entry> {
        &self.entries
    }

    /// Returns the actor of the node's writes, or `None` before its first write.
    pub(crate) fn actor(&self) -> Option<ActorId> {
        self.actor
    }

    /// Returns the number of expiries that took effect on this node.
    pub(crate) fn expired(&self) -> u64 {
        self.expired
    }

    /// Returns the number of values that this node has evicted or purged.
    pub(crate) fn evicted(&self) -> u64 {
        self.evicted
    }

    /// Returns the number of dead records that this node has evicted or purged.
    pub(crate) fn evicted_dead(&self) -> u64 {
        self.evicted_dead
    }

    pub(crate) fn removals(&self) -> Removals {
        self.removals
    }

    pub(crate) fn flushed(&self) -> Stamp {
        self.flushed
    }

    /// Returns the highest stamp among the entries and the flush watermark.
    pub(crate) fn highest_stamp(&self) -> Stamp {
        self.entries.values().map(Entry::newest).max().unwrap_or(Stamp::ZERO).max(self.flushed)
    }

    /// Returns the value that a client must see.
    pub(crate) fn visible(&self, key: &[u8], now_ms: u64) -> Option<&Bytes> {
        Face::at(self.entries.get(key)?, now_ms).visible()
    }

    /// Records and checks a client's write.
    pub(crate) fn mint(&mut self, key: &[u8], before: Option<&Entry>, after: &Entry, now_ms: u64) -> Checked {
        self.check_before(key, before, now_ms)?;
        let newest = after.newest();
        if is_journal(key) {
            // A node merges its journal entry with the present one, which may be a later write of another node.
            return self.store(key, after);
        }
        let actor = *self.actor.get_or_insert(newest.actor);
        require(newest.actor == actor, "an incarnation writes as one actor", || {
            format!("{newest} after writes of {actor}")
        })?;
        self.store(key, after)
    }

    /// Records and checks the merge of an entry from another node.
    pub(crate) fn merge(
        &mut self,
        key: &[u8],
        before: Option<&Entry>,
        incoming: &Entry,
        after: &Entry,
        now_ms: u64,
    ) -> Checked {
        self.check_before(key, before, now_ms)?;
        if let Some(before) = before
            && let Err(broken) = before.validate_merge(incoming)
        {
            return Err(Broken {
                rule: "merged entries are consistent with each other",
                detail: format!("{}: {broken}", show(key)),
            });
        }
        let is_later = match before {
            // The key's history judges the contributions.
            Some(before) if before.contents().or(incoming.contents()).is_some() => {
                after.stamp() >= before.stamp().max(incoming.stamp())
            }
            Some(before) => Face::of(after) == merged_face(before, incoming, after),
            None => Face::of(after) == Face::of(incoming),
        };
        require(is_later, "a merge keeps the later state", || {
            format!("{}: merging {before:?} and {incoming:?} produced {after:?}", show(key))
        })?;
        for part in before.into_iter().chain([incoming]) {
            let mut again = after.clone();
            let _ = Entry::merge(&mut again, part);
            require(again.version() == after.version(), "a merge loses nothing", || {
                format!("{}: {after:?} lacks part of {part:?}", show(key))
            })?;
        }
        self.store(key, after)
    }

    /// Records that the key's value was invalidated.
    pub(crate) fn invalidate(&mut self, key: &[u8], before: &Entry, after: &Entry, now_ms: u64) -> Checked {
        self.check_before(key, Some(before), now_ms)?;
        self.store(key, after)
    }

    /// Records an expiry, which must not be early or repeated.
    pub(crate) fn expire(&mut self, key: &[u8], after: &Entry, now_ms: u64) -> Checked {
        self.expired += 1;
        let known = self.entries.get(key);
        let was_there = known.is_some_and(|known| *known.body() != Body::Expired);
        let lapses = known.map(|known| Face::at(known, now_ms)) == Some(Face::of(after));
        require(
            was_there && lapses && *after.body() == Body::Expired,
            "nothing expires early or twice",
            || format!("{} at {now_ms}: {known:?} became {after:?}", show(key)),
        )?;
        self.store(key, after)
    }

    /// Records that an entry was evicted or purged. The ledger checks which states may come back.
    pub(crate) fn evict(&mut self, key: &[u8], entry: &Entry, now_ms: u64) -> Checked {
        self.check_before(key, Some(entry), now_ms)?;
        self.evicted += u64::from(entry.is_visible());
        self.evicted_dead += u64::from(!entry.is_visible());
        self.take(key);
        Ok(())
    }

    /// Checks an entry that arrived and was not stored, which is allowed only for an absent key.
    pub(crate) fn discard(&self, key: &[u8], now_ms: u64) -> Checked {
        self.check_before(key, None, now_ms)
    }

    /// Records a flush. A key with later contributions stays, and the node must report what is left of it.
    pub(crate) fn flush(&mut self, watermark: Stamp) -> Checked {
        require(watermark > self.flushed, "the flush watermark never decreases", || {
            format!("{watermark} after {}", self.flushed)
        })?;
        self.flushed = watermark;
        self.entries.retain(|key, entry| {
            let mut deleted = entry.clone();
            deleted.remove_before(watermark);
            is_journal(key) || entry.stamp() >= watermark || deleted.contents().is_some()
        });
        Ok(())
    }

    /// Records a rollback, which is the only way for a key to return to an earlier state.
    pub(crate) fn restore(
        &mut self,
        key: &[u8],
        before: Option<&Entry>,
        after: Option<&Entry>,
        now_ms: u64,
    ) -> Checked {
        self.check_before(key, before, now_ms)?;
        self.take(key);
        after.map_or(Ok(()), |after| self.store(key, after))
    }

    /// Returns the tombstone of a key, if the node has dropped it early.
    pub(crate) fn take_forced(&mut self, key: &[u8]) -> Option<Entry> {
        self.forced.remove(key)
    }

    /// Lowers the flush watermark, and returns the former one.
    pub(crate) fn undo_flush(&mut self, watermark: Stamp) -> Stamp {
        std::mem::replace(&mut self.flushed, watermark)
    }

    /// Records the removal of a record.
    pub(crate) fn remove(&mut self, key: &[u8], entry: &Entry, why: Removal) -> Checked {
        self.removals.count(why);
        if why == Removal::Forced {
            self.forced.insert(Bytes::copy_from_slice(key), entry.clone());
        }
        let known = self.take(key);
        let same = known.as_ref().map(Face::of) == Some(Face::of(entry));
        require(same, "every change is reported to the observer", || {
            format!("{} was {known:?} and was removed as {entry:?}", show(key))
        })
    }

    fn take(&mut self, key: &[u8]) -> Option<Entry> {
        let (key, entry) = self.entries.remove_entry(key)?;
        self.changed.insert(key, Instant::now());
        Some(entry)
    }

    pub(crate) fn has_changed_since(&self, key: &[u8], time: Instant) -> bool {
        self.changed.get(key).is_some_and(|changed| *changed >= time)
    }

    /// Checks that the node's previous entry is the last one recorded, except that it may have expired since.
    fn check_before(&self, key: &[u8], before: Option<&Entry>, now_ms: u64) -> Checked {
        let known = self.entries.get(key);
        let same =
            known.map(|known| Face::at(known, now_ms)) == before.map(|before| Face::at(before, now_ms));
        require(same, "every change is reported to the observer", || {
            format!("{} was {known:?} and is {before:?}", show(key))
        })
    }

    fn store(&mut self, key: &[u8], after: &Entry) -> Checked {
        require(after.stamp() >= self.flushed || is_journal(key), "flushed keys do not return", || {
            format!("{} came back with {}, flushed at {}", show(key), after.stamp(), self.flushed)
        })?;
        if let Some(known) = self.entries.get(key) {
            let (was, is) = (Face::of(known), Face::of(after));
            require(is.rank() >= was.rank(), "a key never reverts to an earlier state", || {
                format!("{}: {was:?} to {is:?}", show(key))
            })?;
            let revived = is.rank() == was.rank() && *was.body == Body::Expired && *is.body != Body::Expired;
            require(!revived, "expired values do not return", || {
                format!("{}: {was:?} to {is:?}", show(key))
            })?;
        }
        let key = Bytes::copy_from_slice(key);
        self.changed.insert(key.clone(), Instant::now());
        self.entries.insert(key, after.clone());
        Ok(())
    }
}

/// Returns the expected result of merging two registers. If `after` has taken a later change of the expiry from the lower
/// epoch, it must have a value that had not expired.
fn merged_face<'a>(one: &'a Entry, other: &'a Entry, after: &Entry) -> Face<'a> {
    let face = higher(one, other);
    let later = [one.expiry(), other.expiry()].into_iter().find(|it| it.stamp > face.expiry.stamp);
    let carried = later.filter(|later| *later == after.expiry() && face.visible().is_some());
    Face { expiry: carried.unwrap_or(face.expiry), ..face }
}

/// Returns the winner of two registers: the higher state or, if the ranks are equal, the expired one.
fn higher<'a>(one: &'a Entry, other: &'a Entry) -> Face<'a> {
    let (one, other) = (Face::of(one), Face::of(other));
    let other_wins = match other.rank().cmp(&one.rank()) {
        std::cmp::Ordering::Equal => *other.body == Body::Expired,
        order => order.is_gt(),
    };
    if other_wins { other } else { one }
}
