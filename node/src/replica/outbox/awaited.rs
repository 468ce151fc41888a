//! The trackers that wait until a peer has its log up to some offset.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Weak};

use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::ack_tracker::AckTracker;
use super::peer::FrameAnswer;
use crate::cluster::configuration::ConfigProgress;

/// Abandoned waiters are searched for only among more than this many.
const PRUNED_ABOVE: usize = 64;

/// Waiters, ordered by the offsets that they wait for.
#[derive(Default)]
pub(super) struct Awaited {
    waiters: VecDeque<Waiter>,
    /// The number of waiters that remained after the last search for abandoned ones.
    kept: usize,
}

/// A tracker's changes in one log.
pub(crate) struct Waiter {
    /// The part of the log that has the changes.
    offsets: Range<u64>,
    /// A weak reference, because the caller may stop waiting.
    tracker: Weak<AckTracker>,
    /// The slot under which the tracker counts each change, and the hash of its key.
    changes: SmallVec<(u16, u64), 1>,
    /// Whether the peer held a later write than one of the changes.
    is_overtaken: bool,
    /// The peer's progress when it merged the first of them.
    first_progress: Option<ConfigProgress>,
}

impl Waiter {
    fn is_abandoned(&self) -> bool {
        self.tracker.strong_count() == 0
    }

    /// Tells the tracker that `incarnation` has all the changes, and has reached `progress`.
    pub(crate) fn notify(self, incarnation: u64, progress: ConfigProgress) {
        if let Some(tracker) = self.tracker.upgrade() {
            // The peer compared the first change with the data that it had then.
            let progress =
                ConfigProgress { caught_up: self.first_progress.unwrap_or(progress).caught_up, ..progress };
            let slots = self.changes.iter().map(|(slot, _)| *slot);
            tracker.acknowledge(slots, incarnation, progress, self.is_overtaken);
        }
    }
}

impl Awaited {
    pub(super) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// Returns whether a caller still waits for the acknowledgement of `key`.
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let hash = xxh3_64(key);
        let mut waiting = self.waiters.iter().filter(|waiter| !waiter.is_abandoned());
        waiting.any(|waiter| waiter.changes.iter().any(|(_, other)| *other == hash))
    }

    pub(super) fn has_tracker(&self, tracker: &AckTracker) -> bool {
        self.waiters.iter().any(|waiter| std::ptr::eq(waiter.tracker.as_ptr(), tracker))
    }

    /// Adds a change that lies within `offsets`, which must reach to the end of the log. `key` is `None` if the
    /// tracker waits for all those records.
    pub(super) fn add(
        &mut self,
        offsets: Range<u64>,
        slot: u16,
        key: Option<&[u8]>,
        tracker: &Arc<AckTracker>,
    ) {
        let change = (slot, key.map_or(0, xxh3_64));
        if let Some(last) =
            self.waiters.back_mut().filter(|last| last.tracker.as_ptr() == Arc::as_ptr(tracker))
        {
            last.offsets = last.offsets.start.min(offsets.start)..offsets.end;
            last.changes.push(change);
            return;
        }
        // A quorum is reached without this peer, which may stay silent for a long time.
        if self.waiters.len() > PRUNED_ABOVE.max(2 * self.kept) {
            self.waiters.retain(|waiter| !waiter.is_abandoned());
            self.kept = self.waiters.len();
        }
        self.waiters.push_back(Waiter {
            offsets,
            tracker: Arc::downgrade(tracker),
            changes: [change].into(),
            is_overtaken: false,
            first_progress: None,
        });
    }

    /// Drops the changes of `key` before the offset `sent`, which will never be delivered.
    pub(super) fn lose(&mut self, key: &[u8], sent: u64) {
        let hash = xxh3_64(key);
        for waiter in self.waiters.iter_mut().filter(|waiter| waiter.offsets.start < sent) {
            waiter.changes.retain(|(_, other)| *other != hash);
        }
    }

    /// Handles the answer to a frame, and returns the waiters whose changes lie before the offset `delivered`.
    pub(super) fn acknowledge(&mut self, answer: &FrameAnswer<'_>, delivered: u64) -> Vec<Waiter> {
        if !answer.is_complete {
            // It is not always known which change the peer lacks.
            self.waiters.retain(|waiter| waiter.offsets.start >= answer.end);
        }
        for waiter in self.waiters.iter_mut().filter(|waiter| waiter.offsets.start < answer.end) {
            waiter.first_progress.get_or_insert(answer.progress);
            waiter.is_overtaken |= !answer.overtaken.is_empty()
                && waiter.changes.iter().any(|(slot, _)| answer.overtaken.contains(slot));
        }
        let done = self.waiters.partition_point(|waiter| waiter.offsets.end <= delivered);
        self.waiters.drain(..done).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const PEER: u64 = 1;
    const SLOT: u16 = 7;

    fn await_key(awaited: &mut Awaited, offsets: Range<u64>, key: &[u8]) -> Arc<AckTracker> {
        let tracker = Arc::<AckTracker>::default();
        tracker.add(SLOT);
        awaited.add(offsets, SLOT, Some(key), &tracker);
        tracker
    }

    fn answer(awaited: &mut Awaited, end: u64, overtaken: &[u16]) {
        let (wanted, progress) = (&BTreeSet::new(), ConfigProgress::default());
        let overtaken = &BTreeSet::from_iter(overtaken.iter().copied());
        let answer = FrameAnswer { end, is_complete: true, refused: &[], wanted, overtaken, progress };
        awaited.acknowledge(&answer, end).into_iter().for_each(|waiter| waiter.notify(PEER, progress));
    }

    #[test]
    fn change_is_overtaken_only_in_its_own_frame_and_slot() {
        let mut awaited = Awaited::default();
        let trackers = [0..10, 10..20].map(|offsets| await_key(&mut awaited, offsets, b"k"));
        answer(&mut awaited, 10, &[SLOT]);
        assert!(!trackers[1].is_held_by(PEER) && !awaited.is_empty());
        answer(&mut awaited, 20, &[SLOT + 1]);
        assert_eq!(
            trackers.map(|it| (it.is_held_by(PEER), it.is_superseded())),
            [(true, true), (true, false)]
        );
    }

    #[test]
    fn lost_key_fails_only_its_changes_that_were_sent() {
        let mut awaited = Awaited::default();
        let trackers = [(0..10, b"a"), (10..20, b"b"), (20..30, b"a")]
            .map(|(offsets, key)| await_key(&mut awaited, offsets, key));
        awaited.lose(b"a", 20);
        answer(&mut awaited, 30, &[]);
        assert_eq!(trackers.map(|tracker| tracker.is_held_by(PEER)), [false, true, true]);
    }

    #[test]
    fn abandoned_waiters_do_not_accumulate() {
        let mut awaited = Awaited::default();
        let _waiting = await_key(&mut awaited, 0..1, b"waiting");
        for offset in 1..4 * PRUNED_ABOVE as u64 {
            drop(await_key(&mut awaited, offset..offset + 1, b"abandoned"));
        }
        assert!(awaited.waiters.len() <= PRUNED_ABOVE + 1);
        assert!(awaited.contains(b"waiting") && !awaited.contains(b"abandoned"));
    }
}
