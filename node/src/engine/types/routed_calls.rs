//! The steps that list operations and other calls of the embedding API share. A routed operation is executed at most
//! once, by the primary of its first key, between two replication barriers.

use bytes::Bytes;
use rumour_transport::Peer;
use tokio::time::Instant;

use crate::base::consistency::Tally;
use crate::base::execution_lock::{ExecutionGuard, ExecutionLock};
use crate::cluster::slot::slot_of;
use crate::engine::{Access, Engine};
use crate::protocols::routing::{
    CLAIM_PATIENCE, Hold, Job, JobId, JobResult, LaneGuard, Mandate, Primary, Receipt, TermGuard,
};
use crate::replica::error::CacheError;

impl Engine {
    /// Has an operation executed by its primary. `here` executes it, or returns `None` if this node is not the
    /// primary. `job` encodes it for another node, and `decode` decodes that node's reply. If one of those two returns
    /// `None`, so does this.
    pub(crate) async fn run_at_primary<R, F: Future<Output = Result<Option<R>, CacheError>>>(
        &self,
        keys: &[&[u8]],
        access: Access,
        here: impl Fn() -> F,
        job: impl Fn() -> Option<Job>,
        decode: impl Fn(&[u8]) -> Result<Option<R>, CacheError>,
    ) -> Result<Option<R>, CacheError> {
        let routing = self.routing();
        let slot = slot_of(keys[0]);
        let mut hold = Hold::begin();
        while !routing.is_overdue(hold.since) {
            self.check_serving()?;
            if let Some(reply) = here().await? {
                return Ok(Some(reply));
            }
            match routing.primary(slot) {
                Primary::Here(_) => continue,
                Primary::Other(primary) => {
                    let slots = keys.iter().copied().map(slot_of).collect();
                    let visit = Box::pin(self.enter_primary(&primary, slots, &mut hold)).await;
                    let Some(job) = job() else { return Ok(None) };
                    if let Some(reply) = self.route_to(&primary, keys, access, Job { slot, ..job }).await? {
                        if access == Access::Write {
                            self.forwarding().note_routed_writes(&primary, &visit);
                        }
                        return decode(&reply);
                    }
                }
                Primary::Undecided => {}
            }
            routing.await_change().await;
        }
        Err(CacheError::NoPrimary)
    }

    /// Returns `None` if the job may be sent again.
    async fn route_to(
        &self,
        primary: &Peer,
        keys: &[&[u8]],
        access: Access,
        mut job: Job,
    ) -> Result<Option<Bytes>, CacheError> {
        let routing = self.routing();
        let lane = (access == Access::Write).then(|| routing.take_lane());
        job.extension.id = lane.as_ref().map(|lane| lane.id);
        let outcome = routing.route(primary, job).await;
        routing.count_routed(&outcome);
        let replies = match (outcome, &lane) {
            (Ok(JobResult { executed: 0, .. }), _) | (Err(_), None) => return Ok(None),
            (Ok(JobResult { replies, .. }), _) => Some(replies),
            (Err(_), Some(lane)) => Box::pin(self.recover(lane, keys)).await,
        };
        if access == Access::Write {
            self.note_remote_writes(keys.iter().copied());
        }
        replies.map(Some).ok_or(CacheError::PrimaryLost)
    }

    /// Returns the reply to an operation whose primary has not answered, if the next primaries have its receipt.
    async fn recover(&self, job: &LaneGuard<'_>, keys: &[&[u8]]) -> Option<Bytes> {
        let mut replies = None;
        for key in keys {
            replies = Some(self.routing().find_receipt(job, 0, slot_of(key)).await?.replies);
        }
        replies
    }

    /// Executes another node's job for `slot`. `attempt` returns `None` to give the job back to its sender, and
    /// `Ok(None)` if this node is not the primary.
    pub(crate) async fn execute_job<R, F: Future<Output = Option<Result<Option<R>, CacheError>>>>(
        &self,
        slot: u16,
        attempt: impl Fn() -> F,
        encode: impl FnOnce(Result<R, CacheError>) -> Bytes,
    ) -> JobResult {
        let deadline = Instant::now() + CLAIM_PATIENCE;
        // A node that refuses all writes resigns, so the sender should wait for the next primary.
        while self.check_accepts_writes().is_ok() {
            let Some(outcome) = attempt().await else { break };
            if let Some(result) = outcome.transpose() {
                // The sender then asks for the receipt.
                let is_void = matches!(result, Err(CacheError::PrimaryLost));
                return JobResult { executed: 1, replies: encode(result), is_void, ..JobResult::default() };
            }
            if !self.routing().hold_job(slot, deadline).await {
                break;
            }
        }
        JobResult::default()
    }

    /// Returns `None` unless this node is the key's primary. A node that needs no primary has no term.
    pub(crate) fn lead(&self, key: &[u8]) -> Option<Option<TermGuard>> {
        match self.needs_primary().then(|| self.routing().primary(slot_of(key))) {
            None => Some(None),
            Some(Primary::Here(term)) => Some(Some(term)),
            Some(Primary::Other(_) | Primary::Undecided) => None,
        }
    }

    /// Logs what the barrier must cover after an operation was applied, including the receipt of another node's `job`.
    pub(crate) fn log_as_primary(
        &self,
        keys: &[&[u8]],
        guard: &mut ExecutionGuard<'_>,
        job: Option<JobId>,
        encode_reply: impl FnOnce() -> Option<Bytes>,
    ) {
        if let Some(id) = job
            && let Some(replies) = encode_reply()
        {
            let slots = keys.iter().copied().map(slot_of).collect();
            self.log_receipt(Receipt { id, first: 0, slots, replies, has_messages: false }, slot_of(keys[0]));
        }
        // The reply may show another caller's write, and the barrier waits only for writes that are queued.
        if keys.iter().any(|key| self.has_unqueued_change(key)) {
            guard.exclusive(|| ());
        }
    }

    /// Passes the barrier after an operation. Fails if another primary may have executed a conflicting one.
    pub(crate) async fn confirm_as_primary(
        &self,
        keys: &[&[u8]],
        access: Access,
        mandate: Mandate,
    ) -> Result<(), CacheError> {
        let routing = self.routing();
        routing.count_if_spanning(keys.iter().copied().map(slot_of));
        if access == Access::Write {
            routing.count_writes();
        }
        if routing.confirm(mandate).await { Ok(()) } else { Err(CacheError::PrimaryLost) }
    }

    /// Like [`execution_lock`](Self::execution_lock), without changing a reference count that all threads share.
    pub(crate) fn borrow_execution_lock(&self) -> &ExecutionLock {
        &self.services().execution_lock
    }

    /// Checks that this node accepts a call on a key, whichever node executes it.
    pub(crate) fn check_call(&self, key: &[u8], access: Access) -> Result<(), CacheError> {
        match access {
            Access::Read => self.check_serving().and_then(|()| self.check_ordinary(key)),
            Access::Write => self.check_key(key),
        }
    }

    /// Returns the error for an update that another node may have executed without replying.
    pub(crate) fn lost_update(&self, key: &[u8]) -> CacheError {
        let level = self.level(key, Access::Write);
        let owners = self.inner.cluster.lock().owners().map_or(1, |owners| owners.now(slot_of(key)).len());
        CacheError::Unconfirmed { level, tally: Tally { answered: 0, needed: level.needed(owners), owners } }
    }
}
