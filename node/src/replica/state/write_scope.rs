//! The way of a local write into the peers' logs.
//!
//! While a thread executes a batch of commands, it collects their records and appends them together. Until then they
//! count as [open writes](crate::replica::progress::OpenWrites), and their keys as queued.

use std::any::Any;
use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use rumour_crdt::{ActorId, Entry, Hlc, Stamp, WriteRecord};

use super::Replica;
use crate::base::execution_lock::{Buffering, WriteBuffers};
use crate::base::slot_locks::LockedSlots;
use crate::cluster::slot::slot_of;
use crate::replica::outbox::{
    AckTracker, Buffer, ChangePayload, INLINE_BYTES_LIMIT, KeyWrite, OutboundChange, Priority,
};

/// The size at which the records of a batch are appended before it ends.
const BATCH_BYTES_LIMIT: usize = 32 * 1024;
/// The maximum size of a changed key that is encoded once for all peers, outside a unit.
const CAPTURED_BYTES_LIMIT: usize = 1024;
/// A record of this size takes about as many bytes as the command that it stems from.
const SHORT_RECORD_BYTES: usize = 48;
/// A key whose latest write is older than this is logged by key. Its record would keep others from being sent as they
/// are.
const CAPTURED_AGE_MS_MAX: u64 = 500;
/// The number of times that a task yields to an open write before it sleeps.
const YIELDS: usize = 32;
/// How often a thread that has locked slots looks again for unlogged writes. That outlasts a short write.
const SPINS: usize = 256;

thread_local! {
    static SCOPE: RefCell<ScopeState> = RefCell::default();
}

#[derive(Default)]
struct ScopeState {
    /// The address of the replica whose writes are buffered. A process may have several.
    replica: usize,
    buffering: Buffering,
    buffer: Buffer,
    /// Whether the present unit has flushed, which counts as an open write.
    has_flushed: bool,
    /// Whether the present unit has flushed a database other than 0.
    has_flushed_database: bool,
    /// The [marks](crate::replica::outbox::Fanout::mark_buffered) of the buffered keys.
    marks: Vec<usize>,
    /// Guards that must outlive the buffered records.
    guards: Vec<Box<dyn Any>>,
}

/// Restores a thread's buffering when it is dropped.
struct Unit<'a>(&'a Replica, Buffering);

impl Drop for Unit<'_> {
    fn drop(&mut self) {
        self.0.set_buffering(self.1);
    }
}

impl WriteBuffers for Replica {
    fn set_buffering(&self, buffering: Buffering) -> Buffering {
        self.with_scope(|scope| {
            self.append(scope);
            if std::mem::take(&mut scope.has_flushed) {
                // The unit had no other change.
                *self.units.flush.lock() = None;
                self.store.open_writes().end_kept();
            }
            if std::mem::take(&mut scope.has_flushed_database) {
                let ended = self.clock.latest();
                self.units.latest.lock().database_flush = ended;
            }
            scope.replica = self.address();
            let before = std::mem::replace(&mut scope.buffering, buffering);
            match (before == Buffering::Unit, buffering == Buffering::Unit) {
                (false, true) => _ = self.units.open.fetch_add(1, SeqCst),
                (true, false) => _ = self.units.open.fetch_sub(1, SeqCst),
                _ => {}
            }
            before
        })
    }

    fn lock_keys(&self, keys: &[&[u8]]) -> Option<LockedSlots<'_>> {
        // A command could give a near expiry to the key of a later one, which cannot take the exclusive lock then.
        if self.signals.is_notifying() && (1..keys.len()).any(|at| keys[..at].contains(&keys[at])) {
            return None;
        }
        self.lock_settled(keys, |key| self.may_show_unlogged(key))
    }
}

impl Replica {
    /// An expiry that is further away than this does not become due during a command, unless the node is paused.
    pub(crate) const NEAR_EXPIRY_MS: u64 = 10_000;

    /// Locks the slots of `keys`, and waits briefly until none `is_busy` with an earlier write. Returns `None` if the
    /// caller needs the exclusive lock instead.
    pub(crate) fn lock_settled(
        &self,
        keys: &[&[u8]],
        is_busy: impl Fn(&[u8]) -> bool,
    ) -> Option<LockedSlots<'_>> {
        let locked = self.store.lock_slots_of(keys)?;
        // The wait is bounded, because the thread with the earlier write may itself wait for these slots.
        let mut spins_left = SPINS;
        for &key in keys {
            while is_busy(key) {
                spins_left = spins_left.checked_sub(1)?;
                std::hint::spin_loop();
            }
        }
        // Events follow from a key's state before and after a command, so its old value must not expire in between.
        let must_pause_expiry = self.signals.is_notifying() && self.any_expires_soon(keys);
        (!must_pause_expiry).then_some(locked)
    }

    fn any_expires_soon(&self, keys: &[&[u8]]) -> bool {
        let soon_ms = self.clock.data_ms().saturating_add(Self::NEAR_EXPIRY_MS);
        keys.iter().any(|key| self.store.expires_by(key, soon_ms))
    }

    /// Logs a local write for the other owners. Call it under the write's [guard](crate::replica::store::Store::changing), and
    /// not under a shard's lock. `tracker` is notified of their acknowledgements.
    #[inline]
    pub(crate) fn log_record(
        &self,
        key: &[u8],
        slot: u16,
        record: WriteRecord<'_>,
        priority: Priority,
        tracker: Option<&Arc<AckTracker>>,
    ) {
        self.log(key, slot, ChangePayload::Record(record), priority, tracker);
    }

    /// Returns the [routing](crate::replica::outbox::Fanout::routing_for_unstored) under which a write to a foreign slot may
    /// stay [unstored](super::unstored). A unit may read its own writes, and where keys are evicted, the release of a
    /// copy records what an owner may lack.
    pub(crate) fn routing_for_unstored(&self, slot: u16, now_ms: u64) -> Option<u64> {
        let is_excluded =
            self.store.has_evicted_keys() || self.with_scope(|scope| scope.buffering == Buffering::Unit);
        if is_excluded { None } else { self.fanout.routing_for_unstored(slot, now_ms) }
    }

    /// Like [`log_record`](Self::log_record), for a whole foreign key that was not stored.
    pub(crate) fn log_unstored(&self, key: &[u8], slot: u16, record: WriteRecord<'_>, routing: u64) {
        self.store.observe_unstored(key, record);
        self.log(key, slot, ChangePayload::Unstored(record, routing), Priority::Foreign, None);
    }

    /// Like [`log_record`](Self::log_record), for a change that is not encoded yet.
    pub(crate) fn log_change(
        &self,
        key: &[u8],
        change: &OutboundChange,
        priority: Priority,
        tracker: Option<&Arc<AckTracker>>,
    ) {
        // A lone node saves computing the slot.
        if tracker.is_some() || !self.fanout.is_alone() {
            self.log(key, slot_of(key), ChangePayload::Change(change), priority, tracker);
        }
    }

    fn log(
        &self,
        key: &[u8],
        slot: u16,
        payload: ChangePayload<'_>,
        priority: Priority,
        tracker: Option<&Arc<AckTracker>>,
    ) {
        if let Some(tracker) = tracker {
            let bytes = match payload {
                ChangePayload::Record(record) | ChangePayload::Unstored(record, _) => record.as_bytes().len(),
                ChangePayload::Change(OutboundChange::Delta(delta)) => delta.payload_bytes(),
                ChangePayload::Change(OutboundChange::Whole) => {
                    self.store.peek(key, 0, Entry::payload_bytes).unwrap_or(0)
                }
            };
            tracker.add_sized(slot, bytes);
        }
        if self.fanout.is_alone() && !matches!(payload, ChangePayload::Unstored(..)) {
            return;
        }
        let payload = match payload {
            ChangePayload::Record(record) if self.is_better_by_key(key, record) => {
                ChangePayload::Change(&OutboundChange::Whole)
            }
            payload => payload,
        };
        let write =
            KeyWrite { key, slot, is_foreign: self.store.slots.is_foreign_slot(slot), priority, tracker };
        self.with_scope(|scope| {
            if scope.buffering != Buffering::Off {
                if scope.buffer.len() == 0 {
                    self.store.open_writes().keep_open();
                }
                if scope.buffering == Buffering::Unit || self.store.counts_changes() {
                    scope.marks.push(self.fanout.mark_buffered(key));
                }
            }
            scope.buffer.push(write, payload, ActorId::new(self.incarnation));
            let bytes_limit = match scope.buffering {
                Buffering::Off => 0,
                Buffering::Batch => BATCH_BYTES_LIMIT,
                Buffering::Unit => self.store.command_bytes(),
            };
            if scope.buffer.bytes() > bytes_limit {
                self.append(scope);
            }
        });
    }

    /// Returns whether a record is a whole key that is large, or that repeats a value for each change of its expiry.
    #[inline]
    fn is_better_by_key(&self, key: &[u8], record: WriteRecord<'_>) -> bool {
        let bytes = record.as_bytes().len();
        let is_repeated = || {
            bytes > SHORT_RECORD_BYTES && record.epoch() != record.newest() && self.fanout.is_rewritten(key)
        };
        !record.is_delta() && (bytes > INLINE_BYTES_LIMIT || is_repeated())
    }

    /// Calls `run`, whose writes each peer applies together.
    pub(crate) fn as_unit<R>(&self, run: impl FnOnce() -> R) -> R {
        let is_nested = self.with_scope(|scope| scope.buffering == Buffering::Unit);
        let _unit = (!is_nested).then(|| Unit(self, self.set_buffering(Buffering::Unit)));
        run()
    }

    /// Ends this thread's present unit with an attachment, which the connected owners of `slots` [receive](Self::on_attachment)
    /// with the unit's changes. A unit without changes is not sent.
    pub(crate) fn attach(&self, slots: &[u16], attachment: &[u8]) {
        self.with_scope(|scope| {
            if scope.buffering == Buffering::Unit && scope.buffer.len() > 0 {
                scope.buffer.attach(slots, attachment);
                self.append(scope);
            }
        });
    }

    /// Removes the keys before `watermark`, here and at the peers. Inside a unit, the peers flush when they merge it.
    pub(crate) fn flush(&self, watermark: Stamp) {
        let is_in_unit = self.with_scope(|scope| {
            // Otherwise the keys have different owners, and forwarded reads must carry the watermark at once.
            if scope.buffering == Buffering::Unit && self.store.slots.holds_all() && !scope.has_flushed {
                scope.has_flushed = true;
                self.store.open_writes().keep_open();
            }
            scope.has_flushed
        });
        if is_in_unit {
            let before = self.shared_flush();
            *self.units.flush.lock() = Some((before, watermark));
        }
        self.store.flush(watermark);
        self.on_flush();
        self.fanout.announce();
    }

    /// Records that this thread's present unit, if there is one, flushes a database other than 0.
    pub(crate) fn note_database_flush(&self) {
        self.with_scope(|scope| scope.has_flushed_database = scope.buffering == Buffering::Unit);
    }

    /// Drops `guard` once the writes that this thread has made are in the logs.
    pub(crate) fn keep_until_logged(&self, guard: Box<dyn Any>) {
        self.with_scope(|scope| scope.guards.extend((scope.buffer.len() > 0).then_some(guard)));
    }

    /// Appends the records that this thread has buffered. Returns `false` if they must wait for the end of their unit.
    pub(crate) fn append_buffered(&self) -> bool {
        self.with_scope(|scope| {
            if scope.buffering != Buffering::Unit {
                self.append(scope);
            }
            scope.buffer.len() == 0
        })
    }

    /// Returns a time through which all of this node's writes are in the logs, or were left to sync. It does not
    /// cover loads and writes through a source, which are stamped before they are stored.
    pub(crate) fn logged_until(&self) -> Hlc {
        self.store.open_writes().ended_until(self.clock.latest())
    }

    /// Waits until the writes that other threads have made so far are in the logs.
    pub(crate) async fn await_logged(&self) {
        let writes = self.store.open_writes();
        let earlier = writes.earlier();
        for _ in 0..YIELDS {
            if writes.have_ended(earlier) {
                return;
            }
            tokio::task::yield_now().await;
        }
        while !writes.have_ended(earlier) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    fn address(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    /// Calls `run` with this thread's scope, or with a temporary one if that is in use.
    #[inline]
    fn with_scope<R>(&self, run: impl FnOnce(&mut ScopeState) -> R) -> R {
        SCOPE.with(|scope| {
            let is_usable =
                |scope: &ScopeState| scope.buffering == Buffering::Off || scope.replica == self.address();
            let mut own = scope.try_borrow_mut().ok().filter(|scope| is_usable(scope));
            let mut temporary = None;
            run(own.as_deref_mut().unwrap_or_else(|| temporary.insert(ScopeState::default())))
        })
    }

    fn append(&self, ScopeState { buffering, buffer, has_flushed, marks, guards, .. }: &mut ScopeState) {
        if buffer.len() == 0 {
            return;
        }
        let is_unit = *buffering == Buffering::Unit && (buffer.len() > 1 || *has_flushed);
        buffer.resolve_keys(is_unit, ActorId::new(self.incarnation), &|key| self.capture(key, is_unit));
        self.fanout.append(buffer, is_unit);
        if buffer.has_unstored() {
            self.store_if_needed(buffer);
        }
        if is_unit {
            let ended = self.clock.latest();
            let mut latest = self.units.latest.lock();
            latest.any = latest.any.max(ended);
        }
        buffer.unlogged().for_each(|key| self.foreign_copies().keep_unsent(key));
        marks.drain(..).for_each(|mark| self.fanout.unmark_buffered(mark));
        guards.clear();
        buffer.clear();
        if *buffering != Buffering::Off {
            self.store.open_writes().end_kept();
        }
        if std::mem::take(has_flushed) {
            self.store.open_writes().end_kept();
        }
    }

    /// Returns the entry of a key that was just replaced, unless the links should read it when they send it. A unit
    /// needs it as it is now. Otherwise reading it later saves bandwidth if it is large or often written.
    fn capture(&self, key: &[u8], is_unit: bool) -> Option<Entry> {
        if !is_unit && self.fanout.is_rewritten(key) {
            return None;
        }
        let oldest_ms = self.clock.latest().millis().saturating_sub(CAPTURED_AGE_MS_MAX);
        let is_wanted = |entry: &Entry| {
            (is_unit || entry.heap_bytes() <= CAPTURED_BYTES_LIMIT)
                && entry.newest().time.millis() >= oldest_ms
        };
        // The peers apply a due expiry themselves.
        self.store.peek(key, 0, |entry| is_wanted(entry).then(|| entry.clone())).flatten()
    }
}
