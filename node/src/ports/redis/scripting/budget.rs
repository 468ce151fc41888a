//! The limits on the work, time, stack and memory of one script.
//!
//! Work is counted in steps. Luau interrupts a script at every call, return and loop iteration and while it
//! matches a pattern, and each interrupt is one step. Functions that are written in Rust charge steps
//! themselves. After a limit has been exceeded, every interrupt fails, so a script cannot catch the error
//! and continue.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mlua::{Function, Lua, VmState};
use tokio::time::Instant;

use crate::base::kill_switch::KillSwitch;
use crate::base::lock_order::Mutex;
use crate::ports::redis::config::ScriptLimits;

/// The lowest memory limit, which leaves room for the globals of the sandbox.
const MEMORY_BYTES_MIN: usize = 4 * 1024 * 1024;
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
    #[error("Script exceeded the limit of {0} steps (lua-step-limit)")]
    Steps(u64),
    #[error("Script exceeded the time limit of {} seconds (lua-time-limit)", .0.as_secs_f64())]
    Time(Duration),
    #[error("Script exceeded the memory limit of {} MiB (lua-memory-limit)", .0 >> 20)]
    Memory(usize),
    #[error("Script caused a stack overflow")]
    Stack,
    #[error("Script searched a long string for a long pattern, which could take too much time")]
    Search,
    #[error("Script killed by user with SCRIPT KILL...")]
    Killed,
}

/// The resources that the running script has used. Only the thread that runs the script accesses them.
pub(super) struct Budget {
    steps: AtomicU64,
    /// The step at which the limits are checked next.
    next_check: AtomicU64,
    notify_host: Mutex<Option<Function>>,
    is_host_notified: AtomicBool,
    memory_bytes_limit: AtomicUsize,
    state: Mutex<State>,
}

struct State {
    limits: ScriptLimits,
    started: Instant,
    stack_start: usize,
    exceeded: Option<Limit>,
    /// Dangles until the script has run for long.
    kill_switch: Weak<KillSwitch>,
}

impl State {
    fn new(limits: ScriptLimits) -> Self {
        Self {
            limits,
            started: Instant::now(),
            stack_start: stack_position(),
            exceeded: None,
            kill_switch: Weak::new(),
        }
    }
}

fn stack_position() -> usize {
    let marker = 0_u8;
    (&raw const marker).addr()
}

impl Budget {
    pub(super) fn new() -> Self {
        let limits = ScriptLimits::default();
        Self {
            steps: AtomicU64::new(0),
            next_check: AtomicU64::new(CHECK_STEPS),
            notify_host: Mutex::default(),
            is_host_notified: AtomicBool::new(false),
            memory_bytes_limit: AtomicUsize::new(limits.memory_bytes),
            state: Mutex::new(State::new(limits)),
        }
    }

    /// Counts the interrupts of `lua`, and calls `notify_host` once for each script that runs for long.
    pub(super) fn enforce(self: Arc<Self>, lua: &Lua, notify_host: Function) {
        *self.notify_host.lock() = Some(notify_host);
        lua.set_interrupt(move |_| self.charge(0).map(|()| VmState::Continue));
    }

    pub(super) fn restart(&self, limits: ScriptLimits) {
        self.memory_bytes_limit.store(limits.memory_bytes.max(MEMORY_BYTES_MIN), Relaxed);
        self.steps.store(0, Relaxed);
        self.next_check.store(CHECK_STEPS, Relaxed);
        self.is_host_notified.store(false, Relaxed);
        *self.state.lock() = State::new(limits);
    }

    /// Ends the running script once the switch is thrown.
    pub(super) fn watch(&self, kill_switch: Weak<KillSwitch>) {
        self.state.lock().kill_switch = kill_switch;
    }

    pub(super) fn memory_bytes_limit(&self) -> usize {
        self.memory_bytes_limit.load(Relaxed)
    }

    /// Ends the script if a buffer outside of Lua's memory would be larger than that memory may be.
    pub(super) fn admit_buffer(&self, bytes: usize) -> mlua::Result<()> {
        let limit = self.memory_bytes_limit();
        if bytes > limit { Err(self.exceed(Limit::Memory(limit))) } else { Ok(()) }
    }

    /// Charges one step, and more for processing `bytes` bytes.
    #[inline]
    pub(super) fn charge(&self, bytes: usize) -> mlua::Result<()> {
        // A load and a store are cheaper than an atomic addition.
        let steps = self.steps.load(Relaxed) + 1 + (bytes / STEP_BYTES) as u64;
        self.steps.store(steps, Relaxed);
        if steps >= self.next_check.load(Relaxed) { self.check() } else { Ok(()) }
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

    /// Checks the limits, and notifies the host once the script has run for long.
    fn check(&self) -> mlua::Result<()> {
        let elapsed = self.check_limits()?;
        let is_long = self.steps.load(Relaxed) >= LONG_STEPS || elapsed >= LONG_TIME;
        if is_long && !self.is_host_notified.swap(true, Relaxed) {
            let notify_host = self.notify_host.lock().clone();
            // The call fails inside a command, or if the script has exhausted the stack. The next step repeats it.
            if notify_host.is_some_and(|notify| notify.call::<()>(()).is_err()) {
                self.is_host_notified.store(false, Relaxed);
                self.next_check.store(0, Relaxed);
            }
        }
        Ok(())
    }

    /// Returns the time that the script has taken, unless it has exceeded a limit.
    fn check_limits(&self) -> mlua::Result<Duration> {
        let steps = self.steps.load(Relaxed);
        let state = self.state.lock();
        let steps_limit = state.limits.steps.get();
        let time_limit = state.limits.time;
        let elapsed = state.started.elapsed();
        let limit = match state.exceeded {
            Some(limit) => limit,
            None if state.kill_switch.upgrade().is_some_and(|switch| switch.is_killed()) => Limit::Killed,
            None if steps > steps_limit => Limit::Steps(steps_limit),
            None if state.stack_start.abs_diff(stack_position()) > STACK_BYTES_LIMIT => Limit::Stack,
            // A backstop for steps that are slow, such as copying long strings. Simulated time never reaches it.
            None if !time_limit.is_zero() && elapsed > time_limit => Limit::Time(time_limit),
            None => {
                self.next_check.store(steps + CHECK_STEPS, Relaxed);
                return Ok(elapsed);
            }
        };
        drop(state);
        Err(self.exceed(limit))
    }
}
