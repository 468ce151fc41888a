//! Call counts and outcomes per command across all connections, for `INFO`.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;

use super::stats::RedisStats;
use crate::base::lock_order::Mutex;
use crate::replica::report::status::{ExpiryStatus, MemoryStatus};

/// The calls of one command.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Calls {
    /// Calls that were executed.
    pub(crate) calls: u64,
    /// The total execution time of those calls, in nanoseconds.
    pub(crate) nanos: u64,
    /// Calls that were refused before they were executed.
    pub(crate) rejected: u64,
    /// Executed calls that returned an error.
    pub(crate) failed: u64,
}

/// Scripts choose their own error codes, so the number of codes and their length are limited.
const ERROR_CODES_MAX: usize = 128;
const ERROR_CODE_BYTES_MAX: usize = 64;
/// An error is counted under this code if the table is full, or if its own code is no valid field name.
const OTHER_ERRORS: &str = "OTHER";

/// Returns whether an error code can be a part of a field's name in `INFO`.
fn is_field_name(code: &str) -> bool {
    code.len() <= ERROR_CODE_BYTES_MAX && !code.contains(|c: char| c.is_control() || c == ':')
}

/// The number of latency buckets, which are powers of two of microseconds up to 16 s.
const LATENCY_BUCKETS: usize = 25;

/// A non-cumulative histogram of one command's execution times, in power-of-two buckets of microseconds.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Latencies([u64; LATENCY_BUCKETS]);

impl Latencies {
    /// Returns the upper bound in microseconds of each non-empty bucket, with the cumulative number of calls.
    pub(crate) fn cumulative(&self) -> Vec<(u64, u64)> {
        let buckets = self.0.iter().enumerate().filter(|(_, calls)| **calls > 0);
        let add = |sum: &mut u64, (power, calls): (usize, &u64)| {
            *sum += calls;
            Some((1 << power, *sum))
        };
        buckets.scan(0, add).collect()
    }

    /// Returns the lowest bucket bound, in microseconds, that covers `share` of the calls.
    pub(crate) fn quantile(&self, share: f64) -> u64 {
        let buckets = self.cumulative();
        let all = self.0.iter().sum::<u64>() as f64;
        buckets.iter().find(|(_, calls)| *calls as f64 >= share * all).map_or(0, |(micros, _)| *micros)
    }
}

/// The counters behind [`Calls`] and [`Latencies`].
#[derive(Debug, Default)]
struct Row {
    command: &'static str,
    calls: AtomicU64,
    nanos: AtomicU64,
    rejected: AtomicU64,
    failed: AtomicU64,
    latencies: [AtomicU64; LATENCY_BUCKETS],
}

/// Counters by command, and errors by their code.
#[derive(Debug)]
pub(crate) struct CommandStats {
    rows: Box<[Row]>,
    errors: Mutex<BTreeMap<String, u64>>,
}

impl CommandStats {
    /// Creates zeroed counters for the named commands.
    pub(crate) fn new(commands: impl Iterator<Item = &'static str>) -> Self {
        let row = |command| Row { command, ..Row::default() };
        Self { rows: commands.map(row).collect(), errors: Mutex::default() }
    }

    /// Returns the index of a command's counters.
    pub(crate) fn place(&self, command: &str) -> usize {
        let place = self.rows.iter().position(|row| row.command == command);
        place.unwrap_or_else(|| unreachable!("every command is in the table"))
    }

    /// Records calls that took `nanos_each` nanoseconds each.
    pub(crate) fn add(&self, place: usize, calls: Calls, nanos_each: u64) {
        let row = &self.rows[place];
        let power = nanos_each.div_ceil(1_000).next_power_of_two().trailing_zeros() as usize;
        for (counter, count) in [
            (&row.calls, calls.calls),
            (&row.latencies[power.min(LATENCY_BUCKETS - 1)], calls.calls),
            (&row.nanos, nanos_each * calls.calls),
            (&row.rejected, calls.rejected),
            (&row.failed, calls.failed),
        ] {
            if count > 0 {
                RedisStats::add(counter, count);
            }
        }
    }

    pub(crate) fn add_errors(&self, errors: &mut BTreeMap<String, u64>) {
        let mut all = self.errors.lock();
        while let Some((code, count)) = errors.pop_first() {
            let has_room = all.len() < ERROR_CODES_MAX || all.contains_key(&code);
            let code = if has_room && is_field_name(&code) { code } else { OTHER_ERRORS.to_owned() };
            *all.entry(code).or_default() += count;
        }
    }
}

/// A snapshot of all counters that `INFO` reports.
#[derive(Debug, Clone, Default)]
pub(crate) struct Totals {
    /// The general counters, keyed by their names in `INFO`.
    pub(crate) counts: BTreeMap<&'static str, u64>,
    /// The call counts, keyed by command name.
    pub(crate) calls: BTreeMap<&'static str, Calls>,
    pub(crate) latencies: BTreeMap<&'static str, Latencies>,
    /// Errors by their code.
    pub(crate) errors: BTreeMap<String, u64>,
}

impl Totals {
    pub(crate) fn read(
        stats: &RedisStats,
        commands: &CommandStats,
        memory: &MemoryStatus,
        expiry: &ExpiryStatus,
    ) -> Self {
        let errors = commands.errors.lock().clone();
        let counts = [
            ("total_connections_received", RedisStats::read(&stats.connections)),
            ("total_commands_processed", RedisStats::read(&stats.commands)),
            ("total_net_input_bytes", RedisStats::read(&stats.input_bytes)),
            ("total_net_output_bytes", RedisStats::read(&stats.output_bytes)),
            ("rejected_connections", RedisStats::read(&stats.rejected_connections)),
            ("expired_keys", expiry.expired),
            ("evicted_keys", memory.evicted),
            ("keyspace_hits", RedisStats::read(&stats.keyspace_hits)),
            ("keyspace_misses", RedisStats::read(&stats.keyspace_misses)),
            ("total_error_replies", errors.values().sum()),
            ("protocol_errors", RedisStats::read(&stats.protocol_errors)),
            ("acl_access_denied_auth", RedisStats::read(&stats.wrong_passwords)),
        ];
        let mut totals = Self { counts: counts.into(), errors, ..Self::default() };
        for row in &commands.rows {
            let calls = RedisStats::read(&row.calls);
            let rejected = RedisStats::read(&row.rejected);
            if calls == 0 && rejected == 0 {
                continue;
            }
            let nanos = RedisStats::read(&row.nanos);
            let failed = RedisStats::read(&row.failed);
            totals.calls.insert(row.command, Calls { calls, nanos, rejected, failed });
            totals.latencies.insert(row.command, Latencies(row.latencies.each_ref().map(RedisStats::read)));
        }
        totals
    }

    /// Returns the counts accumulated since `earlier`.
    pub(crate) fn since(mut self, earlier: &Self) -> Self {
        for (name, count) in &mut self.counts {
            // The count of expired keys may have been read before a concurrent reset.
            *count = count.saturating_sub(earlier.counts.get(name).copied().unwrap_or(0));
        }
        for (name, now) in &mut self.calls {
            let before = earlier.calls.get(name).copied().unwrap_or_default();
            *now = Calls {
                calls: now.calls - before.calls,
                nanos: now.nanos - before.nanos,
                rejected: now.rejected - before.rejected,
                failed: now.failed - before.failed,
            };
        }
        for (code, count) in &mut self.errors {
            *count -= earlier.errors.get(code).unwrap_or(&0);
        }
        for (name, Latencies(now)) in &mut self.latencies {
            let before = earlier.latencies.get(name).copied().unwrap_or_default();
            now.iter_mut().zip(before.0).for_each(|(now, before)| *now -= before);
        }
        self.latencies.retain(|_, latencies| latencies.0.iter().any(|calls| *calls > 0));
        self.calls.retain(|_, calls| calls.calls + calls.rejected + calls.failed > 0);
        self.errors.retain(|_, count| *count > 0);
        self
    }
}
