//! Fetches an owner's copy of a large key by transferring only the ranges of members whose fingerprints differ.

use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::{Entry, Excerpt, Hlc, Stamp};
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Positions;
use crate::base::worker;
use crate::peers::{PeerError, Rpc, Serve, VERSION_4, actor_of, unavailable};
use crate::replica::Replica;
use crate::services::reads::request::LargeKeys;
use crate::services::reads::respond::await_units;
use crate::services::reads::{ANSWER_TIMEOUT, ReadKey, ReadService, Wanted};
use crate::store::Delivery;
use crate::store::compared_keys::KeyComparison;

/// A request for the parts of a large key that differ from the sender's.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CompareRequest {
    clock: Hlc,
    key: Bytes,
    fingerprints: Vec<u64>,
}

impl Rpc for CompareRequest {
    const KIND: u8 = 62;
    const SINCE: u16 = VERSION_4;
    const NEEDS_DATA: bool = true;
    type Reply = CompareReply;
}

/// The response to a [`CompareRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CompareReply {
    clock: Hlc,
    /// `None` if the replier's copy is no longer large or complete.
    positions: Option<Positions>,
    /// `None` if the sender must request the whole key.
    state: Option<State>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum State {
    Excerpt(Box<Excerpt>),
    Whole(Entry),
}

/// Returns a copy of a key's entry, which shares the members of a large collection with the store.
pub(super) fn snapshot(replica: &Replica, key: &[u8]) -> Option<Entry> {
    replica.store.copy(key, replica.clock.due_ms(), Bytes::copy_from_slice)
}

impl State {
    /// Returns what a node with these `fingerprints` needs in order to rebuild `entry`, if it fits into a reply.
    pub(super) fn of(entry: Entry, fingerprints: &[u64], bytes_limit: usize) -> Option<Self> {
        let (bytes, state) = match entry.excerpt(fingerprints) {
            Some(excerpt) => (excerpt.entry().payload_bytes(), Self::Excerpt(Box::new(excerpt))),
            None => (entry.payload_bytes(), Self::Whole(entry)),
        };
        (bytes <= bytes_limit).then_some(state)
    }

    /// Returns the owner's entry. `mine` is the entry whose fingerprints were sent.
    pub(super) fn rebuild(self, mine: Option<&Entry>) -> Option<Entry> {
        match self {
            Self::Excerpt(excerpt) => mine?.completed(&excerpt),
            Self::Whole(entry) => Some(entry),
        }
    }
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
        let mine = snapshot(replica, &key.name);
        let fingerprints =
            worker::occupy(|| mine.as_ref().map(Entry::range_fingerprints).unwrap_or_default());
        let request =
            CompareRequest { clock: replica.clock.send_time(), key: key.name.clone(), fingerprints };
        let limit = ANSWER_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
        let CompareReply { clock, positions, state } = request.send(peer, limit).await?;
        replica.follow(clock, Stamp::ZERO);
        match (&positions, worker::occupy(move || state?.rebuild(mine.as_ref()))) {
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
                let given =
                    self.request_states(peer, &[key], Wanted::Latest, LargeKeys::Whole, deadline).await?;
                if !given.held.iter().all(|answer| answer.whole && answer.version.is_some()) {
                    return Err(PeerError::Protocol("the owner no longer holds the key"));
                }
            }
        }
        if let Some(Positions { baseline, .. }) = positions {
            self.note_compared(key, actor_of(peer), KeyComparison { baseline, asked });
        }
        Ok(())
    }
}

impl Serve<CompareRequest> for ReadService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        CompareRequest { clock, key, fingerprints }: CompareRequest,
    ) -> Result<CompareReply, RequestRefused> {
        let replica = &self.replica;
        self.invalidation.send_before_reply(from).await?;
        replica.follow(clock, Stamp::ZERO);
        let clock = replica.clock.send_time();
        let at = replica.store.position(&key);
        let positions = Positions::of(replica, at, &self.connected_writers()).map(|(_, positions)| positions);
        let entry = positions.as_ref().and_then(|_| snapshot(replica, &key));
        let state = worker::occupy(|| State::of(entry?, &fingerprints, replica.fanout.whole_entry_bytes()));
        await_units(replica, &[&key[..]], from).await.map_err(unavailable)?;
        Ok(CompareReply { clock, positions, state })
    }
}
