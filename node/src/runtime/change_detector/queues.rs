//! Detects when a peer falls behind on replication and when it has caught up.

use std::collections::BTreeMap;
use std::sync::Arc;

use rumour_transport::NodeId;

use crate::replica::outbox::{AckTracker, Behind};
use crate::replica::report::events::Event;

/// A snapshot of a peer's replication state.
#[derive(Debug, Clone)]
pub(crate) struct PeerReading {
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
    /// Whether the peer is neither suspect nor down.
    pub(crate) here: bool,
    /// Whether local changes are queued for the peer.
    pub(crate) queued: bool,
    /// Whether the peer missed changes because its queue overflowed.
    pub(crate) overflowed: bool,
}

/// Peers that missed changes because they were unreachable or too slow. The queue of a busy peer is never
/// empty, so each peer gets a tracker for the changes that were queued when it returned.
#[derive(Debug, Default)]
pub(crate) struct LaggingPeers(BTreeMap<NodeId, Option<Arc<AckTracker>>>);

impl LaggingPeers {
    /// Returns an event for each peer that has caught up since the last call. `await_all` registers a tracker
    /// that is acknowledged once the peer has received everything currently queued for it.
    pub(crate) fn read(
        &mut self,
        peers: &[PeerReading],
        await_all: impl Fn(&NodeId, &Arc<AckTracker>) -> Behind,
    ) -> Vec<Event> {
        self.0.retain(|node, _| peers.iter().any(|peer| peer.node == *node));
        let mut events = Vec::new();
        for peer in peers {
            if peer.overflowed || !peer.here && peer.queued {
                self.0.insert(peer.node.clone(), None);
            }
            let Some(tracker) = self.0.get_mut(&peer.node).filter(|_| peer.here) else { continue };
            // Replace a tracker that can no longer be acknowledged.
            tracker.take_if(|tracker| Arc::weak_count(tracker) == 0 && !tracker.is_held_by(peer.incarnation));
            let has_all = match tracker {
                Some(tracker) => tracker.is_held_by(peer.incarnation),
                None => {
                    let fresh = Arc::new(AckTracker::default());
                    fresh.add(AckTracker::EVERYTHING);
                    let behind = await_all(&peer.node, &fresh);
                    *tracker = (behind == Behind::Awaited).then_some(fresh);
                    behind == Behind::Nothing
                }
            };
            if has_all {
                self.0.remove(&peer.node);
                events.push(Event::ReplicationCaughtUp { node: peer.node.clone() });
            }
        }
        events
    }
}
