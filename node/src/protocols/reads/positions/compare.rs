//! Merges an owner's copy of a large key for a read, transferring only the members that differ.

use bytes::Bytes;
use rumour_crdt::Entry;
use rumour_transport::Peer;
use tokio::time::Instant;

use super::PeerCopy;
use crate::base::timeouts::REPLY_TIMEOUT;
use crate::base::worker;
use crate::protocols::peers::{PeerError, Rpc, actor_of};
use crate::protocols::reads::request::LargeKeys;
use crate::protocols::reads::{ReadKey, ReadService, TRANSFER_GRACE, Wanted};
use crate::replica::Replica;
use crate::replica::store::Delivery;

/// Returns a copy of a key's entry, which shares the members of a large collection with the store.
pub(super) fn snapshot(replica: &Replica, key: &[u8]) -> Option<Entry> {
    replica.store.copy(key, replica.clock.due_ms(), Bytes::copy_from_slice)
}

impl ReadService {
    /// Merges the copy that `peer` now has of a key. `is_late` means that replication has just failed to deliver it.
    pub(super) async fn compare(
        &self,
        peer: &Peer,
        key: &ReadKey,
        is_late: bool,
        deadline: Instant,
    ) -> Result<(), PeerError> {
        let replica = &self.replica;
        let asked = replica.store.compared.next_number();
        let limit = REPLY_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
        let PeerCopy { clock, positions, state } =
            self.reconstruct(&key.name, |request| async move { request.transfer(peer, limit).await }).await?;
        match (&positions, state) {
            (Some(positions), Some(theirs)) => {
                // If the merge brought deltas that are on their way, it would end this node's baseline. The owners
                // of a key that is being written would then compare it in turn for ever.
                if !is_late {
                    self.await_positions(positions, key.at.slot, deadline).await;
                }
                let entries = [(key.name.clone(), theirs)];
                replica.units.await_writers(actor_of(peer), &entries).await;
                let [(_, theirs)] = entries;
                self.check_age(clock)?;
                if replica.store.version_at(key.at) != Some(theirs.version()) {
                    let applied = worker::occupy(|| replica.apply(&key.name, theirs, Delivery::AsHeld));
                    applied.ok_or(PeerError::ClockAhead)?;
                }
            }
            _ => {
                let given = self
                    .request_states(peer, &[key], Wanted::Latest, LargeKeys::Whole, deadline, TRANSFER_GRACE)
                    .await?;
                if !given.held.iter().all(|answer| answer.whole && answer.version.is_some()) {
                    return Err(PeerError::Protocol("the owner no longer holds the key"));
                }
            }
        }
        if let Some(positions) = positions {
            self.note_compared(key, actor_of(peer), positions.comparison(asked));
        }
        Ok(())
    }
}
