//! The compressed form of an announcement.
//!
//! An announcement has three slot sets, and two more for each distant candidate. Each takes up to 2.3 kB, although
//! most are full, empty or equal to another.

use std::sync::Arc;

use bytes::Bytes;
use rumour_transport::codec::{self, CodecError};
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::RoutingService;
use super::election::Announcement;
use super::primaries::CandidacyExtension;
use crate::base::timeouts::SILENCE_LIMIT;
use crate::protocols::peers::{PeerError, Rpc, Serve, VERSION_6, malformed};

const ZSTD_LEVEL: i32 = 1;
/// Maximum size after decompression. It has room for 400 distant candidates.
const PLAIN_BYTES_LIMIT: usize = 2 << 20;

/// An [`Announcement`] and the extension of its candidacy, compressed with zstd.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CompressedAnnouncement {
    plain_bytes: usize,
    body: Bytes,
}

impl Rpc for CompressedAnnouncement {
    const KIND: u8 = 164;
    const SINCE: u16 = VERSION_6;
    type Reply = Self;
}

impl CompressedAnnouncement {
    fn new(announcement: &impl Serialize) -> Result<Self, CodecError> {
        let plain = codec::encode(announcement)?;
        let body = zstd::bulk::compress(&plain, ZSTD_LEVEL)
            .map_err(|error| CodecError::Encode(error.to_string()))?;
        Ok(Self { plain_bytes: plain.len(), body: body.into() })
    }

    fn expand<T: DeserializeOwned>(&self) -> Result<T, CodecError> {
        let plain = zstd::bulk::decompress(&self.body, self.plain_bytes.min(PLAIN_BYTES_LIMIT))
            .map_err(|error| CodecError::Decode(error.to_string()))?;
        codec::decode(&plain)
    }
}

impl Announcement {
    fn compress(&self) -> Result<CompressedAnnouncement, CodecError> {
        CompressedAnnouncement::new(&(self, &self.candidacy.extension))
    }

    fn from_compressed(compressed: &CompressedAnnouncement) -> Result<Self, CodecError> {
        let (mut announcement, extension) = compressed.expand::<(Self, CandidacyExtension)>()?;
        announcement.candidacy.extension = extension;
        Ok(announcement)
    }

    /// Sends this announcement in compressed form, and returns the peer's.
    pub(super) async fn exchange(&self, peer: &Peer) -> Result<Self, PeerError> {
        // The peer may use nearly all of the limit to deliver its writes.
        let patience = SILENCE_LIMIT + 2 * peer.rtt();
        let request = self.compress()?;
        let reply = request.send(peer, patience).await?;
        Ok(Self::from_compressed(&reply)?)
    }
}

impl Serve<CompressedAnnouncement> for RoutingService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        request: CompressedAnnouncement,
    ) -> Result<CompressedAnnouncement, RequestRefused> {
        let theirs = Announcement::from_compressed(&request).map_err(malformed)?;
        let answer = self.answer_announcement(from, theirs).await?;
        answer.compress().map_err(malformed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::slot_set::SlotSet;

    #[test]
    fn full_and_empty_sets_take_few_bytes() {
        let sets = vec![SlotSet::all(), SlotSet::none(), SlotSet::all()];
        let compressed = CompressedAnnouncement::new(&sets).expect("compresses");
        assert!(compressed.body.len() < 500);
        assert_eq!(compressed.expand::<Vec<SlotSet>>(), Ok(sets));
    }

    #[test]
    fn body_above_the_limit_is_refused() {
        let compressed = CompressedAnnouncement::new(&"x".repeat(PLAIN_BYTES_LIMIT)).expect("compresses");
        assert!(compressed.expand::<String>().is_err());
    }
}
