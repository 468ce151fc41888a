//! Stops the tasks that merge a peer's entries. Closing its connection does not stop those that have read them already.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::Poll;

use crate::base::lock_order::{RwLock, rank};

/// The fences by incarnation. A cluster without reigns has none.
#[derive(Default)]
pub(crate) struct Fences {
    has_any: AtomicBool,
    by_peer: RwLock<BTreeMap<u64, Arc<Fence>>>,
}

#[derive(Default)]
struct Fence {
    is_raised: AtomicBool,
    /// Locked for reading while a task is being polled. No writer waits for it.
    polled: RwLock<(), rank::Fence>,
}

impl Fences {
    /// Lets the future tasks of a peer run. Also forgets the unused fences of peers that are not `connected`.
    pub(crate) fn lower(&self, peer: u64, connected: &[u64]) {
        let mut by_peer = self.by_peer.write();
        by_peer.retain(|other, fence| connected.contains(other) || Arc::strong_count(fence) > 1);
        if by_peer.get(&peer).is_none_or(|fence| fence.is_raised.load(SeqCst)) {
            by_peer.insert(peer, Arc::default());
        }
        self.has_any.store(true, SeqCst);
    }

    /// Stops the tasks of all peers except these. A task may continue until [`is_quiet`](Self::is_quiet).
    pub(crate) fn raise_except(&self, kept: &[u64]) {
        for (peer, fence) in &*self.by_peer.read() {
            if !kept.contains(peer) {
                fence.is_raised.store(true, SeqCst);
            }
        }
    }

    /// Returns whether no task is running behind a raised fence.
    pub(crate) fn is_quiet(&self) -> bool {
        let is_running =
            |fence: &Arc<Fence>| fence.is_raised.load(SeqCst) && fence.polled.try_write().is_none();
        !self.by_peer.read().values().any(is_running)
    }

    /// Runs a task that merges a peer's entries. Returns `None` if the peer's fence has stopped it.
    pub(crate) async fn guard<F: Future>(&self, peer: u64, mut task: Pin<&mut F>) -> Option<F::Output> {
        let Some(fence) = self.of(peer) else { return Some(task.await) };
        poll_fn(|context| {
            let _polled = fence.polled.read();
            if fence.is_raised.load(SeqCst) {
                return Poll::Ready(None);
            }
            task.as_mut().poll(context).map(Some)
        })
        .await
    }

    fn of(&self, peer: u64) -> Option<Arc<Fence>> {
        if !self.has_any.load(SeqCst) {
            return None;
        }
        self.by_peer.read().get(&peer).cloned()
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::pin::pin;

    use super::*;

    #[tokio::test]
    async fn waiting_task_stays_stopped_after_its_peer_is_admitted_again() {
        let fences = Fences::default();
        fences.lower(1, &[1, 2]);
        fences.lower(2, &[1, 2]);
        let task = pin!(async {
            fences.raise_except(&[2]);
            assert!(!fences.is_quiet());
            fences.lower(1, &[1, 2]);
            tokio::task::yield_now().await;
        });
        assert_eq!(fences.guard(1, task).await, None);
        for peer in 1..=3 {
            let task = pin!(ready(peer));
            assert_eq!(fences.guard(peer, task).await, Some(peer));
        }
    }
}
