//! Merges one frame. Locks, clocks and counters are used once for all its records, where that is possible.

use std::borrow::Cow;
use std::collections::BTreeSet;

use bytes::Bytes;
use rumour_crdt::{ActorId, Dot, Entry, Hlc, Stamp, WriteRecord};
use rumour_transport::codec::CodecError;

use super::fragmentation::process;
use super::log_frame::{ChannelProgress, Flags};
use super::messages::Ack;
use super::reassembly::Incoming;
use crate::base::database::{JOURNAL, database_of};
use crate::base::lite::is_lite;
use crate::cluster::configuration::ConfigProgress;
use crate::cluster::slot::slot_of;
use crate::replica::Replica;
use crate::replica::outbox::{PayloadForm, Records};
use crate::replica::progress::CollectedKey;
use crate::replica::store::{Applied, Delivery, EntrySender, PREFETCH_LIMIT};

/// Merges the entries of a frame. Also returns the keys that the source must send whole. Returns no acknowledgement
/// if the frame is rejected, because its units cannot be merged without those keys. `pause_commands` returns a
/// guard, which is kept only while a client could see a part of a unit.
///
/// # Errors
/// Fails at the first malformed entry of a batch. Nothing of a malformed log frame is merged.
pub(super) fn apply<G>(
    replica: &Replica,
    from: ActorId,
    mut batch: Incoming,
    progress: &mut ChannelProgress,
    pause_commands: impl FnOnce() -> G,
) -> Result<(Option<Ack>, BTreeSet<Bytes>), CodecError> {
    replica.follow(batch.clock, Stamp::ZERO);
    let caught_up = replica.cluster.lock().progress().caught_up;
    let has_entries = !batch.is_empty();
    let bytes = batch.records().cloned();
    let received = bytes.as_ref().map(|bytes| decode(bytes, from, &mut batch.attachments)).transpose()?;
    let has_units = batch.flags.has(Flags::UNITS);
    let has_steps = has_units && count_steps(replica, &mut batch, received.as_deref())? > 1;
    // A lite node answers a write once one owner has it, and keeps no log for an owner that it cannot reach.
    let relayed = if is_lite(from.get()) { keys_of(&mut batch, received.as_deref())? } else { Vec::new() };

    let paused = has_steps.then(pause_commands);
    let mut merger = Merger::new(replica, from, &mut batch, caught_up.is_none());
    let is_admitted = match received {
        Some(received) => merger.merge_records(received),
        None => merger.merge_entries(&mut batch)?,
    };
    let Merger {
        oldest, last_seq, newest, applied, refused, gone, overtaken, wanted, mut attachments, ..
    } = merger;
    if !is_admitted {
        return Ok((None, wanted));
    }
    replica.units.note_frame(from, newest, has_units);
    replica.fanout.relay(&relayed, has_steps);
    drop(paused);

    replica.counters.replication_applied.add(applied);
    replica.remover().hurry_removal();
    if last_seq > 0 {
        replica.remover().sight([Dot { actor: from, seq: last_seq }]);
    }
    let clock = replica.clock.send_time();
    if has_entries {
        replica.progress().handle_frame(from, oldest, clock);
    }
    let complete = refused.is_empty();
    if let Some(logged) =
        progress.handle_frame(batch.number, complete && wanted.is_empty(), batch.header.as_ref())
    {
        replica.remover().note_merged(from, logged);
    }
    attachments.retain(|_| complete);
    progress.release(attachments).for_each(|attachment| replica.units.deliver(from, &attachment));
    // Read the progress after merging, so that everything acknowledged under a configuration is already
    // stored when that configuration is reported.
    let progress = ConfigProgress { caught_up, ..replica.cluster.lock().progress() };
    Ok((Some(Ack { number: batch.number, clock, refused, gone, complete, overtaken, progress }), wanted))
}

/// Validates the records of a log frame. Returns its changes, and collects its attachments.
fn decode<'a>(
    bytes: &'a Bytes,
    from: ActorId,
    attachments: &mut Vec<Bytes>,
) -> Result<Vec<Received<'a>>, CodecError> {
    /// A guess that avoids most reallocations.
    const RECORD_BYTES: usize = 48;
    let mut records = Records::new(0, bytes);
    let mut received = Vec::with_capacity((bytes.len() / RECORD_BYTES).min(4096));
    for (_, record) in records.by_ref() {
        let write = match record.form() {
            _ if record.is_attachment() => {
                attachments.push(bytes.slice_ref(record.payload));
                continue;
            }
            PayloadForm::Write => Write::Record(record.to_write(from)?),
            _ => Write::Entry(Box::new(record.to_entry(from)?)),
        };
        received.push(Received { key: record.key, write });
    }
    records.finish()?;
    Ok(received)
}

/// Returns the number of a frame's changes, including a new flush. Decodes the entries of a batch.
fn count_steps(
    replica: &Replica,
    batch: &mut Incoming,
    received: Option<&[Received<'_>]>,
) -> Result<usize, CodecError> {
    let changes = match received {
        Some(received) => received.len(),
        None => batch.peek()?.len(),
    };
    Ok(changes + usize::from(batch.flushed > replica.store.flushed()))
}

/// Returns the keys that a frame changes. Decodes the entries of a batch.
fn keys_of(batch: &mut Incoming, received: Option<&[Received<'_>]>) -> Result<Vec<Bytes>, CodecError> {
    Ok(match received {
        Some(received) => received.iter().map(|one| Bytes::copy_from_slice(one.key)).collect(),
        None => batch.peek()?.iter().map(|(key, _)| key.clone()).collect(),
    })
}

/// A validated record of a log frame.
struct Received<'a> {
    key: &'a [u8],
    write: Write<'a>,
}

enum Write<'a> {
    Record(WriteRecord<'a>),
    Entry(Box<Entry>),
}

impl Received<'_> {
    fn newest(&self) -> Stamp {
        match &self.write {
            Write::Record(record) => record.newest(),
            Write::Entry(entry) => entry.newest(),
        }
    }

    fn outline(&self) -> Outline<'_> {
        match &self.write {
            Write::Record(record) => (self.key, record.is_delta().then(|| Partial::Delta(record.epoch()))),
            Write::Entry(entry) => outline(self.key, entry),
        }
    }

    fn expires_at_ms(&self) -> Option<u64> {
        match &self.write {
            Write::Record(record) => record.to_entry().expiry().at_ms,
            Write::Entry(entry) => entry.expiry().at_ms,
        }
    }
}

/// The key of a change, and its form unless it is the whole key.
type Outline<'a> = (&'a [u8], Option<Partial<'a>>);

/// A change that needs an earlier state of its key.
enum Partial<'a> {
    /// Contributions to this epoch.
    Delta(Stamp),
    Patch(&'a Entry),
}

fn outline<'a>(key: &'a [u8], entry: &'a Entry) -> Outline<'a> {
    if entry.is_patch() {
        return (key, Some(Partial::Patch(entry)));
    }
    (key, entry.is_delta().then(|| Partial::Delta(entry.stamp())))
}

/// The facts that all entries of a frame share, and the answer that they add up to.
struct Merger<'a> {
    replica: &'a Replica,
    sender: EntrySender,
    flags: Flags,
    flushed: Stamp,
    needs_bases: bool,
    /// Whether this node has never caught up.
    is_new_node: bool,
    /// The time through which this node is known to have the sender's writes. Repairs and access hints also send those.
    confirmed: Hlc,
    /// The time of the sender's oldest write that is new here, and the sequence number of its latest.
    oldest: Hlc,
    last_seq: u64,
    /// The time of the sender's latest write, whether or not it is new.
    newest: Hlc,
    applied: u64,
    /// The size of the values that patches have copied, which the size of the frame does not show.
    copied_bytes: usize,
    refused: Vec<Dot>,
    gone: Vec<CollectedKey>,
    overtaken: BTreeSet<u16>,
    wanted: BTreeSet<Bytes>,
    attachments: Vec<Bytes>,
}

impl<'a> Merger<'a> {
    fn new(replica: &'a Replica, from: ActorId, batch: &mut Incoming, is_new_node: bool) -> Self {
        let confirmed = replica.progress().received_until(from);
        Self {
            replica,
            sender: EntrySender { actor: from, read: batch.read },
            flags: batch.flags,
            flushed: batch.flushed,
            needs_bases: replica.store.may_either_evict(from),
            is_new_node,
            confirmed,
            oldest: Hlc::MAX,
            last_seq: 0,
            newest: Hlc::ZERO,
            applied: 0,
            copied_bytes: 0,
            refused: Vec::new(),
            gone: Vec::new(),
            overtaken: BTreeSet::new(),
            wanted: BTreeSet::new(),
            attachments: std::mem::take(&mut batch.attachments),
        }
    }

    /// Returns whether the frame is [admitted](Self::admit), as does `merge_entries`.
    fn merge_records(&mut self, received: Vec<Received<'_>>) -> bool {
        let replica = self.replica;
        if !self.admit(received.len(), &|at| received[at].outline(), &|at| received[at].expires_at_ms()) {
            return false;
        }
        let are_observed = self.observe(received.iter().map(Received::newest));
        let due_ms = replica.clock.due_ms();
        let mut rest = received.into_iter();
        while rest.len() > 0 {
            replica.store.prefetch(rest.as_slice().iter().map(|one| one.key));
            for one in rest.by_ref().take(PREFETCH_LIMIT) {
                match one.write {
                    _ if !are_observed && !self.accepts(one.newest()) => self.refuse(one.newest()),
                    Write::Record(record) => self.merge_record(one.key, record, due_ms),
                    Write::Entry(entry) => self.merge_entry(one.key, *entry, due_ms),
                }
            }
        }
        true
    }

    fn merge_entries(&mut self, batch: &mut Incoming) -> Result<bool, CodecError> {
        let all = if self.flags.has(Flags::UNITS) { batch.peek()? } else { Cow::default() };
        if !self.admit(all.len(), &|at| outline(&all[at].0, &all[at].1), &|at| all[at].1.expiry().at_ms) {
            return Ok(false);
        }
        let is_refused = !self.observe(all.iter().map(|(_, entry)| entry.newest()));
        drop(all);
        let mut entries = Vec::with_capacity(PREFETCH_LIMIT);
        while !batch.is_empty() {
            batch.take(PREFETCH_LIMIT, &mut entries)?;
            self.replica.store.prefetch(entries.iter().map(|(key, _)| &key[..]));
            let are_observed = !is_refused && self.observe(entries.iter().map(|(_, entry)| entry.newest()));
            let due_ms = self.replica.clock.due_ms();
            for (key, entry) in entries.drain(..) {
                if are_observed || self.accepts(entry.newest()) {
                    self.merge_entry(&key, entry, due_ms);
                } else {
                    self.refuse(entry.newest());
                }
            }
        }
        Ok(true)
    }

    /// Applies the frame's flush and returns `true`, unless some of its `count` changes are deltas that would be left
    /// out of their units. Their keys are then wanted.
    fn admit<'k>(
        &mut self,
        count: usize,
        outline: &dyn Fn(usize) -> Outline<'k>,
        expires_at_ms: &dyn Fn(usize) -> Option<u64>,
    ) -> bool {
        let replica = self.replica;
        let store = &self.replica.store;
        let deltas = (0..count).filter_map(|at| Some((at, outline(at).0, outline(at).1?)));
        // A node that evicts lacks many keys, and has parts of units anyway.
        if self.flags.has(Flags::MAY_REJECT) && !store.has_evicted_keys() {
            let deltas = Vec::from_iter(deltas);
            let due_ms = replica.clock.due_ms();
            for side_by_side in deltas.chunks(PREFETCH_LIMIT) {
                store.prefetch(side_by_side.iter().map(|(_, key, _)| *key));
                let lacking = side_by_side.iter().filter(|(at, key, partial)| {
                    let lacks_base = match partial {
                        Partial::Delta(epoch) => store.may_lack_life_of(key, *epoch, due_ms),
                        Partial::Patch(patch) => {
                            let suffices =
                                |held: &Entry| held.stamp() > patch.stamp() || held.is_base_of(patch);
                            store.slots.serves(key) && store.peek(key, due_ms, suffices) != Some(true)
                        }
                    };
                    lacks_base && expires_at_ms(*at).is_none_or(|at_ms| at_ms > due_ms)
                });
                self.wanted.extend(lacking.map(|(_, key, _)| Bytes::copy_from_slice(key)));
            }
        }
        if !self.wanted.is_empty() {
            for (key, _) in (0..count).map(outline).filter(|(_, delta)| delta.is_none()) {
                self.wanted.remove(key);
            }
            if !self.wanted.is_empty() {
                return false;
            }
        }
        replica.follow_flush(self.flushed);
        true
    }

    /// Returns whether a write is merged although another in its frame is too far in the future.
    fn accepts(&self, newest: Stamp) -> bool {
        !self.flags.has(Flags::UNITS) && self.observe([newest].into_iter())
    }

    /// Advances the clock past the stamps, and returns whether it could. None may be too far in the future.
    fn observe(&self, stamps: impl Iterator<Item = Stamp>) -> bool {
        stamps.map(|stamp| stamp.time).max().is_none_or(|newest| self.replica.clock.observe(newest).is_ok())
    }

    fn refuse(&mut self, newest: Stamp) {
        self.replica.counters.refused_future.add(1);
        self.note_write(newest);
        self.refused.push(newest.dot());
    }

    #[inline]
    fn note_write(&mut self, newest: Stamp) {
        if newest.actor == self.sender.actor && !newest.is_derived() {
            self.newest = self.newest.max(newest.time);
            if newest.time > self.confirmed {
                self.oldest = self.oldest.min(newest.time);
                self.last_seq = self.last_seq.max(newest.seq);
            }
        }
    }

    #[inline]
    fn merge_record(&mut self, key: &[u8], record: WriteRecord<'_>, due_ms: u64) {
        let Some(merged) =
            self.replica.apply_record(key, record, due_ms, Delivery::ByReplication(self.sender))
        else {
            return self.merge_entry(key, record.to_entry(), due_ms);
        };
        self.note_write(record.newest());
        self.applied += 1;
        if merged.overtaken {
            self.note_overtaken(key, record.newest());
        }
        if !record.is_delta() {
            self.replica.record_arrival(key, self.sender.actor, self.sender.read);
        }
    }

    fn merge_entry(&mut self, key: &[u8], entry: Entry, due_ms: u64) {
        if entry.is_patch() {
            self.merge_patch(key, &entry, due_ms);
        } else if !self.merge_as_of(key, entry, self.sender.read, due_ms) {
            self.want(key);
        } else if self.is_new_node {
            self.replica.apply_kept_patch(key);
        }
    }

    /// Rebuilds and merges the writer's entry, or asks for the key. A value that cannot be edited in the store is
    /// copied outside the shard's lock.
    fn merge_patch(&mut self, key: &[u8], patch: &Entry, due_ms: u64) {
        let newest = patch.newest();
        // A patch may have waited in the log, so it shows the sender's state only at the time of its write.
        let read = self.sender.read.min(newest.time);
        // The value of a journal's entry is inspected before it is merged.
        let is_editable = database_of(key) != JOURNAL
            && self.replica.store.peek(key, due_ms, |held| held.can_lend_value_to(patch)) == Some(true);
        if is_editable && self.merge_as_of(key, patch.clone(), read, due_ms) {
            return;
        }
        let held = self.replica.store.copy(key, due_ms, Bytes::copy_from_slice);
        if held.as_ref().is_some_and(|held| held.supersedes(patch)) {
            self.note_write(newest);
            self.note_overtaken(key, newest);
            self.applied += 1;
        } else if let Some(entry) = held.and_then(|held| self.rebuild(&held, patch)) {
            self.merge_as_of(key, entry, read, due_ms);
        } else {
            if self.is_new_node {
                self.replica.handed.keep_patch(key, patch);
            }
            self.want(key);
        }
    }

    /// Asks for a whole key. The sender may [leave a large one to the fill](super::arrivals::leave_to_fill), unless
    /// it is awaited or part of a unit. Otherwise the fill leaves the key to the sender.
    fn want(&mut self, key: &[u8]) {
        let replica = self.replica;
        let is_expected = self.flags.has(Flags::AWAITED) || self.flags.has(Flags::UNITS);
        if self.wanted.insert(Bytes::copy_from_slice(key)) && is_expected && self.is_new_node {
            replica.handed.note_requested(replica.store.position(key), key);
        }
    }

    fn rebuild(&mut self, held: &Entry, patch: &Entry) -> Option<Entry> {
        if held.stamp() >= patch.stamp() {
            return held.patched(patch);
        }
        self.copied_bytes = self.copied_bytes.saturating_add(held.payload_bytes());
        process(self.copied_bytes, || held.patched(patch))
    }

    /// Merges an entry that the sender has read or written no earlier than `read`. Returns `false` if it is a delta or
    /// a patch, and the store needs the whole key.
    fn merge_as_of(&mut self, key: &[u8], entry: Entry, read: Hlc, due_ms: u64) -> bool {
        let replica = self.replica;
        let from = self.sender.actor;
        let newest = entry.newest();
        let whole = !entry.is_delta();
        if !whole && self.needs_bases && replica.store.lacks_base_of(key, &entry) {
            return false;
        }
        self.note_write(newest);
        // The sender's own write may have lost to this entry before it was sent. That counts as overtaken
        // even if the entry is already stored here.
        let has_won = self.flags.has(Flags::AWAITED)
            && newest.actor != from
            && replica.store.newest_at(replica.store.position(key)).contains(&newest);
        let fetched = replica.large_fetch_version(key, &entry);
        let sender = EntrySender { actor: from, read };
        let applied = replica.apply_observed(key, entry, due_ms, Delivery::ByReplication(sender));
        if applied == Applied::NeedsWhole {
            return false;
        }
        if !matches!(&applied, Applied::Merged(merged) if !merged.overtaken && !has_won) {
            self.note_overtaken(key, newest);
        }
        match applied {
            Applied::Collected(dead) => self.gone.extend(Replica::gone(Bytes::copy_from_slice(key), &dead)),
            _ => self.applied += 1,
        }
        // An older state does not stand for a key that the sender has handed over.
        if whole && read == self.sender.read {
            replica.record_arrival(key, from, read);
        }
        if let Some(version) = fetched {
            replica.release_replicated(key, version, from.get());
        }
        true
    }

    fn note_overtaken(&mut self, key: &[u8], write: Stamp) {
        let from = self.sender.actor;
        // The sender's threads append out of order. Its own later value is no reason to repeat a write.
        let is_own =
            |held: Stamp| write.actor == from && held.actor == from && !held.is_derived() && held > write;
        if self.flags.has(Flags::AWAITED) && !self.replica.store.epoch(key, 0).is_some_and(is_own) {
            self.overtaken.insert(slot_of(key));
        }
    }
}
