//! State and helpers shared by all parts of one transport.

use crate::config::Limits;
use crate::connection::serve;
use crate::datagram::{Addresses, Held};
use crate::error::StreamError;
use crate::handler::Handler;
use crate::hello::{HELLO_BYTES_MAX, PeerInfo};
use crate::links::{Links, PriorConnection, RegisterError};
use crate::peer::Peer;
use crate::pending_dials::Dialing;
use crate::socket::CountingSocket;
use crate::stats::Counters;
use crate::stream::{FrameReceiver, FrameSender};
use crate::tasks::Tasks;
use crate::tls::Tls;
use crate::{codec, frame::Frame};
use bytes::Bytes;
use parking_lot::Mutex;
use quinn::{Connection, Endpoint};
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

pub(crate) struct Shared {
    pub(crate) limits: Limits,
    /// The server configuration for incoming handshakes. The TLS part is created separately for each
    /// handshake.
    pub(crate) server: quinn::ServerConfig,
    /// The QUIC limits that apply to every connection.
    pub(crate) streams: Arc<quinn::TransportConfig>,
    /// The information that this node sends about itself in greetings.
    pub(crate) own: PeerInfo,
    pub(crate) endpoint: Endpoint,
    pub(crate) socket: Arc<CountingSocket>,
    pub(crate) tls: Tls,
    pub(crate) links: Links,
    pub(crate) dialing: Dialing,
    pub(crate) addresses: Arc<Addresses>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) tasks: Tasks,
    pub(crate) handshakes: Arc<Semaphore>,
    /// Cancels pending dials, which run on their callers' tasks.
    pub(crate) ended: CancellationToken,
    /// The node's handler. Cleared at shutdown to break the reference cycle between the node and its
    /// transport.
    pub(crate) handler: Mutex<Option<Arc<dyn Handler>>>,
}

/// A connection that has completed its greeting.
pub(crate) struct Greeted {
    pub(crate) connection: Connection,
    pub(crate) info: PeerInfo,
    pub(crate) dialed: bool,
    pub(crate) reported_prior: PriorConnection,
    pub(crate) held: Held,
}

impl Shared {
    pub(crate) fn handler(&self) -> Option<Arc<dyn Handler>> {
        self.handler.lock().clone()
    }

    /// Registers the connection for its peer and, if that succeeds, spawns a task to serve it.
    pub(crate) fn register_connection(
        self: &Arc<Self>,
        greeted: Greeted,
    ) -> Result<Peer, Option<RegisterError>> {
        let Greeted { connection, info, dialed, reported_prior, held } = greeted;
        let handler = self.handler().ok_or(None)?;
        let version = self.tls.agreed_version(&connection).ok_or(None)?;
        let peer = Peer::new(info, connection, version, dialed, &self.limits, &self.counters, &self.tasks);
        self.links.register_connection(&peer, reported_prior, &*handler).map_err(Some)?;
        // The handshake may have started before a certificate renewal, whose check of all connections missed
        // this one.
        self.tls.check_trust(&peer);
        let shared = self.clone();
        let served = peer.clone();
        self.tasks.spawn(async move {
            serve(shared, served, handler).await;
            drop(held);
        });
        Ok(peer)
    }

    /// Stops the transport immediately, without sending anything further.
    pub(crate) fn end(&self) {
        self.socket.shut();
        // Closing wakes the tasks that wait on a connection. The socket is shut, so no close frame is sent.
        for peer in self.links.clear() {
            peer.close_with(crate::peer::close_code::LEAVING, "");
        }
        self.ended.cancel();
        self.tasks.end();
        let handler = self.handler.lock().take();
        drop(handler);
    }

    pub(crate) fn hello_receiver(&self, stream: quinn::RecvStream, connection: &Connection) -> FrameReceiver {
        FrameReceiver::new(stream, HELLO_BYTES_MAX, None, connection.remote_address())
    }
}

/// The only frame kind used in a greeting.
const HELLO_KIND: u8 = 0;

/// Sends one message of a greeting.
pub(crate) async fn send_greeting<T: serde::Serialize>(
    tx: &mut FrameSender,
    message: &T,
) -> Result<(), StreamError> {
    let body: Bytes = codec::encode(message).map_err(|error| StreamError::Closed(error.to_string()))?;
    tx.send(HELLO_KIND, body).await
}

/// Receives one greeting message. The outer error is a connection failure, the inner one an invalid message.
pub(crate) async fn receive_greeting<T: serde::de::DeserializeOwned>(
    rx: &mut FrameReceiver,
) -> Result<Result<T, String>, StreamError> {
    match rx.recv().await {
        Ok(Some(Frame { kind: HELLO_KIND, body })) => {
            Ok(codec::decode(&body).map_err(|error| error.to_string()))
        }
        Ok(Some(frame)) => Ok(Err(format!("kind {} is unknown", frame.kind))),
        Ok(None) => Ok(Err("it is missing".to_owned())),
        Err(StreamError::Frame(error)) => Ok(Err(error.to_string())),
        Err(error) => Err(error),
    }
}
