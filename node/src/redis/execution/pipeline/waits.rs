//! What a request waits for between two batches: its keys, its scripts, a confirmation or a deferred reply.

use bytes::BytesMut;

use super::Pipeline;
use crate::redis::execution::executor::Executor;
use crate::redis::protocol::{Args, CommandError, Reply};

impl Pipeline {
    /// Fetches the keys that the next request needs from their owners.
    pub(crate) async fn fetch(&mut self) {
        if let Some(pending) = &mut self.pending {
            let session = &mut self.executor.session;
            session.begin_fetch();
            pending.fetch(&session.engine, session.protocol, session.tracking.is_some()).await;
        }
    }

    /// Waits until enough owners have acknowledged the latest writes. On failure, errors replace their
    /// replies.
    pub(crate) async fn confirm(&mut self, output: &mut BytesMut) {
        if let Err(error) = self.executor.session.engine.confirm().await {
            // The error replaces the deferred reply as well.
            self.executor.session.deferred = None;
            self.end_blocking();
            output.truncate(self.unconfirmed.start);
            self.executor.session.outgoing.truncate_output(self.unconfirmed.start);
            let error = CommandError::from(error).to_string();
            self.spans.fail(&error);
            (0..self.unconfirmed.count).for_each(|_| self.executor.reply_error(&error, output));
        }
        if self.fetched.followers == 0 {
            self.fetched.pins = None;
        }
    }

    /// Returns whether the latest request may wait without a limit, as `WAIT` does.
    pub(crate) fn may_block(&self) -> bool {
        self.executor.session.deferred.as_ref().is_some_and(|deferred| deferred.may_block)
    }

    /// Completes the deferred work of the latest request and writes its reply.
    pub(crate) async fn finish_deferred(&mut self, output: &mut BytesMut) {
        let Executor { session, stats, .. } = &mut self.executor;
        let Some(deferred) = session.deferred.take() else { return };
        let mut reply = Reply::new(output, session.protocol);
        let finished = deferred.finish(session, &mut reply).await;
        stats.error(reply.complete(|_| finished).as_deref());
    }

    /// Starts asking the peers for the scripts of a request that this node lacks. Returns whether the request
    /// must wait for that.
    #[cfg_attr(not(feature = "scripts"), allow(unused_variables, reason = "there are no scripts to seek"))]
    pub(super) fn seeks_scripts(&mut self, args: Args<'_>) -> bool {
        #[cfg(feature = "scripts")]
        if !std::mem::take(&mut self.has_sought_scripts) {
            self.has_sought_scripts = self.executor.seek_scripts(args);
        }
        self.has_sought_scripts
    }
}
