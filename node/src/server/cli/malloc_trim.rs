//! Returns freed memory to the operating system. The C allocator keeps freed memory while any higher address
//! is in use, which after a flush applies to nearly all of it. It can return only whole pages, so scattered
//! entries are first moved together. Writers wait for that while the process is at its [`Ceiling`].

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rumour::internals::{Engine, resident_bytes};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::resident_ceiling::Ceiling;

const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The time between checks while the resident memory exceeds `--max-memory`. It is short because writes to a
/// full cache can fragment the heap quickly.
const FULL_RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Below `--max-memory`, a trim is postponed while the entries shrink by this much between two checks. It locks the
/// allocator while it visits every gap, and the gaps are most numerous in the middle of a mass removal.
const SHRINKING_BYTES_MIN: u64 = 16 * 1024 * 1024;
/// It is also postponed while this many dead records await their removal, because they still divide the gaps.
const REMOVABLE_RECORDS_MIN: usize = 100_000;
/// Dead records postpone a trim for at most this many checks in a row, because some loads delete keys all the time.
const POSTPONED_CHECKS_LIMIT: u32 = 30;
const SHRINKING_RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Below the ceiling, compaction rests for this multiple of its duration, up to `RECHECK_INTERVAL`. Buffers that come
/// and go would otherwise keep it running on a small, busy node.
const REST_FACTOR: u32 = 50;
/// The minimum amount of memory worth returning, unless a tenth of the used memory is more.
const TRIM_BYTES_MIN: u64 = 8 * 1024 * 1024;
/// A process below this size is also trimmed regularly. Its heap has few gaps to visit, and the buffers that a
/// transfer of slots leaves behind are a large share of it, although they stay below `TRIM_BYTES_MIN`.
const SMALL_PROCESS_BYTES: u64 = 96 * 1024 * 1024;
const REGULAR_TRIM_INTERVAL: Duration = Duration::from_secs(30);
/// The resident memory that a process needs besides its entries, even without fragmentation.
const BASE_BYTES: u64 = 30 * 1024 * 1024;
/// Compaction ends after this many rounds in a row have gained nothing.
const FRUITLESS_ROUNDS_LIMIT: usize = 3;

/// The resident memory of the process beyond what its entries use.
#[derive(Debug, Default)]
struct Excess {
    /// The excess that remained after the last trim: buffers, tables, and gaps between entries.
    left: u64,
    /// The memory used by entries at the last trim.
    used: u64,
}

impl Excess {
    /// Returns whether a trim is worthwhile, given the current `excess` and the memory `used` by entries.
    fn is_worth_it(&self, excess: u64, used: u64) -> bool {
        // Scale down by the share of entries that remain, because removing entries frees the gaps between
        // them. A flush may have been in progress at the last trim.
        let stays = used as f64 / self.used.max(1) as f64;
        let left = (self.left as f64 * stays.min(1.0)) as u64;
        excess > left.max(BASE_BYTES) + TRIM_BYTES_MIN.max(used / 10)
    }

    /// Records the current excess, which may have shrunk without a trim.
    fn is(&mut self, excess: u64) {
        self.left = self.left.min(excess);
    }
}

/// Recognises a mass removal, whose end a trim should await.
#[derive(Debug, Default)]
struct MassRemoval {
    used_before: u64,
    postponed_checks: u32,
}

impl MassRemoval {
    /// Records a check, and returns whether to postpone the trim.
    fn handle_check(&mut self, used: u64, removable_records: usize) -> bool {
        let has_shrunk = used + SHRINKING_BYTES_MIN < self.used_before;
        let may_wait = self.postponed_checks < POSTPONED_CHECKS_LIMIT;
        let postpones = has_shrunk || may_wait && removable_records >= REMOVABLE_RECORDS_MIN;
        self.used_before = used;
        self.postponed_checks = if postpones { self.postponed_checks + 1 } else { 0 };
        postpones
    }
}

/// The progress of one compaction.
#[derive(Debug, Default)]
struct CompactionProgress {
    /// The lowest resident memory and the lowest excess so far.
    lowest: Option<(u64, u64)>,
    fruitless_rounds: usize,
}

impl CompactionProgress {
    /// Records the memory after a round, and returns whether another round is worthwhile. Either figure may show
    /// the gain, because concurrent writes raise the excess if they shrink values, and the resident memory if
    /// they add values.
    fn is_worth_a_round(&mut self, resident: u64, used: u64) -> bool {
        let excess = resident.saturating_sub(used);
        let (least_resident, least_excess) = self.lowest.unwrap_or((u64::MAX, u64::MAX));
        let gain = least_resident.saturating_sub(resident).max(least_excess.saturating_sub(excess));
        self.fruitless_rounds = if gain > TRIM_BYTES_MIN / 8 { 0 } else { self.fruitless_rounds + 1 };
        self.lowest = Some((least_resident.min(resident), least_excess.min(excess)));
        excess >= BASE_BYTES + used / 20 && self.fruitless_rounds < FRUITLESS_ROUNDS_LIMIT
    }
}

/// The process's heap, shared by the task that watches it and the thread that compacts it.
struct Heap {
    engine: Engine,
    /// `None` if writers never wait.
    ceiling: Mutex<Option<Ceiling>>,
    /// Notified when writers have to wait for compaction.
    reached_ceiling: Notify,
}

/// A guard that lets writers run freely once nobody watches the heap.
struct Watched(Arc<Heap>);

impl Drop for Watched {
    fn drop(&mut self) {
        let mut ceiling = self.0.ceiling.lock();
        *ceiling = None;
        self.0.engine.allow_growth(None);
    }
}

/// Trims the heap whenever enough memory has been freed, until the future is dropped. The process runs `nodes` equal
/// nodes.
pub(super) async fn trim_loop(engine: Engine, nodes: u64) {
    let Some(idle) = excess_of(&engine) else { return };
    engine.set_trim_hook(trim);
    let ceiling_for = move |max_bytes: u64| Ceiling::new(max_bytes.saturating_mul(nodes), idle);
    let ceiling = Mutex::new(ceiling_for(engine.memory().max_bytes));
    let heap = Watched(Arc::new(Heap { engine, ceiling, reached_ceiling: Notify::new() }));
    // Most writes reuse freed memory, so their allowance must also be renewed during a round of compaction.
    let renew = async {
        loop {
            heap.0.engine.growth_runs_low().await;
            if !heap.0.renew_allowance() {
                heap.0.reached_ceiling.notify_one();
            }
        }
    };
    tokio::select! {
        () = renew => {}
        () = reclaim_loop(&heap.0, ceiling_for) => {}
    }
}

#[expect(clippy::disallowed_methods, reason = "a process of its own: no time is simulated here")]
async fn reclaim_loop(heap: &Arc<Heap>, ceiling_for: impl Fn(u64) -> Option<Ceiling>) {
    let engine = &heap.engine;
    let mut max_bytes = engine.memory().max_bytes;
    let mut known = Excess::default();
    let mut rests_until = Instant::now();
    let mut trimmed_at = Instant::now();
    let mut removal = MassRemoval::default();
    loop {
        // The measurement fails while the process has no file descriptor to spare.
        let before = excess_of(engine).unwrap_or(known.left);
        let used = allocated_bytes(engine);
        if max_bytes != engine.memory().max_bytes {
            max_bytes = engine.memory().max_bytes;
            *heap.ceiling.lock() = ceiling_for(max_bytes);
        }
        let is_full = max_bytes > 0 && used + before > max_bytes;
        let is_shrinking = removal.handle_check(used, engine.removable_records()) && !is_full;
        known.is(before);

        let began = Instant::now();
        let is_due = began >= rests_until && !is_shrinking && known.is_worth_it(before, used);
        if !heap.renew_allowance() || is_due {
            let moved = Arc::clone(heap);
            if tokio::task::spawn_blocking(move || moved.reclaim(is_full)).await.unwrap_or(true) {
                known = Excess { left: excess_of(engine).unwrap_or(before), used: allocated_bytes(engine) };
            }
            trimmed_at = Instant::now();
            rests_until = trimmed_at + (began.elapsed() * REST_FACTOR).min(RECHECK_INTERVAL);
        } else if !is_shrinking && is_regular_trim_due(before, used, trimmed_at.elapsed()) {
            // This fails only while the runtime shuts down.
            let _ = tokio::task::spawn_blocking(trim).await;
            trimmed_at = Instant::now();
        }
        let pause = if is_full {
            FULL_RECHECK_INTERVAL
        } else if is_shrinking {
            SHRINKING_RECHECK_INTERVAL
        } else {
            RECHECK_INTERVAL
        };
        let _ = timeout(pause, heap.reached_ceiling.notified()).await;
    }
}

fn is_regular_trim_due(excess: u64, used: u64, since_trim: Duration) -> bool {
    used + excess < SMALL_PROCESS_BYTES && since_trim >= REGULAR_TRIM_INTERVAL
}

fn excess_of(engine: &Engine) -> Option<u64> {
    Some(resident_bytes()?.saturating_sub(allocated_bytes(engine)))
}

/// Returns the memory of the entries, including removed ones that no trim can return yet.
fn allocated_bytes(engine: &Engine) -> u64 {
    engine.memory().used_bytes + engine.unfreed_bytes()
}

impl Heap {
    /// Lets writers allocate what is left below the ceiling. Returns whether anything is.
    fn renew_allowance(&self) -> bool {
        let mut ceiling = self.ceiling.lock();
        let allowance = ceiling.as_mut().and_then(|ceiling| {
            let now = Instant::now();
            let keys = self.engine.len().max(1) as u64;
            ceiling.handle_size(self.engine.memory().used_bytes / keys, now);
            Some(ceiling.allowance(resident_bytes()?, now))
        });
        self.engine.allow_growth(allowance);
        allowance != Some(0)
    }

    /// Trims the heap, and compacts the entries for as long as that is needed and helps. Returns `false` if it has
    /// stopped because a mass removal began, which would undo its work and make its trims slow.
    fn reclaim(&self, is_full: bool) -> bool {
        let mut progress = CompactionProgress::default();
        let mut can_compact = true;
        loop {
            trim();
            let Some(resident) = resident_bytes() else { return true };
            let used = self.engine.memory().used_bytes;
            // Memory that is about to be freed is no reason to raise the ceiling.
            if self.engine.unfreed_bytes() == 0
                && let Some(ceiling) = self.ceiling.lock().as_mut()
            {
                ceiling.handle_round(resident, can_compact, Instant::now());
            }
            let is_held = !self.renew_allowance();
            let is_worth_it = progress.is_worth_a_round(resident, used);
            if !can_compact || !is_held && !is_worth_it {
                return true;
            }
            can_compact = self.engine.compact() > 0;
            let has_shrunk = self.engine.memory().used_bytes + SHRINKING_BYTES_MIN < used;
            if has_shrunk && !is_full && !is_held && self.engine.removable_records() >= REMOVABLE_RECORDS_MIN
            {
                return false;
            }
        }
    }
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "no safe function of the C library does this")]
fn trim() {
    // SAFETY: `malloc_trim` may be called from any thread at any time, and touches only free memory.
    unsafe { libc::malloc_trim(0) };
}

/// Does nothing: other C libraries return free memory automatically.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn trim() {}

/// Makes the allocator merge small blocks when they are freed. By default it collects them without limit, and merges
/// them all during some later allocation, which takes seconds after millions of keys were removed. Each thread's
/// cache still serves short-lived blocks.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "no safe function of the C library does this")]
pub(super) fn disable_fast_bins() {
    // SAFETY: `mallopt` takes no pointers, and existing allocations stay valid.
    unsafe { libc::mallopt(libc::M_MXFAST, 0) };
}

/// Does nothing: other C libraries have no fast bins.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub(super) fn disable_fast_bins() {}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    #[test]
    fn compaction_continues_while_writes_shrink_the_values() {
        let mut progress = CompactionProgress::default();
        assert!(
            (0..8).all(|round| progress.is_worth_a_round((200 - 5 * round) * MB, (120 - 10 * round) * MB))
        );
        assert_eq!([(); 3].map(|()| progress.is_worth_a_round(165 * MB, 50 * MB)), [true, true, false]);
    }

    #[test]
    fn trim_awaits_the_removal_of_expired_entries_but_not_for_ever() {
        let mut removal = MassRemoval::default();
        let checks = [(900, 0), (500, 5_000_000), (500, 5_000_000), (10, 0), (10, 0)];
        let postponed = checks.map(|(used, dead)| removal.handle_check(used * MB, dead));
        assert_eq!(postponed, [false, true, true, true, false]);
        assert!((0..=POSTPONED_CHECKS_LIMIT).any(|_| !removal.handle_check(10 * MB, 200_000)));
        assert!(!removal.handle_check(5_000 * MB, 0));
        assert!((0..100).rev().all(|left| removal.handle_check(left * 50 * MB, 0)), "a long removal");
    }

    #[test]
    fn small_process_returns_buffers_that_were_in_use_at_the_last_trim() {
        let known = Excess { left: 60 * MB, used: 4 * MB };
        assert!(!known.is_worth_it(60 * MB, 4 * MB), "freeing them does not change the excess");
        assert!(is_regular_trim_due(60 * MB, 4 * MB, REGULAR_TRIM_INTERVAL));
        assert!(!is_regular_trim_due(60 * MB, 4 * MB, RECHECK_INTERVAL));
        assert!(!is_regular_trim_due(60 * MB, 1_000 * MB, REGULAR_TRIM_INTERVAL));
        // The kernel has dropped the pages of the program.
        assert!(is_regular_trim_due(20 * MB, 4 * MB, REGULAR_TRIM_INTERVAL));
    }

    #[test]
    fn unreclaimable_memory_does_not_cause_repeated_trims() {
        let mut known = Excess::default();
        assert!(!known.is_worth_it(35 * MB, 0) && known.is_worth_it(300 * MB, 0));
        known = Excess { left: 200 * MB, used: 100 * MB };
        assert!(!known.is_worth_it(205 * MB, 100 * MB) && known.is_worth_it(220 * MB, 100 * MB));
        assert!(known.is_worth_it(200 * MB, 0), "what kept it in use is gone");
        known.is(20 * MB);
        assert!(known.is_worth_it(300 * MB, 100 * MB));
    }
}
