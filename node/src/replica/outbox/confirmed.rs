//! Tracks the timestamp through which a peer has acknowledged all writes. Keys are acknowledged in order, so
//! no per-key timestamp is needed.

use std::collections::VecDeque;

use rumour_crdt::Hlc;
use serde::{Deserialize, Serialize};

/// The maximum number of marks that await acknowledgement.
const MARKS_LIMIT: usize = 64;
/// A peer is stalled when a key has waited this long for its acknowledgement.
const STALL_MS: u64 = 1_000;

/// A point in a node's writes: a time, and the sequence number of the last write that had begun by then.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) at: Hlc,
    pub(crate) seq: u64,
}

#[derive(Debug, Default)]
pub(super) struct ConfirmedTime {
    incarnation: Option<u64>,
    until: Mark,
    acknowledged: u64,
    /// Timestamps, each with the value that `acknowledged` must reach to confirm it.
    marks: VecDeque<(Mark, u64)>,
    is_stalled: bool,
}

impl ConfirmedTime {
    /// Records a new link to `incarnation`. Returns whether it replaces a different incarnation.
    pub(super) fn link(&mut self, incarnation: u64) -> bool {
        let is_other = self.incarnation.is_some_and(|before| before != incarnation);
        if is_other {
            *self = Self::default();
        }
        self.incarnation = Some(incarnation);
        is_other
    }

    pub(super) fn acknowledge(&mut self, keys: usize) {
        self.acknowledged += keys as u64;
        while let Some((mark, _)) = self.marks.pop_front_if(|(_, due)| *due <= self.acknowledged) {
            self.until = self.until.max(mark);
        }
    }

    /// Returns the number of keys acknowledged over all links to this incarnation.
    pub(super) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Discards the marks after the queue was reordered, because their counts no longer refer to the right
    /// keys.
    pub(super) fn reorder(&mut self) {
        self.marks.clear();
    }

    /// Makes all marks wait for the `pending` keys, after earlier writes were queued behind later ones.
    pub(super) fn postpone(&mut self, pending: usize) {
        self.marks.iter_mut().for_each(|(_, due)| *due = self.acknowledged + pending as u64);
    }

    /// Returns the confirmed mark with the peer's incarnation.
    pub(super) fn until(&self) -> Option<(u64, Mark)> {
        Some((self.incarnation?, self.until))
    }

    /// Advances the confirmed timestamp and returns it with the peer's incarnation. `pending` is the number
    /// of unacknowledged keys, or `None` while the peer lacks writes that are not queued.
    pub(super) fn advance(&mut self, pending: Option<usize>, queued: Mark) -> Option<(u64, Mark)> {
        match pending {
            None => self.marks.clear(),
            Some(0) => {
                self.marks.clear();
                self.until = self.until.max(queued);
            }
            Some(pending) => {
                if self.marks.len() < MARKS_LIMIT {
                    self.marks.push_back((queued, self.acknowledged + pending as u64));
                }
            }
        }
        self.is_stalled =
            self.marks.front().is_some_and(|(mark, _)| mark.at.millis() + STALL_MS < queued.at.millis());
        self.until()
    }

    /// Returns whether the peer has stopped acknowledging. A dead peer's connection takes much longer to time
    /// out.
    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_advances_with_acknowledgements_and_stalls_while_writes_are_missing() {
        let mut confirmed = ConfirmedTime::default();
        confirmed.link(7);
        let mut step = |acknowledged, pending, time| {
            confirmed.acknowledge(acknowledged);
            confirmed.advance(pending, Mark { at: Hlc::from_bits(time), seq: 0 }).unwrap().1.at.bits()
        };
        assert_eq!([step(0, Some(0), 1), step(0, Some(10), 2), step(9, Some(10), 3)], [1, 1, 1]);
        assert_eq!(
            [step(1, Some(10), 4), step(0, None, 5), step(10, Some(1), 6), step(1, Some(0), 7)],
            [2, 2, 2, 7]
        );
        assert!(confirmed.link(8));
        assert_eq!(confirmed.advance(None, Mark { at: Hlc::MAX, seq: 0 }), Some((8, Mark::default())));
    }
}
