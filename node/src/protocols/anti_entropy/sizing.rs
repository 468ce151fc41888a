//! Shrinks the messages of sessions over slow links, where full ones would be too old on arrival.

use std::collections::BTreeMap;
use std::time::Duration;

use rumour_transport::{NodeId, Peer};
use tokio::time::Instant;

use super::ENTRIES_BYTES_LIMIT;
use super::sending::Answered;
use crate::base::lock_order::Mutex;
use crate::protocols::peers::PeerError;

/// The smallest messages have 16 KiB of entries.
pub(super) const HALVINGS_LIMIT: u8 = 6;
/// Messages shrink when a round trip takes twice this long, and grow when it takes less than half.
const TARGET: Duration = Duration::from_secs(3);
const PEERS_LIMIT: usize = 1024;

/// How often the limits of messages are halved for each peer. This outlasts a session that fails.
#[derive(Default)]
pub(super) struct MessageSizes(Mutex<BTreeMap<NodeId, u8>>);

impl MessageSizes {
    pub(super) fn halvings(&self, link: &Peer) -> u8 {
        self.0.lock().get(link.node()).copied().unwrap_or(0)
    }

    /// Waits for a reply, and adjusts the size of later messages to the time that it took.
    pub(super) async fn measure(
        &self,
        link: &Peer,
        reply: impl Future<Output = Result<Answered, PeerError>>,
    ) -> Result<Answered, PeerError> {
        let before = self.halvings(link);
        let began = Instant::now();
        let reply = reply.await;
        let after = adjusted(before, began.elapsed(), reply.as_ref().map_or(0, |reply| reply.bytes));
        if after != before && link.is_open() {
            let mut peers = self.0.lock();
            if peers.len() >= PEERS_LIMIT {
                peers.clear();
            }
            peers.insert(link.node().clone(), after);
        }
        reply
    }
}

fn adjusted(halvings: u8, took: Duration, bytes: usize) -> u8 {
    // A nearly empty message says nothing about the bandwidth.
    if took < TARGET / 2 && bytes >= (ENTRIES_BYTES_LIMIT >> halvings) / 4 {
        return halvings.saturating_sub(1);
    }
    let excess = (took.as_secs() / TARGET.as_secs()).max(1).ilog2();
    HALVINGS_LIMIT.min(halvings + excess as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_shrink_after_slow_replies_and_grow_after_quick_full_ones() {
        let after = |seconds, bytes| adjusted(2, Duration::from_secs(seconds), bytes);
        assert_eq!([0, 5, 6, 30, 600].map(|seconds| after(seconds, 200_000)), [1, 2, 3, 5, 6]);
        assert_eq!(after(0, 100), 2);
    }
}
