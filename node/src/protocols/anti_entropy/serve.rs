//! Serves the requests of sessions that peers have started.

use std::sync::Arc;

use rumour_crdt::ActorId;
use rumour_transport::{PeerInfo, RequestRefused};
use tokio::time::Instant;

use super::messages::SyncReply;
use super::sending::await_units;
use super::{STALE, SyncAnswer, SyncRequest, SyncService, respond};
use crate::base::worker;
use crate::protocols::peers::{Serve, malformed, unavailable};

impl Serve<SyncRequest> for SyncService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        mut request: SyncRequest,
    ) -> Result<SyncReply, RequestRefused> {
        let _pinned = match &mut request {
            SyncRequest::Exchange { entries, want, .. } => {
                if !entries.is_empty() {
                    self.replica.await_growth().await;
                }
                self.replica.units.await_writers(ActorId::new(from.incarnation), entries).await;
                [self.replica.load_for_merge(entries).await, self.replica.load_for_peer(want, |at| *at).await]
            }
            _ => [None, None],
        };
        if matches!(request, SyncRequest::Root { .. }) {
            self.invalidation.send_before_reply(from).await?;
        }
        let shows_state = request.shows_state();
        self.peers.timer("sync-step");
        let actor = ActorId::new(from.incarnation);
        let refuse = |reason| if reason == STALE { unavailable(reason) } else { malformed(reason) };
        let mut answer =
            respond(&self.replica, &from.node, actor, request, Instant::now()).map_err(refuse)?;
        loop {
            match answer {
                SyncAnswer::Ready(mut reply) => {
                    if let SyncReply::Exchange { entries, .. } = &mut reply {
                        self.peers.unmark_reply(from, entries.iter_mut().map(|(_, entry)| entry));
                    }
                    if shows_state {
                        let link = self.peers.sender(from);
                        await_units(&self.replica, &from.node, link.as_ref().ok())
                            .await
                            .map_err(unavailable)?;
                    }
                    return Ok(reply);
                }
                SyncAnswer::Working(comparing) => {
                    worker::yield_between_steps().await;
                    answer = comparing.step(&self.replica);
                }
            }
        }
    }
}
