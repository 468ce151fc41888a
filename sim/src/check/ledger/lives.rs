//! Lives of counters and collections.
//!
//! A write that finds no copy of a key starts it afresh, often under the same epoch as before. So one epoch can have several
//! *lives*. Each is named by its *origin*: the stamp of its first write, or of the value or tombstone that it was built on. A write
//! belongs to all lives that its writer held, and lives merge when they meet. A state may lack a whole life, but never a part of one.

use std::collections::BTreeSet;

use bytes::Bytes;
use rumour_crdt::{Body, Contents, Data, Dot, Entry, Fields, Payload, Stamp};

use super::Ledger;
use crate::check::shown_of;

/// The lives that a state belongs to.
pub(crate) type Origins = BTreeSet<Stamp>;

impl Ledger {
    /// Returns the lives that a write belongs to.
    pub(super) fn origins_of_write(&self, key: &[u8], before: Option<&Entry>, after: &Entry) -> Origins {
        match before.filter(|before| before.stamp() == after.stamp()) {
            Some(before) => self.origins(key, before),
            None if after.contents().is_some() => Origins::from([after.newest()]),
            None => Origins::from([after.stamp()]),
        }
    }

    /// Returns the lives of which a state or a delta contains some write.
    fn origins(&self, key: &[u8], entry: &Entry) -> Origins {
        let Some(contents) = entry.contents() else { return Origins::from([entry.stamp()]) };
        let dots = writes_in(contents).into_iter().chain([entry.newest().dot(), entry.expiry().stamp.dot()]);
        let writes = dots.filter_map(|dot| self.minted.get(&dot));
        // An epoch ends the writes before it, but not the later ones that were made without knowing it.
        let writes = writes.filter(|write| write.key == key && write.entry.newest() >= entry.stamp());
        writes.flat_map(|write| write.origins.iter().copied()).collect()
    }

    /// Returns the lives in which an element of a collection was put.
    pub(crate) fn origins_of_element(&self, key: &[u8], name: &[u8]) -> Origins {
        let puts = self.histories.get(key).into_iter().flat_map(|history| history.puts(name));
        let writes = puts.filter_map(|dot| self.minted.get(&dot));
        writes.flat_map(|write| write.origins.iter().copied()).collect()
    }

    /// Whether one of the `shown` elements was put under an epoch that began after the element `ended` was put, and before
    /// each of them. That epoch has ended all that was put before it, and they were put later, with or without knowing it.
    pub(crate) fn has_epoch_between(&self, key: &[u8], ended: &[u8], shown: &BTreeSet<Bytes>) -> bool {
        let last_put = |name: &[u8]| {
            let puts = self.histories.get(key).into_iter().flat_map(|history| history.puts(name));
            let writes = puts.filter_map(|dot| self.minted.get(&dot));
            writes.map(|write| (write.entry.newest(), write.entry.stamp())).max()
        };
        let Some((ended, _)) = last_put(ended) else { return false };
        let shown: Option<Vec<(Stamp, Stamp)>> = shown.iter().map(|name| last_put(name)).collect();
        let shown = shown.unwrap_or_default();
        let epoch = shown.iter().map(|(_, epoch)| *epoch).max();
        epoch.is_some_and(|epoch| ended < epoch && shown.iter().all(|(put, _)| *put > epoch))
    }

    /// Whether the epoch of `later` has ended a contribution that `state` holds.
    pub(super) fn is_replaced_by(&self, key: &[u8], state: &Entry, later: &Entry) -> bool {
        later.stamp() > state.stamp()
            && self.histories.get(key).is_some_and(|history| history.predates(state, later.stamp()))
    }

    /// Whether `state` lacks a change that `other` made to its own lives.
    pub(super) fn lacks_part_of(&self, key: &[u8], state: &Entry, other: &Entry) -> bool {
        state.stamp() == other.stamp()
            && !includes(state, other)
            && self.origins(key, other).is_subset(&self.origins(key, state))
    }

    /// Whether a state contains the first write of at least one of its lives, so that it is more than a stray delta.
    pub(super) fn has_beginning(&self, key: &[u8], state: &Entry) -> bool {
        self.origins(key, state).iter().any(|origin| self.contains_origin(state, *origin))
    }

    /// Whether `state` was started afresh, independently of `earlier`. A node that still holds the earlier
    /// life sends deltas to such a state before it notices the fresh start and sends the merged state.
    pub(super) fn is_fresh_start(&self, key: &[u8], state: &Entry, earlier: &Entry) -> bool {
        let (lives, earlier) = (self.origins(key, state), self.origins(key, earlier));
        lives.difference(&earlier).any(|origin| self.contains_origin(state, *origin))
    }

    fn contains_origin(&self, state: &Entry, origin: Stamp) -> bool {
        origin == state.stamp()
            || self.minted.get(&origin.dot()).is_none_or(|first| includes(state, &first.entry))
    }
}

/// Whether merging `other` into `state` would change nothing that a client can see.
fn includes(state: &Entry, other: &Entry) -> bool {
    if state.stamp() != other.stamp() {
        return state.stamp() > other.stamp();
    }
    // Which node noticed an expiry first depends on their clocks.
    let has_same_elements = || {
        let mut merged = state.clone();
        let _ = merged.merge(other);
        *other.body() == Body::Expired || shown_of(&merged, 0) == shown_of(state, 0)
    };
    state.expiry().stamp >= other.expiry().stamp && has_same_elements()
}

/// Whether `state` has received or replaced `other`. Unlike [`includes`], this is false if the two merely
/// happen to show the same elements.
pub(super) fn has_merged(state: &Entry, other: &Entry) -> bool {
    let has_latest_write = || match (state.contents(), other.contents()) {
        (Some(state), Some(other)) => {
            let writer = other.latest().actor;
            state.last_of(writer) >= other.last_of(writer)
        }
        _ => true,
    };
    includes(state, other) && (state.stamp() != other.stamp() || has_latest_write())
}

/// Lists the writes that left a trace in a counter or a collection.
fn writes_in(contents: &Contents) -> Vec<Dot> {
    fn of_fields<P: Payload>(fields: &Fields<P>) -> Vec<Dot> {
        let puts = fields.iter(0).flat_map(|(_, field)| field.puts().iter().map(|put| put.stamp.dot()));
        fields.tops().chain(puts).collect()
    }
    let mut dots = match contents.data() {
        Data::Counter(counter) => counter.tops().collect(),
        Data::Set(fields) => of_fields(fields),
        Data::SortedSet(fields) => of_fields(fields),
        Data::Map(fields) | Data::Values(fields) => of_fields(fields),
    };
    dots.push(contents.latest().dot());
    dots
}
