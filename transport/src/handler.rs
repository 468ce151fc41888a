//! The `Handler` trait: the only interface through which the transport calls the node that it serves.

use crate::error::RequestRefused;
use crate::hello::{PeerInfo, Refusal};
use crate::peer::Peer;
use crate::stream::{FrameReceiver, FrameSender};
use bytes::Bytes;
use std::pin::Pin;

/// A boxed, type-erased future.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The callbacks through which a transport delivers events to its node.
///
/// Methods that return nothing run on the transport's own tasks and must return quickly. They may call any
/// method of [`Peer`] and [`Transport`](crate::Transport) that does not wait. For each connection,
/// `connected` is called first and `disconnected` last. A peer's newer connection is announced after its
/// older one has been reported as disconnected. Requests that have started run to completion even if their
/// connection closes first. No method is called after [`abort`](crate::Transport::abort).
pub trait Handler: Send + Sync + 'static {
    /// Decides whether to admit a connecting peer, before any of its other traffic is processed. The peer's
    /// name is already verified.
    ///
    /// The future may wait, but must finish within the peer's dial timeout. This is also called for a peer
    /// with this node's own name, so that both nodes learn of the clash. That peer is refused regardless of
    /// the result.
    fn admit(&self, peer: PeerInfo) -> BoxFuture<'static, Result<(), Refusal>>;

    /// Called when a connection is established.
    fn connected(&self, peer: Peer);

    /// Called when a connection has closed. `reason` is human-readable.
    fn disconnected(&self, peer: PeerInfo, reason: String);

    /// Called when a gossip message arrives.
    fn gossip(&self, from: PeerInfo, body: Bytes);

    /// Handles a request. The future's output is sent back as the reply. Up to `streams_per_peer` requests
    /// run concurrently per peer.
    fn request(
        &self,
        from: PeerInfo,
        kind: u8,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, RequestRefused>>;

    /// Returns whether requests of this kind never compute or block for long. Such a
    /// [streamed](Peer::request_streamed) request gets a task of its own only if it has to wait. Until then it
    /// delays the next requests of its kind.
    fn is_brief(&self, _kind: u8) -> bool {
        false
    }

    /// Called when the peer opens a channel. `rx` yields the peer's frames and `tx` sends frames back.
    fn channel(&self, from: PeerInfo, tx: FrameSender, rx: FrameReceiver);
}
