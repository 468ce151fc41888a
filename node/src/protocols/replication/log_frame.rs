//! The header of a frame that carries a part of a log, and what a receiver learns from a sequence of them.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use rumour_crdt::{Hlc, Stamp};
use serde::{Deserialize, Serialize};

use crate::replica::outbox::FrameEnd;
use crate::replica::state::removal::LoggedTime;

/// The maximum number of gaps, and of times, that a receiver keeps apart.
const PENDING_LIMIT: usize = 64;
/// The size of the waiting attachments above which later ones are dropped.
const HELD_BYTES_LIMIT: usize = 1024 * 1024;

/// The properties of a frame.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Flags(pub(super) u8);

impl Flags {
    /// The sender needs to know which records were overtaken.
    pub(super) const AWAITED: u8 = 1;
    /// The frame may have a unit, so it is merged whole or not at all.
    pub(super) const UNITS: u8 = 1 << 1;
    /// The receiver may reject the frame if it needs a whole key instead of a delta.
    pub(super) const MAY_REJECT: u8 = 1 << 2;

    pub(super) fn has(self, flag: u8) -> bool {
        self.0 & flag != 0
    }

    pub(super) fn with(self, flag: u8, is_set: bool) -> Self {
        Self(self.0 | if is_set { flag } else { 0 })
    }
}

/// The start of a log frame. Records follow it. Offsets are given as distances from `end`, which take fewer bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogHeader {
    /// The offset that the receiver acknowledges.
    pub(super) end: u64,
    /// The sender's clock before it read or wrote any of the records.
    pub(super) clock: Hlc,
    pub(super) flushed: Stamp,
    pub(super) flags: Flags,
    /// The bytes before `end` for which the sender had no answer yet.
    unanswered: u64,
    /// The bytes before `end` that may have changes which only a later frame repeats.
    incomplete: u64,
    /// A time, and the bytes after `end` that the log had then. `None` while writes were dropped.
    logged: Option<(LoggedTime, u64)>,
}

impl LogHeader {
    /// Every write through `logged_until` lies before the offset `log_end`.
    pub(super) fn new(frame: FrameEnd, clock: Hlc, flushed: Stamp, logged_until: Hlc, log_end: u64) -> Self {
        let FrameEnd { end, acknowledged, complete, is_awaited, has_units, may_reject, runs_version } = frame;
        let flags = Flags::default().with(Flags::AWAITED, is_awaited).with(Flags::UNITS, has_units);
        let logged = runs_version.map(|runs_version| LoggedTime { runs_version, until: logged_until });
        Self {
            end,
            clock,
            flushed,
            flags: flags.with(Flags::MAY_REJECT, may_reject),
            unanswered: end - acknowledged,
            incomplete: end - complete,
            logged: logged.map(|logged| (logged, log_end.saturating_sub(end))),
        }
    }
}

/// Follows how much of a peer's log one channel has delivered.
#[derive(Debug, Default)]
pub(super) struct ChannelProgress {
    end: u64,
    /// The offsets of frames that this node merged only in part. Each range stays until the sender has processed
    /// that frame's acknowledgement.
    gaps: VecDeque<Range<u64>>,
    /// The stated times, each with the offset that must be reached first.
    times: VecDeque<(LoggedTime, u64)>,
    /// The offset before which every change is merged, unless it was refused.
    complete: u64,
    /// The attachments whose units may still lack a key, each with the end of its frame.
    attachments: VecDeque<(u64, Bytes)>,
}

impl ChannelProgress {
    /// Handles a frame that ends at `end`, and that `is_merged` unless a record was refused or rejected. Returns a
    /// time through which all of the log is now merged, if the frame has brought one.
    pub(super) fn handle_frame(
        &mut self,
        end: u64,
        is_merged: bool,
        header: Option<&LogHeader>,
    ) -> Option<LoggedTime> {
        let start = std::mem::replace(&mut self.end, end);
        if !is_merged {
            let joined = if self.gaps.len() >= PENDING_LIMIT { self.gaps.pop_back() } else { None };
            self.gaps.push_back(joined.map_or(start, |gap| gap.start)..end);
        }
        let Some(header) = header else {
            // Only a header shows whether a key that was missing has arrived.
            if is_merged && self.complete == start {
                self.complete = end;
            }
            return None;
        };
        self.gaps.retain(|gap| gap.end > end.saturating_sub(header.unanswered));
        let complete =
            self.gaps.iter().map(|gap| gap.start).fold(end.saturating_sub(header.incomplete), u64::min);
        self.complete = complete;
        let Some((logged, unsent)) = header.logged else {
            self.times.clear();
            return None;
        };
        // The runs have changed because a write was dropped, which may precede the earlier times.
        self.times.retain(|(earlier, _)| earlier.runs_version == logged.runs_version);
        self.times.truncate(PENDING_LIMIT - 1);
        self.times.push_back((logged, end.saturating_add(unsent)));
        let reached = std::iter::from_fn(|| self.times.pop_front_if(|(_, offset)| *offset <= complete));
        reached.last().map(|(logged, _)| logged)
    }

    /// Takes the attachments of the frame that was handled last. Returns those whose units are now complete.
    pub(super) fn release(&mut self, attachments: Vec<Bytes>) -> impl Iterator<Item = Bytes> {
        let end = self.end;
        let complete = self.complete;
        if self.attachments.iter().map(|(_, held)| held.len()).sum::<usize>() <= HELD_BYTES_LIMIT {
            self.attachments.extend(attachments.into_iter().map(|attachment| (end, attachment)));
        }
        std::iter::from_fn(move || Some(self.attachments.pop_front_if(|(end, _)| *end <= complete)?.1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Handles a frame whose time equals the end of the log, and returns the time that is reached.
    fn step(progress: &mut ChannelProgress, frame: FrameEnd, log_end: u64, is_merged: bool) -> Option<u64> {
        let header = LogHeader::new(frame, Hlc::ZERO, Stamp::ZERO, Hlc::from_bits(log_end), log_end);
        progress.handle_frame(frame.end, is_merged, Some(&header)).map(|logged| logged.until.bits())
    }

    fn frame(end: u64, acknowledged: u64, complete: u64) -> FrameEnd {
        FrameEnd { end, acknowledged, complete, runs_version: Some(1), ..FrameEnd::default() }
    }

    #[test]
    fn time_counts_once_the_backlog_before_it_has_arrived() {
        let progress = &mut ChannelProgress::default();
        assert_eq!(step(progress, frame(10, 0, 10), 20, true), None);
        assert_eq!(step(progress, frame(20, 0, 20), 30, true), Some(20));
        assert_eq!(step(progress, frame(30, 20, 30), 30, true), Some(30));
    }

    #[test]
    fn time_waits_for_the_whole_key_of_a_rejected_delta() {
        let progress = &mut ChannelProgress::default();
        assert_eq!(step(progress, frame(10, 0, 10), 10, true), Some(10));
        assert_eq!(step(progress, frame(20, 10, 20), 20, false), None);
        assert_eq!(step(progress, frame(30, 10, 30), 30, true), None, "the sender does not know yet");
        assert_eq!(step(progress, frame(40, 30, 10), 50, true), None, "the key is in its backlog");
        assert_eq!(step(progress, frame(50, 30, 50), 50, true), Some(50));
    }

    #[test]
    fn time_before_a_dropped_write_never_counts() {
        for runs_version in [None, Some(2)] {
            let progress = &mut ChannelProgress::default();
            assert_eq!(step(progress, frame(10, 0, 10), 10, false), None);
            assert_eq!(step(progress, FrameEnd { runs_version, ..frame(20, 10, 20) }, 30, true), None);
            assert_eq!(
                step(progress, FrameEnd { runs_version: Some(2), ..frame(25, 10, 25) }, 30, true),
                None
            );
        }
    }

    #[test]
    fn attachments_behind_a_gap_wait_for_a_header_and_take_bounded_memory() {
        let header = LogHeader::new(frame(40, 30, 40), Hlc::ZERO, Stamp::ZERO, Hlc::ZERO, 40);
        for (bytes, kept) in [(HELD_BYTES_LIMIT / 2, 3), (HELD_BYTES_LIMIT / 2 + 1, 2)] {
            let mut progress = ChannelProgress::default();
            let frames = [(10, true, None), (20, false, None), (30, true, None), (40, true, Some(&header))];
            let released = frames.map(|(end, is_merged, header)| {
                progress.handle_frame(end, is_merged, header);
                progress.release(vec![Bytes::from(vec![0; bytes])]).count()
            });
            assert_eq!(released, [1, 0, 0, kept]);
        }
    }

    #[test]
    fn gaps_and_times_are_bounded_without_losing_a_gap() {
        let progress = &mut ChannelProgress::default();
        for end in 1..=100 {
            assert_eq!(step(progress, frame(end, 0, end), end, false), None);
        }
        assert_eq!([progress.gaps.len(), progress.times.len()], [PENDING_LIMIT; 2]);
        assert_eq!(step(progress, frame(101, 99, 101), 101, true), Some(PENDING_LIMIT as u64 - 1));
    }
}
