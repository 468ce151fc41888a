//! QUIC transport between rumour peers.
//!
//! This crate provides node identities ([`Identity`]), an endpoint on a single UDP port ([`Transport`]), and
//! connections ([`Peer`]) that carry gossip, requests and channels of frames. It has no notion of cache keys,
//! values or membership. Message bodies are opaque, and the node decides which peers to admit ([`Handler`]).
//!
//! Both sides authenticate with certificates, derived from a shared [`ClusterKey`] or issued by an operator's
//! own CA. Each pair of nodes shares one connection, regardless of which side dialed. All input is subject to
//! size, count and time limits before it is processed, and every refusal is counted by reason ([`Stats`]).
//!
//! All timers and tasks use tokio, so the same code runs on a paused clock over a simulated socket
//! ([`Binding::Custom`]).

mod accept;
mod bulk;
#[doc(hidden)]
pub mod certificates;
mod closing_window;
pub mod codec;
mod config;
mod connection;
#[cfg(feature = "contract")]
pub mod contract;
mod datagram;
mod dial;
mod error;
mod frame;
mod handler;
mod hello;
mod id;
mod identity;
mod key;
mod lanes;
mod links;
mod options;
mod peer;
mod pending_dials;
mod process;
mod refusal;
mod shared;
mod socket;
mod stats;
mod stream;
mod tasks;
mod tls;
mod transport;

pub use config::{Binding, Limits, TransportConfig};
pub use error::{
    DialError, FrameError, IdentityError, KeyError, OpenError, RequestError, RequestRefused, StreamError,
};
pub use frame::{Frame, HEADER_BYTES, MAX_BODY_BYTES};
pub use handler::{BoxFuture, Handler};
pub use hello::{PeerInfo, Refusal, RefusalCode};
pub use id::{ClusterName, NameError, NodeId};
pub use identity::Identity;
pub use key::{ClusterKey, admin_token};
pub use options::{Congestion, NetworkOptions, UnknownCongestion};
pub use peer::{MAX_GOSSIP_BYTES, Peer};
#[doc(hidden)]
pub use process::{Process, Scheduler};
pub use stats::{PathStats, Refused, Stats};
pub use stream::{FrameReceiver, FrameSender};
pub use tls::PROTOCOL_VERSION;
pub use transport::Transport;
