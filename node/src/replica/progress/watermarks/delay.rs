//! Delays a watermark until the data that was in flight when it was reached has arrived.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rumour_crdt::Hlc;
use tokio::time::Instant;

use super::Watermarks;
use crate::base::lock_order::{Mutex, rank};

/// Minimum interval between two watermarks that wait to be published.
const PUBLISH_STEP: Duration = Duration::from_secs(2);

/// A guard that delays tombstone collection during a slow transfer or operation, because the data that it
/// delivers may be deleted in the meantime.
pub(crate) struct Transfer {
    watermarks: Arc<Mutex<Watermarks, rank::Watermarks>>,
    began: Instant,
    delivers: bool,
}

impl Transfer {
    pub(in crate::replica::progress) fn begin(
        watermarks: &Arc<Mutex<Watermarks, rank::Watermarks>>,
        began: Instant,
    ) -> Self {
        let mut locked = watermarks.lock();
        locked.transfer_began(began);
        locked.deliveries.push(began);
        Self { watermarks: Arc::clone(watermarks), began, delivers: true }
    }

    /// Begins a sweep of invalidated values, which holds back the agreed time but not the removal of tombstones.
    pub(in crate::replica::progress) fn begin_sweep(
        watermarks: &Arc<Mutex<Watermarks, rank::Watermarks>>,
        began: Instant,
    ) -> Self {
        watermarks.lock().transfer_began(began);
        Self { watermarks: Arc::clone(watermarks), began, delivers: false }
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        let mut watermarks = self.watermarks.lock();
        watermarks.transfer_ended(self.began, Instant::now());
        if let Some(at) = watermarks.deliveries.iter().position(|began| self.delivers && *began == self.began)
        {
            watermarks.deliveries.swap_remove(at);
        }
    }
}

impl std::fmt::Debug for Transfer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transfer").field("began", &self.began).finish_non_exhaustive()
    }
}

/// A watermark whose increases take effect after a delay.
pub(super) struct DelayedWatermark {
    pub(super) delay: Duration,
    pub(super) ripe: Hlc,
    waiting: VecDeque<PendingWatermark>,
    /// The start times of the transfers in progress.
    pub(super) transfers: Vec<Instant>,
}

struct PendingWatermark {
    /// When this watermark was reached.
    learned: Instant,
    /// The start of the delay: when all transfers that began before `learned` had finished.
    since: Instant,
    watermark: Hlc,
}

impl DelayedWatermark {
    pub(super) fn new(delay: Duration) -> Self {
        Self { delay, ripe: Hlc::ZERO, waiting: VecDeque::new(), transfers: Vec::new() }
    }

    /// Updates the watermark to `seen`. A decrease applies immediately, an increase only after the delay.
    pub(super) fn rise(&mut self, seen: Hlc, now: Instant) {
        self.ripe = self.ripe.min(seen);
        for unripe in &mut self.waiting {
            unripe.watermark = unripe.watermark.min(seen);
        }
        while let Some(front) = self.waiting.front()
            && now.saturating_duration_since(front.since) >= self.delay
            && self.transfers.iter().all(|began| front.learned <= *began)
        {
            self.ripe = front.watermark;
            self.waiting.pop_front();
        }
        let last = self.waiting.back().map(|last| (last.learned, last.watermark));
        let due = last.is_none_or(|(learned, _)| now.saturating_duration_since(learned) >= PUBLISH_STEP);
        if due && seen > last.map_or(self.ripe, |(_, watermark)| watermark) {
            self.waiting.push_back(PendingWatermark { learned: now, since: now, watermark: seen });
        }
    }

    pub(super) fn transfer_ended(&mut self, began: Instant, now: Instant) {
        debug_assert!(self.transfers.contains(&began), "a transfer ends once");
        if let Some(at) = self.transfers.iter().position(|other| *other == began) {
            self.transfers.swap_remove(at);
        }
        self.waiting.iter_mut().filter(|unripe| unripe.learned > began).for_each(|unripe| unripe.since = now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_during_a_transfer_counts_only_after_it_ends() {
        let (mut ripening, start) = (DelayedWatermark::new(Duration::from_secs(30)), Instant::now());
        let at = |s: u64| start + Duration::from_secs(s);
        let seen = |s: u64| Hlc::from_parts(s, 0);
        ripening.rise(seen(1), at(0));
        ripening.transfers.push(at(5));
        ripening.rise(seen(2), at(10));
        ripening.transfers.push(at(12));
        ripening.rise(seen(2), at(30));
        assert_eq!(ripening.ripe, seen(1), "what was known before is told as ever");
        ripening.rise(seen(2), at(45));
        assert_eq!(ripening.ripe, seen(1), "the first transfer does not know of it");
        ripening.transfer_ended(at(5), at(50));
        ripening.rise(seen(2), at(79));
        assert_eq!(ripening.ripe, seen(1));
        ripening.rise(seen(2), at(80));
        assert_eq!(ripening.ripe, seen(2), "the second transfer, still under way, began after it was known");
        ripening.transfer_ended(at(12), at(90));
        assert!(ripening.transfers.is_empty());
    }
}
