//! Handles the large keys of a session with a peer of wire version 4, which has no outlines and no sketches.

use rumour_crdt::Hlc;
use rumour_transport::Peer;

use super::SyncService;
use super::exchange::Exchange;
use super::large::{DifferingKey, Remainder};

impl SyncService {
    /// Reads the collections that are being written as a quorum read does, and has the other keys exchanged whole.
    pub(super) async fn compare_with_version_4(
        &self,
        exchange: &mut Exchange,
        link: &Peer,
        keys: &[DifferingKey],
    ) {
        let has_caught_up = self.replica.cluster.lock().has_caught_up();
        let mut busy = Vec::new();
        for differing in keys {
            if differing.is_left_out && has_caught_up && self.replica.store.is_large_at(differing.key.at) {
                busy.push(differing.key.name.clone());
            } else {
                exchange.resume(differing, Remainder::Both);
            }
        }
        if !busy.is_empty() && !self.reads.pull(link, &busy).await {
            exchange.theirs.leave_out(Hlc::ZERO);
        }
    }
}
