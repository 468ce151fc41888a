//! The writes that usually change a key in place. Each falls back to a [`Writer`](crate::engine::Writer) where a draft does not
//! cover it.

#[cfg(feature = "redis")]
mod lists;
#[cfg(feature = "redis")]
mod streams;

use std::cell::Cell;

use bytes::Bytes;
use rumour_crdt::{Dot, ExpiryPolicy, Kind, PayloadRef, SoleWriter, Stamp, ValueType, WriteRecord};

use super::editor::Editor;
use crate::cluster::slot::slot_of;
use crate::engine::{Engine, Ttl};
use crate::error::CacheError;
use crate::replica::ChangeCause;
use crate::replica::outbox::{Change, INLINE_BYTES_LIMIT};
use crate::store::{Overwrite, Rewrite, Shortcut};

/// Maximum size of the elements of an edit in place, in bytes. Its record takes about as much.
const EDIT_BYTES_LIMIT: usize = 4096;
/// Maximum size of a value that is only logged. A larger one is logged by key, so that its writes coalesce.
const UNSTORED_BYTES_LIMIT: usize = INLINE_BYTES_LIMIT - 128;

thread_local! {
    /// The buffer for the record of this thread's write.
    static RECORD: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The type of key that an edit needs, and how much it may change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Edit {
    kind: Kind,
    /// Whether the edit is small and changes no element twice, so that a write record can hold it.
    has_record: bool,
    /// Whether a HyperLogLog counts as a string that is no number, instead of another type.
    takes_hyperloglog: bool,
}

/// A write for which there is a [shortcut](Shortcut).
#[derive(Clone, Copy)]
enum Common<'a> {
    Edit(&'a Simple<'a>),
    Set { expires_at_ms: Option<u64> },
}

/// An edit of one counter or field.
struct Simple<'a> {
    operation: Operation<'a>,
    /// The counter's total or the number of new fields, if the shortcut has made the edit.
    result: Cell<Option<i64>>,
}

#[derive(Clone, Copy)]
enum Operation<'a> {
    Add(i64),
    Put { field: &'a [u8], value: &'a [u8] },
}

impl Edit {
    pub(crate) const COUNTER: Self = Self { kind: Kind::String, has_record: true, takes_hyperloglog: false };
    /// Redis stores a HyperLogLog as a string, which decides the error of an increment.
    #[cfg(feature = "redis")]
    pub(crate) const REDIS_COUNTER: Self = Self { takes_hyperloglog: true, ..Self::COUNTER };

    /// Describes an edit of one element of a collection, whose name and value take `bytes`.
    pub(crate) fn one(kind: Kind, bytes: usize) -> Self {
        Self { kind, has_record: bytes <= EDIT_BYTES_LIMIT, takes_hyperloglog: false }
    }

    /// Describes an edit of elements of a collection, each given by its name and the length of its value.
    #[cfg(any(test, feature = "redis"))]
    pub(crate) fn of<'n>(kind: Kind, mut elements: impl Iterator<Item = (&'n [u8], usize)> + Clone) -> Self {
        /// The most that an element adds to a record besides its name and value, unless it has concurrent writes.
        const OVERHEAD_BYTES: usize = 48;
        let mut edit =
            Self::one(kind, elements.clone().map(|(name, len)| name.len() + len + OVERHEAD_BYTES).sum());
        while edit.has_record
            && let Some((name, _)) = elements.next()
        {
            edit.has_record = elements.clone().all(|(other, _)| other != name);
        }
        edit
    }
}

impl Engine {
    /// Like [`write`](Self::write), for a counter, a map, a set or a sorted set. Fails if the key has another type.
    ///
    /// `change` may be called a second time, with the original state, so it must only change the key.
    pub(crate) fn edit<R>(
        &self,
        key: &[u8],
        edit: Edit,
        mut change: impl FnMut(&mut Editor<'_, '_>) -> R,
    ) -> Result<R, CacheError> {
        let mut reply = None;
        self.run_edit(key, edit, None, &mut |editor| reply = Some(change(editor)))?;
        Ok(reply.unwrap_or_else(|| unreachable!("an edit that succeeds has run")))
    }

    /// Like an [edit](Self::edit) that calls [`Editor::add`], and faster for a counter that only this node writes.
    pub(crate) fn add(&self, key: &[u8], edit: Edit, by: i64) -> Result<i64, CacheError> {
        self.edit_simply(key, edit, Operation::Add(by), |counter| counter.add(by))
    }

    /// Like an [edit](Self::edit) that calls [`Editor::put`], and faster for a small map that only this node writes.
    /// A long value is not copied if it is also given as `shared`.
    pub(crate) fn put_field(
        &self,
        key: &[u8],
        (field, value): (&[u8], &[u8]),
        shared: Option<&Bytes>,
    ) -> Result<bool, CacheError> {
        let edit = Edit::one(Kind::Map, field.len() + value.len());
        let added = self.edit_simply(key, edit, Operation::Put { field, value }, |map| {
            map.check_room_for([(field, value.len())].into_iter())?;
            let is_new = match shared {
                Some(shared) => map.put_shared(field, shared)?,
                None => map.put(field, PayloadRef::Bytes(value))?,
            };
            Ok(is_new.into())
        })?;
        Ok(added == 1)
    }

    /// Makes an operation by the shortcut, or else by calling `change`.
    #[inline]
    fn edit_simply(
        &self,
        key: &[u8],
        edit: Edit,
        operation: Operation<'_>,
        change: impl Fn(&mut Editor<'_, '_>) -> Result<i64, CacheError>,
    ) -> Result<i64, CacheError> {
        let (simple, mut edited) = (Simple { operation, result: Cell::new(None) }, None);
        self.run_edit(key, edit, Some(Common::Edit(&simple)), &mut |editor| edited = Some(change(editor)))?;
        simple
            .result
            .get()
            .map(Ok)
            .or(edited)
            .unwrap_or_else(|| unreachable!("an edit that succeeds has run"))
    }

    /// The non-generic body of [`edit`](Self::edit), so that it is compiled only once.
    fn run_edit(
        &self,
        key: &[u8],
        Edit { kind, has_record, takes_hyperloglog }: Edit,
        common: Option<Common<'_>>,
        change: &mut dyn FnMut(&mut Editor<'_, '_>),
    ) -> Result<(), CacheError> {
        self.check_key(key)?;
        let (rules, now_ms) = (self.inner.namespaces.now().key_rules(key), self.now_ms());
        let (store, clock) = (&self.inner.store, &self.inner.clock);
        let minted = || Dot { actor: store.actor(), seq: clock.minted() };
        let is_done = has_record
            && !rules.slides
            && self.rewrite((key, &[]), false, now_ms, common, &mut |draft, _| {
                let is_covered = (rules.ttl_ms.is_none() || draft.is_visible())
                    && (!store.may_drop_shares() || draft.drop_own_shares(minted))
                    && draft.ground(kind, || (store.floor(key), store.contributed_until()));
                if is_covered {
                    change(&mut Editor::Draft { draft, clock, now_ms });
                }
                is_covered
            });
        if is_done {
            return Ok(());
        }
        self.write(key, |writer| {
            if !takes_hyperloglog || writer.value_type() != Some(ValueType::HyperLogLog) {
                writer.expect(kind)?;
            }
            change(&mut Editor::Writer { writer, kind });
            Ok(())
        })?
    }

    /// Removes elements from a collection of type `kind`, and returns how many of them existed.
    #[cfg(feature = "redis")]
    pub(crate) fn remove_elements<'n>(
        &self,
        key: &[u8],
        kind: Kind,
        names: &(impl Iterator<Item = &'n [u8]> + Clone),
    ) -> Result<usize, CacheError> {
        self.edit(key, Edit::of(kind, names.clone().map(|name| (name, 0))), |elements| {
            names.clone().try_fold(0, |removed, name| Ok(removed + usize::from(elements.remove(name)?)))
        })?
    }

    /// Like [`expire_at`](Self::expire_at), if `condition` holds for the key's present expiry time.
    pub(crate) fn expire_if(
        &self,
        key: &[u8],
        at_ms: Option<u64>,
        condition: &dyn Fn(Option<u64>) -> bool,
    ) -> Result<bool, CacheError> {
        self.check_key(key)?;
        let (rules, now_ms) = (self.inner.namespaces.now().key_rules(key), self.now_ms());
        let mut is_changed = false;
        let is_done = rules.expiry == ExpiryPolicy::LastWriter
            && !rules.slides
            && at_ms.is_none_or(|at_ms| at_ms > now_ms)
            && self.rewrite((key, &[]), false, now_ms, None, &mut |draft, _| {
                if draft.header().is_pruned_by_expiry() {
                    return false;
                }
                let present_ms = draft.header().expires_at_ms();
                is_changed = draft.is_visible() && at_ms.or(present_ms).is_some() && condition(present_ms);
                if is_changed {
                    draft.set_expiry(at_ms, self.inner.clock.mint_at(now_ms, Some(draft.newest())));
                }
                true
            });
        if is_done {
            return Ok(is_changed);
        }
        self.write(key, |key| match key.view().map(|view| view.ttl()) {
            Some(Ttl::Persistent) if condition(None) => key.expire_at(at_ms),
            Some(Ttl::At(present_ms)) if condition(Some(present_ms)) => key.expire_at(at_ms),
            _ => false,
        })
    }

    /// Replaces a key by a value with its expiry time. Returns `false` if that takes a [`Writer`](crate::engine::Writer).
    pub(in crate::engine) fn set_in_place(
        &self,
        key: &[u8],
        value: &[u8],
        expires_at_ms: Option<u64>,
        now_ms: u64,
    ) -> bool {
        let mut mint = |above: Stamp| self.inner.clock.mint_at(now_ms, Some(above));
        self.rewrite((key, value), true, now_ms, Some(Common::Set { expires_at_ms }), &mut |draft, value| {
            draft.replace((Some(value), expires_at_ms), self.inner.store.actor(), &mut mint)
        })
    }

    /// Deletes a key, and returns whether it had a value. Returns `None` if that takes a [`Writer`](crate::engine::Writer).
    pub(in crate::engine) fn delete_in_place(&self, key: &[u8]) -> Option<bool> {
        let store = &self.inner.store;
        let now_ms = self.now_ms();
        let mut mint = |above: Stamp| self.inner.clock.mint_at(now_ms, Some(above));
        // A writer decides whether a lone node needs the tombstone of an absent key, and whether listeners care.
        let covers_absent = !store.is_alone() && !self.inner.tracked.has_listeners();
        let mut had_value = false;
        let is_done = self.rewrite((key, &[]), true, now_ms, None, &mut |draft, _| {
            had_value = draft.is_visible();
            (had_value || covers_absent) && draft.replace((None, None), store.actor(), &mut mint)
        });
        is_done.then_some(had_value)
    }

    /// Sets a foreign key by a record in the owners' logs alone. Returns `false` and changes nothing if the write
    /// needs a foreign copy.
    pub(in crate::engine) fn set_unstored(
        &self,
        key: &[u8],
        value: &[u8],
        expires_at_ms: Option<u64>,
        now_ms: u64,
    ) -> bool {
        let (replica, slot) = (&self.inner, slot_of(key));
        if !replica.store.is_foreign_slot(slot) || value.len() > UNSTORED_BYTES_LIMIT || self.reads_back(key)
        {
            return false;
        }
        let Some(routing) = replica.routing_for_unstored(slot, now_ms) else { return false };
        let (_open, mut buffer) = (replica.store.open_writes().begin(), RECORD.take());
        let (out, record) = (Cell::new(Some(&mut buffer)), Cell::new(None));
        let mut mint = |above: Stamp| replica.clock.mint_at(now_ms, Some(above));
        replica.store.draft_foreign((key, value), slot, &mut |draft, value| {
            draft.start_recording();
            let is_covered = draft.replace((Some(value), expires_at_ms), replica.store.actor(), &mut mint);
            record.set(out.take().filter(|_| is_covered).and_then(|out| draft.record(out)));
            is_covered
        });
        let is_set = record.get().is_some();
        if let Some(record) = record.get() {
            self.looked(key, || false);
            replica.log_unstored(key, slot, record, routing);
            replica.on_change(key, ChangeCause::Write { listener: self.listener });
            self.remember(|| slot);
        }
        RECORD.set(buffer);
        is_set
    }

    /// Returns whether a key's state is read from the store after it was written.
    fn reads_back(&self, key: &[u8]) -> bool {
        #[cfg(feature = "redis")]
        if self.notifies() {
            return true;
        }
        let namespaces = self.inner.namespaces.now();
        self.tracker_for(key).is_some() || namespaces.loads_key(key) || namespaces.cascades_key(key)
    }

    /// Like [`rewrite`](Self::rewrite), for an existing list or stream.
    #[cfg(feature = "redis")]
    fn rewrite_positions(&self, key: &[u8], now_ms: u64, change: &mut Rewrite<'_, [u8]>) -> bool {
        self.check_key(key).is_ok()
            && !self.inner.namespaces.now().key_rules(key).slides
            && self.rewrite((key, &[]), false, now_ms, None, change)
    }

    /// Changes a key as [`Store::rewrite`](crate::store::Store::rewrite) does, and queues the change for the other
    /// owners. Returns `false` if that takes a [`Writer`](crate::engine::Writer).
    fn rewrite(
        &self,
        written: (&[u8], &[u8]),
        is_blind: bool,
        now_ms: u64,
        common: Option<Common<'_>>,
        write: &mut Rewrite<'_, [u8]>,
    ) -> bool {
        let ((key, value), mut buffer, writer) = (written, RECORD.take(), self.inner.store.actor());
        let changing = self.inner.store.changing(key);
        let (out, record) =
            (Cell::new(self.inner.fanout.has_peers().then_some(&mut buffer)), Cell::new(None));
        let mut advance = |held: &SoleWriter<'_>, packed: &mut Vec<u8>| {
            let Some(Common::Edit(Simple { operation, result })) = common else { return None };
            match *operation {
                Operation::Add(by) => {
                    let share = held.share().filter(|share| share.is_continued_by(writer))?;
                    let total = share.total().checked_add(by)?;
                    let stamp = self.inner.clock.mint_at(now_ms, Some(share.newest()));
                    result.set(Some(total));
                    record.set(out.take().and_then(|out| share.record(stamp, total, out)));
                    Some(share.advance(stamp, total, packed))
                }
                Operation::Put { field, value } => {
                    let put = held
                        .element(field, PayloadRef::Bytes(value))
                        .filter(|it| it.is_continued_by(writer))?;
                    let stamp = self.inner.clock.mint_at(now_ms, Some(put.newest()));
                    result.set(Some(put.is_new().into()));
                    record.set(out.take().and_then(|out| put.record(stamp, out)));
                    Some(put.advance(stamp, packed))
                }
            }
        };
        let mint = |held: Stamp| {
            let Some(Common::Set { expires_at_ms }) = common.filter(|_| held.actor == writer) else {
                return None;
            };
            // The new dot replaces the whole version vector, so it must cover the old one.
            let stamp = Some(self.inner.clock.mint_at(now_ms, Some(held))).filter(|it| it.seq > held.seq)?;
            record.set(out.take().and_then(|out| WriteRecord::of_value(stamp, value, expires_at_ms, out)));
            Some(stamp)
        };
        let shortcut = match common {
            Some(Common::Edit(_)) => Some(Shortcut::Advance(&mut advance)),
            Some(Common::Set { expires_at_ms }) => {
                Some(Shortcut::Overwrite(Overwrite { value, expires_at_ms, mint: &mint }))
            }
            None => None,
        };
        // The shortcut always changes a visible key.
        let (mut was_visible, mut has_changed) = (true, true);
        let slot = self.inner.store.rewrite(written, is_blind, now_ms, shortcut, &mut |draft, value| {
            let out = out.take();
            was_visible = draft.is_visible();
            if out.is_some() {
                draft.start_recording();
            }
            let is_covered = write(draft, value);
            has_changed = draft.has_changed();
            record.set(out.and_then(|out| draft.record(out)));
            is_covered
        });
        if let Some(slot) = slot {
            self.looked(key, || was_visible);
            match record.get() {
                Some(record) => {
                    self.inner.on_change(key, ChangeCause::Write { listener: self.listener });
                    self.replicate_record(key, slot, record);
                }
                None => self.changed(key, has_changed.then_some(Change::Whole)),
            }
            drop(changing);
            self.inner.store.keep_within_limit();
        }
        RECORD.set(buffer);
        slot.is_some()
    }
}

#[cfg(test)]
mod tests;
