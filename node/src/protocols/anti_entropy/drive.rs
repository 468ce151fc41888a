//! Moves the requests and replies of a session that this node has started.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rumour_crdt::Hlc;
use rumour_transport::Peer;
use tokio::time::Instant;

use super::messages::{Stage, SyncReply};
use super::sending::{self, Answered, ask};
use super::{Report, Step, SyncScope, SyncService, SyncSession};
use crate::base::worker;
use crate::protocols::peers::{PeerError, actor_of};

impl SyncService {
    /// Sends a session's requests and hands it the replies until it is over. It started at the local time `began`.
    pub(super) async fn drive(
        &self,
        session: &mut SyncSession,
        link: &Peer,
        scope: Option<SyncScope>,
        began: Hlc,
    ) -> Result<Report, PeerError> {
        let mut capacity = self.replica.capacity_for(actor_of(link));
        let mut replies = FuturesUnordered::new();
        let mut owed = 0;
        let mut is_first_check = true;
        let mut has_exchanged = false;
        loop {
            if !self.pace.try_acquire(owed) {
                session.slow_down();
                // Merge received and in-flight replies before pausing, or they become too old to merge.
                loop {
                    while session.merge(&self.replica) {
                        worker::yield_between_steps().await;
                    }
                    let Some(reply) = replies.next().await else { break };
                    owed += self.take(session, link, reply?).await?;
                }
                self.pace.acquire(owed).await;
            }
            owed = 0;
            // Without settlements, the session would count keys as delivered that were evicted before their turn.
            if scope.is_none() && self.replica.store.has_evicted_keys() {
                self.request_sync(link.node());
                return Err(PeerError::Protocol("eviction began during the session"));
            }
            session.shrink_messages(self.sizes.halvings(link));
            // An exchange request is built only after the turn check, because building it hands large keys to the log.
            let built = if session.is_exchange_next() { None } else { Some(self.next_step(session).await?) };
            // A backlog may have been announced while the keys were listed.
            let begins_exchange = built.is_none() && !has_exchanged;
            has_exchanged |= begins_exchange;
            let may_check = scope.is_none()
                && (begins_exchange || replies.is_empty())
                && built.as_ref().is_none_or(is_bulk);
            if may_check && self.is_turn_check_due(link, begins_exchange) {
                self.check_turn(link, is_first_check).await?;
                is_first_check = false;
            }
            let step = match built {
                Some(step) => step,
                None => self.next_step(session).await?,
            };
            let must_wait = matches!(step, Step::Wait);
            match step {
                Step::Working | Step::Wait => {}
                Step::Send(number, request) => {
                    replies.push(self.sizes.measure(link, ask(&self.replica, link, number, request)));
                }
                Step::CompareLarge => owed = self.compare_large(session, link).await?,
                Step::Settle => {
                    self.await_arrival(link, session.report().handed).await?;
                    self.settle_with(link, Stage::Repaired).await?;
                    // Settling has waited for the entries that were left to replication.
                    self.note_repaired(link, Report { handed: 0, ..session.report() }, began);
                }
                Step::Done(report) => return Ok(report),
            }
            // A node that has run out of room must not be sent the rest of a larger peer's keys.
            if scope.is_some()
                && std::mem::replace(&mut capacity, self.replica.capacity_for(actor_of(link))) != capacity
                && capacity.is_full
            {
                self.settle_with(link, Stage::Routine).await?;
            }
            tokio::select! {
                biased;
                Some(reply) = replies.next() => owed = self.take(session, link, reply?).await?,
                () = worker::yield_between_steps(), if !must_wait => {}
                else => return Err(PeerError::Protocol("the session waits, but no request is in flight")),
            }
        }
    }

    async fn next_step(&self, session: &mut SyncSession) -> Result<Step, PeerError> {
        let mut _pinned = None;
        if self.replica.store.disk().is_some() {
            let mut keys = session.next_keys_to_send();
            _pinned = self.replica.load_for_peer(&mut keys, |at| *at).await;
            session.limit_next_send(keys.len());
        }
        session.poll(&self.replica, Instant::now()).map_err(PeerError::Protocol)
    }

    /// Processes a reply. Returns the combined size of the request and the reply in bytes.
    async fn take(
        &self,
        session: &mut SyncSession,
        link: &Peer,
        answered: Answered,
    ) -> Result<usize, PeerError> {
        let Answered { number, reply, bytes } = answered;
        self.note_reply(link);
        let pinned = match &reply {
            SyncReply::Exchange { entries, .. } => {
                if !entries.is_empty() {
                    self.replica.await_growth().await;
                }
                self.replica.units.await_writers(actor_of(link), entries).await;
                self.replica.load_for_merge(entries).await
            }
            _ => None,
        };
        session.handle_reply(&self.replica, number, reply, Instant::now()).map_err(PeerError::Protocol)?;
        while pinned.is_some() && session.merge(&self.replica) {
            worker::yield_between_steps().await;
        }
        Ok(bytes)
    }
}

/// Returns whether a step's traffic grows with the number of differing keys. Only such steps need a turn check.
fn is_bulk(step: &Step) -> bool {
    match step {
        Step::Send(_, request) => sending::is_bulk(request),
        Step::CompareLarge => true,
        Step::Working | Step::Wait | Step::Settle | Step::Done(_) => false,
    }
}
