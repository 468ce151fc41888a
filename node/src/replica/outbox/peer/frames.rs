//! Decides when a link sends a frame, and which part of the log each frame covers.
//!
//! A link calls `begin_frame`, then `extend_frame` until that returns nothing, and `finish_frame`. It reads the store
//! in between, without the outbox's lock.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::Stamp;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::units::REJECTIONS_LIMIT;
use super::{LargeBatch, Outbox};
use crate::cluster::configuration::ConfigProgress;
use crate::replica::outbox::awaited::Waiter;
use crate::replica::outbox::log::Segment;

/// After a frame with fewer records than this, the next is sent without delay. At low write rates gathering
/// gains little, and peers see writes sooner.
const BUSY_FRAME_RECORDS: usize = 4;

/// A frame that is being built or was not yet acknowledged.
pub(super) struct Flight {
    start: u64,
    pub(super) end: u64,
    /// The offset that the frame must reach, so that it has all of the units that it shows a part of.
    reach: u64,
    /// The number of its records whose keys were logged again.
    repeated: usize,
    /// Its flush watermark, if that is new to the peer.
    flushed: Stamp,
    pub(super) batch: Weak<LargeBatch>,
    pub(super) has_large_entry: bool,
}

/// The change of the log that must wake the link.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum WakeOn {
    /// The link polls again by itself.
    #[default]
    Nothing,
    Any,
    UrgentOrFull,
    Full,
}

/// The state of a link's connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SendWindow {
    /// The maximum number of frames in flight, and the maximum if the next frame is full.
    pub(crate) frames: usize,
    pub(crate) full_frames: usize,
    /// Whether the last frame was sent so recently that the next may be delayed.
    pub(crate) may_gather: bool,
    pub(crate) rtt: Duration,
}

/// The next step of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkStep {
    Frame,
    /// Let more records accumulate.
    Gather,
    /// Wait for a response or a wake-up.
    Wait,
}

/// The state of the log when a frame was begun.
#[derive(Debug)]
pub(crate) struct FrameStart {
    pub(crate) log_end: u64,
    /// Whether the frame was [announced](Outbox::announce).
    pub(crate) is_requested: bool,
    /// Whether it replaces a [rejected](Outbox::reject) frame, and so needs all units.
    pub(crate) is_retry: bool,
    /// The flush watermark of the earlier frames.
    pub(crate) flushed: Stamp,
    pub(crate) taken: Option<Taken>,
}

/// A segment that now belongs to the latest frame.
#[derive(Debug)]
pub(crate) struct Taken {
    pub(crate) segment: Segment,
    /// Whether this link has been connected since the segment's first write.
    pub(crate) is_linked: bool,
    /// Whether this segment or a later one has a unit.
    pub(crate) has_units: bool,
}

/// The state of the log when a frame was finished.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct FrameEnd {
    pub(crate) end: u64,
    pub(crate) acknowledged: u64,
    /// With this frame, the peer has every change before this offset, unless it rejects an unacknowledged one.
    pub(crate) complete: u64,
    /// Whether a tracker may wait for one of the frame's records.
    pub(crate) is_awaited: bool,
    /// Whether the frame may have a unit, and whether the peer may then [reject](Outbox::reject) it.
    pub(crate) has_units: bool,
    pub(crate) may_reject: bool,
    /// The version of the runs of slots for which no write was dropped, if that is still true.
    pub(crate) runs_version: Option<u64>,
}

/// A peer's answer to the frame that ends at the offset `end`.
pub(crate) struct FrameAnswer<'a> {
    pub(crate) end: u64,
    /// Whether it has refused nothing.
    pub(crate) is_complete: bool,
    /// The keys of the writes that it has refused, each with its retry time.
    pub(crate) refused: &'a [(Bytes, Instant)],
    /// The keys whose deltas it could not merge.
    pub(crate) wanted: &'a BTreeSet<Bytes>,
    /// The slots in which it held a later write.
    pub(crate) overtaken: &'a BTreeSet<u16>,
    pub(crate) progress: ConfigProgress,
}

/// A frame that the peer has acknowledged.
pub(crate) struct Acknowledged {
    pub(crate) segments: SmallVec<Segment, 1>,
    /// The number of its records that were not logged again.
    pub(crate) records: usize,
    /// The waiters whose changes the peer now has.
    pub(crate) waiters: Vec<Waiter>,
}

impl Outbox {
    /// Returns the next step of the link. [`wakes`](Self::wakes) reports to a writer when that has changed.
    pub(crate) fn poll(&mut self, link: u64, window: SendWindow) -> LinkStep {
        if link != self.link {
            return LinkStep::Wait;
        }
        let is_full = self.log.fills_frame();
        // A quorum that does not need this peer would otherwise cost it a frame for each write.
        let is_busy = self.is_busy || !self.awaited.is_empty();
        let (next, wake_on) = if !self.has_unsent() {
            (LinkStep::Wait, WakeOn::Any)
        } else if self.frames.len() >= if is_full { window.full_frames } else { window.frames } {
            (LinkStep::Wait, if is_full { WakeOn::Nothing } else { WakeOn::Full })
        } else if window.may_gather && is_busy && !is_full && !self.is_urgent() {
            (LinkStep::Gather, WakeOn::UrgentOrFull)
        } else {
            (LinkStep::Frame, WakeOn::Nothing)
        };
        self.wake_on = wake_on;
        self.rtt = window.rtt;
        next
    }

    /// Returns whether the link must be woken for the changes since it last polled.
    #[inline]
    pub(crate) fn wakes(&mut self) -> bool {
        let wakes = match self.wake_on {
            WakeOn::Nothing => false,
            WakeOn::Any => self.has_unsent(),
            WakeOn::UrgentOrFull => self.is_urgent() || self.log.fills_frame(),
            WakeOn::Full => self.log.fills_frame(),
        };
        if wakes {
            self.wake_on = WakeOn::Nothing;
        }
        wakes
    }

    fn has_unsent(&self) -> bool {
        self.announce || self.log.sent() < self.log.end()
    }

    fn is_urgent(&self) -> bool {
        self.announce || self.log.sent() < self.urgent_until
    }

    /// Starts a frame, unless there is nothing to send. Its records count as in flight from now on, so the
    /// entries of keys must be read after this call.
    pub(crate) fn begin_frame(&mut self, link: u64) -> Option<FrameStart> {
        if link != self.link || !self.has_unsent() {
            return None;
        }
        let start = self.log.sent();
        self.frames.push_back(Flight {
            start,
            end: start,
            reach: start,
            repeated: 0,
            flushed: Stamp::ZERO,
            batch: Weak::new(),
            has_large_entry: false,
        });
        let taken = self.take_segment();
        self.announce = false;
        self.is_busy =
            taken.as_ref().is_some_and(|taken| taken.segment.summary.records >= BUSY_FRAME_RECORDS);
        Some(FrameStart {
            log_end: self.log.end(),
            is_requested: std::mem::take(&mut self.is_requested),
            is_retry: self.units.rejections > 0 && self.frames.len() == 1,
            flushed: self.units.sent_flush,
            taken,
        })
    }

    fn take_segment(&mut self) -> Option<Taken> {
        let frame = self.frames.back_mut()?;
        let segment = self.log.take()?;
        frame.end = segment.end();
        let is_linked = self.linked.is_some() && segment.start >= self.linked_at;
        Some(Taken { is_linked, has_units: self.units.end > segment.start, segment })
    }

    pub(super) fn latest_frame(&mut self, link: u64) -> Option<&mut Flight> {
        self.frames.back_mut().filter(|_| link == self.link)
    }

    /// Returns the next segment that the latest frame needs. If the link `has_read` an entry from the store, that may
    /// show a part of any unit that is now in the log, so the frame needs all of them.
    pub(crate) fn extend_frame(&mut self, link: u64, has_read: bool) -> Option<Taken> {
        let units_end = self.units.end;
        let frame = self.latest_frame(link)?;
        if has_read {
            frame.reach = units_end;
        }
        (frame.end < frame.reach).then(|| self.take_segment())?
    }

    /// Leaves the records of the latest segment from `offset` on to the next frame.
    pub(crate) fn cut_frame(&mut self, link: u64, offset: u64) {
        if let Some(frame) =
            self.latest_frame(link).filter(|frame| (frame.start..frame.end).contains(&offset))
        {
            let end = std::mem::replace(&mut frame.end, offset);
            self.urgent_until = self.urgent_until.max(end);
            self.log.give_back(offset);
        }
    }

    /// Replaces `records` records of `key` in the latest frame by the whole key at the end of the log, which later
    /// frames can share.
    pub(crate) fn postpone(&mut self, link: u64, key: &[u8], records: usize) {
        if let Some(frame) = self.latest_frame(link) {
            frame.repeated += records;
            let Flight { start, end, .. } = *frame;
            self.repeat(key, start, end);
        }
    }

    /// Sends `key` whole after the frame from `start` to `end`, which counts as delivered only then.
    fn repeat(&mut self, key: &[u8], start: u64, end: u64) {
        let until = self.log_again(key, end) + 1;
        match self.gaps.iter_mut().find(|gap| gap.start == start) {
            Some(gap) => gap.end = gap.end.max(until),
            None => self.gaps.push(start..until),
        }
        if !self.awaited.is_empty() {
            self.hurry();
        }
    }

    /// Records that `key` was evicted or removed before its record was sent. Its waiters are dropped unacknowledged, and
    /// only a sync session can repair the loss.
    pub(crate) fn lost(&mut self, link: u64, key: &[u8]) {
        if link == self.link {
            self.awaited.lose(key, self.log.sent());
            self.leave_to_sync();
        }
    }

    /// Records that the latest frame brings a new flush watermark.
    pub(crate) fn add_flush(&mut self, link: u64, flushed: Stamp) {
        if let Some(frame) = self.latest_frame(link) {
            frame.flushed = flushed;
            self.units.sent_flush = flushed;
        }
    }

    /// Forgets the flush watermarks that were sent, because each frame repeats the latest of them.
    pub(in crate::replica::outbox) fn undo_flush(&mut self) {
        self.units.delivered_flush = Stamp::ZERO;
        // A resumable frame has the watermark in its encoding.
        self.rewind();
    }

    /// Ends the latest frame. Returns `None` if it must not be sent.
    pub(crate) fn finish_frame(&mut self, link: u64) -> Option<FrameEnd> {
        let Flight { start, end, .. } = *self.latest_frame(link)?;
        let has_units = start < self.units.end;
        let open = self.gaps.iter().filter(|gap| gap.end > end);
        Some(FrameEnd {
            end,
            acknowledged: self.log.acknowledged(),
            complete: open.map(|gap| gap.start).fold(end, u64::min),
            is_awaited: !self.awaited.is_empty(),
            has_units,
            // A peer that has missed writes lacks many keys.
            may_reject: has_units && self.units.rejections < REJECTIONS_LIMIT && self.is_all_queued(),
            runs_version: self.progress.runs_version(),
        })
    }

    /// Returns the records of the oldest frame in flight.
    pub(crate) fn oldest_frame(&self) -> Vec<Segment> {
        self.frames
            .front()
            .map_or_else(Vec::new, |frame| self.log.segments_before(frame.end).cloned().collect())
    }

    /// Removes a frame's records from the log. Returns `None` if it is not the oldest frame in flight.
    pub(crate) fn acknowledge(&mut self, link: u64, answer: &FrameAnswer<'_>) -> Option<Acknowledged> {
        let mut frame = self.frames.pop_front_if(|frame| link == self.link && frame.end == answer.end)?;
        if !answer.is_complete {
            self.progress.handle_dropped_write();
        }
        let segments = self.log.acknowledge(frame.end);
        self.keys.acknowledge(frame.end);
        segments.iter().for_each(|segment| self.whole.acknowledge(segment));
        if !answer.wanted.is_empty() {
            let records = segments.iter().flat_map(|segment| segment.records().changes());
            for (_, record) in records.filter(|(_, record)| answer.wanted.contains(record.key)) {
                frame.repeated += 1;
                self.repeat(record.key, frame.start, frame.end);
            }
        }
        self.units.rejections = 0;
        self.units.delivered_flush = self.units.delivered_flush.max(frame.flushed);
        if !answer.refused.is_empty() {
            let had_units = self.units.are_refused && !self.refused.is_empty();
            self.units.are_refused = had_units || frame.start < self.units.end;
            let retried = answer.refused.iter().filter(|(key, again)| self.refuse(key, *again));
            Vec::from_iter(retried).into_iter().for_each(|(key, _)| self.retry_unit_of(key));
        }
        self.gaps.retain(|gap| gap.end > frame.end);
        self.lag.acknowledge(frame.end - frame.start);
        self.confirm_delivered();
        let waiters = self.awaited.acknowledge(answer, self.delivered());
        let records: usize = segments.iter().map(|segment| segment.summary.records).sum();
        Some(Acknowledged { segments, records: records.saturating_sub(frame.repeated), waiters })
    }
}
