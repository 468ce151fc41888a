//! Completes the quorum writes that were in flight when their slots got new owners.
//!
//! Such a write has gone only to the former owners. Once a majority of those has it, a new owner counts as holding it
//! if it copies the slot after that time, because it answers no read before it has.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use rumour_crdt::{ActorId, Hlc};
use rumour_transport::{PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::SyncService;
use crate::base::consistency::Shortfalls;
use crate::cluster::configuration::ReroutedWrite;
use crate::protocols::peers::{Rpc, Serve, VERSION_6, unavailable};
use crate::replica::outbox::AckTracker;

const RECHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Asks a new owner to include a write in its copy. The reply says whether it has or will.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IncludeWrite {
    write: ReroutedWrite,
    /// The former owners had the write when their clocks passed this time.
    clock: Hlc,
}

impl Rpc for IncludeWrite {
    const KIND: u8 = 141;
    const SINCE: u16 = VERSION_6;
    type Reply = bool;
}

impl SyncService {
    /// Waits until enough owners hold the tracked writes. Returns the slots in which too few do.
    pub(crate) async fn await_acks(&self, tracker: &AckTracker) -> Shortfalls {
        let overdue = self.reads.write_timeout(tracker);
        self.replica.await_acks(tracker, overdue, |write| self.reach_new_owners(tracker, write).boxed()).await
    }

    async fn reach_new_owners(&self, tracker: &AckTracker, write: ReroutedWrite) {
        // This node's clock does not follow the acknowledgements of a faulty one.
        if self.replica.clock.offs().iter().any(|clock| clock.faulty) {
            return;
        }
        let request = &IncludeWrite { write, clock: self.replica.clock.send_time() };
        let asked = request.write.new_owners.iter().map(|&owner| async move {
            // Another member may have admitted the owner before it connects here. The write's timeout ends this wait.
            let peer = loop {
                match self.peers.by_incarnation(owner) {
                    Some(peer) => break peer,
                    None => sleep(RECHECK_INTERVAL).await,
                }
            };
            if request.send(&peer, self.replica.consistency_patience).await.unwrap_or(false) {
                let cluster = self.replica.cluster.lock();
                tracker.count_as_holder(owner, |slot| cluster.copies_write(&request.write, owner, slot));
            }
        });
        join_all(asked).await;
    }

    /// Syncs with the former owners that have a write, until this node has pulled it.
    async fn pull_write(&self, request: &IncludeWrite) {
        let holders = request.write.holders.iter().filter(|holder| **holder != self.replica.incarnation);
        loop {
            let pulled = self.replica.progress().pulled_until();
            let is_due = |holder: &&u64| pulled.get(&ActorId::new(**holder)) <= Some(&request.clock);
            let due = Vec::from_iter(holders.clone().filter(is_due));
            if due.is_empty() {
                return;
            }
            for peer in due.into_iter().filter_map(|holder| self.peers.by_incarnation(*holder)) {
                self.request_sync(peer.node());
            }
            sleep(RECHECK_INTERVAL).await;
        }
    }
}

impl Serve<IncludeWrite> for SyncService {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, request: IncludeWrite) -> Result<bool, RequestRefused> {
        self.peers.advance_clock_past(request.clock).map_err(unavailable)?;
        if self.replica.cluster.lock().postpone_catch_up(&request.write, request.clock) {
            return Ok(true);
        }
        let has_pulled = timeout(self.replica.consistency_patience, self.pull_write(&request)).await.is_ok();
        Ok(has_pulled && self.replica.cluster.lock().is_still_held(&request.write))
    }
}
