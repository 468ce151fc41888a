//! Lets a simulator suspend all tasks of one node, although all nodes share a runtime. Real nodes have no scheduler,
//! and their tasks are spawned unchanged.

use crate::handler::BoxFuture;
use std::cell::RefCell;
use std::fmt::Debug;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// Decides when the tasks of a process may run.
pub trait Scheduler: Debug + Send + Sync {
    /// Called before each poll of a task. After `Pending`, the scheduler must wake the task when it may run.
    fn poll_turn(&self, context: &mut Context<'_>) -> Poll<()>;
}

/// The tasks of one node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Process(Option<Arc<dyn Scheduler>>);

thread_local! {
    static CURRENT: RefCell<Process> = const { RefCell::new(Process(None)) };
}

impl Process {
    /// Creates a process whose tasks run only when `scheduler` allows it.
    pub fn new(scheduler: Arc<dyn Scheduler>) -> Self {
        Self(Some(scheduler))
    }

    /// Returns the process of the task that is running.
    pub fn current() -> Self {
        CURRENT.with_borrow(Self::clone)
    }

    /// Makes `task` a task of this process.
    pub fn adopt<'a, T: 'a>(&self, mut task: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
        if self.0.is_none() {
            return task;
        }
        let process = self.clone();
        Box::pin(poll_fn(move |context| process.poll(context, |context| task.as_mut().poll(context))))
    }

    /// Calls `poll` as the current process, unless the process is suspended.
    pub fn poll<T>(
        &self,
        context: &mut Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        if let Some(scheduler) = &self.0 {
            ready!(scheduler.poll_turn(context));
        }
        let before = CURRENT.replace(self.clone());
        let polled = poll(context);
        CURRENT.set(before);
        polled
    }
}

impl Default for Process {
    /// Returns the [current](Self::current) process.
    fn default() -> Self {
        Self::current()
    }
}
