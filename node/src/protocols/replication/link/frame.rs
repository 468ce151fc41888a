//! Builds the next frame from a peer's log.
//!
//! A *fresh* record was written moments ago, while this link was connected. It is sent as it is, in a frame that is as
//! old as its write, so the peer cannot tell it from a message that the network has delayed. Any other record may
//! have outlived its key, and is checked against the store.
//!
//! The [patches](Entry::to_patch) of a key are joined, so that the peer edits its value once for each frame. They come
//! last, because another entry of the frame may be their base.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{ActorId, Entry, Hlc, Stamp};

use crate::base::fault_points::Limit;
use crate::protocols::replication::fragmentation::{Item, Outgoing};
use crate::protocols::replication::log_frame::LogHeader;
use crate::replica::Replica;
use crate::replica::outbox::{
    FrameStart, INLINE_BYTES_LIMIT, LogRecord, PayloadForm, PeerQueue, Segment, Taken,
};
use crate::replica::store::{Copies, PREFETCH_LIMIT};

/// The size at which a frame is closed. Its last entry or unit may exceed it.
pub(super) const FRAME_BYTES_LIMIT: usize = 224 * 1024;
/// The size up to which a frame grows in order to include the units whose keys it has read. A log with a longer backlog
/// would overflow if it held the values.
const EXTENDED_BYTES_LIMIT: usize = 64 * 1024 * 1024;
/// The size at which a frame is closed even within a unit.
const UNIT_BYTES_LIMIT: usize = 2 * EXTENDED_BYTES_LIMIT;
/// The size of each buffer into which a frame's values are copied, so that they need no allocations of their own.
const VALUES_CHUNK_BYTES: usize = 16 * 1024;
/// The size above which an entry extends the timeouts of the quorum writes behind it.
const LARGE_ENTRY_BYTES: usize = 64 * 1024;
/// The age up to which a record is fresh. It is far below the maximum message age.
pub(super) const FRESH_AGE_MAX: Duration = Duration::from_secs(1);

/// A frame that is ready to be encoded.
pub(super) struct Frame {
    pub(super) batch: Outgoing,
    /// The time that the frame states.
    pub(super) logged_until: Hlc,
    /// The time that the peer must be told in order to rely on this frame's writes.
    pub(super) due: Option<Hlc>,
}

/// Builds a frame if there is something to send.
pub(super) async fn next_frame(
    replica: &Replica,
    queue: &PeerQueue,
    link: u64,
    peer: ActorId,
) -> Option<Frame> {
    let mut builder = Builder::begin(replica, queue, link, peer)?;
    // A key that was read, or a flush, may belong to a unit that another thread is still executing.
    while builder.has_read() {
        replica.await_logged_if(&|| builder.may_show_unlogged()).await;
        builder.extend();
    }
    builder.finish()
}

/// The outbox is not locked while entries are read, so that writers do not wait.
struct Builder<'a> {
    replica: &'a Replica,
    queue: &'a PeerQueue,
    link: u64,
    peer: ActorId,
    began: Hlc,
    now_ms: u64,
    bytes_limit: usize,
    /// The clock before any of the items was read or written.
    clock: Hlc,
    items: Vec<Item>,
    patches: BTreeMap<Bytes, Vec<Arc<Entry>>>,
    bytes: usize,
    /// The flush watermark, and whether it is new to the peer.
    flushed: Stamp,
    has_flush: bool,
    /// The number of reads from the store, in all and before the frame was last extended.
    reads: usize,
    extended_reads: usize,
    /// A time, and the end of the log after all writes through that time.
    logged_until: Hlc,
    log_end: u64,
    due: Option<Hlc>,
    copies: Copies,
}

/// The joined records of one key that are not fresh.
struct Stale {
    /// `None` if only the whole key can replace them.
    delta: Option<Arc<Entry>>,
    /// The time of the earliest. State that it was added to may have died and been removed since then.
    since: Hlc,
    records: usize,
    /// Whether the whole key was read, which includes them.
    is_read: bool,
}

/// The entry to send in place of a stale delta.
enum Checked {
    Delta(Arc<Entry>),
    Whole(Entry),
}

impl Stale {
    fn join(&mut self, next: Option<Arc<Entry>>) {
        self.since = next.iter().map(|next| next.newest().time).fold(self.since, Hlc::min);
        self.records += 1;
        match (&mut self.delta, next) {
            (delta, next) if self.records == 1 => *delta = next,
            // The conflict count can be ignored: a local conflict was already counted when it happened.
            (Some(delta), Some(next)) if next.stamp() >= delta.stamp() => {
                _ = Arc::make_mut(delta).merge(&next);
            }
            // A higher epoch may have ended on this node. In a joined delta it would win and discard the next one.
            (delta, _) => *delta = None,
        }
    }
}

impl<'a> Builder<'a> {
    fn begin(replica: &'a Replica, queue: &'a PeerQueue, link: u64, peer: ActorId) -> Option<Self> {
        // In this order, all writes through the time lie before the end of the log.
        let logged_until = replica.logged_until();
        let FrameStart { log_end, is_requested, is_retry, flushed, taken } =
            queue.outbox.lock().begin_frame(link)?;
        let due = (is_requested || taken.is_some()).then(|| replica.clock.latest());
        // Read the clock before the entries, so that they do not appear newer than they are.
        let began = replica.clock.send_time();
        let mut builder = Self {
            replica,
            queue,
            link,
            peer,
            began,
            now_ms: replica.clock.due_ms(),
            bytes_limit: replica.store.fault_points().limit(Limit::BatchBytes, FRAME_BYTES_LIMIT),
            clock: began,
            items: Vec::new(),
            patches: BTreeMap::new(),
            bytes: 0,
            flushed,
            has_flush: false,
            reads: usize::from(is_retry),
            extended_reads: 0,
            logged_until,
            log_end,
            due,
            copies: Copies::new(VALUES_CHUNK_BYTES),
        };
        taken.iter().for_each(|taken| builder.add(taken));
        Some(builder)
    }

    /// Reads the flush watermark. Returns whether anything new was read since the frame was last extended.
    fn has_read(&mut self) -> bool {
        let flushed = self.replica.store.flushed();
        if flushed > self.flushed {
            self.flushed = flushed;
            self.has_flush = true;
            self.reads += 1;
        }
        self.reads > self.extended_reads
    }

    fn may_show_unlogged(&self) -> bool {
        let is_unlogged =
            |item: &Item| matches!(item, Item::Entry(key, _) if self.replica.may_show_unlogged(key));
        self.has_flush || self.items.iter().any(is_unlogged)
    }

    /// Adds the units that are now in the log, because the entries that were read may show parts of them.
    fn extend(&mut self) {
        let mut has_read = std::mem::replace(&mut self.extended_reads, self.reads) < self.reads;
        while self.bytes < EXTENDED_BYTES_LIMIT {
            let taken = self.queue.outbox.lock().extend_frame(self.link, std::mem::take(&mut has_read));
            let Some(taken) = taken else { break };
            self.add(&taken);
        }
    }

    fn finish(mut self) -> Option<Frame> {
        for (key, patches) in std::mem::take(&mut self.patches) {
            let joined = Entry::join_patches(patches.iter().map(Arc::as_ref));
            self.items.extend(joined.map(|patch| Item::Entry(key, Arc::new(patch))));
        }
        let Self { replica, queue, link, clock, items, bytes, flushed, logged_until, log_end, due, .. } =
            self;
        let is_large = |item: &Item| matches!(item, Item::Entry(..)) && item.bytes() > LARGE_ENTRY_BYTES;
        let has_large_entry = bytes > LARGE_ENTRY_BYTES && items.iter().any(is_large);
        let mut outbox = queue.outbox.lock();
        if has_large_entry {
            outbox.mark_large(link);
        }
        if self.has_flush {
            outbox.add_flush(link, flushed);
        }
        let header = LogHeader::new(outbox.finish_frame(link)?, clock, flushed, logged_until, log_end);
        drop(outbox);
        let batch = Outgoing { header, writer: ActorId::new(replica.incarnation), items, bytes };
        Some(Frame { batch, logged_until, due })
    }

    fn add(&mut self, Taken { segment, is_linked, has_units }: &Taken) {
        let oldest = segment.summary.oldest;
        let is_fresh = *is_linked && self.is_recent(oldest) && oldest > self.collected();
        if is_fresh {
            self.clock = self.clock.min(oldest);
        }
        let bytes = (segment.end() - segment.start) as usize;
        if is_fresh && !segment.summary.has_references && bytes <= self.bytes_limit {
            self.bytes += bytes;
            self.items.push(Item::Logged(segment.slice(segment.start..segment.end())));
        } else {
            if !is_fresh {
                self.replica.store_unstored();
            }
            self.add_records(segment, is_fresh, *has_units);
        }
    }

    fn add_records(&mut self, segment: &Segment, is_fresh: bool, has_units: bool) {
        let is_plain =
            |record: LogRecord<'_>| is_fresh && record.form().is_inline() || record.is_attachment();
        let mut records = segment.records();
        let mut plain = segment.start..segment.start;
        let mut stale = BTreeMap::new();
        for count in 0_usize.. {
            if count.is_multiple_of(PREFETCH_LIMIT) {
                let next = records.clone().take(PREFETCH_LIMIT).filter(|(_, record)| !is_plain(*record));
                self.replica.store.prefetch(next.map(|(_, record)| record.key));
            }
            let Some((offset, record)) = records.next() else { break };
            if self.is_full(record.follows(), has_units) {
                self.queue.outbox.lock().cut_frame(self.link, offset);
                break;
            }
            let bytes = (records.offset() - offset) as usize;
            if is_plain(record) {
                plain.end = records.offset();
                self.bytes += bytes;
                continue;
            }
            let before = std::mem::replace(&mut plain, records.offset()..records.offset());
            self.items.extend((!before.is_empty()).then(|| Item::Logged(segment.slice(before))));
            match segment.shared(offset) {
                Some(patch) if self.is_usable_patch(record.key, patch, is_fresh) => {
                    self.add_patch(segment.share(record.key), patch);
                }
                Some(shared) if is_fresh && !shared.is_patch() => {
                    self.push(Item::Entry(segment.share(record.key), shared.clone()));
                }
                None if is_fresh => self.read_whole(segment, record.key),
                shared => {
                    let unread = Stale { delta: None, since: Hlc::MAX, records: 0, is_read: false };
                    let joined = stale.entry(record.key).or_insert(unread);
                    if !joined.is_read {
                        self.add_stale(segment, record, shared, joined);
                    }
                }
            }
        }
        self.items.extend((!plain.is_empty()).then(|| Item::Logged(segment.slice(plain))));
        for (key, joined) in stale.into_iter().filter(|(_, joined)| !joined.is_read) {
            self.add_deltas(segment, key, joined, has_units);
        }
    }

    fn is_full(&self, is_within_unit: bool, has_units: bool) -> bool {
        self.bytes
            >= if is_within_unit {
                UNIT_BYTES_LIMIT
            } else if has_units && self.reads > 0 {
                EXTENDED_BYTES_LIMIT
            } else {
                self.bytes_limit
            }
    }

    fn push(&mut self, item: Item) {
        self.bytes += item.bytes();
        self.items.push(item);
    }

    /// Returns whether a logged entry is a patch that may be sent, because its key cannot have ended since.
    fn is_usable_patch(&self, key: &[u8], entry: &Entry, is_fresh: bool) -> bool {
        let is_alive = || {
            !entry.is_due(self.now_ms)
                && entry.newest().time > self.collected()
                && self.replica.store.peek(key, self.now_ms, Entry::is_visible) == Some(true)
        };
        entry.is_patch() && (is_fresh || is_alive())
    }

    fn add_patch(&mut self, key: Bytes, patch: &Arc<Entry>) {
        let patches = self.patches.entry(key.clone()).or_default();
        self.bytes +=
            if patches.is_empty() { Item::Entry(key, patch.clone()).bytes() } else { patch.payload_bytes() };
        patches.push(patch.clone());
    }

    fn add_stale(
        &mut self,
        segment: &Segment,
        record: LogRecord<'_>,
        shared: Option<&Arc<Entry>>,
        joined: &mut Stale,
    ) {
        let writer = ActorId::new(self.replica.incarnation);
        let logged = || match record.form() {
            PayloadForm::Shared => shared.filter(|entry| !entry.is_patch()).cloned(),
            PayloadForm::Key => None,
            _ => record.to_entry(writer).ok().map(Arc::new),
        };
        if !record.is_delta() {
            // A quorum write may wait for an old tombstone, which this node can remove at any moment.
            if self.may_be_lost(record.key)
                && let Some(dead) = logged().filter(|entry| !entry.is_visible())
                && dead.newest().time <= self.collected()
            {
                return self.push(Item::Entry(segment.share(record.key), dead));
            }
            self.note_replaced(record.key, || {
                Some(logged().filter(|entry| !entry.is_visible())?.newest().time)
            });
            joined.is_read = true;
            return self.read_whole(segment, record.key);
        }
        self.bytes += record.key.len() + shared.map_or(record.payload.len(), |shared| shared.payload_bytes());
        joined.join(logged());
    }

    fn read_whole(&mut self, segment: &Segment, key: &[u8]) {
        match self.copy(key) {
            Some(entry) => self.push_read(segment, key, entry),
            None => self.note_absent(key),
        }
    }

    fn copy(&mut self, key: &[u8]) -> Option<Entry> {
        self.replica.store.copy(key, self.now_ms, |value| self.copies.copy(value))
    }

    fn push_read(&mut self, segment: &Segment, key: &[u8], entry: Entry) {
        self.reads += 1;
        self.push(Item::Entry(segment.share(key), Arc::new(entry)));
    }

    /// Handles a logged key that has been evicted, flushed, or deleted and removed.
    fn note_absent(&self, key: &[u8]) {
        // A tombstone that was removed without the peer has never reached it, so its answer must not confirm the delete.
        if self.may_be_lost(key) || self.replica.remover().has_left_behind(self.peer) {
            self.queue.outbox.lock().lost(self.link, key);
        }
    }

    /// Marks a logged removal as lost if its tombstone was removed without the peer. The frame then carries the recreated
    /// key, which says nothing of the removal. `ended` returns the time of the change if it may be a removal.
    fn note_replaced(&self, key: &[u8], ended: impl FnOnce() -> Option<Hlc>) {
        if self.replica.remover().has_left_behind(self.peer)
            && ended().is_some_and(|time| time <= self.collected())
        {
            self.queue.outbox.lock().lost(self.link, key);
        }
    }

    /// Returns whether a logged key that is absent may have been evicted.
    fn may_be_lost(&self, key: &[u8]) -> bool {
        self.replica.store.may_have_evicted_since(key, Hlc::ZERO)
    }

    fn add_deltas(&mut self, segment: &Segment, key: &[u8], joined: Stale, has_units: bool) {
        let checked = match joined.delta {
            Some(delta) => self.check(key, delta, joined.since),
            None => self.copy(key).map(Checked::Whole),
        };
        if matches!(checked, Some(Checked::Whole(_))) {
            self.note_replaced(key, || Some(joined.since));
        }
        // Later frames may have more stale deltas of the key, and must not each send all of it.
        let is_postponed = |entry: &Entry| {
            self.is_full(has_units, has_units) || !has_units && entry.heap_bytes() > INLINE_BYTES_LIMIT
        };
        match checked {
            Some(Checked::Delta(delta)) => self.items.push(Item::Entry(segment.share(key), delta)),
            Some(Checked::Whole(entry)) if is_postponed(&entry) => {
                self.queue.outbox.lock().postpone(self.link, key, joined.records);
            }
            Some(Checked::Whole(entry)) => self.push_read(segment, key, entry),
            None => self.note_absent(key),
        }
    }

    /// Returns what to send for a stale delta with contributions `since` some time, or `None` if its key is gone.
    fn check(&self, key: &[u8], delta: Arc<Entry>, since: Hlc) -> Option<Checked> {
        let store = &self.replica.store;
        // The key may have been evicted or removed while the delta waited. If it was then recreated, it has the same
        // epoch but lacks the delta's contributions.
        let may_be_recreated =
            || store.has_evicted_keys() && !self.is_recent(since) || since <= self.collected();
        // Comparing the epochs is usually enough, and does not unpack the entry.
        if store.epoch(key, self.now_ms) == Some(delta.stamp()) && !may_be_recreated() {
            return Some(Checked::Delta(delta));
        }
        // Contributions to an epoch that has ended are void. Send the current entry instead, which either ended
        // the epoch or was created after the tombstone was removed.
        let instead = |present: &Entry| {
            let has_lost = || may_be_recreated() && present.clone().merge(&delta).changed;
            (present.stamp() != delta.stamp() || has_lost()).then(|| present.clone())
        };
        if let Some(instead) = store.peek(key, self.now_ms, instead) {
            return Some(instead.map_or(Checked::Delta(delta), Checked::Whole));
        }
        // The key may have been deleted before it was evicted, so a peer that can be purged is left to the purge.
        // Any other peer gets the delta.
        let keeps_all = store.progress().cannot_be_purged(self.peer);
        (keeps_all && self.may_be_lost(key) && since > self.collected()).then_some(Checked::Delta(delta))
    }

    fn is_recent(&self, time: Hlc) -> bool {
        u128::from(self.began.millis().saturating_sub(time.millis())) <= FRESH_AGE_MAX.as_millis()
    }

    /// Returns the time up to which tombstones were removed.
    fn collected(&self) -> Hlc {
        self.replica.progress().collected_until()
    }
}
