//! What was invalidated: tags, and keys by how they begin or by a pattern, each with the stamp of that. What was written before is hidden.
//!
//! Plain state, without clock and network. An invalidation is *swept* once all that it hides here has become tombstones; it is kept until all
//! owners have heard of it, as tombstones are, and until then tested on what comes in.

mod by_key;
mod key_filter;
mod pace;
mod schedule;
mod scope;
mod table;
mod tag_filter;
mod throttle;

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use bytes::Bytes;
use parking_lot::RwLock;
use rumour_crdt::{Hlc, Stamp, Tags};

use crate::database::RESERVED;
use by_key::Noted;
pub(crate) use key_filter::KeyFilter;
pub(crate) use pace::{SweepPace, SweepWork};
pub(crate) use schedule::{Backlog, SendSchedule};
pub(crate) use scope::{Basis, Invalidation, Scope, hash_of, tag_of_key};
use table::{Table, bucket};
use tag_filter::TagFilter;
pub(crate) use throttle::Throttle;

/// Beginnings of keys and patterns that may be invalidated at a time: each takes a test of whatever comes in.
const BEGINNINGS_LIMIT: usize = 1024;
const PATTERNS_LIMIT: usize = 16;

/// Why something is hidden.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hidden {
    /// By its key: so is all that was written before this.
    ByKey(Stamp),
    /// By one of its tags, which what was written over it need not have.
    ByTag,
}

/// So much is invalidated by prefix or pattern that nothing may be added until the others have heard of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Full;

/// All that one node knows of.
#[derive(Default)]
pub(crate) struct Invalidations {
    table: RwLock<Table>,
    /// Whether there are any by key, and any by tag: otherwise nobody looks further.
    by_key: AtomicBool,
    by_tag: AtomicBool,
    floors: AtomicBool,
    /// Whether a tag, and whether a prefix or pattern, may hide something that is held here.
    unswept_tags: AtomicBool,
    unswept_keys: AtomicBool,
    /// Contains every tag that is not swept yet. It is cleared whenever the sweeper has caught up.
    pending_tags: TagFilter,
}

impl Invalidations {
    /// Takes note of invalidations when this node's clock reads `now`. Gives how many were news.
    pub(crate) fn note(&self, invalidations: impl IntoIterator<Item = Invalidation>, now: Hlc) -> usize {
        let mut table = self.table.write();
        let before = table.last;
        for mut one in invalidations {
            let noted = table.get(&one.scope);
            if noted.is_none_or(|noted| noted.stamp < one.stamp || noted.hard < one.hard) {
                if let Some(noted) = noted {
                    (one.stamp, one.hard) = (one.stamp.max(noted.stamp), one.hard.max(noted.hard));
                }
                if let Scope::Tag(tag) = one.scope {
                    self.pending_tags.insert(tag);
                }
                table.insert(one, now);
            }
        }
        let news = table.last - before;
        self.look(&mut table, now);
        usize::try_from(news).unwrap_or(usize::MAX)
    }

    /// Whether another one may be added.
    pub(crate) fn check_room(&self, scope: &Scope) -> Result<(), Full> {
        let table = self.table.read();
        let is_full = match scope {
            Scope::Tag(_) => false,
            Scope::Prefix(_) => table.keys.prefixes.len() >= BEGINNINGS_LIMIT,
            Scope::Pattern(_) => table.keys.patterns.len() >= PATTERNS_LIMIT,
        };
        if is_full && table.get(scope).is_none() { Err(Full) } else { Ok(()) }
    }

    /// Sets what is looked at without a lock.
    fn look(&self, table: &mut Table, now: Hlc) {
        table.fold(now);
        self.by_key.store(!table.keys.is_empty(), SeqCst);
        self.floors.store(!table.floors.is_empty(), SeqCst);
        self.by_tag.store(!table.tags.is_empty() || !table.buckets.is_empty(), SeqCst);
        let has_unswept_tags = table.swept.max(table.tags_swept) < table.last_by_tag;
        if self.unswept_tags.swap(has_unswept_tags, SeqCst) && !has_unswept_tags {
            self.pending_tags.clear();
        }
        self.unswept_keys.store(table.swept < table.last_by_key, SeqCst);
    }

    /// Why an entry is hidden that is held here, was written with this stamp and has these tags; `None` if it is not.
    pub(crate) fn hides(&self, key: &[u8], stamp: Stamp, tags: &Tags) -> Option<Hidden> {
        let of_key = self.of_key(key);
        if stamp < of_key {
            return Some(Hidden::ByKey(of_key));
        }
        if tags.is_empty() || !self.by_tag.load(SeqCst) {
            return None;
        }
        self.table.read().hides_by_tag(stamp, tags, |noted| noted.stamp).then_some(Hidden::ByTag)
    }

    /// Whether a value may not even stand in for the one that takes its place.
    pub(crate) fn hides_hard(&self, key: &[u8], stamp: Stamp, tags: &Tags) -> bool {
        if !self.has_any() {
            return false;
        }
        let table = self.table.read();
        stamp < table.keys.latest(key, |noted| noted.hard)
            || table.hides_by_tag(stamp, tags, |noted| noted.hard)
    }

    /// The same for one that comes in. Tags that were invalidated long ago are not told apart: at worst an old value is dropped for another's.
    pub(crate) fn hides_incoming(&self, key: &[u8], stamp: Stamp, tags: &Tags) -> Option<Hidden> {
        self.hides(key, stamp, tags).or_else(|| {
            let table = (!tags.is_empty() && self.by_tag.load(SeqCst)).then(|| self.table.read())?;
            let folded = |tag| table.buckets.get(&bucket(tag)).copied().unwrap_or(Stamp::ZERO);
            tags.may_hide(stamp, folded).then_some(Hidden::ByTag)
        })
    }

    /// The stamp below which all is hidden that a key held; zero if nothing is.
    fn of_key(&self, key: &[u8]) -> Stamp {
        if self.by_key.load(SeqCst) {
            self.table.read().keys.latest(key, |noted| noted.stamp)
        } else {
            Stamp::ZERO
        }
    }

    /// The stamp at which contributions to a key begin of which nothing is known; zero if it was not invalidated.
    pub(crate) fn floor(&self, key: &[u8]) -> Stamp {
        if !self.by_key.load(SeqCst) && !self.floors.load(SeqCst) {
            return Stamp::ZERO;
        }
        // Read once: who reads it twice waits for ever if somebody waits to write in between.
        let table = self.table.read();
        table.floors.latest(key, |noted| noted.stamp).max(table.keys.latest(key, |noted| noted.stamp))
    }

    /// Those by key that hide nothing any more, for nodes that have just come: contributions begin there as well.
    pub(crate) fn floors(&self) -> Vec<Invalidation> {
        if !self.floors.load(SeqCst) {
            return Vec::new();
        }
        let table = self.table.read();
        let prefixes =
            table.floors.prefixes.iter().map(|(prefix, noted)| (Scope::Prefix(prefix.clone()), noted));
        let patterns =
            table.floors.patterns.iter().map(|(pattern, noted)| (Scope::Pattern(pattern.clone()), noted));
        prefixes.chain(patterns).map(|(scope, noted)| Invalidation::new(scope, noted.stamp)).collect()
    }

    /// Takes note of such ones of a peer.
    pub(crate) fn note_floors(&self, floors: Vec<Invalidation>, now: Hlc) {
        if floors.is_empty() {
            return;
        }
        let mut table = self.table.write();
        for Invalidation { scope, stamp, hard } in floors.into_iter().take(BEGINNINGS_LIMIT) {
            table.floors.raise(scope, Noted { stamp, hard, number: 0, at: now });
        }
        self.look(&mut table, now);
    }

    /// The buckets with their stamps, if any tag was put there since this time of this node's clock.
    pub(crate) fn folded_since(&self, time: Hlc) -> Vec<(u64, Stamp)> {
        let table = self.table.read();
        table
            .buckets
            .iter()
            .filter(|_| table.folded_at >= time)
            .map(|(bucket, stamp)| (*bucket, *stamp))
            .collect()
    }

    /// Takes note of such ones of a snapshot.
    pub(crate) fn note_folded(&self, buckets: Vec<(u64, Stamp)>, now: Hlc) {
        let mut table = self.table.write();
        buckets.into_iter().for_each(|(tag, stamp)| table.fold_tag(tag, stamp, now));
        self.look(&mut table, now);
    }

    /// Whether anything that comes in may be hidden. Quick.
    pub(crate) fn has_any(&self) -> bool {
        self.by_key.load(SeqCst) || self.by_tag.load(SeqCst)
    }

    /// Whether the store may hold a hidden value. This takes no lock.
    #[inline]
    pub(crate) fn is_unswept(&self) -> bool {
        self.unswept_tags.load(SeqCst) || self.has_unswept_keys()
    }

    /// Whether a prefix or a pattern may hide a value in the store.
    #[inline]
    pub(crate) fn has_unswept_keys(&self) -> bool {
        self.unswept_keys.load(SeqCst)
    }

    /// Whether the store may hold a hidden value of this key.
    #[inline]
    pub(crate) fn may_hide_held(&self, key: &[u8]) -> bool {
        self.unswept_tags.load(SeqCst) || self.has_unswept_keys() && self.of_key(key) != Stamp::ZERO
    }

    /// Whether a value in the store with these tags may be hidden. This takes no lock.
    pub(crate) fn may_hide_tagged(&self, tags: &Tags) -> bool {
        self.has_unswept_keys() || self.pending_tags.may_contain_any(tags)
    }

    /// Returns the number of the last invalidation, unless a pass has covered it.
    pub(crate) fn pending(&self) -> Option<u64> {
        let table = self.table.read();
        (table.swept < table.last).then_some(table.last)
    }

    /// Returns the prefixes and patterns after this number that no pass has covered, and the number of the last invalidation.
    pub(crate) fn unswept_keys_after(&self, number: u64) -> (Vec<Scope>, u64) {
        let table = self.table.read();
        let scopes = table.in_order.range(number.max(table.swept) + 1..).map(|(_, scope)| scope);
        (scopes.filter(|scope| !matches!(scope, Scope::Tag(_))).cloned().collect(), table.last)
    }

    /// Whether the pass for the pending prefixes and patterns must run at full speed.
    ///
    /// It must if they take so much of the room that clients might soon be refused. It also must for a soft one, because the time for
    /// which a value may be served stale starts when it is swept, and for the flush of a database, after which `DBSIZE` has to be 0.
    pub(crate) fn is_sweep_urgent(&self) -> bool {
        let table = self.table.read();
        let pending = |(_, noted): &(&Bytes, &Noted)| noted.number > table.swept;
        let prefixes = table.keys.prefixes.iter().filter(pending);
        let patterns = table.keys.patterns.iter().filter(pending);
        let is_flush = |prefix: &Bytes| prefix.starts_with(RESERVED) && prefix.len() <= RESERVED.len() + 1;
        prefixes.clone().count() >= BEGINNINGS_LIMIT / 8
            || patterns.clone().count() >= PATTERNS_LIMIT / 4
            || prefixes.chain(patterns).any(|(scope, noted)| noted.hard < noted.stamp || is_flush(scope))
    }

    /// Records that the store holds nothing that the tags up to this number hide.
    pub(crate) fn tags_swept(&self, number: u64, now: Hlc) {
        let mut table = self.table.write();
        table.tags_swept = table.tags_swept.max(number);
        self.look(&mut table, now);
    }

    /// The number of the last one that this node has heard of.
    pub(crate) fn last(&self) -> u64 {
        self.table.read().last
    }

    /// Records that this node has made an invalidation, which peers will not receive from anywhere else.
    pub(crate) fn mark_local(&self) {
        let mut table = self.table.write();
        table.last_local = table.last;
    }

    /// Records that a client waits for peers to acknowledge the invalidations up to this number.
    pub(crate) fn mark_awaited(&self, number: u64) {
        let mut table = self.table.write();
        table.last_awaited = table.last_awaited.max(number);
    }

    /// Returns the numbers that decide when invalidations are sent.
    pub(crate) fn backlog(&self) -> Backlog {
        let table = self.table.read();
        Backlog { last: table.last, last_local: table.last_local, last_awaited: table.last_awaited }
    }

    /// All that it hid up to this number has become tombstones.
    pub(crate) fn swept(&self, number: u64, now: Hlc) {
        let mut table = self.table.write();
        table.swept = table.swept.max(number);
        self.look(&mut table, now);
    }

    /// Those that this node heard of after the one with this number, some `limit` at most, and the number of the last of them.
    pub(crate) fn after(&self, number: u64, limit: usize) -> (Vec<Invalidation>, u64) {
        let table = self.table.read();
        let mut last = table.last;
        let mut invalidations = Vec::new();
        for (number, scope) in table.in_order.range(number + 1..) {
            if invalidations.len() >= limit {
                break;
            }
            let one = |Noted { stamp, hard, .. }| Invalidation { scope: scope.clone(), stamp, hard };
            invalidations.extend(table.get(scope).map(one));
            last = *number;
        }
        if invalidations.len() < limit {
            last = table.last;
        }
        (invalidations, last)
    }

    /// Drops those of which all owners had heard by this time of this node's clock, as they had of what was dead.
    pub(crate) fn forget(&self, agreed: Hlc, now: Hlc) {
        /// Dropped at once: whoever holds a shard may wait for the table.
        const FORGOTTEN_AT_ONCE: usize = 1024;
        if !self.has_any() && !self.floors.load(SeqCst) {
            return;
        }
        loop {
            let mut table = self.table.write();
            let is_known = |(number, scope): &(&u64, &Scope)| {
                **number <= table.swept && table.get(scope).is_none_or(|noted| noted.at < agreed)
            };
            let known = table.in_order.iter().take_while(is_known).take(FORGOTTEN_AT_ONCE);
            let known: Vec<(u64, Scope)> = known.map(|(number, scope)| (*number, scope.clone())).collect();
            for (number, scope) in &known {
                table.in_order.remove(number);
                table.retire(scope.clone(), now);
            }
            if known.len() < FORGOTTEN_AT_ONCE {
                if table.folded_at < agreed {
                    table.buckets.clear();
                }
                table.floors.forget(agreed);
                return self.look(&mut table, now);
            }
        }
    }

    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        let table = self.table.read();
        table.in_order.len() + table.buckets.len()
    }
}

#[cfg(test)]
mod tests;
