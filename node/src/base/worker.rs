//! Runs blocking work on tokio worker threads while the thread's other tasks move to another thread.
//!
//! This applies only in tasks that this crate spawned. An embedding service's own tasks may run where
//! `block_in_place` is not allowed, such as in a `LocalSet`.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::{
    Mutex, MutexGuard, ReentrantMutex, ReentrantMutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard,
};
use tokio::runtime::{Handle, RuntimeFlavor};

/// How long to wait for a lock before moving the thread's other tasks to another thread.
const SHORT_WAIT: Duration = Duration::from_micros(100);
/// The longer wait at a [`Contention`]. It outlasts an ordinary batch of commands.
const BATCH_WAIT: Duration = Duration::from_millis(2);
/// A thread that has yielded its CPU keeps it for this many times as long as it was gone.
const WORK_PER_YIELD: u32 = 8;
/// The longest such time, because the process may have been paused during a yield.
const YIELD_INTERVAL_MAX: Duration = Duration::from_secs(1);

thread_local! {
    /// Whether the task that runs on this thread may call `block_in_place`.
    static MAY_BE_LEFT: Cell<bool> = const { Cell::new(false) };
    static YIELD_PACE: YieldPace = const { YieldPace { next: Cell::new(None) } };
}

/// The waiters of a lock that most tasks need. A thread that takes over a waiter's tasks soon waits too, so moving
/// them behind short holders would leave each connection with a thread of its own.
#[derive(Debug, Default)]
pub(crate) struct Contention {
    /// Whether a wait has timed out, and none has ended since.
    is_stalled: AtomicBool,
}

impl Contention {
    /// Waits with `try_for`, and then with `hand_over`, which may move the thread's tasks. Behind a long holder, only
    /// the first waiters do both. Otherwise their waits would add up for the tasks that need no lock.
    #[cold]
    pub(crate) fn wait<G>(
        &self,
        try_for: impl FnOnce(Duration) -> Option<G>,
        hand_over: impl FnOnce() -> G,
    ) -> G {
        let soon = if self.is_stalled.load(Relaxed) { None } else { try_for(BATCH_WAIT) };
        let guard = soon.unwrap_or_else(|| {
            self.is_stalled.store(true, Relaxed);
            hand_over()
        });
        self.is_stalled.store(false, Relaxed);
        guard
    }
}

/// Limits the time that a thread loses by yielding its CPU. A thread that waits for a lock returns the CPU within
/// microseconds, but a busy process keeps it for a whole time slice.
struct YieldPace {
    next: Cell<Option<Instant>>,
}

impl YieldPace {
    /// Calls `yield_cpu` if a yield is due. It returns the time at which the thread runs again.
    fn offer(&self, now: Instant, yield_cpu: impl FnOnce() -> Instant) {
        if self.next.get().is_none_or(|next| now >= next) {
            let resumed = yield_cpu();
            let interval = (resumed - now) * WORK_PER_YIELD;
            self.next.set(Some(resumed + interval.min(YIELD_INTERVAL_MAX)));
        }
    }
}

/// A guard that restores the previous value of `MAY_BE_LEFT` when it is dropped.
struct Marked {
    before: bool,
}

impl Drop for Marked {
    fn drop(&mut self) {
        MAY_BE_LEFT.set(self.before);
    }
}

/// Wraps a task for `tokio::spawn` so that [`occupy`] takes effect inside it.
pub(crate) fn spawned<T>(task: impl Future<Output = T>) -> impl Future<Output = T> {
    let mut task = Box::pin(task);
    poll_fn(move |context| {
        let _marked = Marked { before: MAY_BE_LEFT.replace(true) };
        task.as_mut().poll(context)
    })
}

/// Runs work that blocks for milliseconds, through `block_in_place` where that is allowed.
pub(crate) fn occupy<R>(work: impl FnOnce() -> R) -> R {
    if may_block() { tokio::task::block_in_place(work) } else { work() }
}

fn may_block() -> bool {
    MAY_BE_LEFT.get()
        && Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Blocks the thread until `future` completes, for code that cannot yield. Returns the future instead if no
/// other thread would drive the runtime meanwhile.
pub(crate) fn block_on<F: Future>(future: F) -> Result<F::Output, F> {
    if may_block() { Ok(occupy(|| Handle::current().block_on(future))) } else { Err(future) }
}

/// Moves the thread's other tasks to another thread for the rest of this task's turn, for work that turns out
/// to be long after it has begun.
#[cfg(feature = "scripts")]
#[expect(clippy::disallowed_methods, reason = "only the thread pauses, and no decision depends on it")]
pub(crate) fn hand_off() {
    // `block_in_place` takes the tasks back when it ends, unless another thread has started on them by then.
    occupy(|| std::thread::sleep(Duration::from_millis(1)));
}

/// Yields to other threads and tasks between two steps of long work.
#[expect(clippy::disallowed_methods, reason = "the real time decides only when the thread pauses")]
pub(crate) async fn yield_between_steps() {
    // A thread that waits for a lock which this task keeps retaking yields its CPU a few times before it
    // sleeps. If this thread kept that CPU, the waiter would wait for a whole time slice instead of just for
    // the lock.
    let yield_cpu = || {
        std::thread::yield_now();
        Instant::now()
    };
    YIELD_PACE.with(|pace| pace.offer(Instant::now(), yield_cpu));
    tokio::task::yield_now().await;
}

/// Locks a mutex that may be held for a long time, without stalling the thread's other tasks.
#[inline]
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    match mutex.try_lock() {
        Some(locked) => locked,
        None => lock_contended(mutex),
    }
}

#[cold]
fn lock_contended<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.try_lock_for(SHORT_WAIT).unwrap_or_else(|| occupy(|| mutex.lock()))
}

/// Like `lock`, for a reentrant mutex.
pub(crate) fn lock_reentrant<T>(mutex: &ReentrantMutex<T>) -> ReentrantMutexGuard<'_, T> {
    mutex.try_lock_for(SHORT_WAIT).unwrap_or_else(|| occupy(|| mutex.lock()))
}

/// Like `lock`, for the read side of a read-write lock.
#[inline]
pub(crate) fn read<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    let soon = || lock.try_read_for(SHORT_WAIT);
    lock.try_read().or_else(soon).unwrap_or_else(|| occupy(|| lock.read()))
}

/// Like `lock`, for the write side of a read-write lock.
pub(crate) fn write<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    let soon = || lock.try_write_for(SHORT_WAIT);
    lock.try_write().or_else(soon).unwrap_or_else(|| occupy(|| lock.write()))
}

/// Like `write`, but gives up after about `patience`.
pub(crate) fn try_write<T>(lock: &RwLock<T>, patience: Duration) -> Option<RwLockWriteGuard<'_, T>> {
    let soon = || lock.try_write_for(SHORT_WAIT);
    lock.try_write().or_else(soon).or_else(|| occupy(|| lock.try_write_for(patience)))
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use super::*;

    /// Returns the number of yields in 10,000 steps of 50 microseconds, if each yield takes `gone`.
    fn yields_taking(gone: Duration) -> u32 {
        let pace = YieldPace { next: Cell::new(None) };
        let mut now = tokio::time::Instant::now().into_std();
        let mut yields = 0;
        for _ in 0..10_000 {
            now += Duration::from_micros(50);
            pace.offer(now, || {
                yields += 1;
                now += gone;
                now
            });
        }
        yields
    }

    #[test]
    fn every_step_yields_unless_a_busy_process_takes_the_cpu() {
        assert_eq!(yields_taking(Duration::from_micros(5)), 10_000);
        assert_eq!(yields_taking(Duration::from_millis(3)), 21);
    }

    #[test]
    fn tasks_move_only_behind_a_long_holder_and_then_at_once() {
        let contention = Contention::default();
        let short_wait = || contention.wait(|_| Some("stayed"), || "moved");
        assert_eq!(short_wait(), "stayed");
        assert_eq!(contention.wait(|_| None, short_wait), "moved");
        assert_eq!(short_wait(), "stayed");
    }

    /// With one worker thread, the second task can unblock the first only if it moves to another thread.
    #[test]
    fn other_tasks_run_while_one_waits_for_a_lock() {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().expect("a runtime");
        let mutex = Arc::new(Mutex::new(0));
        let (locked, is_locked) = mpsc::channel();
        let (done, is_done) = mpsc::channel();
        let held = Arc::clone(&mutex);
        let holder = std::thread::spawn(move || {
            let mut held = held.lock();
            locked.send(()).expect("it is waited for");
            is_done.recv_timeout(Duration::from_secs(20)).expect("another task went on");
            *held += 1;
        });
        is_locked.recv().expect("it locks");
        let waits = Arc::clone(&mutex);
        let waiting = runtime.spawn(spawned(async move { *lock(&waits) }));
        runtime.spawn(async move { done.send(()).expect("it is waited for") });
        assert_eq!(runtime.block_on(waiting).expect("it ends"), 1);
        holder.join().expect("it ends");
    }

    /// `block_in_place` would panic in a `LocalSet` or on a current-thread runtime.
    #[test]
    fn occupy_runs_inline_where_blocking_is_not_allowed() {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().expect("a runtime");
        let local = tokio::task::LocalSet::new();
        assert_eq!(local.block_on(&runtime, async { occupy(|| 1) }), 1);
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        assert_eq!(runtime.block_on(spawned(async { occupy(|| 1) })), 1);
    }
}
