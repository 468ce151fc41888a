//! Fetches a large key over wire version 4, by the ranges of members whose fingerprints differ.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{Entry, Excerpt, Hlc, Stamp};
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};

use super::PeerCopy;
use super::compare::snapshot;
use crate::base::worker;
use crate::peers::{PeerError, Rpc, Serve, VERSION_4, unavailable};
use crate::services::reads::ReadService;
use crate::services::reads::respond::await_units;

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
    type Reply = PeerCopy<State>;
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum State {
    Excerpt(Box<Excerpt>),
    Whole(Entry),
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
    /// Returns the copy that `peer` has of a key.
    pub(super) async fn reconstruct_by_ranges(
        &self,
        peer: &Peer,
        key: &Bytes,
        limit: Duration,
    ) -> Result<PeerCopy<Entry>, PeerError> {
        let replica = &self.replica;
        let mine = snapshot(replica, key);
        let fingerprints =
            worker::occupy(|| mine.as_ref().map(Entry::range_fingerprints).unwrap_or_default());
        let request = CompareRequest { clock: replica.clock.send_time(), key: key.clone(), fingerprints };
        let PeerCopy { clock, positions, state } = request.send(peer, limit).await?;
        replica.follow(clock, Stamp::ZERO);
        let state = worker::occupy(move || state?.rebuild(mine.as_ref()));
        Ok(PeerCopy { clock, positions, state })
    }
}

impl Serve<CompareRequest> for ReadService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        CompareRequest { clock, key, fingerprints }: CompareRequest,
    ) -> Result<PeerCopy<State>, RequestRefused> {
        let replica = &self.replica;
        self.invalidation.send_before_reply(from).await?;
        replica.follow(clock, Stamp::ZERO);
        let clock = replica.clock.send_time();
        let positions = self.positions_of(&key);
        let entry = positions.as_ref().and_then(|_| snapshot(replica, &key));
        let state = worker::occupy(|| State::of(entry?, &fingerprints, replica.fanout.whole_entry_bytes()));
        await_units(replica, &[&key[..]], from).await.map_err(unavailable)?;
        Ok(PeerCopy { clock, positions, state })
    }
}
