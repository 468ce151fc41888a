//! What was invalidated: tags, and keys by how they begin or by a pattern, each with the stamp of that. What was written before is hidden.
//!
//! Plain state, without clock and network. An invalidation is *swept* once all that it hides here has become tombstones; it is kept until all
//! owners have heard of it, as tombstones are, and until then tested on what comes in.

mod pace;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use bytes::Bytes;
use parking_lot::RwLock;
use rumour_crdt::{Hlc, Stamp, Tags};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::database::{JOURNAL, RESERVED, database_of};
use crate::glob;
pub(crate) use pace::{SweepPace, SweepWork};

/// Tags that are kept one by one. Of older ones the latest invalidation is kept of each [`bucket`].
const TAGS_LIMIT: usize = 65_536;
const BUCKETS: u64 = 65_536;
/// Beginnings of keys and patterns that may be invalidated at a time: each takes a test of whatever comes in.
const BEGINNINGS_LIMIT: usize = 1024;
const PATTERNS_LIMIT: usize = 16;

/// What an invalidation is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Scope {
    /// Values with this tag, which stands here by its [hash](hash_of).
    Tag(u64),
    /// Keys that begin like this.
    Prefix(Bytes),
    /// Keys that match this glob.
    Pattern(Bytes),
}

impl Scope {
    /// Returns the bytes with which every key begins that a prefix or a pattern covers.
    pub(crate) fn literal_prefix(&self) -> &[u8] {
        match self {
            Self::Tag(_) => &[],
            Self::Prefix(prefix) => prefix,
            Self::Pattern(pattern) => glob::literal_prefix(pattern),
        }
    }

    /// Whether a prefix or a pattern covers the key.
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        match self {
            Self::Tag(_) => false,
            Self::Prefix(prefix) => key.starts_with(prefix),
            Self::Pattern(pattern) => pattern_covers(pattern, key),
        }
    }
}

fn pattern_covers(pattern: &[u8], key: &[u8]) -> bool {
    database_of(pattern) == database_of(key) && glob::matches(pattern, key, false)
}

/// What is hidden, and the stamp below which it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Invalidation {
    pub(crate) scope: Scope,
    pub(crate) stamp: Stamp,
    /// What was written before this may not even stand in while it is loaded anew.
    pub(crate) hard: Stamp,
}

impl Invalidation {
    pub(crate) fn new(scope: Scope, stamp: Stamp) -> Self {
        Self { scope, stamp, hard: stamp }
    }

    /// One that leaves an older value to those who wait for a newer one.
    pub(crate) fn soft(scope: Scope, stamp: Stamp) -> Self {
        Self { scope, stamp, hard: Stamp::ZERO }
    }
}

/// What a value hangs on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Basis {
    pub(crate) tags: Tags,
    /// When the first of the keys ends that it was made from, Unix milliseconds.
    pub(crate) ends_by_ms: Option<u64>,
}

impl Basis {
    /// The same for a value that stands in for so long at most.
    pub(crate) fn stale_for(self, stale_ms: Option<u64>) -> Self {
        Self { tags: self.tags.stale_for(stale_ms), ..self }
    }

    /// When a value ends that by itself would end at this time.
    pub(crate) fn end(&self, at_ms: Option<u64>) -> Option<u64> {
        at_ms.into_iter().chain(self.ends_by_ms).min()
    }
}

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

/// The hash by which a tag is known.
pub(crate) fn hash_of(tag: &[u8]) -> u64 {
    xxh3_64(tag)
}

/// The hash of the tag that a key has by itself, for values that are made from it.
pub(crate) fn tag_of_key(key: &[u8]) -> u64 {
    /// Keeps those tags apart from the ones that people give.
    const SEED: u64 = 1;
    xxh3_64_with_seed(key, SEED)
}

fn bucket(tag: u64) -> u64 {
    tag % BUCKETS
}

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
}

#[derive(Default)]
struct Table {
    tags: BTreeMap<u64, Noted>,
    keys: ByKey,
    /// Those by key that hide nothing any more, with the time when that was. Other nodes may test them yet: what is contributed to keys of which nothing is
    /// known still begins there.
    floors: ByKey,
    /// Of tags that are not kept one by one, the latest stamp.
    buckets: BTreeMap<u64, Stamp>,
    /// When a tag was last put there.
    folded_at: Hlc,
    /// All but those, in the order in which this node heard of them.
    in_order: BTreeMap<u64, Scope>,
    last: u64,
    /// The numbers of the last invalidation by tag, and of the last one by prefix or pattern.
    last_by_tag: u64,
    last_by_key: u64,
    /// Nothing is held that the invalidations up to this number hide.
    swept: u64,
    /// The store holds nothing that the tags up to this number hide. This runs ahead of `swept` during a pass.
    tags_swept: u64,
}

/// Invalidations by prefix and pattern.
#[derive(Default)]
struct ByKey {
    prefixes: BTreeMap<Bytes, Noted>,
    patterns: BTreeMap<Bytes, Noted>,
    /// How many prefixes have each length.
    lengths: BTreeMap<usize, usize>,
}

#[derive(Debug, Clone, Copy)]
struct Noted {
    stamp: Stamp,
    hard: Stamp,
    /// Its place in the order.
    number: u64,
    /// This node's clock then.
    at: Hlc,
}

impl ByKey {
    fn is_empty(&self) -> bool {
        self.prefixes.is_empty() && self.patterns.is_empty()
    }

    /// The latest one of a key, by one of its two stamps.
    fn latest(&self, key: &[u8], stamp: fn(&Noted) -> Stamp) -> Stamp {
        let database = database_of(key);
        if database == JOURNAL {
            return Stamp::ZERO;
        }
        // A shorter one is about keys of database 0.
        let least = if database == 0 { 0 } else { RESERVED.len() };
        let lengths = self.lengths.keys().filter(|length| (least..=key.len()).contains(length));
        let prefixes = lengths.filter_map(|length| self.prefixes.get(&key[..*length]));
        let patterns = self.patterns.iter().filter(|(pattern, _)| pattern_covers(pattern, key));
        prefixes.chain(patterns.map(|(_, noted)| noted)).map(stamp).max().unwrap_or(Stamp::ZERO)
    }

    fn insert_prefix(&mut self, prefix: Bytes, noted: Noted) {
        let bytes = prefix.len();
        if self.prefixes.insert(prefix, noted).is_none() {
            *self.lengths.entry(bytes).or_default() += 1;
        }
    }

    fn remove_prefix(&mut self, prefix: &[u8]) -> Option<Noted> {
        let noted = self.prefixes.remove(prefix)?;
        let of_length = self.lengths.entry(prefix.len()).or_default();
        *of_length -= 1;
        if *of_length == 0 {
            self.lengths.remove(&prefix.len());
        }
        Some(noted)
    }

    /// Takes note of one by prefix or pattern; the highest stamp stays.
    fn raise(&mut self, scope: Scope, noted: Noted) {
        let highest = |before: Option<&Noted>| Noted {
            stamp: before.map_or(noted.stamp, |before| before.stamp.max(noted.stamp)),
            ..noted
        };
        match scope {
            Scope::Tag(_) => {}
            Scope::Prefix(prefix) => {
                let highest = highest(self.prefixes.get(&prefix));
                self.insert_prefix(prefix, highest);
            }
            Scope::Pattern(pattern) => {
                let highest = highest(self.patterns.get(&pattern));
                self.patterns.insert(pattern, highest);
            }
        }
    }

    /// Drops those that were noted before this time.
    fn forget(&mut self, agreed: Hlc) {
        self.patterns.retain(|_, noted| noted.at >= agreed);
        let over = self.prefixes.iter().filter(|(_, noted)| noted.at < agreed);
        for prefix in over.map(|(prefix, _)| prefix.clone()).collect::<Vec<_>>() {
            self.remove_prefix(&prefix);
        }
    }
}

impl Table {
    /// Whether one of its tags hides a value, by one of the two stamps of each.
    fn hides_by_tag(&self, written: Stamp, tags: &Tags, stamp: fn(&Noted) -> Stamp) -> bool {
        tags.hide(written, |tag| self.tags.get(&tag).map_or(Stamp::ZERO, stamp))
    }

    fn get(&self, scope: &Scope) -> Option<Noted> {
        match scope {
            Scope::Tag(tag) => self.tags.get(tag),
            Scope::Prefix(prefix) => self.keys.prefixes.get(prefix),
            Scope::Pattern(pattern) => self.keys.patterns.get(pattern),
        }
        .copied()
    }

    fn insert(&mut self, Invalidation { scope, stamp, hard }: Invalidation, at: Hlc) {
        self.last += 1;
        let noted = Noted { stamp, hard, number: self.last, at };
        self.in_order.insert(self.last, scope.clone());
        match scope {
            Scope::Tag(_) => self.last_by_tag = self.last,
            Scope::Prefix(_) | Scope::Pattern(_) => self.last_by_key = self.last,
        }
        let before = match scope {
            Scope::Tag(tag) => self.tags.insert(tag, noted),
            Scope::Pattern(pattern) => self.keys.patterns.insert(pattern, noted),
            Scope::Prefix(prefix) => {
                let before = self.keys.prefixes.get(&prefix).copied();
                self.keys.insert_prefix(prefix, noted);
                before
            }
        };
        before.iter().for_each(|before| _ = self.in_order.remove(&before.number));
    }

    /// All owners know of it, and hold nothing that it hides.
    fn retire(&mut self, scope: Scope, at: Hlc) {
        let noted = match &scope {
            Scope::Tag(tag) => self.tags.remove(tag),
            Scope::Prefix(prefix) => self.keys.remove_prefix(prefix),
            Scope::Pattern(pattern) => self.keys.patterns.remove(pattern),
        };
        if let Some(noted) = noted {
            self.floors.raise(scope, Noted { at, ..noted });
        }
    }

    /// Puts the oldest tags together, if there are too many.
    fn fold(&mut self, now: Hlc) {
        let excess = self.tags.len().saturating_sub(TAGS_LIMIT);
        if excess == 0 {
            return;
        }
        // What is here of the others may yet be hidden by them.
        let swept = self.in_order.iter().take_while(|(number, _)| **number <= self.swept);
        let tags = swept.filter_map(|(number, scope)| match scope {
            Scope::Tag(tag) => Some((*number, *tag)),
            Scope::Prefix(_) | Scope::Pattern(_) => None,
        });
        for (number, tag) in tags.take(excess).collect::<Vec<_>>() {
            self.in_order.remove(&number);
            let stamp = self.tags.remove(&tag).map_or(Stamp::ZERO, |noted| noted.stamp);
            self.fold_tag(tag, stamp, now);
        }
    }

    fn fold_tag(&mut self, tag: u64, stamp: Stamp, now: Hlc) {
        let folded = self.buckets.entry(bucket(tag)).or_insert(Stamp::ZERO);
        *folded = (*folded).max(stamp);
        self.folded_at = now;
    }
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
        self.unswept_tags.store(table.swept.max(table.tags_swept) < table.last_by_tag, SeqCst);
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
