//! Replies that a command leaves to its connection, because they take long or must wait.

use std::fmt;

use futures_util::future::BoxFuture;

use super::Session;
use crate::ports::redis::protocol::{CommandResult, Reply};

/// The rest of a command. If it fails, an error replaces whatever it has written.
type Rest<'a> = BoxFuture<'a, CommandResult>;
type Finish = Box<dyn for<'a> FnOnce(&'a mut Session, &'a mut Reply<'_>) -> Rest<'a> + Send>;

/// Work that runs after the batch has ended. Other connections are served meanwhile.
pub(crate) struct DeferredReply {
    finish: Finish,
    /// Whether it may wait without a limit, so that the connection must notice when the client disconnects.
    pub(crate) may_block: bool,
    pub(crate) needs_lock_group: bool,
}

impl DeferredReply {
    pub(crate) fn new(
        finish: impl for<'a> FnOnce(&'a mut Session, &'a mut Reply<'_>) -> Rest<'a> + Send + 'static,
    ) -> Self {
        Self { finish: Box::new(finish), may_block: false, needs_lock_group: false }
    }

    pub(crate) fn blocking(self) -> Self {
        Self { may_block: true, ..self }
    }

    pub(crate) fn finish<'a>(self, session: &'a mut Session, reply: &'a mut Reply<'_>) -> Rest<'a> {
        (self.finish)(session, reply)
    }
}

impl fmt::Debug for DeferredReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeferredReply").field("may_block", &self.may_block).finish_non_exhaustive()
    }
}

impl Session {
    /// Replies `OK` once `work` has finished. A transaction cannot wait, so there it continues in the background.
    pub(crate) fn confirm_after(
        &mut self,
        work: impl Future<Output = ()> + Send + 'static,
        reply: &mut Reply<'_>,
    ) {
        if self.in_transaction {
            self.engine.spawn(work);
            return reply.ok();
        }
        self.defer(move |_, reply| {
            Box::pin(async move {
                work.await;
                reply.ok();
                Ok(())
            })
        });
    }

    /// Leaves the reply of the current command to `finish`, which may wait.
    pub(crate) fn defer(
        &mut self,
        finish: impl for<'a> FnOnce(&'a mut Self, &'a mut Reply<'_>) -> Rest<'a> + Send + 'static,
    ) {
        self.deferred = Some(DeferredReply::new(finish));
    }

    /// Like [`defer`](Self::defer), for work that waits for the lock group. It is skipped if that group is silent.
    pub(crate) fn defer_to_lock_group(
        &mut self,
        finish: impl for<'a> FnOnce(&'a mut Self, &'a mut Reply<'_>) -> Rest<'a> + Send + 'static,
    ) {
        self.deferred = Some(DeferredReply { needs_lock_group: true, ..DeferredReply::new(finish) });
    }
}
