//! Typed requests between nodes. The checks of kind, wire version, membership and tracing are all here.
//!
//! A request type implements [`Rpc`], its service implements [`Serve`] for it, and `runtime::dispatch` has
//! one line that connects the two. Every message that carries entries also carries its sender's clock.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_transport::codec::CodecError;
use rumour_transport::{Peer, PeerInfo, RequestError, RequestRefused, codec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Peers;
use crate::base::fault_points::FaultPoint;
use crate::base::traces::{MessageSpans, SpanKind, TraceParent};

/// The wire version of release 0.6.0, and the oldest that this node speaks.
pub(crate) const VERSION_6: u16 = 6;
/// The kind of a [`Traced`] request.
const TRACED: u8 = 24;
/// The refusal code for a request whose body or kind is invalid.
const MALFORMED: u16 = 1;
/// The refusal code for a request that may succeed later.
const UNAVAILABLE: u16 = 2;

/// A request to a peer. Its encoding is the body on the wire.
pub(crate) trait Rpc: Serialize {
    /// The byte in the frame's header. It is unique among requests and replication frames.
    const KIND: u8;
    /// The oldest supported wire version that has this request.
    const SINCE: u16;
    /// Whether the sender must have reported that it belongs to this cluster.
    const MEMBERS_ONLY: bool = true;
    /// Whether the request is refused until the receiver knows if it starts from a snapshot.
    const NEEDS_DATA: bool = false;
    /// Whether it is so frequent that it shares a [long-lived stream](Peer::request_streamed).
    const STREAMED: bool = false;
    /// The name of its spans, if it is sent with [`Peers::call_traced`].
    const SPAN: &'static str = "read";
    type Reply: Serialize + DeserializeOwned;

    fn decode(body: &Bytes) -> Result<Self, CodecError>
    where
        Self: DeserializeOwned,
    {
        codec::decode(body)
    }

    fn encode_reply(reply: &Self::Reply) -> Result<Bytes, PeerError> {
        Ok(codec::encode(reply)?)
    }

    fn decode_reply(body: &[u8]) -> Result<Self::Reply, PeerError> {
        Ok(codec::decode(body)?)
    }

    fn is_supported_by(peer: &Peer) -> bool {
        peer.protocol_version() >= Self::SINCE
    }

    /// Sends this request and waits for its reply.
    fn send(
        &self,
        peer: &Peer,
        timeout: Duration,
    ) -> impl Future<Output = Result<Self::Reply, PeerError>> + Send {
        let sent = self.send_counted(peer, timeout);
        async { Ok(sent.await?.0) }
    }

    /// Like [`send`](Self::send), and also returns the bytes of the request and the reply together.
    fn send_counted(
        &self,
        peer: &Peer,
        timeout: Duration,
    ) -> impl Future<Output = Result<(Self::Reply, usize), PeerError>> + Send {
        let body = encode_for(self, peer);
        async move {
            let body = body?;
            let sent = body.len();
            let reply = request(peer, Self::KIND, Self::STREAMED, body, timeout).await?;
            Ok((Self::decode_reply(&reply)?, sent + reply.len()))
        }
    }

    /// Sends a request that may be large or have a large reply. It times out only after making
    /// [no progress](Peer::transfer) for `stall`.
    fn transfer(
        &self,
        peer: &Peer,
        stall: Duration,
    ) -> impl Future<Output = Result<Self::Reply, PeerError>> + Send {
        let sent = self.transfer_counted(peer, stall);
        async { Ok(sent.await?.0) }
    }

    /// Like [`transfer`](Self::transfer), and also returns the bytes of the request and the reply together.
    fn transfer_counted(
        &self,
        peer: &Peer,
        stall: Duration,
    ) -> impl Future<Output = Result<(Self::Reply, usize), PeerError>> + Send {
        let body = encode_for(self, peer);
        async move {
            let body = body?;
            let sent = body.len();
            let reply = peer.transfer(Self::KIND, body, stall).await?;
            Ok((Self::decode_reply(&reply)?, sent + reply.len()))
        }
    }
}

/// A service that answers requests of type `R`.
pub(crate) trait Serve<R: Rpc> {
    fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        request: R,
    ) -> impl Future<Output = Result<R::Reply, RequestRefused>> + Send;
}

/// Why an exchange with a peer has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("the peer's wire version does not have requests of kind {0}")]
    Unsupported(u8),
    #[error("the peer is not connected")]
    Disconnected,
    #[error("the peer did not finish in time")]
    Timeout,
    #[error("the peer's clock is too far ahead")]
    ClockAhead,
    #[error("this node is stopping")]
    Stopping,
    /// The peer broke a rule of the protocol, or cannot take part at the moment.
    #[error("{0}")]
    Protocol(&'static str),
}

impl PeerError {
    /// Returns whether the peer has certainly not acted on the request.
    pub(crate) fn has_not_run(&self) -> bool {
        match self {
            // This code is also the answer to a request whose reply was too long to be encoded.
            Self::Request(RequestError::Refused(refused)) => refused.code != MALFORMED,
            Self::Request(error) => !error.may_have_run(),
            _ => false,
        }
    }
}

/// Asks whether a peer still responds.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Probe;

impl Rpc for Probe {
    const KIND: u8 = 2;
    const SINCE: u16 = VERSION_6;
    const MEMBERS_ONLY: bool = false;
    type Reply = ();
}

impl Serve<Probe> for Peers {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, _: Probe) -> Result<(), RequestRefused> {
        Ok(())
    }
}

/// A request wrapped with the contexts of the traces that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Traced {
    parents: Vec<TraceParent>,
    kind: u8,
    body: Bytes,
}

/// Refuses a request that is invalid. The refusal is logged and counted.
pub(crate) fn malformed(reason: impl Display) -> RequestRefused {
    RequestRefused { code: MALFORMED, text: reason.to_string() }
}

/// Refuses a request that may succeed later.
pub(crate) fn unavailable(reason: impl Display) -> RequestRefused {
    RequestRefused { code: UNAVAILABLE, text: reason.to_string() }
}

fn encode_for<R: Rpc + ?Sized>(request: &R, peer: &Peer) -> Result<Bytes, PeerError> {
    if !R::is_supported_by(peer) {
        return Err(PeerError::Unsupported(R::KIND));
    }
    Ok(codec::encode(request)?)
}

async fn request(
    peer: &Peer,
    kind: u8,
    is_streamed: bool,
    body: Bytes,
    timeout: Duration,
) -> Result<Bytes, RequestError> {
    if is_streamed {
        peer.request_streamed(kind, body, timeout).await
    } else {
        peer.request(kind, body, timeout).await
    }
}

impl Peers {
    /// Sends a request about these keys, as part of the traces that follow any of them.
    pub(crate) async fn call_traced<R: Rpc>(
        &self,
        peer: &Peer,
        request: R,
        keys: &[Bytes],
        timeout: Duration,
    ) -> Result<R::Reply, PeerError> {
        let body = encode_for(&request, peer)?;
        let tracer = self.replica.tracer.as_ref().filter(|tracer| tracer.follows_any());
        let spans = tracer.map(|tracer| {
            tracer.message(R::SPAN, SpanKind::Client, peer.node(), tracer.reading(keys.iter()))
        });
        let spans = spans.unwrap_or_default();
        let (kind, body) = match spans.contexts() {
            Some(parents) => (TRACED, codec::encode(&Traced { parents, kind: R::KIND, body })?),
            None => (R::KIND, body),
        };
        let reply = self::request(peer, kind, R::STREAMED, body, timeout).await;
        spans.end(reply.as_ref().err().map(ToString::to_string).as_deref());
        R::decode_reply(&reply?)
    }
}

/// A request that has arrived and is not decoded yet.
pub(crate) struct Incoming<'a> {
    peers: &'a Peers,
    from: &'a PeerInfo,
    pub(crate) kind: u8,
    body: Bytes,
    parents: Option<Vec<TraceParent>>,
    /// Whether this node knows if it starts from a snapshot.
    has_data: bool,
}

impl<'a> Incoming<'a> {
    /// Takes the request out of its tracing envelope, if it has one.
    pub(crate) fn new(
        peers: &'a Peers,
        from: &'a PeerInfo,
        kind: u8,
        body: Bytes,
        has_data: bool,
    ) -> Result<Self, RequestRefused> {
        let incoming = Self { peers, from, kind, body, parents: None, has_data };
        if kind != TRACED {
            return Ok(incoming);
        }
        let Traced { parents, kind, body } =
            codec::decode(&incoming.body).map_err(|error| incoming.noted(malformed(error)))?;
        Ok(Self { kind, body, parents: Some(parents), ..incoming })
    }

    /// Checks and decodes the request, lets `service` answer it, and encodes the reply.
    pub(crate) async fn serve<R: Rpc + DeserializeOwned>(
        mut self,
        service: &Arc<impl Serve<R>>,
    ) -> Result<Bytes, RequestRefused> {
        let spans = self.spans(R::SPAN);
        let answer = async {
            self.check(R::NEEDS_DATA, R::MEMBERS_ONLY)?;
            let request = R::decode(&self.body).map_err(malformed)?;
            let faults = self.peers.replica.store.fault_points();
            faults.pass(FaultPoint::Request(R::KIND)).await.map_err(unavailable)?;
            let reply = R::encode_reply(&service.serve(self.from, request).await?).map_err(malformed)?;
            faults.delay(FaultPoint::Reply).await;
            Ok(reply)
        };
        let answer: Result<_, RequestRefused> = answer.await;
        spans.end(answer.as_ref().err().map(|refused| refused.text.as_str()));
        answer.map_err(|refused| self.noted(refused))
    }

    /// Refuses a request whose kind no service answers.
    pub(crate) fn unknown(&self) -> RequestRefused {
        self.noted(malformed("this node does not know this kind of request: the peer may be newer"))
    }

    fn spans(&mut self, name: &'static str) -> MessageSpans {
        let traced = self.peers.replica.tracer.as_ref().zip(self.parents.take());
        let spans =
            traced.map(|(tracer, parents)| tracer.message(name, SpanKind::Server, &self.from.node, parents));
        spans.unwrap_or_default()
    }

    fn check(&self, needs_data: bool, members_only: bool) -> Result<(), RequestRefused> {
        if needs_data && !self.has_data {
            return Err(unavailable("this node does not know yet whether it starts from a snapshot"));
        }
        if members_only && !self.peers.is_met(&self.from.node) {
            return Err(unavailable("the sender has not reported its cluster yet"));
        }
        Ok(())
    }

    /// Logs and counts the refusal of a malformed request.
    fn noted(&self, refused: RequestRefused) -> RequestRefused {
        if refused.code == MALFORMED {
            self.peers.replica.counters.refused_messages.add(1);
            tracing::warn!(peer = %self.from.node, kind = self.kind, reason = refused.text, "refused a request");
        }
        refused
    }
}
