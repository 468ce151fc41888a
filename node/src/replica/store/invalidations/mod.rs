//! Invalidations by tag, key prefix or pattern. Each has a stamp and hides the matching values written before
//! that stamp.
//!
//! Pure state, without clock or network. An invalidation is *swept* once all local entries that it hides have
//! become tombstones. Like a tombstone, it is kept until all owners have received it, and until then incoming
//! entries are checked against it.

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
use rumour_crdt::{Hlc, Parent, Stamp, Tags};

use crate::base::database::RESERVED;
use crate::base::lock_order::{RwLock, rank};
use by_key::Noted;
pub(crate) use key_filter::ScopeFilter;
pub(crate) use pace::{SweepPace, SweepWork};
pub(crate) use schedule::{Backlog, SendSchedule};
pub(crate) use scope::{Basis, Invalidation, Scope, hash_of, tag_of_key};
use table::{Table, bucket};
use tag_filter::TagFilter;
pub(crate) use throttle::Throttle;

/// Maximum numbers of active prefix and pattern invalidations. Every incoming entry is checked against them.
const PREFIXES_LIMIT: usize = 1024;
const PATTERNS_LIMIT: usize = 16;

/// The reason why an entry is hidden.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hidden {
    /// A prefix or pattern matches the key, and hides all writes to the key before this stamp.
    ByKey(Stamp),
    /// One of the entry's tags is invalidated. Other versions of the key may not have that tag.
    ByTag,
}

/// The error when the limit of prefix or pattern invalidations is reached. It lasts until the awaited
/// members have received them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Full;

/// All invalidations known to one node.
#[derive(Default)]
pub(crate) struct Invalidations {
    table: RwLock<Table, rank::Invalidations>,
    /// Lock-free flags: whether any invalidations by key, invalidations by tag or floors exist.
    by_key: AtomicBool,
    by_tag: AtomicBool,
    floors: AtomicBool,
    /// Whether a tag, and whether a prefix or pattern, may hide a stored entry.
    unswept_tags: AtomicBool,
    unswept_keys: AtomicBool,
    /// Contains every tag that is not swept yet. It is cleared whenever the sweeper has caught up.
    pending_tags: TagFilter,
}

impl Invalidations {
    /// Records invalidations at local time `now`. Returns how many were new.
    pub(crate) fn note(&self, invalidations: impl IntoIterator<Item = Invalidation>, now: Hlc) -> usize {
        let mut table = self.table.write();
        let before = table.last;
        for mut one in invalidations {
            let noted = table.get(&one.scope);
            if noted.is_none_or(|noted| noted.stamp < one.stamp || noted.hard < one.hard) {
                if let Some(noted) = noted {
                    one.stamp = one.stamp.max(noted.stamp);
                    one.hard = one.hard.max(noted.hard);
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

    /// Checks that there is room for an invalidation of `scope`.
    pub(crate) fn check_room(&self, scope: &Scope) -> Result<(), Full> {
        let table = self.table.read();
        let is_full = match scope {
            Scope::Tag(_) => false,
            Scope::Prefix(_) => table.keys.prefixes.len() >= PREFIXES_LIMIT,
            Scope::Pattern(_) => table.keys.patterns.len() >= PATTERNS_LIMIT,
        };
        if is_full && table.get(scope).is_none() { Err(Full) } else { Ok(()) }
    }

    /// Bounds the table by merging the oldest invalidated tags into hash buckets, each with one stamp. Then
    /// refreshes the flags that readers check without a lock.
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

    /// Returns why a stored entry with this stamp and these tags is hidden, or `None` if it is visible.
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

    /// Returns whether a key that a value was derived from has changed since.
    pub(crate) fn has_changed_parent(&self, tags: &Tags) -> bool {
        let has_changed = |parent: &Parent| {
            self.table.read().get(&Scope::Tag(parent.tag)).is_some_and(|noted| parent.seen < noted.stamp)
        };
        tags.parents().iter().any(has_changed)
    }

    /// Returns whether a hard invalidation hides a value, so that it may not even be served stale.
    pub(crate) fn hides_hard(&self, key: &[u8], stamp: Stamp, tags: &Tags) -> bool {
        if !self.has_any() {
            return false;
        }
        let table = self.table.read();
        stamp < table.keys.latest(key, |noted| noted.hard)
            || table.hides_by_tag(stamp, tags, |noted| noted.hard)
    }

    /// Like `hides`, for an incoming entry. Old tag invalidations are merged into buckets, so at worst an old
    /// value is dropped because of an unrelated tag.
    pub(crate) fn hides_incoming(&self, key: &[u8], stamp: Stamp, tags: &Tags) -> Option<Hidden> {
        self.hides(key, stamp, tags).or_else(|| {
            let table = (!tags.is_empty() && self.by_tag.load(SeqCst)).then(|| self.table.read())?;
            let folded = |tag| table.buckets.get(&bucket(tag)).copied().unwrap_or(Stamp::ZERO);
            tags.may_hide(stamp, folded).then_some(Hidden::ByTag)
        })
    }

    /// Returns the stamp before which all writes to `key` are hidden, or zero if none are.
    fn of_key(&self, key: &[u8]) -> Stamp {
        if self.by_key.load(SeqCst) {
            self.table.read().keys.latest(key, |noted| noted.stamp)
        } else {
            Stamp::ZERO
        }
    }

    /// Returns the floor of `key`: the stamp of its latest invalidation by prefix or pattern, or zero.
    /// Counter and collection updates to a key with no known state use it as their base.
    pub(crate) fn floor(&self, key: &[u8]) -> Stamp {
        if !self.by_key.load(SeqCst) && !self.floors.load(SeqCst) {
            return Stamp::ZERO;
        }
        // Take the read lock only once. Taking it again while holding it deadlocks if a writer is waiting.
        let table = self.table.read();
        table.floors.latest(key, |noted| noted.stamp).max(table.keys.latest(key, |noted| noted.stamp))
    }

    /// Returns the retired prefix and pattern invalidations. New nodes need them to use the same floors.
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

    /// Records floors received from a peer.
    pub(crate) fn note_floors(&self, floors: Vec<Invalidation>, now: Hlc) {
        if floors.is_empty() {
            return;
        }
        let mut table = self.table.write();
        for Invalidation { scope, stamp, hard } in floors.into_iter().take(PREFIXES_LIMIT) {
            table.floors.raise(scope, Noted { stamp, hard, number: 0, at: now });
        }
        self.look(&mut table, now);
    }

    /// Returns the tag buckets with their stamps, if any tag was folded into a bucket since local time
    /// `time`.
    pub(crate) fn folded_since(&self, time: Hlc) -> Vec<(u64, Stamp)> {
        let table = self.table.read();
        table
            .buckets
            .iter()
            .filter(|_| table.folded_at >= time)
            .map(|(bucket, stamp)| (*bucket, *stamp))
            .collect()
    }

    /// Records tag buckets loaded from a snapshot.
    pub(crate) fn note_folded(&self, buckets: Vec<(u64, Stamp)>, now: Hlc) {
        let mut table = self.table.write();
        buckets.into_iter().for_each(|(tag, stamp)| table.fold_tag(tag, stamp, now));
        self.look(&mut table, now);
    }

    /// Returns whether any incoming entry may be hidden. This takes no lock.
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
    pub(crate) fn may_hide_stored(&self, key: &[u8]) -> bool {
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
    /// This is the case if they use so much of the limit that clients might soon be refused. It is also the
    /// case for a soft invalidation, because a value's stale period starts when it is swept, and for a
    /// database flush, after which `DBSIZE` must be 0.
    pub(crate) fn is_sweep_urgent(&self) -> bool {
        let table = self.table.read();
        let pending = |(_, noted): &(&Bytes, &Noted)| noted.number > table.swept;
        let prefixes = table.keys.prefixes.iter().filter(pending);
        let patterns = table.keys.patterns.iter().filter(pending);
        let is_flush = |prefix: &Bytes| prefix.starts_with(RESERVED) && prefix.len() <= RESERVED.len() + 1;
        prefixes.clone().count() >= PREFIXES_LIMIT / 8
            || patterns.clone().count() >= PATTERNS_LIMIT / 4
            || prefixes.chain(patterns).any(|(scope, noted)| noted.hard < noted.stamp || is_flush(scope))
    }

    /// Returns the stamp of the latest flush of a database other than 0, if a flush of it awaits its pass.
    pub(crate) fn unswept_flush(&self, database: u8) -> Option<Stamp> {
        let table = self.table.read();
        let pending = |prefix: &[u8]| {
            let noted = table.keys.prefixes.get(prefix)?;
            (noted.number > table.swept).then_some(noted.stamp)
        };
        pending(RESERVED).max(pending(&crate::base::database::database_prefix(database)))
    }

    /// Records that the store holds nothing that the tags up to this number hide.
    pub(crate) fn tags_swept(&self, number: u64, now: Hlc) {
        let mut table = self.table.write();
        table.tags_swept = table.tags_swept.max(number);
        self.look(&mut table, now);
    }

    /// Returns the number of the last invalidation that this node recorded.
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

    /// Records that all entries hidden by the invalidations up to this number have become tombstones.
    pub(crate) fn swept(&self, number: u64, now: Hlc) {
        let mut table = self.table.write();
        table.swept = table.swept.max(number);
        self.look(&mut table, now);
    }

    /// Returns at most `limit` invalidations recorded after `number`, and the number of the last one
    /// returned.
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

    /// Retires the swept invalidations up to `number` that this node recorded before `until`. The awaited members have
    /// received them, as with tombstones. If some members are not awaited, they are `owed` the invalidations.
    pub(crate) fn retire(&self, until: Hlc, number: u64, owed: bool, now: Hlc) {
        /// Maximum number retired per lock acquisition, because threads that hold a shard lock may be waiting
        /// for the table.
        const RETIRED_PER_LOCK: usize = 1024;
        if !self.has_any() {
            return;
        }
        loop {
            let mut table = self.table.write();
            let is_known = |(own, scope): &(&u64, &Scope)| {
                **own <= table.swept.min(number) && table.get(scope).is_none_or(|noted| noted.at < until)
            };
            let known = table.in_order.iter().take_while(is_known).take(RETIRED_PER_LOCK);
            let known: Vec<(u64, Scope)> = known.map(|(number, scope)| (*number, scope.clone())).collect();
            for (number, scope) in &known {
                table.in_order.remove(number);
                table.retire(scope.clone(), owed, now);
            }
            if known.len() < RETIRED_PER_LOCK {
                if table.folded_at < until && !owed {
                    table.buckets.clear();
                }
                return self.look(&mut table, now);
            }
        }
    }

    /// Forgets the prefix invalidations whose stamp `is_undone`. These are flushes of databases.
    pub(crate) fn undo_prefixes(&self, is_undone: &dyn Fn(Stamp) -> bool, now: Hlc) {
        let mut table = self.table.write();
        for noted in table.keys.remove_prefixes(is_undone) {
            table.in_order.remove(&noted.number);
        }
        table.floors.remove_prefixes(is_undone);
        table.owed[1].retain(|one| !is_undone(one.stamp));
        self.look(&mut table, now);
    }

    /// Drops the floors of the invalidations that were retired before `until`.
    pub(crate) fn forget_floors(&self, until: Hlc, now: Hlc) {
        if self.floors.load(SeqCst) {
            let mut table = self.table.write();
            table.floors.forget(until);
            self.look(&mut table, now);
        }
    }

    /// Returns whether this node has applied and retired a prefix or pattern invalidation.
    pub(crate) fn has_retired(&self, one: &Invalidation) -> bool {
        // The floors that a peer has sent have no number.
        let is_it = |noted: Noted| noted.number > 0 && noted.stamp >= one.stamp && noted.hard >= one.hard;
        self.floors.load(SeqCst) && self.table.read().floors.get(&one.scope).is_some_and(is_it)
    }

    /// Removes and returns the invalidations that were retired without some members.
    pub(crate) fn take_owed(&self) -> Vec<Invalidation> {
        self.table.write().owed.iter_mut().flat_map(std::mem::take).collect()
    }

    /// Returns whether there are so many prefix or pattern invalidations that another would have to wait.
    pub(crate) fn is_full(&self) -> bool {
        let is_full = |keys: &by_key::ByKey| {
            keys.prefixes.len() >= PREFIXES_LIMIT || keys.patterns.len() >= PATTERNS_LIMIT
        };
        self.by_key.load(SeqCst) && is_full(&self.table.read().keys)
    }

    /// Returns the number of active invalidations and tag buckets.
    pub(crate) fn len(&self) -> usize {
        let table = self.table.read();
        table.in_order.len() + table.buckets.len()
    }
}

#[cfg(test)]
mod tests;
