//! The entries of one key that a new owner could not store, and whether a later copy accounts for them.

use rumour_crdt::{ActorId, Contents, Entry, Hlc};

use crate::replica::progress::ANY_WRITER;
use crate::replica::store::apply::{life_ms, receive_aside};

/// Maximum number of entries against which a copy is checked.
const REQUIRED_LIMIT: usize = 8;

/// The parked entries of a key. No client or peer sees them.
#[derive(Default)]
pub(super) struct ParkedKey {
    /// The local time at which the first one was parked.
    pub(super) since: Hlc,
    /// The merge of the latest deltas and their writer. They are added to a copy, as if they had arrived after it.
    deltas: Option<(Entry, ActorId)>,
    /// The entries that a copy must contain. They may be stale, so they are never added to it.
    required: Vec<Entry>,
}

/// Returns whether a delta continues the life of a key that `entry` belongs to.
fn continues(entry: &Entry, delta: &Entry, now_ms: u64) -> bool {
    let life_ms = life_ms(entry, delta, now_ms);
    let is_unexpired = |side: &Entry| side.expiry().at_ms.is_none_or(|at_ms| at_ms > life_ms);
    let kind = |side: &Entry| side.contents().map(Contents::kind);
    entry.stamp() == delta.stamp() && kind(entry) == kind(delta) && is_unexpired(entry) && is_unexpired(delta)
}

/// Returns whether a whole state contains or replaces all writes of another entry.
fn contains(state: &Entry, other: &Entry, now_ms: u64) -> bool {
    let mut merged = state.clone();
    receive_aside(&mut merged, other, life_ms(state, other, now_ms));
    merged.version() == state.version()
}

impl ParkedKey {
    pub(super) fn new(since: Hlc) -> Self {
        Self { since, ..Self::default() }
    }

    /// Adds an entry, and returns whether there was room for it.
    pub(super) fn add(&mut self, entry: &Entry, writer: ActorId, now_ms: u64) -> bool {
        if let Some((deltas, earlier_writer)) = &mut self.deltas
            && entry.is_delta()
            && continues(deltas, entry, now_ms)
        {
            let _ = deltas.receive(entry, now_ms);
            if *earlier_writer != writer {
                *earlier_writer = ANY_WRITER;
            }
            return true;
        }

        self.distrust_deltas();
        self.required.retain(|earlier| entry.is_delta() || !contains(entry, earlier, now_ms));
        if self.required.len() >= REQUIRED_LIMIT {
            return false;
        }
        if entry.is_delta() {
            self.deltas = Some((entry.clone(), writer));
        } else {
            self.required.push(entry.clone());
        }
        true
    }

    /// Stops adding the present deltas to copies, because the key may have been deleted since.
    pub(super) fn distrust_deltas(&mut self) {
        self.required.extend(self.deltas.take().map(|(deltas, _)| deltas));
    }

    pub(super) fn has_deltas_of_others(&self, writer: ActorId) -> bool {
        self.deltas.as_ref().is_some_and(|(_, own)| *own != writer)
    }

    /// Returns a whole `copy` with the deltas added, if the result accounts for all parked entries.
    pub(super) fn complete(&self, copy: &Entry, now_ms: u64) -> Option<Entry> {
        let mut completed = copy.clone();
        if let Some((deltas, _)) = &self.deltas {
            if !continues(copy, deltas, now_ms) {
                return None;
            }
            let _ = completed.receive(deltas, now_ms);
        }
        self.required.iter().all(|entry| contains(&completed, entry, now_ms)).then_some(completed)
    }

    pub(super) fn is_within(&self, state: &Entry, now_ms: u64) -> bool {
        self.entries().all(|entry| contains(state, entry, now_ms))
    }

    pub(super) fn bytes(&self) -> usize {
        self.entries().map(|entry| size_of::<Self>() + entry.payload_bytes()).sum()
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.deltas.iter().map(|(deltas, _)| deltas).chain(&self.required)
    }
}
