//! Turns the offset up to which a peer has its log into the mark through which it has all writes.

use std::collections::VecDeque;

use super::Mark;

/// The maximum number of marks that await acknowledgement.
const MARKS_LIMIT: usize = 64;

#[derive(Debug, Default)]
pub(super) struct MarkQueue {
    pub(super) reached: Mark,
    /// Marks, each with the end of the log at that time.
    waiting: VecDeque<(Mark, u64)>,
}

impl MarkQueue {
    /// Records that the peer has all records before the offset `delivered`.
    pub(super) fn deliver(&mut self, delivered: u64) {
        while let Some((mark, _)) = self.waiting.pop_front_if(|(_, due)| *due <= delivered) {
            self.reached = self.reached.max(mark);
        }
    }

    /// Discards the waiting marks, because the peer may lack a write that precedes them.
    pub(super) fn interrupt(&mut self) {
        self.waiting.clear();
    }

    /// Adds a mark. `end` is the end of the log, or `None` while the peer lacks writes that are not in it.
    pub(super) fn offer(&mut self, mark: Mark, end: Option<u64>, delivered: u64) {
        match end {
            None => self.waiting.clear(),
            Some(end) if end <= delivered => {
                self.waiting.clear();
                self.reached = self.reached.max(mark);
            }
            Some(end) => {
                debug_assert!(self.waiting.back().is_none_or(|(_, due)| *due <= end), "offsets only rise");
                if self.waiting.len() < MARKS_LIMIT {
                    self.waiting.push_back((mark, end));
                }
            }
        }
    }

    pub(super) fn oldest_waiting(&self) -> Option<Mark> {
        self.waiting.front().map(|(mark, _)| *mark)
    }
}
