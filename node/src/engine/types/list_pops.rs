//! Pops list elements for callers that may be cancelled.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use crate::engine::{Engine, ListChange, ListOperation};
use crate::replica::error::CacheError;

/// A pop in flight. Dropping it withdraws the pop. If that is too late, a task returns its element to the list.
struct PopGuard<'a> {
    engine: &'a Engine,
    key: &'a Bytes,
    /// `None` once the pop has ended.
    pop: Option<BoxFuture<'static, Result<Option<Bytes>, CacheError>>>,
    withdrawal: CancellationToken,
    undo: fn(Bytes) -> ListChange,
    /// A future may be dropped outside its runtime.
    runtime: Option<Handle>,
}

impl Engine {
    /// Executes a pop or a move, and returns its element. A cancelled pop puts its element back.
    pub(crate) async fn take_element(&self, operation: &ListOperation) -> Result<Option<Bytes>, CacheError> {
        let engine = self.clone();
        let withdrawal = CancellationToken::new();
        let owned = ListOperation { withdrawal: Some(withdrawal.clone()), ..operation.clone() };
        let attempt: BoxFuture<'static, Result<Option<Bytes>, CacheError>> =
            Box::pin(async move { engine.change_list(&owned).await.map(|reply| reply.element) });
        let undo: fn(Bytes) -> ListChange = match operation.change {
            ListChange::PopFront => ListChange::PushFront,
            ListChange::PopBack => ListChange::PushBack,
            _ => return attempt.await,
        };
        self.services().dropped_pops.await_room().await;
        let runtime = Handle::try_current().ok();
        let mut guard = PopGuard { engine: self, key: &operation.key, pop: None, withdrawal, undo, runtime };
        let result = guard.pop.insert(attempt).await;
        guard.pop = None;
        result
    }
}

impl Drop for PopGuard<'_> {
    fn drop(&mut self) {
        let (Some(pop), Some(runtime)) = (self.pop.take(), &self.runtime) else { return };
        let engine = self.engine.clone();
        let key = self.key.clone();
        let undo = self.undo;
        self.withdrawal.cancel();
        let _entered = runtime.enter();
        let returning = self.engine.services().dropped_pops.begin_return();
        self.engine.services().peers.spawn(async move {
            let _returning = returning;
            let Ok(Some(element)) = pop.await else { return };
            let push = ListOperation { is_return: true, ..ListOperation::new(key, undo(element)) };
            if let Err(error) = engine.change_list(&push).await {
                tracing::warn!(%error, "the element of a cancelled pop may be lost: use `move_to` to keep it");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;
    use crate::engine::testing::engine_at;
    use crate::engine::{PAYLOAD_BYTES_LIMIT, VALUE_BYTES_LIMIT};
    use crate::protocols::dropped_pops::TASKS_LIMIT;

    #[tokio::test(start_paused = true)]
    async fn pops_wait_while_too_many_elements_are_being_returned() {
        let engine = engine_at(1, 1_000_000).engine();
        let operation = ListOperation::new("jobs".into(), ListChange::PopFront);
        let dropped_pops = &engine.services().dropped_pops;
        let mut returning = Vec::from_iter((0..TASKS_LIMIT).map(|_| dropped_pops.begin_return()));
        let mut pop = pin!(engine.take_element(&operation));
        assert_eq!(pop.as_mut().now_or_never(), None);
        drop(returning.pop());
        assert_eq!(pop.await, Ok(None));
    }

    #[tokio::test(start_paused = true)]
    async fn full_list_takes_back_popped_elements_within_a_reserve() {
        let engine = engine_at(1, 1_000_000).engine();
        let push = async |change: ListChange, is_return: bool| {
            let operation = ListOperation { is_return, ..ListOperation::new("jobs".into(), change) };
            engine.change_list(&operation).await.map(|reply| reply.count)
        };
        let is_full = |pushed: Result<usize, CacheError>| {
            matches!(pushed, Err(CacheError::KeyFull { limit: PAYLOAD_BYTES_LIMIT, .. }))
        };
        let value = Bytes::from(vec![b'v'; VALUE_BYTES_LIMIT]);
        let len = PAYLOAD_BYTES_LIMIT / VALUE_BYTES_LIMIT - 1;
        for pushed in 1..=len {
            assert_eq!(push(ListChange::PushBack(value.clone()), false).await, Ok(pushed));
        }
        assert!(is_full(push(ListChange::PushBack(value.clone()), false).await));
        assert_eq!(push(ListChange::PushFront(value.clone()), true).await, Ok(len + 1));
        assert_eq!(push(ListChange::PushBack(value.clone()), true).await, Ok(len + 2));
        assert!(is_full(push(ListChange::PushFront(value), true).await), "the reserve is limited");
        assert!(is_full(push(ListChange::PushBack("new".into()), false).await), "only returns may use it");
    }
}
