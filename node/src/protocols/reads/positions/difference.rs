//! Rebuilds a peer's copy of a large key from the local one. Reads and sync sessions both do this.

use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::{Difference, Entry, Hlc, Reconstruction, Sketch, Stamp};
use rumour_transport::{PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};

use super::Positions;
use super::compare::snapshot;
use crate::base::worker;
use crate::protocols::peers::{PeerError, Rpc, Serve, VERSION_6, unavailable};
use crate::protocols::reads::ReadService;
use crate::protocols::reads::respond::await_units;

/// Maximum size of the elements in one reply. The rest of a message is left for dots and fingerprints.
const ELEMENTS_BYTES_LIMIT: usize = 8 * 1024 * 1024;

/// A request for the elements of a large key that differ from the sender's.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct DifferenceRequest {
    clock: Hlc,
    key: Bytes,
    sketch: Sketch,
}

impl Rpc for DifferenceRequest {
    const KIND: u8 = 160;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    type Reply = PeerCopy<Difference>;
}

/// A peer's copy of a large key, in some form.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PeerCopy<S> {
    /// The peer's clock before it read the key.
    pub(crate) clock: Hlc,
    /// `None` unless the copy is a large and complete collection.
    pub(crate) positions: Option<Positions>,
    /// `None` if the whole key must be requested.
    pub(crate) state: Option<S>,
}

impl ReadService {
    /// Returns the copy of a key at the peer to which `ask` sends its request.
    pub(crate) async fn reconstruct<F: Future<Output = Result<PeerCopy<Difference>, PeerError>>>(
        &self,
        key: &Bytes,
        ask: impl Fn(DifferenceRequest) -> F,
    ) -> Result<PeerCopy<Entry>, PeerError> {
        let replica = &self.replica;
        let Some(mut copy) = snapshot(replica, key).map(Reconstruction::new) else {
            return Ok(PeerCopy { clock: Hlc::ZERO, positions: None, state: None });
        };
        loop {
            let sketch = worker::occupy(|| copy.sketch());
            let request = DifferenceRequest { clock: replica.clock.send_time(), key: key.clone(), sketch };
            let PeerCopy { clock, positions, state } = ask(request).await?;
            replica.follow(clock, Stamp::ZERO);
            let Some(is_complete) = worker::occupy(|| copy.apply(state?)) else {
                return Ok(PeerCopy { clock, positions, state: None });
            };
            // A reply that took too long is not wasted, because the next one brings only the changes since.
            if is_complete && !replica.is_stale(clock) {
                return Ok(PeerCopy { clock, positions, state: Some(copy.into_entry()) });
            }
            worker::occupy(|| copy.refresh(|| snapshot(replica, key)));
        }
    }

    /// Builds the reply to a request. The caller must wait for the units of which it may show a part.
    pub(crate) fn difference(&self, from: &PeerInfo, request: DifferenceRequest) -> PeerCopy<Difference> {
        self.replica.follow(request.clock, Stamp::ZERO);
        let clock = self.replica.clock.send_time();
        let positions = self.positions_of(&request.key);
        let mut entry = snapshot(&self.replica, &request.key);
        self.peers.unmark_reply(from, &mut entry);
        let state = worker::occupy(|| entry?.difference(request.sketch, ELEMENTS_BYTES_LIMIT));
        PeerCopy { clock, positions, state }
    }
}

impl Serve<DifferenceRequest> for ReadService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        request: DifferenceRequest,
    ) -> Result<PeerCopy<Difference>, RequestRefused> {
        self.invalidation.send_before_reply(from).await?;
        let key = request.key.clone();
        let reply = self.difference(from, request);
        await_units(&self.replica, &[&key[..]], from).await.map_err(unavailable)?;
        Ok(reply)
    }
}
