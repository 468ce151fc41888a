//! The observed-remove map that underlies sets, maps, sorted sets and multi-value registers.
//!
//! This is an optimized observed-remove set (Bieniusa, Zawirski, Preguiça, Shapiro, Baquero, Balegas, Duarte:
//! An Optimized Conflict-free Replicated Set, 2012) whose elements carry values and counters. Deltas follow
//! Almeida, Shoker and Baquero (Delta State Replicated Data Types, 2018): a delta is a state of the same type
//! that lists only the affected elements.

pub(crate) mod borrowed;
mod compact;
mod deferred_dots;
pub(crate) mod element_site;
mod field;
pub(crate) mod in_place;
mod increments;
mod index;
mod large;
mod member;
mod merge;
mod name;
mod packed;
pub(crate) mod packed_fields;
mod payload;
mod positions;
mod ranges;
mod read;
mod removal;
mod small;
mod spent;
mod table;
#[cfg(test)]
mod tests;
mod tree;
mod wire;

use std::sync::{Arc, OnceLock};

use smallvec::SmallVec;

use table::Table;
use tree::Tree;

use crate::sequence::Sequence;
use crate::{Amount, Counter, Dot, DotSet, Expiry, Lattice, Origin, Stamp};
pub use deferred_dots::DeferredDots;
pub use field::{Field, Put};
pub use index::{Index, Score, ScoreOrder};
pub use member::Member;
pub use name::{Name, OwnedName};
pub use payload::Payload;
pub use positions::Selection;
pub(crate) use ranges::ElementSummary;
pub use spent::SpentShares;

/// The name of an element. Cheap to clone.
pub type FieldName = Arc<[u8]>;

/// An observed-remove map: puts and counter increments survive a concurrent removal.
///
/// A full state lists all present elements. An element that it has seen but does not list counts as removed.
/// A delta ([`is_delta`](Self::is_delta)) affects only the elements that it lists.
///
/// Clones share their elements copy-on-write, so cloning is cheap at any size.
///
/// The elements of a list or a stream are stored compactly. They are counted, changed and merged like others,
/// but must be read through [`List`](crate::List) or [`Stream`](crate::Stream): the methods that return a
/// [`Member`] or a [`Field`] omit them.
///
/// # References
///
/// A collection of more than 64 elements stores them as bytes, which a [`Member`] reads in place. The methods
/// that return a reference to a [`Field`] or a [`FieldName`] must decode the element, and keep that copy until
/// a neighbouring element changes. [`heap_bytes`](Self::heap_bytes) does not count these copies, so prefer the
/// methods that return a `Member`.
#[derive(Clone, Debug)]
pub struct Fields<P: Payload> {
    delta: bool,
    /// Whether names can be positions, which is so for [`Data::Values`](crate::Data::Values).
    has_positions: bool,
    fields: Table<P>,
    /// The visible puts of the positions, if there are any.
    sequence: Option<Arc<Sequence>>,
    seen: DotSet,
    /// Built on first use for a small collection or a delta, and kept up to date from then on.
    index: OnceLock<P::Index>,
    /// Number of visible elements, ignoring expiry.
    visible: usize,
    /// Number of elements with an expiry.
    expiring: usize,
    /// Number of elements with a counter.
    counted: usize,
    /// Number of elements with a [spent] share.
    spent: usize,
    /// The expiring elements, sorted by expiry time (Unix milliseconds).
    ends: Tree<()>,
    /// The sum of the elements' fingerprints.
    sum: u64,
    /// The heap usage that the names and elements have in a small table.
    heap: usize,
}

/// A conflict between two concurrent puts of one element.
#[derive(Clone, Debug, PartialEq)]
pub struct Met<P> {
    /// The name of the element.
    pub name: FieldName,
    /// The put that lost.
    pub losing: Stamp,
    /// The value of the losing put.
    pub losing_value: P,
    /// The put that won.
    pub winning: Stamp,
    /// The value of the winning put.
    pub winning_value: P,
}

impl<P: Payload> Default for Fields<P> {
    fn default() -> Self {
        Self {
            delta: false,
            has_positions: false,
            fields: Table::default(),
            sequence: None,
            seen: DotSet::default(),
            index: OnceLock::new(),
            visible: 0,
            expiring: 0,
            counted: 0,
            spent: 0,
            ends: Tree::default(),
            sum: 0,
            heap: 0,
        }
    }
}

impl<P: Payload> Fields<P> {
    /// Creates an empty delta.
    pub fn delta() -> Self {
        Self { delta: true, ..Self::default() }
    }

    /// Returns whether this is a delta, which affects only the elements that it lists.
    pub fn is_delta(&self) -> bool {
        self.delta
    }

    /// Returns the number of elements, including expired elements that have not been purged yet.
    pub fn len(&self) -> usize {
        self.visible
    }

    /// Returns whether there are no elements.
    pub fn is_empty(&self) -> bool {
        self.visible == 0
    }

    /// Returns the number of elements that have not expired by `now_ms` (Unix milliseconds).
    pub fn count(&self, now_ms: u64) -> usize {
        self.visible - self.due(now_ms)
    }

    /// Returns the number of elements in `ends` that have expired by `now_ms`.
    fn due(&self, now_ms: u64) -> usize {
        self.ends.rank_of_key(now_ms, true)
    }

    /// Returns the secondary index of the elements.
    pub fn index(&self) -> &P::Index {
        self.index.get_or_init(|| {
            let mut index = P::Index::default();
            self.fields.members().for_each(|member| index.enters_named(member.name(), &member.field()));
            index
        })
    }

    /// Builds the index of a state as soon as it is no longer small, so that no read has to build a large
    /// one.
    fn index_if_large(&self) {
        if !self.delta && self.fields.small().is_none() {
            self.index();
        }
    }

    /// Returns the contributions that this state has seen.
    pub fn seen(&self) -> &DotSet {
        &self.seen
    }

    /// Replaces all observed puts and increments of the element with `value`, and records the change in
    /// `delta`. `expires_at_ms` is in Unix milliseconds.
    pub fn put(
        &mut self,
        name: &[u8],
        value: P,
        expires_at_ms: Option<u64>,
        origin: Origin,
        delta: &mut Self,
    ) {
        let stamp = origin.stamp;
        delta.seen.join(&self.seen.extend(stamp.dot(), origin.unbroken_since));
        self.replace(name, Some(Put::new(stamp, value, expires_at_ms)), delta);
    }

    /// Like [`put`](Self::put), if no replica needs a delta.
    pub fn put_without_delta(&mut self, name: &[u8], value: P, expires_at_ms: Option<u64>, origin: Origin) {
        self.seen.extend(origin.stamp.dot(), origin.unbroken_since);
        self.overwrite(name, Some(Put::new(origin.stamp, value, expires_at_ms)));
    }

    /// Like [`remove`](Self::remove) for an element that is present, if no replica needs a delta.
    pub fn remove_without_delta(&mut self, name: &[u8]) {
        self.overwrite(name, None);
    }

    /// Adds to the element's counter, creating the element if it is absent.
    pub fn add(&mut self, name: &[u8], by: Amount, origin: Origin, delta: &mut Self) {
        let share = self.edit(name, |field| field.counter.get_or_insert_default().add(by, origin));
        if share.has_share_from(origin.stamp) {
            delta.seen.join(&self.seen.extend(origin.stamp.dot(), origin.unbroken_since));
        }
        delta.edit(name, |field| field.counter.get_or_insert_default().join(&share));
    }

    /// Removes all observed puts and increments of the element. Returns whether it was present.
    pub fn remove(&mut self, name: &[u8], delta: &mut Self) -> bool {
        let is_present =
            self.fields.member(name).map_or_else(|| self.sequence().get(name).is_some(), Member::is_visible);
        if is_present {
            self.replace(name, None, delta);
        }
        is_present
    }

    /// Removes the element's puts that have these stamps, and keeps its others.
    pub fn remove_puts(&mut self, name: &[u8], stamps: &[Stamp], delta: &mut Self) {
        let is_kept = |put: &Put<P>| !stamps.contains(&put.stamp);
        self.edit(name, |field| {
            for put in field.puts.iter().filter(|put| !is_kept(put)) {
                delta.seen.insert(put.stamp.dot());
            }
            field.puts.retain(|put| is_kept(put));
        });
        delta.edit(name, |field| field.puts.retain(|put| is_kept(put)));
    }

    /// Sets or removes the element's expiry, and returns whether it did. An element that has only a counter
    /// cannot expire; put its total first.
    pub fn set_expiry(&mut self, name: &[u8], at_ms: Option<u64>, stamp: Stamp, delta: &mut Self) -> bool {
        if !self.lists(name) {
            return false;
        }
        let expiry = Box::new(Expiry { at_ms, stamp });
        let changed = self.edit(name, |field| {
            let top = field.puts.iter_mut().max_by_key(|put| put.stamp);
            top.map(|put| {
                put.expiry = Some(expiry);
                put.clone()
            })
        });
        let Some(put) = changed else { return false };
        delta.seen.insert(put.stamp.dot());
        delta.edit(name, |field| {
            field.puts.retain(|old| old.stamp != put.stamp);
            field.puts.push(put);
        });
        true
    }

    /// Permanently removes the elements that have expired by `now_ms` (Unix milliseconds), including their
    /// counters. Counter shares started after the expiry, by a node that had already purged the element,
    /// survive. Every node purges independently, so there is no delta. Returns the number of elements purged.
    pub fn purge(&mut self, now_ms: u64) -> usize {
        self.purge_at_most(usize::MAX, now_ms)
    }

    /// Like [`purge`](Self::purge), for only the `limit` elements that expired first.
    pub fn purge_at_most(&mut self, limit: usize, now_ms: u64) -> usize {
        if !self.may_be_due(now_ms) {
            return 0;
        }
        let count = self.due(now_ms).min(limit);
        let due = self.ends.between(0..count, |end| (end.key(), OwnedName::from(end.name())));
        let due: Vec<_> = due.collect();
        for (at_ms, name) in &due {
            self.purge_element(name, *at_ms);
        }
        due.len()
    }

    fn purge_element(&mut self, name: &[u8], expired_ms: u64) {
        self.edit(name, |field| {
            field.puts.clear();
            if let Some(counter) = &mut field.counter {
                counter.clear_started_before(expired_ms);
            }
        });
    }

    /// Returns whether [`purge`](Self::purge) would remove anything at `now_ms` (Unix milliseconds).
    pub fn may_be_due(&self, now_ms: u64) -> bool {
        self.ends.at(0).is_some_and(|first| first.key() <= now_ms)
    }

    /// Returns the earliest expiry of an element that is not before `from_ms`. Both are in Unix milliseconds.
    pub fn next_expiry(&self, from_ms: u64) -> Option<u64> {
        self.ends.at(self.ends.rank_of_key(from_ms, false)).map(tree::Record::key)
    }

    /// Returns whether any element has an expiry.
    pub fn has_expiries(&self) -> bool {
        self.expiring > 0
    }

    /// Removes the observed state of the element from both `self` and `delta`.
    fn clear(&mut self, name: &[u8], delta: &mut Self) {
        if self.lists(name) {
            self.replace(name, None, delta);
        }
    }

    /// Replaces the observed state of the element with `put` in both `self` and `delta`. This is a single
    /// edit, because removing and reinserting the element would move it, and a scan by position could miss
    /// it.
    fn replace(&mut self, name: &[u8], put: Option<Put<P>>, delta: &mut Self) {
        let (gone, cleared) = self.overwrite(name, put.clone());
        for dot in &gone {
            delta.seen.insert(*dot);
        }
        delta.edit(name, |field| {
            field.puts.retain(|put| !gone.contains(&put.stamp.dot()));
            if let Some(cleared) = cleared {
                field.counter.get_or_insert_default().join(&cleared);
            }
            field.puts.extend(put);
        });
    }

    /// Replaces the state of the element with `put`. Returns the replaced puts, and the reset of its counter.
    fn overwrite(&mut self, name: &[u8], put: Option<Put<P>>) -> (SmallVec<Dot, 2>, Option<Counter>) {
        self.edit(name, |field| {
            let gone: SmallVec<Dot, 2> = field.puts.drain(..).map(|put| put.stamp.dot()).collect();
            field.puts.extend(put);
            (gone, field.counter.as_mut().and_then(|counter| counter.clear()))
        })
    }

    /// Returns the approximate heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        let table = match self.fields.large() {
            None => self.unchunked_bytes(),
            // A read may build the index of a delta, and must not change the result.
            Some(large) if self.delta => large.heap_bytes(),
            Some(large) => large.heap_bytes() + self.index().index_bytes(),
        };
        table + self.ends.heap_bytes() + self.sequence_and_dots_bytes()
    }

    /// Returns the size that counts towards the limit of a key. It is that of elements which are not in chunks,
    /// because it must exceed their encoded size, and older nodes hold them that way.
    pub(crate) fn payload_bytes(&self) -> usize {
        self.unchunked_bytes()
            + self.expiring * size_of::<(u64, FieldName)>()
            + self.sequence_and_dots_bytes()
    }

    fn unchunked_bytes(&self) -> usize {
        // The reference counts of an element's name, and the tag of its place in a small table.
        const ELEMENT_OVERHEAD_BYTES: usize = 24;
        let place = ELEMENT_OVERHEAD_BYTES + size_of::<FieldName>() + size_of::<Field<P>>();
        self.heap + self.fields.len() * place
    }

    fn sequence_and_dots_bytes(&self) -> usize {
        self.sequence.as_deref().map_or(0, Sequence::heap_bytes) + self.seen.runs() * 24
    }

    /// Returns a fingerprint that is equal for equal states. It ignores the removed elements that a delta
    /// lists.
    pub fn fingerprint(&self) -> u64 {
        self.sum.wrapping_add(self.seen.fingerprint())
    }

    /// Turns a delta into a full state, for use when nothing else is known about the key.
    pub fn settle(&mut self) {
        if std::mem::replace(&mut self.delta, false) {
            // A full state lists no empty elements.
            let empty =
                self.fields.members().filter(|member| !member.is_visible() && member.field().is_empty());
            let empty: Vec<OwnedName> = empty.map(|member| member.name().into()).collect();
            empty.iter().for_each(|name| self.edit(name, |_| {}));
            self.index_if_large();
        }
    }

    /// Turns a full state into a delta, which may lack elements. It keeps its record of the removed elements
    /// that it has seen.
    pub fn unsettle(&mut self) {
        self.delta = true;
    }

    /// Changes one element and updates all derived data. Every element change goes through this function,
    /// except for the shortcuts that add and remove a plain position.
    fn edit<R>(&mut self, name: &[u8], change: impl FnOnce(&mut Field<P>) -> R) -> R {
        let derived = |key_hash: u64, field: &Field<P>| Derived {
            visible: usize::from(field.is_visible()),
            expiring: usize::from(field.puts.iter().any(|put| put.expires_at_ms().is_some())),
            counted: usize::from(field.counter.as_ref().is_some_and(|counter| !counter.is_empty())),
            spent: usize::from(field.has_spent_shares()),
            sum: field.fingerprint(key_hash),
            heap: field.heap_bytes_with_values(),
        };
        let listed = self.fields.len();
        let is_position = self.is_position(name);
        let (result, before, after) = self.fields.edit(name, |key_hash, named, field| {
            let sequence = self.sequence.as_deref().filter(|_| is_position && field.is_empty());
            let plain = sequence.and_then(|sequence| sequence.get(name));
            if let Some(element) = plain {
                *field = positions::field_of(element);
            }
            let mut before = derived(key_hash, field);
            let end = field.expires_at_ms();
            if plain.is_some() {
                before.heap = 0;
            }
            self.index.get_mut().into_iter().for_each(|index| index.leaves_named(named, field));
            let result = change(field);
            self.index.get_mut().into_iter().for_each(|index| index.enters_named(named, field));
            let mut after = derived(key_hash, field);
            if field.expires_at_ms() != end {
                end.into_iter().for_each(|at_ms| self.ends.remove(at_ms, name));
                field.expires_at_ms().into_iter().for_each(|at_ms| self.ends.insert(at_ms, named));
            }
            if is_position {
                positions::show(&mut self.sequence, name, field.top());
                if field.is_plain() {
                    after.heap = 0;
                    return ((result, before, after), false);
                }
            }
            ((result, before, after), !field.is_empty() || self.delta)
        });
        let names = |listed: usize| listed * name.len();
        self.heap = self.heap + names(self.fields.len()) - names(listed);
        self.visible = self.visible - before.visible + after.visible;
        self.expiring = self.expiring - before.expiring + after.expiring;
        self.counted = self.counted - before.counted + after.counted;
        self.spent = self.spent - before.spent + after.spent;
        self.sum = self.sum.wrapping_sub(before.sum).wrapping_add(after.sum);
        self.heap = self.heap - before.heap + after.heap;
        self.index_if_large();
        result
    }

    /// Returns the dot of each actor's latest contribution. An actor may appear more than once.
    pub fn tops(&self) -> impl Iterator<Item = Dot> {
        let known = self.fields.large().and_then(|large| large.increments().beyond(&self.seen));
        let counted = if self.counted == 0 || known.is_some() { 0 } else { self.fields.len() };
        let counted = self.fields.members().take(counted).filter(|member| member.has_counter());
        self.seen.tops().chain(known.into_iter().flatten()).chain(counted.flat_map(|member| {
            member.field().counter().into_iter().flat_map(Counter::tops).collect::<SmallVec<_, 4>>()
        }))
    }
}

/// One element's part in the totals that `Fields` maintains.
struct Derived {
    visible: usize,
    expiring: usize,
    counted: usize,
    spent: usize,
    sum: u64,
    heap: usize,
}
