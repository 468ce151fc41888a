//! The handle through which the node sends requests and gossip to a connected peer and opens channels.

use crate::bulk::{Bulk, unless_stalled};
use crate::config::Limits;
use crate::error::{FrameError, RequestError, RequestRefused, StreamError};
use crate::frame::{Frame, LAYOUT_VERSION, MAX_BODY_BYTES};
use crate::hello::{PeerInfo, plain};
use crate::id::NodeId;
use crate::lanes::{LANE_BODY_BYTES_MAX, Lanes};
use crate::stats::{Counters, PathStats, Reason, add};
use crate::stream::{FrameReceiver, FrameSender, StreamKind};
use crate::tasks::Tasks;
use crate::{closing_window, codec};
use bytes::{BufMut, Bytes, BytesMut};
use quinn::{Connection, VarInt};
use std::fmt;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// Maximum length of a gossip message, in bytes.
pub const MAX_GOSSIP_BYTES: usize = 128 << 10;

/// A connection to a peer. Cheap to clone; closing it closes it for all clones.
#[derive(Clone)]
pub struct Peer(Arc<Inner>);

struct Inner {
    info: PeerInfo,
    connection: Connection,
    protocol_version: u16,
    dialed: bool,
    since: Instant,
    gossip_streams: Arc<Semaphore>,
    lanes: Lanes,
    bulk: Bulk,
    counters: Arc<Counters>,
    tasks: Tasks,
}

/// The frame kinds of a reply.
pub(crate) const REPLY_OK: u8 = 0;
pub(crate) const REPLY_REFUSED: u8 = 1;
pub(crate) const REPLY_TOO_LARGE: u8 = 2;

/// QUIC application error codes for closing a connection.
pub(crate) mod close_code {
    use quinn::VarInt;

    pub(crate) const LEAVING: VarInt = VarInt::from_u32(0);
    pub(crate) const REFUSED: VarInt = VarInt::from_u32(1);
    pub(crate) const REPLACED: VarInt = VarInt::from_u32(2);
    pub(crate) const DUPLICATE: VarInt = VarInt::from_u32(3);
    pub(crate) const BY_NODE: VarInt = VarInt::from_u32(4);
}

impl Peer {
    /// Returns the information that the peer sent about itself.
    #[must_use]
    pub fn info(&self) -> &PeerInfo {
        &self.0.info
    }

    /// Returns the peer's name.
    #[must_use]
    pub fn node(&self) -> &NodeId {
        &self.0.info.node
    }

    /// Returns the actual remote address of this connection, which may differ from the advertised address.
    #[must_use]
    pub fn remote_addr(&self) -> SocketAddr {
        crate::datagram::canonical(self.0.connection.remote_address())
    }

    /// Returns the protocol version negotiated for this connection.
    #[must_use]
    pub fn protocol_version(&self) -> u16 {
        self.0.protocol_version
    }

    /// Returns QUIC's estimate of the round-trip time.
    #[must_use]
    pub fn rtt(&self) -> Duration {
        self.0.connection.rtt()
    }

    /// Returns the shortest round-trip time that this connection has measured.
    #[must_use]
    pub fn least_rtt(&self) -> Duration {
        self.0.connection.min_rtt()
    }

    /// Returns about when a frame of more than 64 KiB last made progress, in either direction. A frame that this
    /// node sends on its channel counts only when it starts.
    #[must_use]
    pub fn bulk_moved_at(&self) -> Option<Instant> {
        self.0.bulk.moved_at(self.0.connection.stats().frame_rx.acks)
    }

    /// Returns the shortest round trip so far. Unlike [`rtt`](Self::rtt), it does not grow with queues or load.
    #[must_use]
    pub fn min_rtt(&self) -> Duration {
        self.0.connection.stats().path.min_rtt
    }

    /// Returns the packet counters of this connection.
    #[must_use]
    pub fn path_stats(&self) -> PathStats {
        let path = self.0.connection.stats().path;
        PathStats { sent_packets: path.sent_packets, lost_packets: path.lost_packets }
    }

    /// Returns whether the connection is open, as far as this node knows.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.0.connection.close_reason().is_none()
    }

    /// Closes the connection and sends `reason` to the peer. Data in flight is lost.
    pub fn close(&self, reason: &str) {
        self.close_with(close_code::BY_NODE, reason);
    }

    /// Sends a request and waits at most `timeout` for the reply.
    ///
    /// # Errors
    /// [`RequestError::may_have_run`] reports whether the peer may have executed the request. Dropping the
    /// future releases all local state, but the peer still runs a fully received request to completion.
    pub async fn request(&self, kind: u8, body: Bytes, timeout: Duration) -> Result<Bytes, RequestError> {
        check_size(&body)?;
        let mut sent = false;
        let ended = tokio::time::timeout(timeout, self.exchange(kind, body, None, &mut sent)).await;
        conclude(ended.ok().flatten(), sent)
    }

    /// Like [`request`](Self::request), for messages that may take any time to cross the link.
    ///
    /// # Errors
    /// As for [`request`](Self::request). It times out if, for the time `stall`, the peer acknowledges no packet
    /// while the request is on its way, does not begin to reply once it has the request, or sends nothing more
    /// of the reply or of the large messages ahead of it.
    pub async fn transfer(&self, kind: u8, body: Bytes, stall: Duration) -> Result<Bytes, RequestError> {
        check_size(&body)?;
        let mut sent = false;
        let ended = self.exchange(kind, body, Some(stall), &mut sent).await;
        conclude(ended, sent)
    }

    /// Like [`request`](Self::request), for frequent requests. Those of one kind share a long-lived stream, which
    /// costs much less, and are answered in any order. A lost packet delays all of them. Large requests still
    /// get a stream each.
    ///
    /// # Errors
    /// As for [`request`](Self::request).
    pub async fn request_streamed(
        &self,
        kind: u8,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        if body.len() > LANE_BODY_BYTES_MAX {
            return self.request(kind, body, timeout).await;
        }
        self.0.lanes.request(self, kind, body, timeout).await
    }

    /// Sends a request on a stream of its own and receives the reply. Returns `None` if either stalls.
    async fn exchange(
        &self,
        kind: u8,
        body: Bytes,
        stall: Option<Duration>,
        sent: &mut bool,
    ) -> Option<Result<Option<Frame>, StreamError>> {
        // quinn does not report the progress of one stream. Streams take turns, and the peer stops a request
        // that it cannot read, so the progress of the connection stands in for it.
        let acks = || self.0.connection.stats().frame_rx.acks;
        let uploaded =
            unless_stalled(stall, acks, pin!(self.upload(kind, body, stall.is_some(), sent))).await?;
        match uploaded {
            Ok(mut rx) => self.0.bulk.receive(&mut rx, stall).await,
            Err(error) => Some(Err(error)),
        }
    }

    /// Sends a request, and returns the stream of its reply.
    async fn upload(
        &self,
        kind: u8,
        body: Bytes,
        awaits_delivery: bool,
        sent: &mut bool,
    ) -> Result<FrameReceiver, StreamError> {
        // The header waits too, because it makes the peer reserve memory.
        let room = self.0.bulk.reserve(body.len()).await;
        let (tx, rx) = self.0.connection.open_bi().await?;
        *sent = true;
        self.count_request();
        let mut tx = FrameSender::new(tx);
        let mut rx = self.receiver(rx);
        self.0.bulk.prioritize(&tx, body.len());
        // A peer that refuses a request without reading all of it stops the stream, but still replies.
        match tx.begin(StreamKind::Request, Some((kind, body))).await {
            Err(StreamError::Reset { .. }) => return Ok(rx),
            written => written?,
        }

        let delivered = awaits_delivery.then(|| tx.delivered());
        match room {
            // The bytes stay in the window even if the caller stops waiting.
            Some(room) => self.spawn(async move {
                tx.finish_and_await_ack().await;
                drop(room);
            }),
            None => tx.finish(),
        }
        if let Some(delivered) = delivered {
            tokio::select! {
                biased;
                announced = rx.announced_bytes() => { announced?; }
                () = delivered => {}
            }
        }
        Ok(rx)
    }

    /// Sends a gossip message of at most [`MAX_GOSSIP_BYTES`], as a datagram if it fits and otherwise on its
    /// own stream.
    ///
    /// Never blocks. Delivery is best effort: a message may be lost in the network, or dropped locally if too
    /// many are in flight.
    pub fn gossip(&self, body: Bytes) {
        let inner = &self.0;
        if body.len() > MAX_GOSSIP_BYTES {
            let why =
                format!("a gossip message of {} bytes is over the limit of {MAX_GOSSIP_BYTES}", body.len());
            inner.counters.refuse(Reason::GossipOverflow, inner.info.addr, &why);
            return;
        }
        if inner.connection.max_datagram_size().is_some_and(|most| body.len() < most) {
            let mut datagram = BytesMut::with_capacity(body.len() + 1);
            datagram.put_u8(LAYOUT_VERSION);
            datagram.extend_from_slice(&body);
            // Sending fails if the connection just closed or the path MTU just shrank. Both count as ordinary
            // loss.
            if inner.connection.send_datagram(datagram.freeze()).is_ok() {
                add(&inner.counters.gossip_datagrams_out, 1);
            }
            return;
        }
        let Ok(permit) = inner.gossip_streams.clone().try_acquire_owned() else {
            inner.counters.refuse(
                Reason::GossipOverflow,
                inner.info.addr,
                "the peer is too slow to receive gossip",
            );
            return;
        };
        add(&inner.counters.gossip_streams_out, 1);
        let connection = inner.connection.clone();
        inner.tasks.spawn(async move {
            let _permit = permit;
            let sending = async {
                let mut tx = FrameSender::new(connection.open_uni().await?);
                tx.set_urgent();
                tx.begin(StreamKind::Gossip, Some((0, body))).await?;
                // Hold the permit until the peer has the data, or the data queued in send buffers would be
                // unbounded.
                tx.finish_and_await_ack().await;
                Ok::<(), StreamError>(())
            };
            // Lost gossip is harmless, because the next round repeats it.
            let _ = sending.await;
        });
    }

    /// Opens a channel: a long-lived, bidirectional stream of frames. The remote node receives it through
    /// [`Handler::channel`](crate::Handler::channel).
    ///
    /// Waits while the peer's limit on concurrent streams is reached.
    ///
    /// # Errors
    /// [`StreamError::Closed`] if the connection is closed.
    pub async fn open_channel(&self) -> Result<(FrameSender, FrameReceiver), StreamError> {
        self.open_stream(StreamKind::Channel).await
    }

    pub(crate) async fn open_stream(
        &self,
        mark: StreamKind,
    ) -> Result<(FrameSender, FrameReceiver), StreamError> {
        let (tx, rx) = self.0.connection.open_bi().await?;
        let mut tx = FrameSender::new(tx);
        // The peer only sees a new QUIC stream once data is sent on it.
        tx.begin(mark, None).await?;
        Ok((tx.watched(&self.0.bulk.activity), self.receiver(rx)))
    }

    fn receiver(&self, stream: quinn::RecvStream) -> FrameReceiver {
        FrameReceiver::new(stream, MAX_BODY_BYTES, Some(self.0.counters.clone()), self.0.info.addr)
            .watched(&self.0.bulk.activity)
    }

    pub(crate) fn bulk(&self) -> &Bulk {
        &self.0.bulk
    }

    pub(crate) fn lanes(&self) -> &Lanes {
        &self.0.lanes
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.tasks.spawn(task);
    }

    pub(crate) fn count_request(&self) {
        add(&self.0.counters.requests_out, 1);
    }

    pub(crate) fn connection(&self) -> &Connection {
        &self.0.connection
    }

    pub(crate) fn close_with(&self, code: VarInt, reason: &str) {
        closing_window::lift(&self.0.connection);
        self.0.connection.close(code, plain(reason).as_bytes());
    }

    /// Returns whether this node dialed the connection.
    pub(crate) fn dialed(&self) -> bool {
        self.0.dialed
    }

    /// Returns the time at which the connection was established.
    #[must_use]
    pub fn since(&self) -> Instant {
        self.0.since
    }

    /// Returns whether both handles refer to the same connection.
    pub(crate) fn is(&self, other: &Peer) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn new(
        info: PeerInfo,
        connection: Connection,
        protocol_version: u16,
        dialed: bool,
        limits: &Limits,
        counters: &Arc<Counters>,
        tasks: &Tasks,
    ) -> Peer {
        counters.held_connections.fetch_add(1, Relaxed);
        Peer(Arc::new(Inner {
            info,
            connection,
            protocol_version,
            dialed,
            since: Instant::now(),
            gossip_streams: Arc::new(Semaphore::new(limits.gossip_streams)),
            lanes: Lanes::default(),
            bulk: Bulk::new(limits.window_bytes),
            counters: counters.clone(),
            tasks: tasks.clone(),
        }))
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.counters.held_connections.fetch_sub(1, Relaxed);
    }
}

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peer")
            .field("info", &self.0.info)
            .field("open", &self.is_open())
            .finish_non_exhaustive()
    }
}

fn check_size(body: &Bytes) -> Result<(), RequestError> {
    if body.len() > MAX_BODY_BYTES {
        return Err(RequestError::TooLarge { bytes: body.len(), limit: MAX_BODY_BYTES });
    }
    Ok(())
}

/// Returns the outcome of a request on a stream of its own. `ended` is `None` after a timeout.
fn conclude(ended: Option<Result<Option<Frame>, StreamError>>, sent: bool) -> Result<Bytes, RequestError> {
    match ended.ok_or(RequestError::Timeout { sent })? {
        Ok(Some(reply)) => outcome_of(reply),
        Ok(None) => Err(RequestError::BadReply("it is missing".to_owned())),
        Err(StreamError::Frame(error)) => Err(RequestError::BadReply(error.to_string())),
        Err(error) => Err(RequestError::Closed { sent, reason: error.to_string() }),
    }
}

/// Returns what a reply means for its request.
pub(crate) fn outcome_of(reply: Frame) -> Result<Bytes, RequestError> {
    match reply.kind {
        REPLY_OK => Ok(reply.body),
        REPLY_REFUSED => Err(match codec::decode(&reply.body) {
            Ok(RequestRefused { code, text }) => {
                RequestError::Refused(RequestRefused { code, text: plain(&text) })
            }
            Err(error) => RequestError::BadReply(error.to_string()),
        }),
        REPLY_TOO_LARGE => Err(RequestError::BadReply("it exceeds the frame size limit".to_owned())),
        kind => Err(RequestError::BadReply(format!("kind {kind} is unknown"))),
    }
}

/// Checks the layout version of a datagram and returns the gossip message in it.
pub(crate) fn gossip_body(mut datagram: Bytes) -> Result<Bytes, FrameError> {
    match datagram.first() {
        Some(&LAYOUT_VERSION) => Ok(datagram.split_off(1)),
        Some(&version) => Err(FrameError::Version(version)),
        None => Err(FrameError::Truncated),
    }
}
