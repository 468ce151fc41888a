//! Judges purges and resets against the copies that the nodes really hold, and notices when a last copy goes.

use std::sync::{Arc, Weak};

use rumour_crdt::{ActorId, Entry};
use tokio::time::Instant;

use super::Watch;
use crate::check::Replica;
use crate::check::ledger::contains;
use crate::check::state::State;
use crate::check::{Checked, require, show};

impl Watch {
    /// Checks that a copy which a purge drops lacks a write that some node has dropped.
    pub(super) fn check_purge(&self, key: &[u8], copy: &Entry) -> Checked {
        let is_current = !copy.is_dead(self.now_ms()) && self.ledger.lock().has_all_dropped_writes(key, copy);
        require(!is_current, "a purge spares a copy that has every evicted write", || {
            format!("{} was {}", show(key), State(copy))
        })
    }

    /// Checks that no owner which has `answered` a recall has had a current copy since the recall was `asked`.
    pub(super) fn check_reset(&self, key: &[u8], answered: &[ActorId], asked: Instant) -> Checked {
        let flushed = self.replica(Replica::flushed);
        let mut owners = self.other_owners(key);
        owners.retain(|(actor, _)| answered.contains(actor));
        owners.iter().try_for_each(|(_, owner)| {
            let seen = owner.seen.lock();
            let Some(copy) = seen.replica.entries().get(key) else { return Ok(()) };
            let is_current = seen.stored_at.get(key).is_some_and(|stored_at| *stored_at < asked)
                && copy.outlives(flushed)
                && !copy.is_dead(owner.now_ms().max(self.now_ms()))
                && self.ledger.lock().has_all_dropped_writes(key, copy);
            require(!is_current, "a key starts empty only if no connected owner has a current copy", || {
                format!("{} is {} at {}", show(key), State(copy), owner.label)
            })
        })
    }

    /// Records that a key may have lost writes, unless another owner has all of an entry that this node gives up.
    pub(super) fn note_if_last_copy(&self, key: &[u8], entry: &Entry) {
        if self.ledger.lock().was_lost(key) {
            return;
        }
        let has_entry = |(_, owner): &(ActorId, Arc<Self>)| {
            owner.replica(|replica| replica.entries().get(key).is_some_and(|copy| contains(copy, entry)))
        };
        if !self.other_owners(key).iter().any(has_entry) {
            self.ledger.lock().lose(key);
        }
    }

    fn other_owners(&self, key: &[u8]) -> Vec<(ActorId, Arc<Self>)> {
        let upgrade = |(actor, watch): (&ActorId, &Weak<Self>)| Some((*actor, watch.upgrade()?));
        let mut all = Vec::from_iter(self.ledger.lock().watches.iter().filter_map(upgrade));
        all.retain(|(_, other)| other.label != self.label && !other.is_torn_down() && other.is_owner(key));
        all
    }
}
