//! Commands and replies of any size. The recipient fetches a long one in parts, because it exceeds a frame.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::ForwardingService;
use crate::peers::{PeerError, Rpc, Serve, VERSION_4, unavailable};

/// The maximum size of the payloads that one message carries inline.
pub(crate) const INLINE_BYTES_LIMIT: usize = 8 * 1024 * 1024;
const PART_BYTES: usize = 4 * 1024 * 1024;
/// The maximum size of all payloads that wait to be fetched.
const KEPT_BYTES_LIMIT: usize = 512 * 1024 * 1024;
/// How long a payload waits to be fetched.
const KEPT_FOR: Duration = Duration::from_secs(20);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Payload {
    Inline(Bytes),
    /// The sender keeps the bytes under this number.
    Kept(u64),
}

/// Asks for the next part of a kept payload. The reply also says whether it is the last one.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PayloadPart(u64);

impl Rpc for PayloadPart {
    const KIND: u8 = 41;
    const SINCE: u16 = VERSION_4;
    type Reply = (Bytes, bool);
}

/// The latest number, and the unfetched rest of each kept payload.
#[derive(Default)]
pub(super) struct Payloads(Mutex<(u64, BTreeMap<u64, Bytes>)>);

impl ForwardingService {
    /// Prepares bytes for a message that has `room` bytes left. If too much is kept already, fetching them fails.
    pub(crate) fn pack(self: &Arc<Self>, bytes: Bytes, room: &mut usize) -> Payload {
        if bytes.len() <= *room {
            *room -= bytes.len();
            return Payload::Inline(bytes);
        }
        let (latest, kept) = &mut *self.payloads.0.lock();
        *latest += 1;
        let number = *latest;
        let service = self.clone();
        if kept.values().map(Bytes::len).sum::<usize>() + bytes.len() <= KEPT_BYTES_LIMIT {
            kept.insert(number, bytes);
            self.peers.spawn(async move {
                sleep(KEPT_FOR).await;
                service.payloads.0.lock().1.remove(&number);
            });
        }
        Payload::Kept(number)
    }
}

impl Payload {
    pub(crate) async fn fetch(self, from: &Peer) -> Result<Bytes, PeerError> {
        let number = match self {
            Self::Inline(bytes) => return Ok(bytes),
            Self::Kept(number) => number,
        };
        let mut whole = BytesMut::new();
        let deadline = Instant::now() + KEPT_FOR;
        while whole.len() <= KEPT_BYTES_LIMIT {
            let (part, is_last) = PayloadPart(number).send(from, deadline - Instant::now()).await?;
            whole.extend_from_slice(&part);
            if is_last {
                return Ok(whole.freeze());
            }
        }
        Err(PeerError::Protocol("a payload is too long"))
    }
}

impl Serve<PayloadPart> for ForwardingService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        PayloadPart(number): PayloadPart,
    ) -> Result<(Bytes, bool), RequestRefused> {
        let (_, kept) = &mut *self.payloads.0.lock();
        let mut rest = kept.remove(&number).ok_or_else(|| unavailable("the payload is no longer kept"))?;
        let part = rest.split_to(rest.len().min(PART_BYTES));
        let is_last = rest.is_empty();
        if !is_last {
            kept.insert(number, rest);
        }
        Ok((part, is_last))
    }
}
