//! Counts the tasks that return the elements of dropped list pops, so that new pops and a stop can wait for them.

use tokio::sync::watch;
use tokio::time::timeout;

use crate::base::timeouts::SLOW_REPLY_TIMEOUT;

/// New pops wait while this many tasks run. Only the pops that are already in flight can add to that number.
pub(crate) const TASKS_LIMIT: usize = 1024;

/// The number of running tasks. Cloning shares it.
#[derive(Clone, Default)]
pub(crate) struct DroppedPops(watch::Sender<usize>);

/// Counts one task until it is dropped.
pub(crate) struct ReturnGuard(watch::Sender<usize>);

impl DroppedPops {
    pub(crate) fn begin_return(&self) -> ReturnGuard {
        self.0.send_modify(|tasks| *tasks += 1);
        ReturnGuard(self.0.clone())
    }

    /// Waits until another pop may start. The wait is bounded, because each task has a time limit.
    pub(crate) async fn await_room(&self) {
        self.await_fewer_than(TASKS_LIMIT).await;
    }

    /// Waits for all tasks, up to a time limit.
    pub(crate) async fn drain(&self) {
        if timeout(SLOW_REPLY_TIMEOUT, self.await_fewer_than(1)).await.is_err() {
            tracing::warn!("stopping before the elements of cancelled pops are back in their lists");
        }
    }

    async fn await_fewer_than(&self, limit: usize) {
        let must_wait = *self.0.borrow() >= limit;
        if must_wait {
            let mut tasks = self.0.subscribe();
            // The channel stays open as long as `self` exists.
            let _ = tasks.wait_for(|tasks| *tasks < limit).await;
        }
    }
}

impl Drop for ReturnGuard {
    fn drop(&mut self) {
        self.0.send_modify(|tasks| *tasks -= 1);
    }
}
