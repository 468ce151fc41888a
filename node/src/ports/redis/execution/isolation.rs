//! Chooses how a command is isolated from other connections: by the execution lock, or by snapshots of its keys.

use std::sync::Arc;

use super::executor::Executor;
use super::notifying_write::{begin_notifying_write, lock_for_events};
use crate::base::execution_lock::ExecutionGuard;
use crate::base::worker;
use crate::ports::redis::command::{Command, Control, flag};
use crate::ports::redis::protocol::{Args, CommandResult, Reply};

/// The number of arguments above which a request may take a millisecond or more.
const MANY_ARGUMENTS: usize = 1_000;
/// The number of elements above which reading a collection may take a millisecond or more.
const MANY_ELEMENTS: usize = 5_000;
/// The size of a request above which decoding its payload may take several milliseconds.
const LARGE_PAYLOAD_BYTES: usize = 32 * 1024;

#[inline(never)]
fn uses_several_keys(command: &Command, args: Args<'_>) -> bool {
    command.key_args(args).nth(1).is_some() || (command.pattern_option)(args).is_some()
}

fn has_large_payload(command: &Command, args: Args<'_>) -> bool {
    command.has(flag::DECODES_VALUE) && args.bytes() > LARGE_PAYLOAD_BYTES
}

#[inline(never)]
fn needs_isolation(command: &Command, args: Args<'_>) -> bool {
    uses_several_keys(command, args) || has_large_payload(command, args)
}

/// Returns the key of a request that uses exactly one, in one step.
pub(super) fn sole_key<'a>(command: &Command, args: Args<'a>) -> Option<&'a [u8]> {
    command.key_args(args).next().filter(|_| !command.exclusive && !needs_isolation(command, args))
}

impl Executor {
    #[inline]
    pub(super) fn dispatch(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
        guard: &mut ExecutionGuard<'_>,
    ) -> CommandResult {
        self.session.last_command = command.name;
        if !command.never_queued && self.queue(command, args)? {
            reply.simple("QUEUED");
            guard.limit_series();
            return Ok(());
        }
        // Monitors and subscribers see the true order only if a write and its report are one step.
        let notifies = self.session.engine.notifies();
        let is_monitored_write =
            command.has(flag::WRITE) && (notifies || self.session.server.monitors.has_any());
        let may_need_isolation =
            command.keys.last != 1 || command.has(flag::MOVABLE_KEYS | flag::DECODES_VALUE);
        if command.exclusive || is_monitored_write || may_need_isolation && needs_isolation(command, args) {
            if command.exclusive {
                self.check_atomic(command, args)?;
            }
            return self.run_isolated(command, args, reply, guard);
        }
        if guard.is_in_series() && !command.is(Control::Multi) {
            guard.end_series();
        }
        let may_read_long = !command.has(flag::FAST) && command.reads_keys();
        if may_read_long && !self.is_tracked() && self.takes_long(command, args) {
            command.key_args(args).for_each(|key| self.session.engine.take_snapshot(key));
            return self.read_snapshots(command, args, reply, guard);
        }
        if notifies {
            self.run_and_notify(command, args, reply)
        } else {
            self.run_silently(command, args, reply)
        }
    }

    /// Returns whether monitors or subscribers see reads, which must then wait for writes to be reported.
    pub(super) fn reports_reads(&self) -> bool {
        let engine = &self.session.engine;
        self.session.server.monitors.has_any() || engine.notifies() && engine.pubsub().events().has('m')
    }

    /// Runs a command under the lock of its slot if only its events need isolation, and otherwise exclusively.
    fn run_locked(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
        guard: &mut ExecutionGuard<'_>,
    ) -> CommandResult {
        if self.session.engine.notifies()
            && let Some(key) = sole_key(command, args)
            && !self.reports_reads()
        {
            let server = Arc::clone(&self.session.server);
            if let Some(_slot) = lock_for_events(&server.engine, key) {
                guard.end_series();
                return self.run_in_slot(command, args, reply);
            }
        }
        guard.exclusive_in_series(|| self.run(command, args, reply))
    }

    /// Runs a write whose slot is locked. Unlike `run`, it must not pause expiry, or a write could renew a key that a
    /// reader has found expired.
    fn run_in_slot(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let Some(key) = command.key_args(args).next().filter(|_| self.session.engine.notifies()) else {
            return self.run_silently(command, args, reply);
        };
        let server = Arc::clone(&self.session.server);
        // The batch's time may be earlier than an expiry that another thread has applied since.
        self.session.engine.freeze_time();
        let _write = begin_notifying_write(&server.engine, key, self.session.engine.now_ms());
        let result = self.run_and_notify(command, args, reply);
        self.session.engine.unfreeze_time();
        result
    }

    /// Returns whether the connection's reads are tracked. They must not use snapshots that were taken before `run`,
    /// where tracking begins, or the client would miss a change in between.
    fn is_tracked(&self) -> bool {
        self.session.tracking.is_some() || self.session.key_log.is_some()
    }

    /// Runs a command so that it reads and changes all its keys at one moment. Slow work on large keys uses
    /// snapshots, so that other connections are served meanwhile.
    #[inline(never)]
    fn run_isolated(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
        guard: &mut ExecutionGuard<'_>,
    ) -> CommandResult {
        // A routed batch locks slots only if each of its commands has one key.
        if guard.has_slots() {
            return self.run_in_slot(command, args, reply);
        }
        // Other connections need not wait for the cache misses.
        if uses_several_keys(command, args) {
            self.session.engine.prefetch(command.key_args(args));
        }
        if self.builds_large_result(command, args) {
            return self.write_from_snapshots(command, args, reply, guard);
        }
        // `SORT` and `GEORADIUS` store nothing if they have one key.
        let only_reads = command.reads_keys() || command.stores_result && !uses_several_keys(command, args);
        let uses_snapshots = only_reads && self.needs_snapshots(command, args);
        if !uses_snapshots || self.is_tracked() {
            return self.run_locked(command, args, reply, guard);
        }
        guard.exclusive(|| command.key_args(args).for_each(|key| self.session.engine.take_snapshot(key)));
        self.read_snapshots(command, args, reply, guard)
    }

    /// Runs a command that only reads the snapshots of its keys.
    #[inline(never)]
    fn read_snapshots(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
        guard: &mut ExecutionGuard<'_>,
    ) -> CommandResult {
        let result = guard.unlocked(|| self.run(command, args, reply));
        // Snapshots are dropped in any case, because the next command must read the present values.
        let snapshots = self.session.engine.drop_snapshots();
        if !snapshots.is_empty() {
            worker::occupy(|| drop(snapshots));
        }
        result
    }

    /// Returns whether a request [builds its result](super::large_results) without the execution lock.
    pub(super) fn builds_large_result(&self, command: &Command, args: Args<'_>) -> bool {
        let copies = command.stores_result || command.has(flag::MOVES_VALUE);
        has_large_payload(command, args)
            || copies && uses_several_keys(command, args) && self.needs_snapshots(command, args)
    }

    fn needs_snapshots(&self, command: &Command, args: Args<'_>) -> bool {
        // Snapshots are taken under the lock, and do not include the keys that a pattern names.
        args.len() <= MANY_ARGUMENTS
            && self.takes_long(command, args)
            && (command.pattern_option)(args).is_none()
    }

    /// Calls a command's handler. If `takes_long` is set, reads use snapshots, and the runtime moves other
    /// tasks off this thread.
    #[inline(always)]
    pub(crate) fn handle(
        &mut self,
        command: &Command,
        takes_long: bool,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        if !takes_long {
            return self.call(command, args, reply);
        }
        worker::occupy(|| {
            if let Some(result) = self.commit_store(command, args, reply) {
                return result;
            }
            if command.has(flag::READONLY) {
                self.take_snapshots(command, args);
            }
            let result = self.call(command, args, reply);
            drop(self.session.engine.drop_snapshots());
            result
        })
    }

    /// Takes snapshots of the command's large keys, which the command then reads.
    fn take_snapshots(&mut self, command: &Command, args: Args<'_>) {
        for key in command.key_args(args) {
            if self.session.engine.elements(key) > MANY_ELEMENTS {
                self.session.engine.take_snapshot(key);
            }
        }
    }

    /// Returns whether a command may take a millisecond or more.
    #[inline]
    pub(crate) fn takes_long(&self, command: &Command, args: Args<'_>) -> bool {
        args.len() > MANY_ARGUMENTS
            || command.may_read_all_elements() && self.visits_many_elements(command, args)
    }

    #[inline(never)]
    fn visits_many_elements(&self, command: &Command, args: Args<'_>) -> bool {
        // A prepared outcome must be committed even if a peer has just shrunk the key.
        if self.session.prepared_store.is_some() {
            return true;
        }
        let engine = &self.session.engine;
        command.key_args(args).any(|key| engine.elements(key) > MANY_ELEMENTS)
            && !(command.is_short)(engine, args)
    }
}
