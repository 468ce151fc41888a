//! The CPU time of servers, in nanoseconds.

use std::collections::BTreeMap;
use std::fs::{read_dir, read_to_string};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::peers::Fleet;
use super::process::TICK;

/// How long a reading waits for threads to finish their work.
const BUSY_LIMIT: Duration = Duration::from_millis(100);

/// The CPU time that the servers of a fleet have used so far.
pub(crate) struct CpuReading {
    threads: BTreeMap<PathBuf, Duration>,
    /// The total in whole ticks, which also covers threads that have exited.
    rounded: Duration,
    /// The largest error of `rounded`.
    rounding: Duration,
}

impl CpuReading {
    /// Waits until each thread sleeps, because the kernel's figure for a running thread lags by milliseconds.
    pub(crate) fn take(fleet: &Fleet) -> Result<Self> {
        let started = Instant::now();
        let mut threads = BTreeMap::new();
        let mut rounding = Duration::ZERO;
        for id in fleet.process_ids() {
            for thread in read_dir(format!("/proc/{id}/task"))? {
                let thread = thread?.path();
                while is_running(&thread) && started.elapsed() < BUSY_LIMIT {
                    std::thread::sleep(Duration::from_micros(100));
                }
                if let Some(time) = run_time(&thread) {
                    threads.insert(thread, time);
                }
            }
            // User time and system time are rounded separately.
            rounding += 2 * TICK;
        }
        ensure!(!threads.is_empty(), "this benchmark needs a kernel with /proc/PID/schedstat");
        Ok(Self { threads, rounded: fleet.processor_time()?, rounding })
    }

    pub(crate) fn since(&self, earlier: &Self) -> Duration {
        let before = |thread| earlier.threads.get(thread).copied().unwrap_or_default();
        let living: Duration =
            self.threads.iter().map(|(thread, time)| time.saturating_sub(before(thread))).sum();
        living.max(self.rounded.saturating_sub(earlier.rounded + self.rounding))
    }
}

fn is_running(thread: &Path) -> bool {
    read_to_string(thread.join("stat")).is_ok_and(|stat| stat.contains(") R "))
}

/// Returns `None` if the thread has exited.
fn run_time(thread: &Path) -> Option<Duration> {
    let figures = read_to_string(thread.join("schedstat")).ok()?;
    figures.split(' ').next()?.parse().ok().map(Duration::from_nanos)
}
