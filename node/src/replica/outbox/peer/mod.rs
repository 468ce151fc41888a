//! The log of the changes that a peer has not acknowledged yet.
//!
//! Most records hold a small change, and are sent as they are. A record *by key* stands for the key's whole state,
//! which is read when it is sent, so it also serves all changes of the key until then. Large values are logged that
//! way, and so are all whole keys while the peer is disconnected and the log serves as its list of hints.

mod backlog;
mod frames;
mod large;
mod units;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::Hlc;
use tokio::time::Instant;

use super::ack_tracker::AckTracker;
use super::awaited::Awaited;
use super::key_index::{KeyIndex, WholeKeys};
use super::lag::Lag;
use super::log::{Log, Pending};
use super::record::{LogRecord, PayloadForm};
use crate::replica::config::HANDED_KEYS_LIMIT;
use crate::replica::progress::LogProgress;
use frames::{Flight, WakeOn};
pub(crate) use frames::{FrameAnswer, FrameEnd, FrameStart, LinkStep, SendWindow, Taken};
pub(crate) use large::{BatchId, LargeBatch};
use units::OutboxUnits;

/// The maximum size of a log. Beyond it, as beyond the limit of keys, changes are left to sync.
const BYTES_LIMIT: usize = if cfg!(test) { 4 } else { 64 } * 1024 * 1024;
/// The lowest limit of a log. It holds many frames.
const BYTES_LIMIT_MIN: usize = 2 * 1024 * 1024;

/// One peer's log. This is plain state, driven by the task that owns the link.
///
/// Call [`push`](Self::push) whenever a key changes. Call [`connected`](Self::connected) when a link is established,
/// which resends everything that an earlier link left unacknowledged. Then, with the link's number, build a frame
/// whenever [`poll`](Self::poll) asks for one, call [`acknowledge`](Self::acknowledge) for each response, and
/// [`disconnected`](Self::disconnected) when the link breaks. Calls for a link that has been replaced have no effect.
#[derive(Default)]
pub(crate) struct Outbox {
    log: Log,
    keys: KeyIndex,
    whole: WholeKeys,
    keys_limit: usize,
    bytes_limit: usize,
    frames: VecDeque<Flight>,
    /// For each frame with keys that were logged again: its start, and the offset at which the peer has them.
    gaps: Vec<Range<u64>>,
    /// Keys whose writes the peer refused for having future timestamps, each with its retry time.
    refused: BTreeMap<Bytes, Instant>,
    refused_bytes: usize,
    awaited: Awaited,
    /// The end of the log when a tracker last began to [wait for all writes](Self::await_all).
    all_awaited_until: u64,
    /// The records before this offset are sent without delay.
    urgent_until: u64,
    units: OutboxUnits,
    /// Whether a sync session has delivered the writes that the peer missed before this log tracked them.
    acquainted: bool,
    /// Whether this log has tracked all writes for the peer, because this node had made none or the peer owned nothing.
    is_from_start: bool,
    /// Whether the log has had every foreign copy that waits for another owner. Sync does not deliver those.
    has_all_waiting: bool,
    overflowed: bool,
    /// Whether an unrepaired overflow was for lack of room. The eviction of a logged key affects no other key.
    has_lacked_room: bool,
    /// Whether a sync session that repairs an earlier overflow is running or was aborted.
    making_up: bool,
    /// Whether a frame is due even without records, and whether anybody but the link has asked for it.
    announce: bool,
    is_requested: bool,
    wake_on: WakeOn,
    /// Whether the latest frame was large enough to justify delaying the next one.
    is_busy: bool,
    link: u64,
    /// The peer's incarnation, while a link is connected.
    linked: Option<u64>,
    /// The end of the log when that link was established.
    linked_at: u64,
    rtt: Duration,
    lag: Lag,
    pub(super) progress: LogProgress,
    /// The offset at which the peer has every key that sync handed to this log.
    handed_until: u64,
    /// Like `handed_until`, at the end of the latest session that repaired an overflow.
    made_up_until: u64,
    /// Whether a key handed over by sync was dropped because the log was full.
    has_dropped_handed: bool,
}

/// The delivery status of the keys that sync handed to a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HandoffStatus {
    Done,
    UnderWay,
    Failed,
}

/// The local changes that a peer has not yet acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Behind {
    /// The peer has acknowledged everything.
    Nothing,
    /// The peer lacks only queued changes. The tracker is notified when it has acknowledged them.
    Awaited,
    /// Some changes were left to sync or refused.
    Unknown,
}

/// The extra room that a change may use when a queue is full of client writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Priority {
    /// No extra room: the change is left to sync.
    Normal,
    /// Some extra room: this node does not own the key, and drops it once an owner has the change.
    Foreign,
    /// The most extra room: a client waits for the acknowledgement, or sync cannot deliver the change. The
    /// number of clients bounds the number of these changes.
    Awaited,
}

impl Priority {
    fn extra_keys(self) -> usize {
        match self {
            Self::Normal => 0,
            Self::Foreign => HANDED_KEYS_LIMIT / 2,
            Self::Awaited => HANDED_KEYS_LIMIT,
        }
    }
}

impl Outbox {
    /// `keys_limit` bounds the number of different keys in the log.
    pub(crate) fn new(keys_limit: usize) -> Self {
        Self { keys_limit, bytes_limit: BYTES_LIMIT, ..Self::default() }
    }

    /// Limits the log to its share of a small node's memory.
    pub(super) fn limit_bytes(&mut self, bytes: usize) {
        self.bytes_limit = bytes.clamp(BYTES_LIMIT_MIN, BYTES_LIMIT);
    }

    /// Returns the size above which all changes are logged by key, so that a few busy keys never fill the log.
    fn payloads_bytes_limit(&self) -> usize {
        self.bytes_limit / 4 * 3
    }

    /// Logs a change. Returns the offset of the record that will deliver it, or `None` if it is left to sync. If it
    /// `follows` the last record, both are sent in one frame.
    #[inline]
    pub(super) fn push(&mut self, pending: Pending<'_>, priority: Priority, follows: bool) -> Option<u64> {
        let is_patch = pending.shared.is_some_and(|shared| shared.entry.is_patch());
        // Patches get half of the room, so that the deltas of collections still have some.
        let fits = self.log.bytes() + pending.weight() <= self.payloads_bytes_limit()
            && pending.form() != PayloadForm::Key
            && (!is_patch || self.log.shared_bytes() + pending.weight() <= self.payloads_bytes_limit() / 2);
        if fits && self.linked.is_some() && self.refused.is_empty() && self.log.records() < self.keys_limit {
            return Some(self.log.append(pending, follows));
        }
        let record = pending.record();
        if pending.is_unstored() {
            // A record by key would find nothing in the store.
            let has_room = self.has_room(record.key, self.keys_limit.saturating_add(priority.extra_keys()));
            if !has_room {
                self.overflow();
            }
            return has_room.then(|| self.log.append(pending, follows));
        }
        // The delta of a large collection is much smaller than the key, even if it waits for long.
        let is_kept = fits && (self.linked.is_some() || record.is_delta());
        self.push_checked(record.key, is_kept.then_some(pending), priority, follows)
    }

    /// Like [`push`](Self::push), for a record by key.
    pub(crate) fn push_key(&mut self, key: &[u8], priority: Priority) -> Option<u64> {
        self.push_checked(key, None, priority, false)
    }

    fn push_checked(
        &mut self,
        key: &[u8],
        mut pending: Option<Pending<'_>>,
        priority: Priority,
        follows: bool,
    ) -> Option<u64> {
        if self.refused.remove(key).is_some() {
            self.refused_bytes -= key.len();
            // The peer also lacks the refused write, so send the whole key.
            pending = None;
            self.retry_unit_of(key);
        }
        if let Some(offset) = self.whole.find(&self.log, key).filter(|offset| *offset >= self.log.sent()) {
            return Some(offset);
        }
        if !self.has_room(key, self.keys_limit.saturating_add(priority.extra_keys())) {
            self.overflow();
            return None;
        }
        Some(match pending {
            Some(pending) => self.log.append(pending, follows),
            None => self.append_key(key, follows),
        })
    }

    fn has_room(&mut self, key: &[u8], keys_limit: usize) -> bool {
        self.log.bytes() + self.refused_bytes + key.len() <= self.bytes_limit
            && (self.log.records() + self.refused.len() < keys_limit
                || self.len() < keys_limit
                || self.holds(key))
    }

    fn append_key(&mut self, key: &[u8], follows: bool) -> u64 {
        let mut bytes = Vec::with_capacity(key.len() + 8);
        LogRecord::by_key(key).put(&mut bytes);
        let offset = self.log.append(Pending { bytes: &bytes, time: Hlc::MAX, shared: None }, follows);
        self.whole.insert(key, offset);
        offset
    }

    /// Makes sure that `key` is sent whole at or after the offset `from`, and returns the offset of that record. The
    /// key has just had room in the log.
    fn log_again(&mut self, key: &[u8], from: u64) -> u64 {
        let logged = self.whole.find(&self.log, key).filter(|offset| *offset >= from);
        logged.unwrap_or_else(|| self.append_key(key, false))
    }

    fn overflow(&mut self) {
        self.has_lacked_room = true;
        self.leave_to_sync();
    }

    fn leave_to_sync(&mut self) {
        // While the peer is connected, the writer keeps a foreign change that has no room, and offers it again.
        self.has_all_waiting &= self.linked.is_some();
        self.overflowed = true;
        self.progress.handle_dropped_write();
    }

    /// Registers `tracker` to be acknowledged when the peer has the change of `key` that was just logged at `offset`.
    pub(super) fn await_change(&mut self, offset: u64, slot: u16, key: &[u8], tracker: &Arc<AckTracker>) {
        self.awaited.add(offset..self.log.end(), slot, Some(key), tracker);
    }

    /// Returns the offset of the first record that has not been sent.
    pub(super) fn sent(&self) -> u64 {
        self.log.sent()
    }

    /// Keeps the link from delaying any of the present records.
    pub(super) fn hurry(&mut self) {
        self.urgent_until = self.log.end();
    }

    /// Returns the offset before which the peer has every change.
    fn delivered(&self) -> u64 {
        self.gaps.iter().map(|gap| gap.start).fold(self.log.acknowledged(), u64::min)
    }

    /// Returns whether the whole key is in flight. Later changes to the key are logged behind it.
    pub(crate) fn is_sent_whole(&self, key: &[u8]) -> bool {
        self.whole.find(&self.log, key).is_some_and(|offset| offset < self.log.sent())
    }

    /// Requests a frame even if no record is unsent, because its header carries the flush watermark and the time.
    pub(crate) fn announce(&mut self) {
        self.announce = true;
        self.is_requested = true;
    }

    /// Requests a frame that states a later time than the link's last one could.
    pub(crate) fn follow_up(&mut self) {
        self.announce = true;
    }

    /// Records that the peer refused a write of `key` for having a future timestamp. The whole key is retried
    /// at `again`. Returns whether it is retried at once, because the log has a later write of it.
    fn refuse(&mut self, key: &[u8], again: Instant) -> bool {
        self.progress.handle_undelivered_record();
        if let Some(due) = self.refused.get_mut(key) {
            *due = again;
        } else if self.holds(key) {
            self.log_again(key, self.log.acknowledged());
            return true;
        } else if self.has_room(key, self.keys_limit) {
            self.refused_bytes += key.len();
            self.refused.insert(Bytes::copy_from_slice(key), again);
        } else {
            self.overflow();
        }
        false
    }

    /// Logs the refused keys whose retry time has come.
    pub(crate) fn requeue_refused(&mut self, now: Instant) {
        for (key, _) in Vec::from_iter(self.refused.extract_if(.., |_, again| *again <= now)) {
            self.refused_bytes -= key.len();
            self.log_again(&key, self.log.sent());
            self.retry_unit_of(&key);
        }
    }

    /// Returns whether `link` has not been replaced by a newer link.
    pub(crate) fn is_latest(&self, link: u64) -> bool {
        link == self.link
    }

    /// Registers a new link to `incarnation`, replacing any earlier link. Returns the link's number.
    pub(crate) fn connected(&mut self, incarnation: u64) -> u64 {
        self.interrupt();
        self.link += 1;
        self.linked = Some(incarnation);
        self.linked_at = self.log.end();
        if self.progress.link(incarnation) {
            self.mark_writes_missed();
        }
        self.link
    }

    /// Returns the incarnation that is currently linked, if any.
    pub(crate) fn linked(&self) -> Option<u64> {
        self.linked
    }

    /// Records that `link` broke.
    pub(crate) fn disconnected(&mut self, link: u64) {
        if link == self.link {
            self.linked = None;
            self.interrupt();
        }
    }

    /// Makes the records in flight unsent. Sending twice is harmless because merging is idempotent.
    fn rewind(&mut self) {
        self.frames.clear();
        self.log.rewind();
        self.units.sent_flush = self.units.delivered_flush;
        // A lost frame may have been the one that carried the watermark.
        self.announce();
    }

    /// Clears the outbox, for a peer that restarted without its data and is refilled by sync. Foreign keys stay
    /// queued, because the owners that refill the peer may not have them yet.
    pub(crate) fn clear(&mut self, is_foreign: impl Fn(&[u8]) -> bool) {
        let foreign = Vec::from_iter(self.keys().filter(|key| is_foreign(key)).map(<[u8]>::to_vec));
        self.log.clear();
        self.keys = Default::default();
        self.whole = Default::default();
        self.frames = Default::default();
        self.gaps = Default::default();
        self.awaited = Default::default();
        self.refused = Default::default();
        self.refused_bytes = Default::default();
        self.progress.handle_undelivered_record();
        self.progress.handle_dropped_write();
        self.confirm_delivered();
        self.acquainted = Default::default();
        self.is_from_start = Default::default();
        self.overflowed = Default::default();
        self.making_up = Default::default();
        self.has_all_waiting = false;
        for key in foreign {
            self.push_key(&key, Priority::Foreign);
        }
    }

    /// Like [`clear`](Self::clear), after this node has rolled back. The peer may lack any of its remaining writes.
    pub(super) fn roll_back(&mut self, is_foreign: &dyn Fn(&[u8]) -> bool) {
        self.clear(is_foreign);
        self.units = OutboxUnits::default();
        self.leave_to_sync();
    }

    /// Returns the changes that the peer has not acknowledged.
    pub(super) fn records(&self) -> impl Iterator<Item = LogRecord<'_>> {
        self.log.records_from(self.log.acknowledged()).map(|(_, record)| record)
    }

    fn confirm_delivered(&mut self) {
        self.progress.handle_delivered(self.delivered());
    }

    /// Returns the keys of all records, and the refused ones. A key may appear more than once.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let logged = self.records().map(|record| record.key);
        logged.chain(self.refused.keys().map(|key| &key[..]))
    }

    /// Returns the number of different keys that are logged or refused.
    pub(crate) fn len(&mut self) -> usize {
        self.keys.len(&self.log) + self.refused.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.log.records() == 0 && self.refused.is_empty()
    }
}

#[cfg(test)]
mod tests;
