//! Statistics of one connection. They are added to the server's statistics once per batch, so that cores do
//! not contend on every command.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::consistency::Consistency;
use crate::base::counters::Lookups;
use crate::base::operations::{Fault, OperationGroup};
use crate::engine::Engine;
use crate::ports::redis::command::Command;
use crate::ports::redis::protocol::Args;
use crate::ports::redis::server_state::{Calls, RedisStats, ServerState};
use crate::ports::redis::session::Session;

/// Counts of one connection since they were last [settled](Self::settle).
#[derive(Debug, Default)]
pub(crate) struct ConnectionStats {
    /// Every command that the connection has used since it was last idle, in the order of first use.
    commands: Vec<Counted>,
    /// The index of the latest command, cached because most requests repeat the previous command.
    latest: usize,
    errors: BTreeMap<String, u64>,
    input_bytes: u64,
    /// The time spent executing requests.
    busy: Duration,
    lookups: Arc<Lookups>,
    /// The number of requests without a reply yet, by operation group and consistency level.
    unanswered: Vec<(OperationGroup, Consistency, u64)>,
    /// The operation group of the latest request, to which errors are attributed.
    group: OperationGroup,
    faults: Vec<(OperationGroup, Fault)>,
    /// The times at which work on the latest input started and last paused.
    worked: Option<(Instant, Instant)>,
}

#[derive(Debug)]
struct Counted {
    command: &'static Command,
    /// The index of the command's counters in the server's statistics.
    place: usize,
    calls: Calls,
}

impl ConnectionStats {
    /// Returns the hit and miss counters for the keys that the connection reads.
    pub(crate) fn lookups(&self) -> &Arc<Lookups> {
        &self.lookups
    }

    /// Records the start of a command. Must be called before the command runs.
    #[inline(always)]
    pub(crate) fn begin(&mut self, engine: &Engine, command: &Command, args: Args<'_>) {
        self.lookups.count_next(command.keys_read(args));
        self.arrive(command.operation_group(), level_of(engine, command, args));
    }

    #[inline]
    fn arrive(&mut self, group: OperationGroup, level: Consistency) {
        self.group = group;
        match self.unanswered.iter_mut().find(|(one, other, _)| (*one, *other) == (group, level)) {
            Some((.., count)) => *count += 1,
            None => self.unanswered.push((group, level, 1)),
        }
    }

    /// Records the outcome of a command. Must be called after the command has run.
    #[inline]
    pub(crate) fn end(&mut self, server: &ServerState, command: &'static Command, failed: bool) {
        let calls = self.of(server, command);
        calls.calls += 1;
        calls.failed += u64::from(failed);
    }

    /// Counts a command that was refused before it ran.
    pub(crate) fn reject(&mut self, session: &Session, command: Option<&'static Command>, args: Args<'_>) {
        let Some(command) = command else { return self.arrive(OperationGroup::Other, Consistency::One) };
        self.arrive(command.operation_group(), level_of(&session.engine, command, args));
        self.of(&session.server, command).rejected += 1;
    }

    #[inline(always)]
    fn of(&mut self, server: &ServerState, command: &'static Command) -> &mut Calls {
        if !self.commands.get(self.latest).is_some_and(|counted| std::ptr::eq(counted.command, command)) {
            self.switch_to(server, command);
        }
        &mut self.commands[self.latest].calls
    }

    #[inline(never)]
    fn switch_to(&mut self, server: &ServerState, command: &'static Command) {
        let known = self.commands.iter().position(|counted| std::ptr::eq(counted.command, command));
        self.latest = known.unwrap_or(self.commands.len());
        if known.is_none() {
            let place = server.command_stats.place(command.name);
            self.commands.push(Counted { command, place, calls: Calls::default() });
        }
    }

    /// Counts an error reply, if there is one, by its code, which is its first word.
    #[inline(always)]
    pub(crate) fn error(&mut self, text: Option<&str>) {
        if let Some(text) = text {
            self.count_error(text);
        }
    }

    #[cold]
    fn count_error(&mut self, text: &str) {
        if let Some((code, _)) = text.split_once(' ') {
            *self.errors.entry(code.to_owned()).or_default() += 1;
            self.faults.push((self.group, fault_of(code)));
        }
    }

    /// Frees the memory of the counts that are settled.
    pub(crate) fn shrink(&mut self) {
        self.commands.retain(|counted| counted.calls != Calls::default());
        self.commands.shrink_to_fit();
        self.unanswered.shrink_to_fit();
        self.faults.shrink_to_fit();
    }

    pub(crate) fn received(&mut self, bytes: usize) {
        self.input_bytes += bytes as u64;
        self.worked = None;
    }

    /// Records time spent executing requests.
    pub(crate) fn worked(&mut self, began: Instant, ended: Instant) {
        self.busy += ended - began;
        self.worked = Some((self.worked.map_or(began, |(first, _)| first), ended));
    }

    /// Records all outstanding requests as answered, with the time since they were received.
    pub(crate) fn answered(&mut self, server: &ServerState) {
        let operations = server.engine.operations();
        let took = self.worked.map(|(began, ended)| ended - began);
        while let Some((group, level, count)) = self.unanswered.pop() {
            operations.observe(group, level, count, took.unwrap_or_default());
        }
        while let Some((group, fault)) = self.faults.pop() {
            operations.fail(group, fault);
        }
    }

    /// Adds all counts and the `output_bytes` of the pending replies to the server's statistics. Commands
    /// that were executed together share their execution time equally.
    pub(crate) fn settle(&mut self, server: &ServerState, output_bytes: usize) {
        let (hits, misses) = self.lookups.take();
        let stats = &server.stats;
        for (counter, count) in [
            (&stats.input_bytes, std::mem::take(&mut self.input_bytes)),
            (&stats.output_bytes, output_bytes as u64),
            (&stats.keyspace_hits, hits),
            (&stats.keyspace_misses, misses),
        ] {
            if count > 0 {
                RedisStats::add(counter, count);
            }
        }
        let executed: u64 = self.commands.iter().map(|counted| counted.calls.calls).sum();
        let busy = std::mem::take(&mut self.busy).as_nanos() as u64;
        let share = busy.checked_div(executed).unwrap_or(0);
        for Counted { place, calls, .. } in &mut self.commands {
            if *calls != Calls::default() {
                server.command_stats.add(*place, std::mem::take(calls), share);
            }
        }
        if !self.errors.is_empty() {
            server.command_stats.add_errors(&mut self.errors);
        }
    }
}

#[inline]
fn level_of(engine: &Engine, command: &Command, args: Args<'_>) -> Consistency {
    let level = || command.key_args(args).map(|key| engine.level(key, command.access())).max();
    engine.is_tracked().then(level).flatten().unwrap_or_default()
}

fn fault_of(code: &str) -> Fault {
    match code {
        "CLOCKSKEW" | "LOADING" | "NOQUORUM" | "TRYAGAIN" | "UNCONFIRMED" => Fault::Unavailable,
        "OOM" => Fault::Memory,
        _ => Fault::Request,
    }
}
