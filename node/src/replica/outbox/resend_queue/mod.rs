//! The queue of keys that a peer has not acknowledged yet.
//!
//! The queue holds keys, and each entry is read when its batch is sent. A key that is written a thousand
//! times while the link is busy is therefore sent once. The exception is a small value that was written once:
//! it is stored pre-encoded, because its batch is sent soon and saves a lookup. For counters and collections,
//! the queue holds the join of the pending deltas, and a single small delta pre-encoded. While a peer is disconnected, the queue serves as its list
//! of hints.

mod backlog;
mod batches;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use rumour_crdt::Hlc;
use tokio::time::Instant;

use super::ack_tracker::AckTracker;
use super::change::{Change, Delta, WrittenDelta, WrittenValue};
use super::changes::Changes;
use super::confirmed::ConfirmedTime;
use super::delivery::Delivery;
use super::flight::Flight;
use super::lag::Lag;
use super::waiters::Waiters;
use crate::cluster::slot::slot_of;
use crate::config::HANDED_KEYS_LIMIT;
use crate::store::Copies;

/// The keys queued for one peer. This is plain state, driven by the task that owns the link.
///
/// Call [`push`](Self::enqueue) whenever a key changes. Call [`connected`](Self::connected) when a link is
/// established, which requeues everything that an earlier link left unacknowledged. Then, with the link's
/// number, call [`next_batch`](Self::next_batch) while the link has room, [`acknowledge`](Self::acknowledge)
/// for each response, and [`disconnected`](Self::disconnected) when the link breaks. Calls for a link that
/// has been replaced have no effect.
pub(crate) struct Outbox {
    waiting: Changes,
    copies: Copies,
    /// The storage for pre-encoded changes.
    written: Copies,
    in_flight: VecDeque<Flight>,
    /// Keys whose writes the peer refused for having future timestamps, each with its retry time.
    refused: BTreeMap<Bytes, Instant>,
    /// The trackers that wait for queued or in-flight keys.
    waiters: Waiters,
    next_batch: u64,
    keys_limit: usize,
    /// Whether a sync session has delivered the writes that the peer missed before this queue tracked them.
    acquainted: bool,
    overflowed: bool,
    /// Whether a sync session that repairs an earlier overflow is running or was aborted.
    making_up: bool,
    announce: bool,
    /// Whether the link is delaying the next batch to collect more changes.
    gathering: bool,
    /// Whether the latest batch was large enough to justify delaying the next one.
    is_busy: bool,
    link: u64,
    /// The peer's incarnation, while a link is connected.
    linked: Option<u64>,
    bytes: usize,
    lag: Lag,
    confirmed: ConfirmedTime,
    pub(super) delivery: Delivery,
    /// The count of acknowledged keys at which the peer has every key that sync handed to this queue.
    handed_until: u64,
    /// Whether a key handed over by sync was dropped because the queue was full.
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

/// A batch that the peer has acknowledged.
pub(crate) struct Acknowledged {
    /// The keys of the batch, each with the change that was sent.
    pub(crate) keys: Vec<(Bytes, Change)>,
    /// The slot and tracker of each awaited change in the batch.
    pub(crate) trackers: Vec<(u16, Weak<AckTracker>)>,
}

/// The maximum number of keys in one batch.
pub(crate) const BATCH_KEYS_LIMIT: usize = 512;
/// After a batch with fewer keys than this, the next batch is sent without delay. At low write rates batching
/// gains little, and peers see writes sooner.
const BUSY_BATCH_KEYS: usize = 4;
/// The maximum bytes of keys, deltas and values in one outbox. Beyond it, as beyond the key limit, changes
/// are left to sync.
const BYTES_LIMIT: usize = if cfg!(test) { 4 } else { 64 } * 1024 * 1024;

/// The size of the chunks in which keys share memory. Keys are freed in arrival order, except for those that
/// a peer refuses.
const KEYS_CHUNK_BYTES: usize = 1024;
/// The size of the chunks in which pre-encoded changes share memory. They are freed sooner than keys.
const WRITTEN_CHUNK_BYTES: usize = 16 * 1024;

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

/// A write whose encoding an outbox may keep.
#[derive(Clone, Copy)]
pub(super) enum Written<'a> {
    /// A value with this timestamp, which replaces the key's whole content.
    Value(Hlc),
    Delta(&'a Delta),
}

/// The outcome of [`Outbox::enqueue`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pushed {
    /// The key waits for the next batch.
    Queued,
    /// The key was already queued.
    Waiting,
    /// The queue is full: the key is left to sync.
    Overflowed,
}

impl Outbox {
    pub(crate) fn new(keys_limit: usize) -> Self {
        Self {
            waiting: Changes::default(),
            copies: Copies::new(KEYS_CHUNK_BYTES),
            written: Copies::new(WRITTEN_CHUNK_BYTES),
            in_flight: VecDeque::new(),
            refused: BTreeMap::new(),
            waiters: Waiters::default(),
            next_batch: 1,
            keys_limit,
            acquainted: false,
            overflowed: false,
            making_up: false,
            announce: false,
            gathering: false,
            is_busy: false,
            link: 0,
            linked: None,
            bytes: 0,
            lag: Lag::default(),
            confirmed: ConfirmedTime::default(),
            delivery: Delivery::default(),
            handed_until: 0,
            has_dropped_handed: false,
        }
    }

    /// Queues a change for the next batch that has room, joining it with any change already queued for `key`.
    pub(crate) fn enqueue(&mut self, key: &[u8], change: &Change, priority: Priority) -> Pushed {
        let keys_limit = self.keys_limit + priority.extra_keys();
        self.enqueue_within(keys_limit, key, change)
    }

    /// Replaces the change that was just [queued](Pushed::Queued) with its `encoded` form, unless it is a value
    /// that is unlikely to be sent soon, or the queue needs the whole key.
    pub(super) fn encode_last(&mut self, written: Written<'_>, encoded: &[u8]) {
        let Some(change) = self.waiting.last_mut() else { return };
        let encoded = match (written, &*change) {
            (Written::Value(at), _) if self.linked.is_some() && self.bytes <= BYTES_LIMIT / 2 => {
                Change::WrittenValue(WrittenValue { encoded: self.written.copy(encoded), at })
            }
            (Written::Delta(delta), Change::Delta(_)) => Change::WrittenDelta(WrittenDelta::new(
                self.written.copy(encoded),
                delta,
                self.linked.is_some(),
            )),
            _ => return,
        };
        self.bytes = self.bytes + encoded.heap_bytes() - change.heap_bytes();
        *change = encoded;
    }

    fn enqueue_within(&mut self, keys_limit: usize, key: &[u8], change: &Change) -> Pushed {
        if !self.refused.is_empty() && self.refused.remove(key).is_some() {
            self.bytes -= key.len();
            // The peer also lacks the refused write, so send the whole key.
            return self.enqueue_within(keys_limit, key, &Change::Whole);
        }
        if let Some(waiting) = self.waiting.get_mut(key) {
            self.bytes -= waiting.heap_bytes();
            waiting.join(change);
            if self.bytes + waiting.heap_bytes() > BYTES_LIMIT {
                *waiting = Change::Whole;
            }
            self.bytes += waiting.heap_bytes();
            return Pushed::Waiting;
        }
        if self.len() >= keys_limit || self.bytes + key.len() > BYTES_LIMIT {
            self.overflow();
            return Pushed::Overflowed;
        }
        let fits = self.bytes + key.len() + change.heap_bytes() <= BYTES_LIMIT;
        let change = if fits { change } else { &Change::Whole };
        self.bytes += key.len() + change.heap_bytes();
        self.waiting.push_back(self.copies.copy(key), change.clone());
        Pushed::Queued
    }

    fn overflow(&mut self) {
        self.overflowed = true;
        self.interrupt_marks();
    }

    /// Registers `tracker` to be acknowledged when the peer acknowledges the change just
    /// [enqueued](Self::enqueue). Must not be called if that change overflowed.
    pub(crate) fn await_ack(&mut self, key: &[u8], tracker: &Arc<AckTracker>) {
        self.waiters.add(key, None, slot_of(key), tracker);
    }

    /// Returns whether the whole key is in flight. Later changes to the key are queued behind it.
    pub(crate) fn is_sent_whole(&self, key: &[u8]) -> bool {
        let whole = |(sent, change): &(Bytes, Change)| sent == key && *change == Change::Whole;
        self.in_flight.iter().any(|flight| flight.keys.iter().any(whole))
    }

    /// Requests a batch even if no key is queued, because the batch header carries the flush watermark.
    pub(crate) fn announce(&mut self) {
        self.announce = true;
    }

    /// Records that the peer refused a write of `key` for having a future timestamp. The whole key is retried
    /// at `again`.
    pub(crate) fn refuse(&mut self, key: Bytes, again: Instant) {
        self.confirmed.reorder();
        self.delivery.acknowledged.reorder();
        if let Some(waiting) = self.waiting.get_mut(&key) {
            self.bytes -= waiting.heap_bytes();
            *waiting = Change::Whole;
            return;
        }
        if let Some(due) = self.refused.get_mut(&key) {
            *due = again;
            return;
        }
        if self.len() >= self.keys_limit || self.bytes + key.len() > BYTES_LIMIT {
            self.overflow();
            return;
        }
        self.bytes += key.len();
        self.refused.insert(key, again);
    }

    /// Requeues the refused keys whose retry time has come. Returns whether there were any.
    pub(crate) fn requeue_refused(&mut self, now: Instant) -> bool {
        let before = self.waiting.len();
        self.refused.retain(|key, again| {
            if *again <= now {
                self.waiting.push_back(key.clone(), Change::Whole);
            }
            *again > now
        });
        self.waiting.len() > before
    }

    /// Returns whether `link` has not been replaced by a newer link.
    pub(crate) fn is_latest(&self, link: u64) -> bool {
        link == self.link
    }

    /// Registers a new link to `incarnation`, replacing any earlier link. Returns the link's number.
    pub(crate) fn connected(&mut self, incarnation: u64) -> u64 {
        self.put_back();
        self.link += 1;
        self.linked = Some(incarnation);
        self.delivery.acknowledged.link(incarnation);
        if self.confirmed.link(incarnation) {
            self.mark_writes_missed();
        }
        self.link
    }

    /// Returns the incarnation that is currently linked, if any.
    pub(crate) fn linked(&self) -> Option<u64> {
        self.linked
    }

    /// Records that `link` broke, and requeues its in-flight keys.
    pub(crate) fn disconnected(&mut self, link: u64) {
        if link == self.link {
            self.linked = None;
            self.put_back();
            self.bytes -= self.waiting.discard_encoded();
        }
    }

    /// Clears the outbox, for a peer that restarted without its data and is refilled by sync. Foreign keys stay
    /// queued, because the owners that refill the peer may not have them yet.
    pub(crate) fn clear(&mut self, is_foreign: impl Fn(&[u8]) -> bool) {
        let foreign = Vec::from_iter(self.keys().filter(|key| is_foreign(key)).cloned());
        self.waiting = Changes::default();
        self.in_flight.clear();
        self.refused.clear();
        self.waiters = Waiters::default();
        self.bytes = 0;
        self.delivery.acknowledged.reorder();
        self.interrupt_marks();
        (self.acquainted, self.overflowed, self.making_up) = (false, false, false);
        for key in foreign {
            self.enqueue(&key, &Change::Whole, Priority::Foreign);
        }
    }

    /// Returns all queued, refused and in-flight keys. A key may appear more than once.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let in_flight = self.in_flight.iter().flat_map(|flight| &flight.keys).map(|(key, _)| key);
        self.waiting.keys().chain(self.refused.keys()).chain(in_flight)
    }

    /// Returns the number of queued, refused and in-flight keys.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
            + self.refused.len()
            + self.in_flight.iter().map(|flight| flight.keys.len()).sum::<usize>()
    }
}

#[cfg(test)]
mod tests;
