//! Keeps a pipeline from waiting for the same silent nodes once for each batch.
//!
//! When a request has waited in vain, those that have arrived behind it have waited as long, and are *overdue*. They
//! still use the owners that respond, but fail at once if they need one that does not. The same holds for the lock
//! group.

use std::time::Duration;

use tokio::time::Instant;

use super::Pipeline;
use crate::base::timeouts::LAG_LIMIT;
use crate::ports::redis::protocol::{CommandError, CommandResult};
use crate::replica::error::LockError;

/// How long overdue requests are refused without asking the lock group.
const GROUP_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The latest failure of the lock group. Overdue requests get the same error.
#[derive(Debug)]
pub(super) struct GroupFailure {
    error: LockError,
    failed_at: Instant,
}

impl Pipeline {
    /// Records that the owners have failed a request that `began` to wait for them then.
    pub(super) fn note_failed_wait(&mut self, began: Instant) {
        self.executor.session.has_waited_in_vain |= self.has_client() && began.elapsed() >= LAG_LIMIT;
    }

    /// Lets requests wait again once all members respond. A busy connection may never run out of requests.
    pub(super) async fn check_recovery(&mut self) {
        let session = &mut self.executor.session;
        session.has_waited_in_vain &= !session.engine.forwarding().silent_peers().await.is_empty();
    }

    /// Records the result of a request that `began` to wait for the lock group then.
    pub(super) fn note_group_result(&mut self, result: &CommandResult, began: Instant) {
        let error = match result {
            Err(CommandError::Lock(LockError::NoQuorum | LockError::Unconfirmed)) => LockError::NoQuorum,
            Err(CommandError::Lock(error @ LockError::TooFewMembers { .. })) => error.clone(),
            _ => return,
        };
        if self.has_client() && began.elapsed() >= LAG_LIMIT {
            self.group_failure = Some(Box::new(GroupFailure { error, failed_at: Instant::now() }));
        }
    }

    /// Returns the error for an overdue request that needs the lock group, if that has just failed another.
    pub(super) fn group_refusal(&self) -> Option<CommandError> {
        let GroupFailure { error, failed_at } = self.group_failure.as_deref()?;
        (failed_at.elapsed() < GROUP_RETRY_DELAY).then(|| error.clone().into())
    }

    /// Call this when all received requests are answered. Later ones wait for their full time, unless they
    /// `have_arrived` already.
    #[inline]
    pub(crate) fn handle_drained(&mut self, have_arrived: impl FnOnce() -> bool) {
        let session = &mut self.executor.session;
        if (session.has_waited_in_vain || self.group_failure.is_some()) && !have_arrived() {
            session.has_waited_in_vain = false;
            self.group_failure = None;
        }
    }
}
