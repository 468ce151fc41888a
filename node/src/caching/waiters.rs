//! The callers that are blocked until a key has an element, in a first-in, first-out queue for each key.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

/// The interval at which a waiter looks at its keys without a wake-up, in case one was lost.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a key is watched for another node. That node renews its interest with every retry.
const REMOTE_INTEREST: Duration = Duration::from_secs(3);
/// How long a stopping node keeps serving after it has handed out its last element.
const STOP_GRACE: Duration = Duration::from_secs(1);
/// How long the other nodes hand out no element when one stops: its grace, and time for clients to notice the stop.
const STOP_PAUSE: Duration = Duration::from_secs(2);

/// The waiters of one node. Its lock may be taken under any other.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    /// The number of keys in the table, so that writes skip the lock while nobody waits.
    keys: AtomicUsize,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    local: BTreeMap<Bytes, Queues>,
    /// The keys for which nodes that do not own them wait, each with the end of that interest.
    remote: BTreeMap<Bytes, Instant>,
    /// When the latest waiter left, possibly with an element.
    left_at: Option<Instant>,
    is_closed: bool,
    paused_until: Option<Instant>,
}

impl Table {
    fn is_in_use(&self) -> bool {
        !self.local.is_empty() || self.left_at.is_some_and(|at| at.elapsed() < STOP_GRACE)
    }
}

#[derive(Debug, Default)]
struct Queues {
    takers: VecDeque<Arc<Notify>>,
    readers: VecDeque<Arc<Notify>>,
}

/// What a waiter does with the element that it waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Interest {
    /// It removes the element, so only the oldest such waiter is woken.
    Take,
    /// It leaves the element, so all such waiters are woken.
    #[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "only XREAD waits like this"))]
    Read,
}

/// A place in the queues of some keys. Dropping it wakes the next waiters.
#[derive(Debug)]
pub(crate) struct Waiter {
    waiters: Arc<Waiters>,
    keys: Vec<Bytes>,
    interest: Interest,
    woken: Arc<Notify>,
}

impl Queues {
    fn of(&mut self, interest: Interest) -> &mut VecDeque<Arc<Notify>> {
        match interest {
            Interest::Take => &mut self.takers,
            Interest::Read => &mut self.readers,
        }
    }
}

impl Waiters {
    /// Adds a waiter. Call this before its first attempt, so that no change is missed.
    pub(crate) fn register(self: &Arc<Self>, mut keys: Vec<Bytes>, interest: Interest) -> Waiter {
        keys.sort_unstable();
        keys.dedup();
        let woken = Arc::new(Notify::new());
        self.change(|table| {
            for key in &keys {
                table.local.entry(key.clone()).or_default().of(interest).push_back(woken.clone());
            }
        });
        Waiter { waiters: self.clone(), keys, interest, woken }
    }

    /// Ends all further attempts, because the node is about to stop. Then gives workers time to record the jobs
    /// that they have just taken: Celery does that in a second request, and loses the job if it fails.
    /// `pause_peers` returns whether other nodes have workers.
    pub(crate) async fn close(&self, pause_peers: impl Future<Output = bool>) {
        let is_in_use = self.change(|table| {
            table.is_closed = true;
            table.is_in_use()
        });
        if pause_peers.await || is_in_use {
            sleep(STOP_GRACE).await;
        }
    }

    /// Delays attempts while another node stops. A worker that loses one of its connections abandons the others,
    /// and with them a job that is on its way. Returns whether this node has workers.
    pub(crate) fn pause(&self, now: Instant) -> bool {
        self.change(|table| {
            table.paused_until = Some(now + STOP_PAUSE);
            table.is_in_use()
        })
    }

    /// Records that another node waits for a key whose changes it does not receive.
    pub(crate) fn watch_for_peer(&self, key: &[u8], now: Instant) {
        self.change(|table| table.remote.insert(Bytes::copy_from_slice(key), now + REMOTE_INTEREST));
    }

    /// Forgets the keys for which other nodes have stopped waiting.
    pub(crate) fn forget_peers(&self, now: Instant) {
        self.change(|table| table.remote.retain(|_, until| *until > now));
    }

    /// Wakes the waiters of a key that has changed. Returns whether another node waits for it.
    #[inline]
    pub(crate) fn wake(&self, key: &[u8]) -> bool {
        self.keys.load(SeqCst) > 0 && self.wake_listed(key)
    }

    #[inline(never)]
    fn wake_listed(&self, key: &[u8]) -> bool {
        self.change(|table| {
            if let Some(queues) = table.local.get(key) {
                queues
                    .takers
                    .front()
                    .into_iter()
                    .chain(&queues.readers)
                    .for_each(|waiter| waiter.notify_one());
            }
            table.remote.remove(key).is_some()
        })
    }

    fn change<R>(&self, change: impl FnOnce(&mut Table) -> R) -> R {
        let mut table = self.table.lock();
        let result = change(&mut table);
        self.keys.store(table.local.len() + table.remote.len(), SeqCst);
        result
    }
}

impl Waiter {
    /// Returns whether the node still hands out elements.
    pub(crate) fn may_attempt(&self) -> bool {
        !self.waiters.table.lock().is_closed
    }

    /// Waits for the end of a [pause](Waiters::pause), if this waiter removes elements.
    #[cfg(feature = "redis")]
    pub(crate) async fn await_resumed(&self) {
        let until = self.waiters.table.lock().paused_until;
        if let Some(until) = until.filter(|until| self.interest == Interest::Take && *until > Instant::now())
        {
            tokio::time::sleep_until(until).await;
        }
    }

    /// Waits until an attempt may succeed, as judged by `may_have_element`. Returns `false` at the deadline.
    /// A change during the previous attempt ends the wait at once.
    pub(crate) async fn wait(
        &self,
        deadline: Option<Instant>,
        may_have_element: impl Fn(&[u8]) -> bool,
    ) -> bool {
        while deadline.is_none_or(|deadline| Instant::now() < deadline) {
            let retry = Instant::now() + RETRY_INTERVAL;
            let _ = timeout_at(deadline.map_or(retry, |deadline| deadline.min(retry)), self.woken.notified())
                .await;
            if self.may_attempt() && self.keys.iter().any(|key| may_have_element(key)) {
                return true;
            }
        }
        false
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.waiters.change(|table| {
            table.left_at = Some(Instant::now());
            for key in &self.keys {
                let Some(queues) = table.local.get_mut(key) else { continue };
                let queue = queues.of(self.interest);
                if let Some(place) = queue.iter().position(|waiter| Arc::ptr_eq(waiter, &self.woken)) {
                    queue.remove(place);
                }
                // The key may have further elements, or this waiter may have used up a wake-up.
                queues.takers.front().into_iter().for_each(|next| next.notify_one());
                if queues.takers.is_empty() && queues.readers.is_empty() {
                    table.local.remove(key);
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn is_woken(waiter: &Waiter) -> bool {
        waiter.woken.notified().now_or_never().is_some()
    }

    #[test]
    fn a_change_wakes_the_oldest_taker_and_all_readers() {
        let waiters = Arc::new(Waiters::default());
        let register = |interest| waiters.register(vec!["k".into(), "k".into()], interest);
        let [first, second] = [Interest::Take; 2].map(register);
        let readers = [Interest::Read; 2].map(register);
        waiters.wake(b"other");
        assert!(!is_woken(&first));
        waiters.wake(b"k");
        assert!(is_woken(&first) && !is_woken(&second) && readers.iter().all(is_woken));
        drop(first);
        assert!(is_woken(&second));
        drop((second, readers));
        assert_eq!(waiters.keys.load(SeqCst), 0);
    }

    #[test]
    fn the_interest_of_a_peer_is_reported_once_and_ends() {
        let (waiters, now) = (Waiters::default(), Instant::now());
        waiters.watch_for_peer(b"k", now);
        assert!(waiters.wake(b"k") && !waiters.wake(b"k"));
        waiters.watch_for_peer(b"k", now);
        waiters.forget_peers(now + REMOTE_INTEREST);
        assert!(!waiters.wake(b"k"));
    }
}
