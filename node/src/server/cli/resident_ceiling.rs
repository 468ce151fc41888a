//! Decides how much the process may still grow, so that writers wait for compaction instead of outrunning it.

use std::time::Duration;

use tokio::time::Instant;

const MB: u64 = 1_000_000;
/// Below this limit, gaps between entries matter less than the process's other memory.
const LIMIT_BYTES_MIN: u64 = 16 * MB;
/// The resident memory of a node without entries, once it has run most of its code.
const IDLE_BYTES_MIN: u64 = 26 * MB;
/// The ceiling rises after this many rounds of compaction in a row have gained nothing while writers waited.
const FRUITLESS_ROUNDS_LIMIT: usize = 3;
/// How long a raised ceiling stays, so that buffers which come and go do not hold writers up each time.
const RAISED_FOR: Duration = Duration::from_secs(60);
/// Sizes are steady once their mean has stayed within a sixteenth for this long.
const STEADY_AFTER: Duration = Duration::from_secs(2);
/// The room for queues and buffers of a busy node while sizes are steady. Few gaps arise then, so compaction would
/// not keep a small node below its usual ceiling.
const STEADY_ROOM_BYTES: u64 = 40 * MB;

/// The resident memory at which writers wait.
#[derive(Debug)]
pub(super) struct Ceiling {
    limit_bytes: u64,
    /// The ceiling while compaction can keep the process below it.
    target_bytes: u64,
    bytes: u64,
    /// The lowest ceiling while sizes are steady.
    steady_bytes: u64,
    /// The mean size of a key when it last changed much, and that time.
    shifted: Option<(u64, Instant)>,
    raised: Option<Instant>,
    /// The lowest resident memory after a round since writers began to wait, and the rounds since then.
    held: Option<(u64, usize)>,
}

impl Ceiling {
    /// Returns the ceiling for a memory limit, or `None` if the limit needs none. `idle_bytes` is the resident
    /// memory without entries.
    pub(super) fn new(limit_bytes: u64, idle_bytes: u64) -> Option<Self> {
        // A round of compaction adds a sixteenth of the limit, and one rise of the ceiling half as much. That makes a
        // quarter. A slow round can look fruitless, because writers stop waiting for it.
        let room = (limit_bytes / 32 * 5 + 6 * MB).max(16 * MB);
        let full_bytes = limit_bytes.saturating_add(idle_bytes.max(IDLE_BYTES_MIN));
        let bytes = full_bytes.saturating_add(room);
        let steady_bytes = full_bytes.saturating_add(STEADY_ROOM_BYTES);
        let ceiling = Self {
            limit_bytes,
            target_bytes: bytes,
            bytes,
            steady_bytes,
            shifted: None,
            raised: None,
            held: None,
        };
        (limit_bytes >= LIMIT_BYTES_MIN).then_some(ceiling)
    }

    /// Records the mean size of a key.
    pub(super) fn handle_size(&mut self, mean_bytes: u64, now: Instant) {
        if self.shifted.is_none_or(|(before, _)| before.abs_diff(mean_bytes) > before / 16) {
            self.shifted = Some((mean_bytes, now));
        }
    }

    /// Returns how many bytes writers may allocate. At zero, compaction must run.
    pub(super) fn allowance(&mut self, resident: u64, now: Instant) -> u64 {
        if self.raised.is_some_and(|raised| now - raised >= RAISED_FOR) {
            self.bytes = self.bytes.min(self.above(resident)).max(self.target_bytes);
        }
        let is_steady = self.shifted.is_some_and(|(_, shifted)| now - shifted >= STEADY_AFTER);
        let bytes = if is_steady { self.bytes.max(self.steady_bytes) } else { self.bytes };
        // Tiny allowances would keep writers waiting for measurements.
        let room = bytes.saturating_sub(resident);
        if room < (self.limit_bytes / 128).max(MB) {
            return 0;
        }
        self.held = None;
        room
    }

    /// Records the resident memory after the heap was trimmed. If compaction cannot bring it below the ceiling, the
    /// ceiling rises: the excess is then in buffers or collections, and waiting would only slow writers down.
    pub(super) fn handle_round(&mut self, resident: u64, can_compact: bool, now: Instant) {
        if self.allowance(resident, now) > 0 {
            return;
        }
        let (lowest, fruitless) = match self.held {
            Some((lowest, rounds)) if resident + self.limit_bytes / 1024 > lowest => (lowest, rounds + 1),
            _ => (resident, 0),
        };
        self.held = Some((lowest, fruitless));
        if !can_compact || fruitless >= FRUITLESS_ROUNDS_LIMIT {
            self.bytes = self.above(resident);
            self.raised = Some(now);
            self.held = None;
        }
    }

    fn above(&self, resident: u64) -> u64 {
        resident + (self.limit_bytes / 32).max(8 * MB)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ceiling() -> Ceiling {
        Ceiling::new(200 * MB, 20 * MB).expect("a large limit")
    }

    #[test]
    fn ceiling_leaves_room_for_a_round_of_compaction_within_the_bound() {
        for limit in [32 * MB, 200 * MB, 50_000 * MB] {
            let ceiling = Ceiling::new(limit, 20 * MB).expect("a large limit").allowance(0, Instant::now());
            assert!(ceiling > limit + 40 * MB && ceiling + limit / 16 <= limit / 4 * 5 + 40 * MB, "{limit}");
        }
        assert!(Ceiling::new(0, 20 * MB).is_none() && Ceiling::new(MB, 20 * MB).is_none());
    }

    #[test]
    fn bound_holds_after_one_rise_of_the_ceiling() {
        for limit in [200 * MB, 50_000 * MB] {
            let (mut ceiling, now) = (Ceiling::new(limit, 20 * MB).expect("a large limit"), Instant::now());
            let reached = ceiling.allowance(0, now);
            ceiling.handle_round(reached, false, now);
            assert!(ceiling.allowance(0, now) + limit / 16 <= limit / 4 * 5 + 40 * MB, "{limit}");
        }
    }

    #[test]
    fn buffers_of_a_small_node_hold_writers_only_while_sizes_change() {
        let (mut ceiling, began) = (Ceiling::new(20 * MB, 20 * MB).expect("a large limit"), Instant::now());
        let allowances = [(0, 200), (2, 205), (3, 300), (5, 300)].map(|(seconds, mean_bytes)| {
            let now = began + Duration::from_secs(seconds);
            ceiling.handle_size(mean_bytes, now);
            ceiling.allowance(76 * MB, now)
        });
        assert_eq!(allowances, [0, 10 * MB, 0, 10 * MB]);
    }

    #[test]
    fn writers_wait_for_as_long_as_compaction_gains() {
        let (mut ceiling, now) = (ceiling(), Instant::now());
        for resident in (270..290).rev().map(|mb| mb * MB) {
            ceiling.handle_round(resident, true, now);
            assert_eq!(ceiling.allowance(resident, now), 0);
        }
        assert_eq!(ceiling.allowance(260 * MB, now), 3_250_000);
    }

    #[test]
    fn memory_that_compaction_cannot_free_raises_the_ceiling_for_a_while() {
        let (mut ceiling, now) = (ceiling(), Instant::now());
        let allowances = [(); 4].map(|()| {
            ceiling.handle_round(400 * MB, true, now);
            ceiling.allowance(400 * MB, now)
        });
        assert_eq!(allowances, [0, 0, 0, 8 * MB]);
        ceiling.handle_round(500 * MB, false, now);
        assert_eq!(ceiling.allowance(230 * MB, now), 278 * MB);
        assert_eq!(ceiling.allowance(500 * MB, now + RAISED_FOR), 8 * MB);
        assert_eq!(ceiling.allowance(230 * MB, now + RAISED_FOR), 33_250_000);
    }
}
