//! Tracks keys that sync handed over to replication because of their size, and the time up to which this node
//! has a peer's version of each.
//!
//! A large key that changes constantly differs in every sync session. Without this record, a node could never
//! conclude that it has all of a peer's data.
//!
//! Also tracks the keys that a new node has requested whole from their writers, so that its fill need not copy them,
//! and keeps the patches that reach such a node before their strings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use rumour_crdt::reconcile::Position;
use rumour_crdt::{ActorId, Entry, Hlc};

use crate::base::lock_order::Mutex;

/// Maximum number of tracked keys across all peers.
const LIMIT: usize = 65_536;
/// Maximum number of requested keys that are tracked.
const REQUESTED_LIMIT: usize = 1024;
/// Maximum size of all kept patches. A string whose patches do not fit is copied from its writer.
const PATCH_BYTES_LIMIT: usize = 8 << 20;
/// Maximum delay between a peer announcing a handover and queueing the key. Anything that the peer reads
/// later contains the whole key.
const QUEUED_WITHIN_MS: u64 = 100;

#[derive(Debug, Default)]
pub(crate) struct HandedKeys {
    any: AtomicBool,
    keys: Mutex<BTreeMap<(ActorId, Position), Handed>>,
    requested: Mutex<BTreeMap<Position, Bytes>>,
    /// The entries that were handed over during the join or in a former slot, and have not arrived yet.
    awaited: Mutex<BTreeSet<Position>>,
    patches: Mutex<KeptPatches>,
}

#[derive(Debug, Default)]
struct KeptPatches {
    by_key: BTreeMap<Bytes, Vec<Entry>>,
    bytes: usize,
}

fn kept_bytes(key: &[u8], patch: &Entry) -> usize {
    key.len() + size_of::<Entry>() + patch.payload_bytes()
}

#[derive(Debug, Clone, Copy)]
struct Handed {
    /// The earliest read time, by the peer's clock, at which a replicated entry counts as complete.
    from: Hlc,
    /// The time, by the peer's clock, up to which this node has all of the peer's data for the key.
    until: Hlc,
}

impl HandedKeys {
    /// Records that `peer` handed a key over to replication at its time `clock`. Returns the time, by the
    /// peer's clock, up to which this node has the peer's data for that key.
    pub(crate) fn handed(&self, peer: ActorId, at: Position, clock: Hlc) -> Hlc {
        let mut keys = self.keys.lock();
        if keys.len() >= LIMIT {
            keys.clear();
        }
        self.any.store(true, Relaxed);
        let from = Hlc::from_parts(clock.millis().saturating_add(QUEUED_WITHIN_MS), 0);
        keys.entry((peer, at)).or_insert(Handed { from, until: Hlc::ZERO }).until
    }

    /// Returns whether any key is tracked, without taking the lock.
    #[inline]
    pub(crate) fn has_any(&self) -> bool {
        self.any.load(Relaxed)
    }

    /// Records that replication delivered the peer's data for a key as of the peer's time `read` or later.
    pub(crate) fn arrived(&self, peer: ActorId, at: Position, read: Hlc) {
        if let Some(handed) = self.keys.lock().get_mut(&(peer, at)).filter(|handed| read >= handed.from) {
            handed.until = handed.until.max(read);
        }
    }

    /// Forgets the keys of a peer with which a session has found no large difference.
    pub(crate) fn forget(&self, peer: ActorId) {
        if self.has_any() {
            let mut keys = self.keys.lock();
            keys.retain(|(from, _), _| *from != peer);
            self.any.store(!keys.is_empty(), Relaxed);
        }
    }

    /// Records that a writer's log will deliver a whole key.
    pub(crate) fn note_requested(&self, at: Position, key: &[u8]) {
        let mut requested = self.requested.lock();
        if requested.len() < REQUESTED_LIMIT {
            requested.insert(at, Bytes::copy_from_slice(key));
        }
    }

    pub(crate) fn requested_at(&self, at: Position) -> Option<Bytes> {
        self.requested.lock().get(&at).cloned()
    }

    pub(crate) fn forget_requested(&self, at: Position) {
        self.requested.lock().remove(&at);
    }

    /// Keeps a patch whose string has not arrived yet, if there is room.
    pub(crate) fn keep_patch(&self, key: &[u8], patch: &Entry) {
        let mut kept = self.patches.lock();
        let bytes = kept.bytes + kept_bytes(key, patch);
        if bytes <= PATCH_BYTES_LIMIT {
            kept.bytes = bytes;
            // The joined patch has a buffer of its own, whereas `patch` may share that of its frame.
            kept.by_key.entry(Bytes::copy_from_slice(key)).or_default().extend(Entry::join_patches([patch]));
        }
    }

    /// Removes the kept patches of a key, and returns them as one.
    pub(crate) fn take_patch(&self, key: &[u8]) -> Option<Entry> {
        let mut kept = self.patches.lock();
        let patches = kept.by_key.remove(key)?;
        kept.bytes -= patches.iter().map(|patch| kept_bytes(key, patch)).sum::<usize>();
        drop(kept);
        Entry::join_patches(&patches)
    }

    pub(super) fn add_awaited(&self, positions: impl Iterator<Item = Position>) {
        self.awaited.lock().extend(positions);
    }

    pub(super) fn remove_awaited(&self, at: Position) {
        self.awaited.lock().remove(&at);
    }

    /// Returns whether an entry has yet to arrive in any of the selected slots.
    pub(crate) fn awaits(&self, is_selected: impl Fn(u16) -> bool) -> bool {
        self.awaited.lock().iter().any(|at| is_selected(at.slot))
    }

    pub(crate) fn forget_awaited(&self, is_selected: impl Fn(u16) -> bool) {
        self.awaited.lock().retain(|at| !is_selected(at.slot));
    }

    /// Forgets all keys but the awaited ones. Called once this node holds all data that it should.
    pub(crate) fn clear(&self) {
        self.requested.lock().clear();
        *self.patches.lock() = KeptPatches::default();
        if self.any.swap(false, Relaxed) {
            self.keys.lock().clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reads_after_the_key_was_queued_count() {
        let (keys, peer, at) = (HandedKeys::default(), ActorId::new(1), Position { slot: 3, hash: 7 });
        let clock = |ms| Hlc::from_parts(ms, 0);
        keys.arrived(peer, at, clock(999));
        assert_eq!(keys.handed(peer, at, clock(1_000)), Hlc::ZERO);
        for (read, until) in [(1_050, 0), (1_200, 1_200), (1_150, 1_200)] {
            keys.arrived(peer, at, clock(read));
            assert_eq!(keys.handed(peer, at, clock(2_000)), clock(until), "read at {read}");
        }
        assert_eq!(keys.handed(ActorId::new(2), at, clock(2_000)), Hlc::ZERO);
        keys.clear();
        assert_eq!((keys.has_any(), keys.handed(peer, at, clock(3_000))), (false, Hlc::ZERO));
    }
}
