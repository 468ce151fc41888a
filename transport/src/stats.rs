//! Transport counters and rate-limited logging of refusals.
//!
//! This module only records events; it makes no decisions.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Counters since the transport was opened. All are monotonic except `peers`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    /// Currently connected peers.
    pub peers: u64,
    /// UDP datagrams received, including refused ones.
    pub datagrams_in: u64,
    /// UDP datagrams sent.
    pub datagrams_out: u64,
    /// Bytes of UDP payload received.
    pub bytes_in: u64,
    /// Bytes of UDP payload sent.
    pub bytes_out: u64,
    /// Incoming connections that were admitted.
    pub handshakes_accepted: u64,
    /// Outgoing connections that were admitted.
    pub handshakes_dialed: u64,
    /// Requests received from peers.
    pub requests_in: u64,
    /// Requests sent to peers.
    pub requests_out: u64,
    /// Gossip messages received.
    pub gossip_in: u64,
    /// Gossip messages sent as a datagram.
    pub gossip_datagrams_out: u64,
    /// Gossip messages sent on a stream because they were too long for a datagram.
    pub gossip_streams_out: u64,
    /// Refusals, by reason.
    pub refused: Refused,
}

/// The traffic that this node has sent on one connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct PathStats {
    /// Packets sent.
    pub sent_packets: u64,
    /// Packets that QUIC considers lost, without its probes for larger datagrams.
    pub lost_packets: u64,
}

macro_rules! reasons {
    ($($(#[$doc:meta])* $field:ident $variant:ident,)*) => {
        /// The number of refusals for each reason.
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
        pub struct Refused {
            $($(#[$doc])* pub $field: u64,)*
        }

        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Reason {
            $($variant,)*
        }

        impl Reason {
            const ALL: &'static [Reason] = &[$(Reason::$variant,)*];

            pub(crate) fn name(self) -> &'static str {
                match self { $(Reason::$variant => stringify!($field),)* }
            }
        }

        impl Refused {
            /// Returns the serialized name and the count of each reason.
            #[must_use]
            pub fn by_reason(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($field), self.$field),)*]
            }

            fn from_fn(count: impl Fn(Reason) -> u64) -> Self {
                Self { $($field: count(Reason::$variant),)* }
            }
        }
    };
}

reasons! {
    /// Datagrams that are not valid QUIC version 1. They are dropped without a response.
    malformed_datagrams MalformedDatagram,
    /// Datagrams that come from an address without a connection and do not start a handshake.
    stray_datagrams StrayDatagram,
    /// Handshakes in which one side did not trust the other's certificate.
    unknown_certificate UnknownCertificate,
    /// Handshakes without a certificate.
    no_certificate NoCertificate,
    /// Handshakes for a cluster with a different name.
    wrong_cluster WrongCluster,
    /// Handshakes for this cluster that offer no protocol version that this node supports.
    wrong_version WrongVersion,
    /// Handshakes for a protocol other than rumour.
    foreign_protocol ForeignProtocol,
    /// Peers whose claimed name differs from the name in their certificate.
    name_mismatch NameMismatch,
    /// Peers whose name is already used by a live node.
    name_taken NameTaken,
    /// Peers that the node refused for any other reason.
    not_admitted NotAdmitted,
    /// Handshakes or greetings that timed out.
    handshake_timeout HandshakeTimeout,
    /// Handshakes that broke some other rule of QUIC or TLS.
    handshake_failed HandshakeFailed,
    /// Handshakes not started because too many were in progress. QUIC retries them automatically.
    handshake_overflow HandshakeOverflow,
    /// Malformed greetings.
    bad_hello BadHello,
    /// Malformed frames, streams and gossip messages.
    bad_frame BadFrame,
    /// Messages or streams that exceeded the per-peer concurrency limit.
    peer_overflow PeerOverflow,
    /// Outgoing gossip messages dropped because they were too long or too many were in flight to a slow peer.
    gossip_overflow GossipOverflow,
}

impl Refused {
    /// Returns the total number of refusals.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.by_reason().iter().map(|(_, count)| count).sum()
    }
}

/// Minimum interval between log lines for one reason, so that a flood of refusals cannot fill the disk.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) datagrams_in: AtomicU64,
    pub(crate) datagrams_out: AtomicU64,
    pub(crate) bytes_in: AtomicU64,
    pub(crate) bytes_out: AtomicU64,
    pub(crate) handshakes_accepted: AtomicU64,
    pub(crate) handshakes_dialed: AtomicU64,
    pub(crate) requests_in: AtomicU64,
    pub(crate) requests_out: AtomicU64,
    pub(crate) gossip_in: AtomicU64,
    pub(crate) gossip_datagrams_out: AtomicU64,
    pub(crate) gossip_streams_out: AtomicU64,
    pub(crate) held_connections: AtomicU64,
    refused: [AtomicU64; Reason::ALL.len()],
    log: Mutex<[LogState; Reason::ALL.len()]>,
}

#[derive(Debug, Default, Clone, Copy)]
struct LogState {
    last: Option<Instant>,
    suppressed: u64,
}

impl LogState {
    /// Records a refusal. If a log line is due, returns the number of refusals since the previous line.
    fn speak(&mut self, now: Instant) -> Option<u64> {
        self.suppressed += 1;
        if self.last.is_some_and(|last| now.duration_since(last) < LOG_INTERVAL) {
            return None;
        }
        self.last = Some(now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

pub(crate) fn add(counter: &AtomicU64, amount: usize) {
    // Relaxed ordering is enough, because counters do not synchronize any other data.
    counter.fetch_add(amount as u64, Ordering::Relaxed);
}

impl Counters {
    /// Counts a refusal and logs it, unless the same reason was logged recently.
    pub(crate) fn refuse(&self, reason: Reason, from: SocketAddr, why: &str) {
        add(&self.refused[reason as usize], 1);
        let speak = self.log.lock()[reason as usize].speak(Instant::now());
        if let Some(count) = speak {
            tracing::warn!(reason = reason.name(), %from, count, "refused incoming traffic: {why}");
        }
    }

    pub(crate) fn snapshot(&self, peers: usize) -> Stats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let refused = Refused::from_fn(|reason| read(&self.refused[reason as usize]));
        Stats {
            peers: peers as u64,
            datagrams_in: read(&self.datagrams_in),
            datagrams_out: read(&self.datagrams_out),
            bytes_in: read(&self.bytes_in),
            bytes_out: read(&self.bytes_out),
            handshakes_accepted: read(&self.handshakes_accepted),
            handshakes_dialed: read(&self.handshakes_dialed),
            requests_in: read(&self.requests_in),
            requests_out: read(&self.requests_out),
            gossip_in: read(&self.gossip_in),
            gossip_datagrams_out: read(&self.gossip_datagrams_out),
            gossip_streams_out: read(&self.gossip_streams_out),
            refused,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn every_reason_is_counted_under_its_own_name() {
        let counters = Counters::default();
        let from = "127.0.0.1:1".parse().unwrap();
        for (index, reason) in Reason::ALL.iter().enumerate() {
            for _ in 0..=index {
                counters.refuse(*reason, from, "test");
            }
        }
        let refused = counters.snapshot(0).refused;
        for (index, (reason, (name, count))) in Reason::ALL.iter().zip(refused.by_reason()).enumerate() {
            assert_eq!((reason.name(), index as u64 + 1), (name, count));
        }
        assert_eq!(refused.total(), (1..=Reason::ALL.len() as u64).sum::<u64>());
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_log_is_rate_limited_and_keeps_counts() {
        let mut state = LogState::default();
        let start = Instant::now();
        assert_eq!(state.speak(start), Some(1));
        for second in 1..10 {
            assert_eq!(state.speak(start + Duration::from_secs(second)), None);
        }
        assert_eq!(state.speak(start + LOG_INTERVAL), Some(10));
    }
}
