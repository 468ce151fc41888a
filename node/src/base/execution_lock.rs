//! The lock under which commands are executed: shared by all connections, or held by one exclusively.
//!
//! A batch of requests takes the lock once, in shared mode. `EXEC` and commands that change several keys
//! atomically take it exclusively, so that no other connection's command runs meanwhile. Replication does
//! not take this lock, and the embedding API takes it only to change lists.

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::base::worker;

/// The lock of one node.
#[derive(Debug, Default)]
pub(crate) struct ExecutionLock(RwLock<()>);

/// A guard that holds the lock in shared mode for one connection.
#[derive(Debug)]
pub(crate) struct ExecutionGuard<'a> {
    lock: &'a ExecutionLock,
    /// The read guard. It is `None` only while the lock is held exclusively.
    shared: Option<RwLockReadGuard<'a, ()>>,
}

impl ExecutionLock {
    pub(crate) fn shared(&self) -> ExecutionGuard<'_> {
        ExecutionGuard { lock: self, shared: Some(worker::read(&self.0)) }
    }
}

impl ExecutionGuard<'_> {
    /// Calls `run` with the lock held exclusively, after other connections have stopped executing commands.
    pub(crate) fn exclusive<R>(&mut self, run: impl FnOnce() -> R) -> R {
        self.shared = None;
        let exclusive = worker::write(&self.lock.0);
        let result = run();
        self.shared = Some(RwLockWriteGuard::downgrade(exclusive));
        result
    }
}
