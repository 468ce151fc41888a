//! The limits on the work, time, stack and memory of one script.
//!
//! Work is counted in steps. Luau interrupts a script at every call, return and loop iteration and while it
//! matches a pattern, and each interrupt is one step. Functions that are written in Rust charge steps
//! themselves. After a limit has been exceeded, every interrupt fails, so a script cannot catch the error
//! and continue.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use mlua::{Function, Lua, VmState};
use parking_lot::Mutex;
use tokio::time::Instant;

pub(super) const MEMORY_BYTES_LIMIT: usize = 64 * 1024 * 1024;
const STEPS_LIMIT: u64 = 50_000_000;
/// A backstop for steps that are slow, such as copying long strings. Simulated time never reaches it.
const TIME_LIMIT: Duration = Duration::from_secs(5);
/// The maximum product of the lengths of a text and a pattern.
const SEARCH_WORK_LIMIT: u64 = 1 << 32;
/// The native stack that a script may use. Optimized builds reach Luau's own limit on nested calls first,
/// but in other builds that limit allows more than the stack of a thread.
const STACK_BYTES_LIMIT: usize = 768 * 1024;
/// The host is notified when a script has taken this many steps or [`LONG_TIME`].
const LONG_STEPS: u64 = 20_000;
const LONG_TIME: Duration = Duration::from_millis(100);
/// The number of steps between two readings of the clock.
const CHECK_STEPS: u64 = 32;
/// The number of bytes that a function may process for one step.
const STEP_BYTES: usize = 64;

/// A limit that ends a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Limit {
    #[error("Script exceeded the limit of {STEPS_LIMIT} steps")]
    Steps,
    #[error("Script exceeded the time limit of {} seconds", TIME_LIMIT.as_secs())]
    Time,
    #[error("Script exceeded the memory limit of {} MiB", MEMORY_BYTES_LIMIT >> 20)]
    Memory,
    #[error("Script caused a stack overflow")]
    Stack,
    #[error("Script searched a long string for a long pattern, which could take too much time")]
    Search,
}

/// The resources that the running script has used. Only the thread that runs the script accesses them.
pub(super) struct Budget {
    steps: AtomicU64,
    /// The step at which the limits are checked next.
    next_check: AtomicU64,
    is_host_notified: AtomicBool,
    state: Mutex<State>,
}

struct State {
    started: Instant,
    stack_start: usize,
    exceeded: Option<Limit>,
}

impl State {
    fn new() -> Self {
        Self { started: Instant::now(), stack_start: stack_position(), exceeded: None }
    }
}

fn stack_position() -> usize {
    let marker = 0_u8;
    (&raw const marker).addr()
}

impl Budget {
    pub(super) fn new() -> Self {
        Self {
            steps: AtomicU64::new(0),
            next_check: AtomicU64::new(CHECK_STEPS),
            is_host_notified: AtomicBool::new(false),
            state: Mutex::new(State::new()),
        }
    }

    /// Counts the interrupts of `lua`, and calls `notify_host` once for each script that runs for long.
    pub(super) fn enforce(self: Arc<Self>, lua: &Lua, notify_host: Function) {
        lua.set_interrupt(move |_| {
            if self.add(1) {
                self.check()?;
                // The call fails if the script has exhausted the stack. It is then repeated later.
                if !self.is_host_notified.load(Relaxed) && self.is_long() {
                    self.is_host_notified.store(notify_host.call::<()>(()).is_ok(), Relaxed);
                }
            }
            Ok(VmState::Continue)
        });
    }

    pub(super) fn restart(&self) {
        self.steps.store(0, Relaxed);
        self.next_check.store(CHECK_STEPS, Relaxed);
        self.is_host_notified.store(false, Relaxed);
        *self.state.lock() = State::new();
    }

    /// Charges one step, and more for processing `bytes` bytes.
    pub(super) fn charge(&self, bytes: usize) -> mlua::Result<()> {
        if self.add(1 + (bytes / STEP_BYTES) as u64) {
            self.check()?;
        }
        Ok(())
    }

    /// Checks the limits before a search that can compare `work` bytes without an interrupt.
    pub(super) fn admit_search(&self, work: u64) -> mlua::Result<()> {
        if work > SEARCH_WORK_LIMIT { Err(self.exceed(Limit::Search)) } else { self.check() }
    }

    /// Ends the script, and returns the error to raise.
    pub(super) fn exceed(&self, limit: Limit) -> mlua::Error {
        self.next_check.store(0, Relaxed);
        mlua::Error::runtime(self.state.lock().exceeded.get_or_insert(limit))
    }

    pub(super) fn exceeded(&self) -> Option<Limit> {
        self.state.lock().exceeded
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.state.lock().started.elapsed()
    }

    /// Counts steps, and returns whether the limits must be checked.
    fn add(&self, steps: u64) -> bool {
        // A load and a store are cheaper than an atomic addition.
        let steps = self.steps.load(Relaxed) + steps;
        self.steps.store(steps, Relaxed);
        steps >= self.next_check.load(Relaxed)
    }

    fn check(&self) -> mlua::Result<()> {
        let steps = self.steps.load(Relaxed);
        let state = self.state.lock();
        let limit = match state.exceeded {
            Some(limit) => limit,
            None if steps > STEPS_LIMIT => Limit::Steps,
            None if state.stack_start.abs_diff(stack_position()) > STACK_BYTES_LIMIT => Limit::Stack,
            None if state.started.elapsed() > TIME_LIMIT => Limit::Time,
            None => {
                self.next_check.store(steps + CHECK_STEPS, Relaxed);
                return Ok(());
            }
        };
        drop(state);
        Err(self.exceed(limit))
    }

    fn is_long(&self) -> bool {
        self.steps.load(Relaxed) >= LONG_STEPS || self.elapsed() >= LONG_TIME
    }
}
