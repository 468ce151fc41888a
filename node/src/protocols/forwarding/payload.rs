//! Commands and replies of any size. Large ones travel apart from their message, for as long as they make progress.
//!
//! Commands are uploaded before their request is sent, so the upload does not add to the request's age, and a failed
//! upload has executed nothing. Replies are fetched after their message has arrived.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::ForwardingService;
use crate::base::timeouts::STALL_TIMEOUT;
use crate::protocols::peers::{PeerError, Rpc, Serve, VERSION_6, unavailable};
use crate::replica::state::limits::VALUE_BYTES_MAX;

/// The maximum size of the payloads that one message carries inline.
pub(crate) const INLINE_BYTES_LIMIT: usize = 8 * 1024 * 1024;
/// The size above which a payload travels apart from its message, which costs a round trip.
pub(crate) const LARGE_BYTES: usize = 128 * 1024;
const PART_BYTES: usize = 4 * 1024 * 1024;
/// The maximum size of all payloads that a node keeps.
const KEPT_BYTES_LIMIT: usize = 2 * VALUE_BYTES_MAX;
/// How long a payload is kept after the latest request that names it.
const KEPT_FOR: Duration = Duration::from_secs(20);
const RENEW_INTERVAL: Duration = Duration::from_secs(5);
const NOT_KEPT: &str = "the payload is no longer kept";

/// The incarnation that a payload comes from, and its number there.
type PayloadId = (u64, u64);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Payload {
    Inline(Bytes),
    /// The sender keeps the bytes under this number.
    Kept(u64),
    /// The recipient has received all bytes under this number.
    Uploaded(u64),
}

/// Asks for the next part of a kept payload. The reply also says whether it is the last one.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PayloadPart(u64);

impl Rpc for PayloadPart {
    const KIND: u8 = 41;
    const SINCE: u16 = VERSION_6;
    // A node rolls back before it reports its cluster.
    const MEMBERS_ONLY: bool = false;
    type Reply = (Bytes, bool);
}

/// The next part of a payload that a later request will name.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct UploadPart {
    number: u64,
    index: usize,
    bytes: Bytes,
}

impl Rpc for UploadPart {
    const KIND: u8 = 150;
    const SINCE: u16 = VERSION_6;
    type Reply = ();
}

/// Asks the receiver to keep a payload, because one of its parts is still in transit.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct KeepPayload(PayloadId);

impl Rpc for KeepPayload {
    const KIND: u8 = 151;
    const SINCE: u16 = VERSION_6;
    const MEMBERS_ONLY: bool = false;
    type Reply = ();
}

/// The parts that wait to be fetched, and the uploaded parts that wait for their request.
#[derive(Default)]
pub(super) struct Payloads {
    latest: u64,
    /// Each payload with the time of its last use.
    kept: BTreeMap<PayloadId, (VecDeque<Bytes>, Instant)>,
    /// Whether a task is running that drops abandoned payloads.
    is_swept: bool,
}

fn parts_of(bytes: &Bytes) -> VecDeque<Bytes> {
    bytes.chunks(PART_BYTES).map(|part| bytes.slice_ref(part)).collect()
}

impl ForwardingService {
    /// Sends commands ahead of their request if they are large. Pass the result to [`pack`](Self::pack).
    pub(crate) async fn upload(&self, commands: Bytes, to: &Peer) -> Result<Payload, PeerError> {
        if commands.len() <= LARGE_BYTES {
            return Ok(Payload::Inline(commands));
        }
        let number = self.next_payload_number();
        for (index, bytes) in parts_of(&commands).into_iter().enumerate() {
            let part = UploadPart { number, index, bytes };
            Box::pin(transfer_part(part, (self.replica.incarnation, number), to)).await?;
        }
        self.prober(to).handle_reply();
        Ok(Payload::Uploaded(number))
    }

    /// Fits a payload into a message that has `room` bytes left. If too much is kept already, fetching it fails.
    pub(crate) fn pack(self: &Arc<Self>, payload: Payload, room: &mut usize) -> Payload {
        let Payload::Inline(bytes) = &payload else { return payload };
        if bytes.len() <= *room {
            *room -= bytes.len();
            return payload;
        }
        Payload::Kept(self.offer(bytes).unwrap_or_else(|| self.next_payload_number()))
    }

    /// Like [`pack`](Self::pack), but lets the peer fetch large replies even if they would fit.
    pub(crate) fn pack_replies(self: &Arc<Self>, replies: Bytes, room: &mut usize) -> Payload {
        if replies.len() > LARGE_BYTES
            && let Some(number) = self.offer(&replies)
        {
            return Payload::Kept(number);
        }
        self.pack(Payload::Inline(replies), room)
    }

    /// Returns the bytes of a payload in a peer's message.
    pub(crate) async fn unpack(&self, payload: Payload, from: &Peer) -> Result<Bytes, PeerError> {
        let parts = match payload {
            Payload::Inline(bytes) => return Ok(bytes),
            Payload::Kept(number) => Box::pin(fetch_parts(number, from)).await?,
            Payload::Uploaded(number) => {
                let kept = self.payloads.lock().kept.remove(&(from.info().incarnation, number));
                kept.ok_or(PeerError::Protocol(NOT_KEPT))?.0.into()
            }
        };
        Ok(if let [only] = &parts[..] { only.clone() } else { parts.concat().into() })
    }

    fn next_payload_number(&self) -> u64 {
        let mut payloads = self.payloads.lock();
        payloads.latest += 1;
        payloads.latest
    }

    /// Keeps bytes for a peer to fetch. Returns their number, unless there is no room.
    fn offer(self: &Arc<Self>, bytes: &Bytes) -> Option<u64> {
        let number = self.next_payload_number();
        self.keep((self.replica.incarnation, number), parts_of(bytes)).then_some(number)
    }

    /// Returns whether there was room for the parts.
    fn keep(self: &Arc<Self>, id: PayloadId, parts: VecDeque<Bytes>) -> bool {
        let mut payloads = self.payloads.lock();
        let all = payloads.kept.values().flat_map(|(parts, _)| parts).chain(&parts);
        if all.map(Bytes::len).sum::<usize>() > KEPT_BYTES_LIMIT {
            return false;
        }
        payloads.kept.insert(id, (parts, Instant::now()));
        if !std::mem::replace(&mut payloads.is_swept, true) {
            self.peers.spawn(self.clone().sweep_payloads());
        }
        true
    }

    async fn sweep_payloads(self: Arc<Self>) {
        loop {
            sleep(RENEW_INTERVAL).await;
            let mut payloads = self.payloads.lock();
            payloads.kept.retain(|_, (_, used_at)| used_at.elapsed() < KEPT_FOR);
            if payloads.kept.is_empty() {
                payloads.is_swept = false;
                return;
            }
        }
    }
}

async fn fetch_parts(number: u64, from: &Peer) -> Result<Vec<Bytes>, PeerError> {
    let id = (from.info().incarnation, number);
    let mut parts = Vec::new();
    while parts.len() * PART_BYTES < KEPT_BYTES_LIMIT {
        let (part, is_last) = transfer_part(PayloadPart(number), id, from).await?;
        parts.push(part);
        if is_last {
            return Ok(parts);
        }
    }
    Err(PeerError::Protocol("a payload is too long"))
}

/// Uploads or fetches one part, and makes the peer keep the other parts meanwhile.
async fn transfer_part<R: Rpc>(request: R, id: PayloadId, peer: &Peer) -> Result<R::Reply, PeerError> {
    let mut transfer = std::pin::pin!(request.transfer(peer, STALL_TIMEOUT));
    loop {
        let renewal = async {
            sleep(RENEW_INTERVAL).await;
            let _ = KeepPayload(id).send(peer, RENEW_INTERVAL).await;
        };
        tokio::select! {
            biased;
            reply = &mut transfer => return reply,
            () = renewal => {}
        }
    }
}

impl Serve<PayloadPart> for ForwardingService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        PayloadPart(number): PayloadPart,
    ) -> Result<(Bytes, bool), RequestRefused> {
        let id = (self.replica.incarnation, number);
        let kept = &mut self.payloads.lock().kept;
        let (mut rest, _) = kept.remove(&id).ok_or_else(|| unavailable(NOT_KEPT))?;
        let part = rest.pop_front().unwrap_or_default();
        let is_last = rest.is_empty();
        if !is_last {
            kept.insert(id, (rest, Instant::now()));
        }
        Ok((part, is_last))
    }
}

impl Serve<UploadPart> for ForwardingService {
    async fn serve(self: &Arc<Self>, from: &PeerInfo, part: UploadPart) -> Result<(), RequestRefused> {
        let id = (from.incarnation, part.number);
        let mut parts = self.payloads.lock().kept.remove(&id).map_or_default(|(parts, _)| parts);
        if parts.len() != part.index {
            return Err(unavailable(NOT_KEPT));
        }
        parts.push_back(part.bytes);
        self.keep(id, parts).ok_or_else(|| unavailable("too many payloads are in transit"))
    }
}

impl Serve<KeepPayload> for ForwardingService {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, request: KeepPayload) -> Result<(), RequestRefused> {
        if let Some((_, used_at)) = self.payloads.lock().kept.get_mut(&request.0) {
            *used_at = Instant::now();
        }
        Ok(())
    }
}
