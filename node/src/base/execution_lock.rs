//! The lock under which commands are executed: shared by all connections, or held by one exclusively.
//!
//! A batch of requests takes the lock once, in shared mode. `EXEC` and commands that change several keys
//! atomically take it exclusively, so that no other connection's command runs meanwhile. Replication
//! takes this lock only to merge units, and the embedding API for the synchronous step of each call.
//!
//! A thread buffers the records of its writes while it holds the lock, and appends them to the peers' logs before it
//! releases it. The writes made under the exclusive lock are one unit.
//!
//! A write of one key that must stay in order with its receipt or its events shares the lock, and also
//! [locks its slot](super::slot_locks).
//!
//! A write that is reported to `MONITOR`, or made while `keymiss` events are on, takes the exclusive lock. So does a
//! routed write whose key another thread has written but not logged.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::counters::Counter;
use crate::base::lock_order::{ReadGuard, RwLock, WriteGuard, rank};
use crate::base::reserved_keys::ReservedKeys;
use crate::base::slot_locks::LockedSlots;
use crate::base::worker::{self, Contention};

/// How long a pause waits for the running commands.
const PATIENCE: Duration = Duration::from_millis(20);
/// How long an application's task blocks its thread for the lock, and then how long it lets other tasks run.
const TASK_PATIENCE: Duration = Duration::from_millis(1);
/// The time after which a series of exclusive commands lets other connections run.
const SERIES_TIME_LIMIT: Duration = Duration::from_micros(250);

/// How long a thread keeps the records of its writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Buffering {
    /// Each is appended at once.
    #[default]
    Off,
    /// They are appended when there are many.
    Batch,
    /// They are appended together, and each peer applies them together.
    Unit,
}

/// The buffers in which threads collect the records of a node's writes.
pub(crate) trait WriteBuffers: Send + Sync {
    /// Appends this thread's records, and sets the buffering of later ones. Returns the previous setting.
    fn set_buffering(&self, buffering: Buffering) -> Buffering;

    /// Keeps other threads from writing these keys, whose earlier writes are then all in the logs. Returns `None` if
    /// the caller needs the exclusive lock instead.
    fn lock_keys(&self, keys: &[&[u8]]) -> Option<LockedSlots<'_>>;
}

/// The lock of one node.
pub(crate) struct ExecutionLock {
    lock: RwLock<(), rank::Execution>,
    contention: Contention,
    /// Shared by the merges of peers' units, which may run without `lock`.
    merges: RwLock<(), rank::Merges>,
    buffers: Arc<dyn WriteBuffers>,
    exclusive_ns: Counter,
    /// Whether slots can be locked. It is set under the exclusive lock, because a batch that began before the node
    /// took part in routing may have unlogged writes that nothing counts.
    may_lock_slots: AtomicBool,
    pub(crate) reserved_keys: ReservedKeys,
}

/// Adds the time until it is dropped to a counter.
struct Stopwatch<'a> {
    started: Instant,
    total_ns: &'a Counter,
}

impl Drop for Stopwatch<'_> {
    fn drop(&mut self) {
        self.total_ns.add(u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(0));
    }
}

/// The means by which a unit keeps other writers away.
enum Isolation<'a> {
    Node {
        _held: (Stopwatch<'a>, WriteGuard<'a, ()>),
    },
    Slots {
        _held: LockedSlots<'a>,
    },
    /// The exclusive lock, which is kept between two units.
    Series(Stopwatch<'a>, WriteGuard<'a, ()>),
}

/// A guard that holds the lock for one connection.
pub(crate) struct ExecutionGuard<'a> {
    lock: &'a ExecutionLock,
    /// The lock that keeps other writers away across consecutive exclusive commands, or for a whole unit. Slots must
    /// be unlocked before `shared` is dropped.
    isolation: Option<Isolation<'a>>,
    /// The read guard. It is `None` while the lock is held exclusively or released.
    shared: Option<ReadGuard<'a, ()>>,
    /// The thread's buffering before it took the lock.
    before: Buffering,
}

impl ExecutionLock {
    pub(crate) fn new(buffers: Arc<dyn WriteBuffers>) -> Self {
        Self {
            lock: RwLock::default(),
            contention: Contention::default(),
            merges: RwLock::default(),
            buffers,
            exclusive_ns: Counter::default(),
            may_lock_slots: AtomicBool::new(false),
            reserved_keys: ReservedKeys::default(),
        }
    }

    /// Returns the total time for which the lock has been held exclusively.
    pub(crate) fn exclusive_time(&self) -> Duration {
        Duration::from_nanos(self.exclusive_ns.get())
    }

    fn timed<'a>(&'a self, guard: WriteGuard<'a, ()>) -> (Stopwatch<'a>, WriteGuard<'a, ()>) {
        (Stopwatch { started: Instant::now(), total_ns: &self.exclusive_ns }, guard)
    }

    #[inline]
    fn read(&self) -> ReadGuard<'_, ()> {
        self.lock.acquire(|lock| {
            let wait = || self.contention.wait(|time| lock.try_read_for(time), || worker::read(lock));
            lock.try_read().unwrap_or_else(wait)
        })
    }

    fn write(&self) -> WriteGuard<'_, ()> {
        self.lock.acquire(|lock| {
            let wait = || self.contention.wait(|time| lock.try_write_for(time), || worker::write(lock));
            lock.try_write().unwrap_or_else(wait)
        })
    }

    fn try_pause(&self) -> Option<WriteGuard<'_, ()>> {
        self.lock.try_acquire(|lock| worker::try_write(lock, PATIENCE))
    }

    pub(crate) fn shared(&self) -> ExecutionGuard<'_> {
        let shared = Some(self.read());
        let before = self.buffers.set_buffering(Buffering::Batch);
        ExecutionGuard { lock: self, shared, isolation: None, before }
    }

    /// Like `shared`, for an application's tasks. If they blocked all threads of the runtime, a script that holds
    /// the lock could neither fetch a key nor be killed.
    pub(crate) async fn await_shared(&self) -> ExecutionGuard<'_> {
        let mut patience = TASK_PATIENCE;
        loop {
            if let Some(shared) =
                self.lock.try_acquire(|lock| lock.try_read_for(std::mem::take(&mut patience)))
            {
                let before = self.buffers.set_buffering(Buffering::Batch);
                return ExecutionGuard { lock: self, shared: Some(shared), isolation: None, before };
            }
            if tokio::runtime::Handle::try_current().is_err() {
                return self.shared();
            }
            Box::pin(tokio::time::sleep(TASK_PATIENCE)).await;
        }
    }

    /// Takes the lock exclusively, for a batch whose writes must be one unit.
    pub(crate) fn exclusive(&self) -> ExecutionGuard<'_> {
        let isolation = Some(Isolation::Node { _held: self.timed(self.write()) });
        let before = self.buffers.set_buffering(Buffering::Unit);
        ExecutionGuard { lock: self, shared: None, isolation, before }
    }

    /// Like `exclusive`, for commands that each use only one of `keys`. Usually only the writers of their slots wait.
    pub(crate) fn for_keys(&self, keys: &[&[u8]]) -> ExecutionGuard<'_> {
        if self.may_lock_slots.load(SeqCst) {
            let shared = Some(self.read());
            if let Some(slots) = self.buffers.lock_keys(keys) {
                let isolation = Some(Isolation::Slots { _held: slots });
                let before = self.buffers.set_buffering(Buffering::Unit);
                return ExecutionGuard { lock: self, shared, isolation, before };
            }
        }
        let guard = self.exclusive();
        self.may_lock_slots.store(self.buffers.lock_keys(&[]).is_some(), SeqCst);
        guard
    }

    /// Returns a guard for the merge of a peer's unit. It keeps commands from running, unless a long command or script
    /// has the lock, which may itself wait for replication.
    pub(crate) fn pause_commands(&self) -> impl Sized {
        let commands = self.try_pause().map(|guard| self.timed(guard));
        (self.merges.acquire(worker::read), commands)
    }

    /// Calls `run` while no unit is being executed or merged. Returns `None` if a long one is under way.
    pub(crate) fn between_units<R>(&self, run: impl FnOnce() -> R) -> Option<R> {
        let _commands = self.timed(self.try_pause()?);
        let _merges = self.merges.try_write()?;
        Some(run())
    }
}

impl ExecutionGuard<'_> {
    /// Returns whether this guard has locked slots. It then cannot become exclusive.
    pub(crate) fn has_slots(&self) -> bool {
        matches!(self.isolation, Some(Isolation::Slots { .. }))
    }

    /// Releases a shared lock during slow work on snapshots. A command that waited to take the lock exclusively would
    /// hold up all others meanwhile.
    pub(crate) fn unlocked<R>(&mut self, run: impl FnOnce() -> R) -> R {
        self.end_series();
        if self.isolation.is_some() {
            return run();
        }
        let lock = self.lock;
        lock.buffers.set_buffering(Buffering::Off);
        self.shared = None;
        let result = run();
        self.shared = Some(lock.read());
        lock.buffers.set_buffering(Buffering::Batch);
        result
    }

    /// Like `unlocked`, but also releases a lock that was taken exclusively for a unit, which must have no writes yet.
    pub(crate) fn interrupted<R>(&mut self, run: impl FnOnce() -> R) -> R {
        if !matches!(self.isolation, Some(Isolation::Node { .. })) {
            return self.unlocked(run);
        }
        let lock = self.lock;
        lock.buffers.set_buffering(Buffering::Off);
        self.isolation = None;
        let result = run();
        self.isolation = Some(Isolation::Node { _held: lock.timed(lock.write()) });
        lock.buffers.set_buffering(Buffering::Unit);
        result
    }

    /// Calls `run` with the lock held exclusively, after other connections have stopped executing commands.
    /// A guard that was taken for a unit keeps the isolation that it has.
    pub(crate) fn exclusive<R>(&mut self, run: impl FnOnce() -> R) -> R {
        let result = self.exclusive_in_series(run);
        self.end_series();
        result
    }

    /// Like `exclusive`, but keeps a lock that it had to wait for, because passing it between threads costs more than
    /// a command. The caller must [end the series](Self::end_series) before work that can share the lock.
    pub(crate) fn exclusive_in_series<R>(&mut self, run: impl FnOnce() -> R) -> R {
        if self.isolation.is_some() && !self.is_in_series() {
            return run();
        }
        let lock = self.lock;
        lock.buffers.set_buffering(Buffering::Unit);
        let is_contended = self.is_in_series() || self.begin_series();
        let result = run();
        lock.buffers.set_buffering(Buffering::Batch);
        if is_contended {
            self.limit_series();
        } else {
            self.end_series();
        }
        result
    }

    /// Exchanges the shared lock for the exclusive one. Returns whether another thread had the lock.
    fn begin_series(&mut self) -> bool {
        let lock = self.lock;
        self.shared = None;
        let at_once = lock.lock.try_write();
        let is_contended = at_once.is_none();
        let (stopwatch, exclusive) = lock.timed(at_once.unwrap_or_else(|| lock.write()));
        self.isolation = Some(Isolation::Series(stopwatch, exclusive));
        is_contended
    }

    #[inline]
    pub(crate) fn is_in_series(&self) -> bool {
        matches!(self.isolation, Some(Isolation::Series(..)))
    }

    /// Ends a series whose time is up.
    #[inline(never)]
    pub(crate) fn limit_series(&mut self) {
        if let Some(Isolation::Series(stopwatch, _)) = &self.isolation
            && stopwatch.started.elapsed() >= SERIES_TIME_LIMIT
        {
            self.end_series();
        }
    }

    /// Shares the lock again, if it was kept for a series.
    #[inline(never)]
    pub(crate) fn end_series(&mut self) {
        if self.is_in_series()
            && let Some(Isolation::Series(stopwatch, exclusive)) = self.isolation.take()
        {
            drop(stopwatch);
            self.shared = Some(exclusive.downgrade());
        }
    }
}

impl Drop for ExecutionGuard<'_> {
    fn drop(&mut self) {
        self.lock.buffers.set_buffering(self.before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct NoBuffers;

    impl WriteBuffers for NoBuffers {
        fn set_buffering(&self, _: Buffering) -> Buffering {
            Buffering::Off
        }

        fn lock_keys(&self, _: &[&[u8]]) -> Option<LockedSlots<'_>> {
            None
        }
    }

    /// Returns a guard whose exclusive command has had to wait for another thread.
    fn contended(lock: &ExecutionLock) -> ExecutionGuard<'_> {
        let mut guard = lock.shared();
        let both_share = std::sync::Barrier::new(2);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let _batch = lock.shared();
                both_share.wait();
                // A waiting writer keeps further readers out.
                while lock.lock.try_read().is_some() {
                    std::thread::yield_now();
                }
            });
            both_share.wait();
            guard.exclusive_in_series(|| ());
        });
        guard
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_contended_lock_is_kept_and_only_for_a_while() {
        let lock = ExecutionLock::new(Arc::new(NoBuffers));
        let is_shared = || lock.lock.try_read().is_some();
        let mut guard = contended(&lock);
        guard.exclusive_in_series(|| ());
        assert!(!is_shared());

        tokio::time::advance(2 * SERIES_TIME_LIMIT).await;
        for _ in 0..2 {
            guard.exclusive_in_series(|| assert!(!is_shared()));
            assert!(is_shared());
        }
        drop(guard);

        let mut guard = contended(&lock);
        guard.exclusive(|| ());
        assert!(is_shared());
    }

    #[test]
    fn merge_that_could_not_pause_commands_counts_as_a_running_unit() {
        let lock = ExecutionLock::new(Arc::new(NoBuffers));
        let command = lock.shared();
        assert_eq!(lock.between_units(|| ()), None);
        let merge = lock.pause_commands();
        drop(command);
        assert_eq!(lock.between_units(|| ()), None);
        drop(merge);
        assert_eq!(lock.between_units(|| ()), Some(()));
    }
}
