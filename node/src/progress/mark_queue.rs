//! Turns the offset up to which a peer has its log into the time through which it has all writes.

use std::collections::VecDeque;

use rumour_crdt::Hlc;
use serde::{Deserialize, Serialize};

/// The maximum number of marks that await acknowledgement.
const MARKS_LIMIT: usize = 64;
/// A peer is stalled when a record has waited this long for its acknowledgement.
const STALL_MS: u64 = 1_000;

/// A point in a node's writes: a time, and the sequence number of the last write that had begun by then.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) at: Hlc,
    pub(crate) seq: u64,
}

#[derive(Debug, Default)]
pub(crate) struct ConfirmedTime {
    incarnation: Option<u64>,
    until: Mark,
    delivered: u64,
    /// Marks, each with the end of the log at that time.
    marks: VecDeque<(Mark, u64)>,
    is_stalled: bool,
}

impl ConfirmedTime {
    /// Records a new link to `incarnation`. Returns whether it replaces a different incarnation.
    pub(crate) fn link(&mut self, incarnation: u64) -> bool {
        let is_other = self.incarnation.is_some_and(|before| before != incarnation);
        if is_other {
            *self = Self { delivered: self.delivered, ..Self::default() };
        }
        self.incarnation = Some(incarnation);
        is_other
    }

    /// Records that the peer has all records before the offset `delivered`.
    pub(crate) fn deliver(&mut self, delivered: u64) {
        self.delivered = delivered;
        while let Some((mark, _)) = self.marks.pop_front_if(|(_, due)| *due <= delivered) {
            self.until = self.until.max(mark);
        }
    }

    /// Discards the waiting marks, because the peer may lack a write that precedes them.
    pub(crate) fn interrupt(&mut self) {
        self.marks.clear();
    }

    /// Returns the confirmed mark with the peer's incarnation.
    pub(crate) fn until(&self) -> Option<(u64, Mark)> {
        Some((self.incarnation?, self.until))
    }

    /// Advances the confirmed timestamp and returns it with the peer's incarnation. `end` is the end of the log,
    /// or `None` while the peer lacks writes that are not in it.
    pub(crate) fn advance(&mut self, end: Option<u64>, queued: Mark) -> Option<(u64, Mark)> {
        match end {
            None => self.marks.clear(),
            Some(end) if end <= self.delivered => {
                self.marks.clear();
                self.until = self.until.max(queued);
            }
            Some(end) => {
                if self.marks.len() < MARKS_LIMIT {
                    self.marks.push_back((queued, end));
                }
            }
        }
        self.is_stalled =
            self.marks.front().is_some_and(|(mark, _)| mark.at.millis() + STALL_MS < queued.at.millis());
        self.until()
    }

    /// Returns whether the peer has stopped acknowledging. A dead peer's connection takes much longer to time
    /// out.
    pub(crate) fn is_stalled(&self) -> bool {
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
        let mut step = |delivered, end, time| {
            confirmed.deliver(delivered);
            confirmed.advance(end, Mark { at: Hlc::from_bits(time), seq: 0 }).unwrap().1.at.bits()
        };
        assert_eq!([step(0, Some(0), 1), step(0, Some(10), 2), step(9, Some(19), 3)], [1, 1, 1]);
        assert_eq!(
            [step(10, Some(20), 4), step(10, None, 5), step(20, Some(21), 6), step(21, Some(21), 7)],
            [2, 2, 2, 7]
        );
        assert!(confirmed.link(8));
        assert_eq!(confirmed.advance(None, Mark { at: Hlc::MAX, seq: 0 }), Some((8, Mark::default())));
    }
}
