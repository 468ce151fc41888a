//! The record of what clients have sent, when they sent it, and how it ended.

use std::ops::Deref;

use parking_lot::MutexGuard;

use super::prelude::*;

/// The calls of any number of clients. Cheap to clone; all clones are the same history.
pub(crate) struct History<Q, R = ()>(Arc<Mutex<Vec<Call<Q, R>>>>);

/// One request and its outcome. It dereferences to the request.
#[derive(Debug, Clone)]
pub(crate) struct Call<Q, R = ()> {
    pub(crate) request: Q,
    pub(crate) sent: Instant,
    pub(crate) ended: Instant,
    /// A call that is still running or was interrupted counts as [`Failed::Closed`], because it may take effect.
    pub(crate) outcome: Result<R, Failed>,
}

impl<Q, R: Clone> History<Q, R> {
    /// Runs `call`, and records it as `request` from the moment when it is sent.
    pub(crate) async fn record<E: Into<Failed>>(
        &self,
        request: Q,
        call: impl IntoFuture<Output = Result<R, E>>,
    ) -> Result<R, Failed> {
        let sent = Instant::now();
        let index = self.len();
        self.calls().push(Call { request, sent, ended: sent, outcome: Err(Failed::Closed) });
        let outcome = call.await.map_err(Into::into);
        let recorded = &mut self.calls()[index];
        recorded.ended = Instant::now();
        recorded.outcome = outcome.clone();
        outcome
    }

    pub(crate) fn len(&self) -> usize {
        self.calls().len()
    }

    pub(crate) fn calls(&self) -> MutexGuard<'_, Vec<Call<Q, R>>> {
        self.0.lock()
    }
}

impl<Q, R> Call<Q, R> {
    /// Returns when the call succeeded, if it did.
    pub(crate) fn answered(&self) -> Option<Instant> {
        self.outcome.is_ok().then_some(self.ended)
    }

    pub(crate) fn was_answered_before(&self, time: Instant) -> bool {
        self.outcome.is_ok() && self.ended < time
    }
}

impl<Q, R> Deref for Call<Q, R> {
    type Target = Q;

    fn deref(&self) -> &Q {
        &self.request
    }
}

impl<Q, R> Default for History<Q, R> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<Q, R> Clone for History<Q, R> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}
