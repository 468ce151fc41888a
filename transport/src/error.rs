//! Error types, one enum per operation.

use crate::certificates::FileError;
use crate::hello::{PeerInfo, Refusal};
use crate::id::NodeId;
use std::net::SocketAddr;

/// A cluster key could not be generated or parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The text is not a key. The error omits the text, because it may be a real key with a typo.
    #[error(
        "not a cluster key: expected one line, `rumour-key-` and 64 hexadecimal digits; make one with `rumour keygen`"
    )]
    NotAKey,
    /// The operating system's random number generator failed.
    #[error("the system's random number generator failed: try again")]
    NoRandomness,
    /// The two keys do not belong to the same cluster.
    #[error("the keys belong to different clusters: create the new key with `rumour keygen --after FILE`")]
    Unrelated,
}

/// An identity could not be created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// The certificate file holds no readable certificate.
    #[error(
        "the certificate file contains no certificate: give a PEM file that begins with the node's own \
         certificate"
    )]
    Certificate,
    /// The CA file holds no usable certificate.
    #[error("the CA file holds no usable certificate: give a PEM file with the authorities to trust")]
    Authority,
    /// The key file holds no private key that can be used.
    #[error(
        "the key file holds no usable private key: give an unencrypted PEM file, preferably an Ed25519 key \
         in PKCS #8"
    )]
    PrivateKey,
    /// The private key does not match the certificate.
    #[error("the private key does not belong to the certificate: give the pair that was issued together")]
    KeyMismatch,
    /// The certificate names another node, or none.
    #[error("the certificate {}: issue one whose first DNS name is {node} (`subjectAltName=DNS:{node}`)", first_name(.named.as_ref()))]
    OtherName {
        /// The node that is to use the certificate.
        node: NodeId,
        /// The certificate's first DNS name, if it is a valid node name.
        named: Option<NodeId>,
    },
    /// A running node cannot switch to authorities or a cluster key that would change its digest secret.
    #[error(
        "the first authority differs from the one that the node started with, so nodes could not compare \
         their data: add new authorities after it"
    )]
    OtherAuthority,
    /// A certificate could not be issued.
    #[error("cannot issue a certificate: {0}")]
    Issue(String),
    /// The files cannot be used for another reason. The text includes the cause and the fix.
    #[error("{0}")]
    Unusable(String),
}

fn first_name(named: Option<&NodeId>) -> String {
    match named {
        Some(other) => format!("names {other} first instead of this node"),
        None => "has no node name first in its subjectAltName, and its common name is ignored".to_owned(),
    }
}

impl From<FileError> for IdentityError {
    fn from(error: FileError) -> Self {
        match error {
            FileError::NoCertificate => Self::Certificate,
            FileError::NoKey => Self::PrivateKey,
            FileError::NoAuthority => Self::Authority,
            FileError::KeyMismatch => Self::KeyMismatch,
            FileError::Unusable(why) => Self::Unusable(why),
        }
    }
}

/// The transport could not be opened. Nothing was left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The UDP address could not be bound.
    #[error("cannot listen on UDP {addr}: {source}; choose another address or stop the process that uses it")]
    Bind {
        /// The requested address.
        addr: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The socket is open but cannot be used for QUIC.
    #[error("cannot use the UDP socket: {0}")]
    Socket(#[source] std::io::Error),
    /// The identity cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A limit is out of its range.
    #[error("{0}")]
    Limits(&'static str),
}

/// A peer was unreachable or refused the connection. No connection is left open.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DialError {
    /// The address belongs to this node. Remove it from the seeds.
    #[error("that address is this node itself")]
    Myself,
    /// The peer refused the connection for the given reason.
    #[error("the peer refused: {0}")]
    Refused(Refusal),
    /// Another running node has this node's name.
    #[error("node {} at {} (started at {} ms) has the same name as this node: rename one of \
        them", .0.node, .0.addr, .0.started_ms)]
    SameName(PeerInfo),
    /// The dial timed out.
    #[error("no answer in time: check that a node runs at this address, and that UDP is not blocked")]
    Timeout,
    /// The peer's certificate was not issued by an authority that this node trusts.
    #[error(
        "the peer belongs to another cluster (its certificate is not trusted): check the cluster key or CA"
    )]
    UnknownCertificate,
    /// The peer does not trust this node's certificate.
    #[error("the peer does not accept this node's certificate: check the cluster key or CA")]
    NotTrusted,
    /// The peer has a different cluster name, or is another program that uses QUIC.
    #[error("the peer has another cluster name: give all nodes the same `cluster` setting")]
    WrongProtocol,
    /// The name that the peer claims does not match its certificate.
    #[error("the peer calls itself {claimed} but its certificate is for {}", .certified.as_ref().map_or("no node", NodeId::as_str))]
    NameMismatch {
        /// The name that the peer claimed.
        claimed: String,
        /// The name in the peer's certificate, if it is a valid node name.
        certified: Option<NodeId>,
    },
    /// The peer's greeting was malformed.
    #[error("the peer's greeting cannot be read: {0}")]
    BadHello(String),
    /// The address cannot be dialed from this socket.
    #[error("that address cannot be dialed: {0}")]
    Address(String),
    /// The connection failed before the greeting was complete.
    #[error("the connection broke: {0}")]
    Broken(String),
    /// This transport has reached its peer limit.
    #[error("this node has reached its peer limit")]
    Full,
    /// This transport was closed.
    #[error("this transport is closed")]
    Closed,
    /// The peer's certificate has expired, or is not valid yet, by this node's clock.
    #[error("the peer's certificate has expired or is not valid yet: renew it, or correct this node's clock")]
    PeerCertificateExpired,
    /// This node's certificate has expired, or is not valid yet, by the peer's clock.
    #[error("this node's certificate has expired or is not valid yet: renew it, or correct the peer's clock")]
    OwnCertificateExpired,
    /// The peer speaks only protocol versions that this node no longer does.
    #[error("the peer runs rumour 0.5.0 or older: upgrade every node to 0.6.0 first, one release at a time")]
    RetiredVersion,
}

/// A request failed. Use [`RequestError::may_have_run`] to check whether the peer may still have acted on it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The reply did not arrive in time.
    #[error("no reply in time")]
    Timeout {
        /// Whether any part of the request had been written to the connection.
        sent: bool,
    },
    /// The connection closed before the reply arrived.
    #[error("the connection ended: {reason}")]
    Closed {
        /// Whether any part of the request had been written to the connection.
        sent: bool,
        /// The reason why the connection closed.
        reason: String,
    },
    /// The peer's handler refused the request. The refusal's text describes any effect on the peer's state.
    #[error("refused: {0}")]
    Refused(RequestRefused),
    /// The request exceeds the maximum frame size. Nothing was sent.
    #[error("a request of {bytes} bytes is over the limit of {limit}: split it")]
    TooLarge {
        /// The size of the request in bytes.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The peer's reply was malformed.
    #[error("the reply cannot be read: {0}")]
    BadReply(String),
}

impl RequestError {
    /// Returns whether the peer may have acted on the request. If not, the request is safe to retry
    /// elsewhere.
    #[must_use]
    pub fn may_have_run(&self) -> bool {
        match self {
            RequestError::Timeout { sent } | RequestError::Closed { sent, .. } => *sent,
            RequestError::Refused(_) | RequestError::TooLarge { .. } => false,
            RequestError::BadReply(_) => true,
        }
    }
}

/// A node's response to a request that it refuses to serve.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize, thiserror::Error)]
#[error("{text} (code {code})")]
pub struct RequestRefused {
    /// An error code whose meaning is defined by the handler.
    pub code: u16,
    /// A human-readable message, truncated to 512 bytes when sent.
    pub text: String,
}

/// A frame stream failed instead of being finished by its sender. The stream is no longer usable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StreamError {
    /// The data that was received, or was to be sent, is not a valid frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The peer reset the stream.
    #[error("the peer aborted the stream (code {code})")]
    Reset {
        /// The peer's error code.
        code: u64,
    },
    /// An earlier send was cancelled partway, so no more frames can be sent.
    #[error("an earlier frame was left unfinished")]
    Unfinished,
    /// The connection ended.
    #[error("the connection ended: {0}")]
    Closed(String),
}

/// An error for bytes that are not a valid frame.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The length exceeds the limit. No memory was allocated for the body.
    #[error("a frame of {bytes} bytes is over the limit of {limit}")]
    TooLong {
        /// The length that the frame claims, in bytes.
        bytes: usize,
        /// The applicable limit in bytes.
        limit: usize,
    },
    /// The frame has an unknown layout version.
    #[error("frame layout {0} is unknown")]
    Version(u8),
    /// The stream ended inside a frame.
    #[error("the stream ended inside a frame")]
    Truncated,
    /// The stream starts with an unknown kind byte.
    #[error("stream kind {0} is unknown")]
    StreamKind(u8),
}
