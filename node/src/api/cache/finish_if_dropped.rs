//! Lets a write finish in the background if its caller is cancelled.

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, poll_fn};
use tokio::runtime::Handle;

use super::Cache;
use crate::engine::Engine;

/// Holds a future until it is ready.
struct Unfinished<'a, T: Send + 'static> {
    engine: &'a Engine,
    future: Option<BoxFuture<'static, T>>,
}

impl<T: Send + 'static> Drop for Unfinished<'_, T> {
    fn drop(&mut self) {
        if let Some(future) = self.future.take()
            && Handle::try_current().is_ok()
        {
            self.engine.spawn(future.map(drop));
        }
    }
}

impl Cache {
    /// Awaits a future in the caller's task, and moves it to a task of its own only if the caller is cancelled.
    pub(super) async fn finish_if_dropped<T: Send + 'static>(&self, future: BoxFuture<'static, T>) -> T {
        let mut unfinished = Unfinished { engine: &self.engine, future: Some(future) };
        poll_fn(|context| {
            // A future that has panicked or is ready must not be polled again.
            let Some(mut future) = unfinished.future.take() else { return std::task::Poll::Pending };
            let poll = future.poll_unpin(context);
            unfinished.future = poll.is_pending().then_some(future);
            poll
        })
        .await
    }
}
