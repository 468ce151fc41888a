//! The writes that usually change a key in place. Each falls back to a [`Writer`](crate::engine::Writer) where a draft does not
//! cover it.
//!
//! A fast path must save 5 % of the CPU on its own workload. With `redis-benchmark -P 16 -c 20 -r 20000` and 100-byte
//! values on 2 cores, the shortcut saved 11 % for `SET`, and unstored writes saved 19 % at one of five nodes. With
//! `bench/run valkey`, splices saved 20 % for `writers/incr`, 30 % for `writers/hset` and 40 % for `three/hincrby`,
//! together with cheaper stored records. These are medians of four or five rounds, which differed widely.

mod lists;
mod local_write;
mod streams;

use std::cell::Cell;

use bytes::Bytes;
use rumour_crdt::{Dot, ExpiryPolicy, Kind, PayloadRef, Stamp, UNPATCHED_BYTES, ValueType, WriteRecord};

use super::WriteEffect;
use super::editor::Editor;
use crate::cluster::slot::slot_of;
use crate::engine::{Engine, Ttl};
use crate::replica::error::CacheError;
use crate::replica::outbox::INLINE_BYTES_LIMIT;
use crate::replica::store::Rewrite;
use local_write::{Rewritten, Shortcut};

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

impl Edit {
    pub(crate) const COUNTER: Self = Self { kind: Kind::String, has_record: true, takes_hyperloglog: false };
    /// Redis stores a HyperLogLog as a string, which decides the error of an increment.
    pub(crate) const REDIS_COUNTER: Self = Self { takes_hyperloglog: true, ..Self::COUNTER };

    /// Describes an edit of one element of a collection, whose name and value take `bytes`.
    pub(crate) fn one(kind: Kind, bytes: usize) -> Self {
        Self { kind, has_record: bytes <= EDIT_BYTES_LIMIT, takes_hyperloglog: false }
    }

    /// Describes an edit of elements of a collection, each given by its name and the length of its value.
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

    /// Like an [edit](Self::edit) that calls [`Editor::add`], and faster.
    pub(crate) fn add(&self, key: &[u8], edit: Edit, by: i64) -> Result<i64, CacheError> {
        self.edit_by_shortcut(key, edit, &Shortcut::Add { field: None, by }, |counter| counter.add(by))?
    }

    /// Like an [edit](Self::edit) that calls `change`, and faster for a small map. `change` must add `by` to the
    /// integer in `field`, and return the sum.
    pub(crate) fn add_to_field<E>(
        &self,
        key: &[u8],
        field: &[u8],
        by: i64,
        change: impl Fn(&mut Editor<'_, '_>) -> Result<i64, E>,
    ) -> Result<Result<i64, E>, CacheError> {
        self.edit_by_shortcut(
            key,
            Edit::one(Kind::Map, field.len()),
            &Shortcut::Add { field: Some(field), by },
            change,
        )
    }

    /// Like an [edit](Self::edit) that calls [`Editor::put`], and faster for a small map.
    /// A long value is not copied if it is also given as `shared`.
    pub(crate) fn put_field(
        &self,
        key: &[u8],
        field: &[u8],
        value: &[u8],
        shared: Option<&Bytes>,
    ) -> Result<bool, CacheError> {
        let edit = Edit::one(Kind::Map, field.len() + value.len());
        let added = self.edit_by_shortcut(key, edit, &Shortcut::Put { field, value }, |map| {
            map.check_room_for([(field, value.len())].into_iter())?;
            let is_new = match shared {
                Some(shared) => map.put_shared(field, shared)?,
                None => map.put(field, PayloadRef::Bytes(value))?,
            };
            Ok::<_, CacheError>(is_new.into())
        })??;
        Ok(added == 1)
    }

    /// Makes an edit by its shortcut, or else by calling `change`.
    #[inline]
    fn edit_by_shortcut<E>(
        &self,
        key: &[u8],
        edit: Edit,
        shortcut: &Shortcut<'_>,
        change: impl Fn(&mut Editor<'_, '_>) -> Result<i64, E>,
    ) -> Result<Result<i64, E>, CacheError> {
        let mut edited = None;
        match self.run_edit(key, edit, Some(shortcut), &mut |editor| edited = Some(change(editor)))? {
            Some(result) => Ok(Ok(result)),
            None => Ok(edited.unwrap_or_else(|| unreachable!("an edit that succeeds has run"))),
        }
    }

    /// The non-generic body of [`edit`](Self::edit), so that it is compiled only once. Returns the result of the
    /// `shortcut`, or `None` if `change` has made the edit.
    fn run_edit(
        &self,
        key: &[u8],
        Edit { kind, has_record, takes_hyperloglog }: Edit,
        shortcut: Option<&Shortcut<'_>>,
        change: &mut dyn FnMut(&mut Editor<'_, '_>),
    ) -> Result<Option<i64>, CacheError> {
        self.check_key(key)?;
        let rules = self.inner.namespaces.now().key_rules(key);
        let now_ms = self.now_ms();
        let store = &self.inner.store;
        let clock = &self.inner.clock;
        let minted = || Dot { actor: store.actor(), seq: clock.minted() };
        if has_record && !rules.slides {
            let rewritten = self.rewrite(key, &[], false, now_ms, shortcut, &mut |draft, _| {
                let is_covered = (rules.ttl_ms.is_none() || draft.is_visible())
                    && draft.drop_own_shares(minted)
                    && draft.ground(kind, || (store.floor(key), store.contributed_until()));
                if is_covered {
                    change(&mut Editor::Draft { draft, clock, limits: self.limits(), now_ms });
                }
                is_covered
            });
            match rewritten {
                Some(Rewritten::ByShortcut(result)) => return Ok(Some(result)),
                Some(Rewritten::ByDraft { .. }) => return Ok(None),
                None => {}
            }
        }
        self.write(key, |writer| {
            if !takes_hyperloglog || writer.value_type() != Some(ValueType::HyperLogLog) {
                writer.expect(kind)?;
            }
            change(&mut Editor::Writer { writer, kind });
            Ok(None)
        })?
    }

    /// Removes elements from a collection of type `kind`, and returns how many of them existed.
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
        let rules = self.inner.namespaces.now().key_rules(key);
        let now_ms = self.now_ms();
        if rules.expiry == ExpiryPolicy::LastWriter
            && !rules.slides
            && at_ms.is_none_or(|at_ms| at_ms > now_ms)
        {
            let rewritten = self.rewrite(key, &[], false, now_ms, None, &mut |draft, _| {
                // A draft's record would repeat the value.
                let needs_patch = draft.header().value().is_some_and(|value| value.len() > UNPATCHED_BYTES)
                    && self.inner.fanout.has_peers();
                if needs_patch || draft.header().is_pruned_by_expiry(self.inner.store.actor()) {
                    return false;
                }
                let present_ms = draft.header().expires_at_ms();
                if draft.is_visible() && at_ms.or(present_ms).is_some() && condition(present_ms) {
                    draft.set_expiry(at_ms, self.inner.clock.mint_at(now_ms, Some(draft.newest())));
                }
                true
            });
            if let Some(Rewritten::ByDraft { has_changed, .. }) = rewritten {
                return Ok(has_changed);
            }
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
        let shortcut = Shortcut::Set { expires_at_ms };
        let rewritten = self.rewrite(key, value, true, now_ms, Some(&shortcut), &mut |draft, value| {
            draft.replace((Some(value), expires_at_ms), self.inner.store.actor(), &mut mint)
        });
        rewritten.is_some()
    }

    /// Deletes a key, and returns whether it had a value. Returns `None` if that takes a [`Writer`](crate::engine::Writer).
    pub(in crate::engine) fn delete_in_place(&self, key: &[u8]) -> Option<bool> {
        let store = &self.inner.store;
        let now_ms = self.now_ms();
        let mut mint = |above: Stamp| self.inner.clock.mint_at(now_ms, Some(above));
        // A writer decides whether a lone node needs the tombstone of an absent key, and whether listeners care.
        let covers_absent = !store.is_alone() && !self.inner.tracked.has_listeners();
        let rewritten = self.rewrite(key, &[], true, now_ms, None, &mut |draft, _| {
            (draft.is_visible() || covers_absent) && draft.replace((None, None), store.actor(), &mut mint)
        })?;
        Some(matches!(rewritten, Rewritten::ByDraft { was_visible: true, .. }))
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
        let replica = &self.inner;
        let slot = slot_of(key);
        if !replica.store.slots.is_foreign_slot(slot)
            || value.len() > UNSTORED_BYTES_LIMIT
            || self.reads_back(key)
        {
            return false;
        }
        let Some(routing) = replica.routing_for_unstored(slot, now_ms) else { return false };
        let changing = replica.store.changing_unstored();
        let mint = || replica.clock.mint_at(now_ms, None);
        let Some(stamp) = replica.store.mint_unstored(key, slot, mint) else { return false };

        let mut buffer = RECORD.take();
        let record = WriteRecord::of_value(stamp, value, expires_at_ms, &mut buffer);
        let is_set = record.is_some();
        if let Some(record) = record {
            self.looked(key, || false);
            self.finish_write(key, WriteEffect::Unstored { slot, record, routing }, changing);
        }
        RECORD.set(buffer);
        is_set
    }

    /// Returns whether a key's state is read from the store after it was written.
    fn reads_back(&self, key: &[u8]) -> bool {
        if self.notifies() {
            return true;
        }
        let namespaces = self.inner.namespaces.now();
        self.tracker_for(key).is_some() || namespaces.loads_key(key) || namespaces.cascades_key(key)
    }

    /// Like [`rewrite`](Self::rewrite), for an existing list or stream.
    fn rewrite_positions(&self, key: &[u8], now_ms: u64, change: &mut Rewrite<'_, [u8]>) -> bool {
        self.check_key(key).is_ok()
            && !self.inner.namespaces.now().key_rules(key).slides
            && self.rewrite(key, &[], false, now_ms, None, change).is_some()
    }
}

#[cfg(test)]
mod tests;
