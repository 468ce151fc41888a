//! Keys that are too large for sync and left to replication: up to when this node has all that a peer held of them.
//!
//! One that changes all the time differs in every session. Without this its peers would never come to hold everything, as far as they can tell.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;
use rumour_crdt::reconcile::Position;
use rumour_crdt::{ActorId, Hlc};

/// Keys that are kept in mind at most, of all peers.
const LIMIT: usize = 65_536;
/// A peer queues a key within this time after it said so, for certain: what it read later is all of it.
const QUEUED_WITHIN_MS: u64 = 100;

#[derive(Debug, Default)]
pub(crate) struct HandedKeys {
    any: AtomicBool,
    keys: Mutex<BTreeMap<(ActorId, Position), Handed>>,
}

#[derive(Debug, Clone, Copy)]
struct Handed {
    /// What is read from then on by the peer's clock counts.
    from: Hlc,
    /// All that it held then is here.
    until: Hlc,
}

impl HandedKeys {
    /// A peer said when its clock read `clock` that it leaves a key to replication. Gives up to which time of its clock this node has all that it held of it.
    pub(crate) fn handed(&self, peer: ActorId, at: Position, clock: Hlc) -> Hlc {
        let mut keys = self.keys.lock();
        if keys.len() >= LIMIT {
            keys.clear();
        }
        self.any.store(true, Relaxed);
        let from = Hlc::from_parts(clock.millis().saturating_add(QUEUED_WITHIN_MS), 0);
        keys.entry((peer, at)).or_insert(Handed { from, until: Hlc::ZERO }).until
    }

    /// Whether anything is waited for. Quick.
    #[inline]
    pub(crate) fn has_any(&self) -> bool {
        self.any.load(Relaxed)
    }

    /// Replication has brought all that a peer held of a key when its clock read `read`, or later.
    pub(crate) fn arrived(&self, peer: ActorId, at: Position, read: Hlc) {
        if let Some(handed) = self.keys.lock().get_mut(&(peer, at)).filter(|handed| read >= handed.from) {
            handed.until = handed.until.max(read);
        }
    }

    /// This node holds all that it should: nobody asks any more.
    pub(crate) fn clear(&self) {
        if self.any.swap(false, Relaxed) {
            self.keys.lock().clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_read_after_a_key_was_queued_counts() {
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
