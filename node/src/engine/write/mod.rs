//! Reading and writing keys.

pub(super) mod blind;
#[cfg(feature = "redis")]
pub(super) mod copy_on_write;
pub(super) mod editor;
pub(super) mod elements;
pub(super) mod in_place;
pub(super) mod writer;

use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::{Entry, Tags, UNCOMPRESSED_BYTES, WriteRecord};

use super::{
    Access, Condition, Engine, KEY_BYTES_LIMIT, SetExpiry, SetOptions, Ttl, Version, View, Writer,
    check_value,
};
use crate::cluster::slot::slot_of;
use crate::error::CacheError;
use crate::replica::ChangeCause;
use crate::replica::outbox::{AckTracker, Change, Priority, Replaced};
use crate::store::KeyUse;

impl Engine {
    /// Reads a key atomically. `read` is called with the key's visible value, or `None`, while the shard is
    /// locked. The read counts as a use for a namespace that expires idle keys.
    pub fn read<R>(&self, key: &[u8], read: impl FnOnce(Option<View<'_>>) -> R) -> R {
        let seen = self.inspect(key, read);
        if self.inner.namespaces.now().has_sliding_expiries() {
            self.renew_expiry(key);
        }
        seen
    }

    /// Like [`read`](Self::read), for facts about a key whose value is not used.
    pub(crate) fn inspect<R>(&self, key: &[u8], read: impl FnOnce(Option<View<'_>>) -> R) -> R {
        let (mut read, mut seen) = (Some(read), None);
        self.look(key, &mut |view| seen = read.take().map(|read| read(view)));
        seen.unwrap_or_else(|| unreachable!("a key is read only once"))
    }

    /// Extends the sliding expiry of a key that was read, if it is due for that.
    #[cold]
    fn renew_expiry(&self, key: &[u8]) {
        let (rules, now_ms) = (self.inner.namespaces.now().key_rules(key), self.now_ms());
        let is_due = |entry: &Entry| rules.is_due_for_renewal(entry, now_ms);
        // The check is last, because it counts a refusal.
        if rules.slides
            && self.inner.store.peek(key, now_ms, is_due) == Some(true)
            && self.check_accepts_writes().is_ok()
        {
            // A reader does not wait for the other owners to acknowledge this.
            Self::with_links(self.inner.clone(), self.links.clone()).modify_unchecked(
                key,
                &mut |key, lacks| {
                    if !lacks {
                        key.renew_expiry();
                    }
                },
            );
        }
    }

    /// The non-generic body of [`read`](Self::read), so that it is compiled only once.
    fn look(&self, key: &[u8], look: &mut dyn FnMut(Option<View<'_>>)) {
        #[cfg(feature = "redis")]
        if self.has_snapshots()
            && let Some(entry) = self.snapshot(key)
        {
            return self.look_at(key, entry, look);
        }
        let seen = self.inner.store.look(
            key,
            || self.now_ms(),
            |held, now_ms| {
                self.inner.show(key, || (held.newest(), held.tags()));
                let view = View::of(held, now_ms);
                self.looked(key, || view.is_some());
                look(view);
            },
        );
        if seen.is_none() {
            self.inner.show(key, || (self.inner.store.floor(key), Tags::none()));
            self.looked(key, || false);
            look(None);
        }
    }

    /// Prefetches the memory of the first few `keys` into the CPU cache, to speed up their lookups.
    #[cfg(feature = "redis")]
    pub(crate) fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        self.inner.store.prefetch(keys);
    }

    /// Changes a key atomically. `write` is called while the shard is locked, and its changes are queued for
    /// the other owners.
    ///
    /// A key that was evicted here must be [recalled](Self::recall) first.
    ///
    /// # Errors
    /// See [`CacheError`]. On error, `write` is not called.
    pub fn write<R>(&self, key: &[u8], write: impl FnOnce(&mut Writer<'_>) -> R) -> Result<R, CacheError> {
        self.change(key, |key, lacks| if lacks { Err(CacheError::Evicted) } else { Ok(write(key)) })?
    }

    /// Like `write`, for a conditional write. A key that this owner has evicted counts as absent for `NX`.
    pub(super) fn write_if<R>(
        &self,
        key: &[u8],
        condition: Condition,
        write: impl FnOnce(&mut Writer<'_>) -> R,
    ) -> Result<R, CacheError> {
        match condition == Condition::IfAbsent && !self.lacks(key, Access::Read) {
            true => self.overwrite(key, write),
            false => self.write(key, write),
        }
    }

    /// Like `write`, for a change that replaces or deletes the key regardless of its value. The key need not
    /// be recalled if it was evicted here.
    ///
    /// # Errors
    /// See [`CacheError`]. On error, `write` is not called.
    pub fn overwrite<R>(
        &self,
        key: &[u8],
        write: impl FnOnce(&mut Writer<'_>) -> R,
    ) -> Result<R, CacheError> {
        self.change(key, |key, _| write(key))
    }

    /// Changes a key atomically. The second argument of `change` says whether all or part of the key's state
    /// was evicted here.
    pub(super) fn change<R>(
        &self,
        key: &[u8],
        change: impl FnOnce(&mut Writer<'_>, bool) -> R,
    ) -> Result<R, CacheError> {
        let (mut change, mut reply) = (Some(change), None);
        self.modify(key, &mut |key, lacks| reply = change.take().map(|change| change(key, lacks)))?;
        Ok(reply.unwrap_or_else(|| unreachable!("a key is changed only once")))
    }

    /// The non-generic body of [`change`](Self::change), so that it is compiled only once.
    pub(super) fn modify(
        &self,
        key: &[u8],
        modify: &mut dyn FnMut(&mut Writer<'_>, bool),
    ) -> Result<(), CacheError> {
        self.check_key(key)?;
        self.modify_unchecked(key, modify);
        Ok(())
    }

    fn modify_unchecked(&self, key: &[u8], modify: &mut dyn FnMut(&mut Writer<'_>, bool)) {
        let now_ms = self.now_ms();
        let rules = self.inner.namespaces.now().key_rules(key);
        let (changing, has_peers) = (self.inner.store.changing(key), self.inner.fanout.has_peers());
        let (change, stays_absent, lacks) = self.inner.store.modify(key, now_ms, |state, lacks| {
            let mut writer =
                Writer::new((key, state), &self.inner.clock, &self.inner.store, rules, now_ms, lacks);
            if !has_peers {
                writer.omit_delta();
            }
            let had_value = writer.kind().is_some();
            self.looked(key, || had_value);
            modify(&mut writer, lacks);
            let stays_absent = !had_value && writer.kind().is_none();
            (writer.finish(), stays_absent, lacks)
        });
        if stays_absent && change.is_some() {
            self.note_absent_delete();
        }
        // The delete of an absent key matters only to the other owners, unless loads or derived values depend on it.
        if stays_absent && !lacks && !rules.loads && !rules.cascades {
            self.replicate(key, change);
        } else {
            self.changed(key, change);
        }
        drop(changing);
        self.inner.store.keep_within_limit();
    }

    /// Records a local write, and queues it for the other owners.
    pub(super) fn changed(&self, key: &[u8], change: Option<Change>) {
        if change.is_some() {
            self.inner.on_change(key, ChangeCause::Write { listener: self.listener });
        }
        self.replicate(key, change);
    }

    /// Queues a change for the other owners without recording it as a client-visible write.
    pub(super) fn replicate(&self, key: &[u8], change: Option<Change>) {
        let tracker = self.tracker_for(key);
        if change.is_some() {
            self.note_cascade(key, tracker);
        }
        // A write that changes nothing here may still be missing on other owners. They must hold the state
        // before the write counts as done.
        let is_doubted = || tracker.is_some_and(|tracker| tracker.take_diverged(key));
        if let Some(change) = change.or_else(|| is_doubted().then_some(Change::Whole)) {
            self.inner.log_change(
                key,
                &change,
                priority_of(tracker, self.inner.store.is_foreign(key)),
                tracker,
            );
            self.remember(|| slot_of(key));
        }
    }

    /// Like [`replicate`](Self::replicate), for the record of a write to a key in `slot`.
    pub(super) fn replicate_record(&self, key: &[u8], slot: u16, record: WriteRecord<'_>) {
        let tracker = self.tracker_for(key);
        self.note_cascade(key, tracker);
        let priority = priority_of(tracker, self.inner.store.is_foreign_slot(slot));
        self.inner.log_record(key, slot, record, priority, tracker);
        self.remember(|| slot);
    }

    fn note_cascade(&self, key: &[u8], tracker: Option<&Arc<AckTracker>>) {
        if let Some(tracker) = tracker.filter(|_| self.inner.namespaces.now().cascades_key(key)) {
            tracker.cascade(slot_of(key));
        }
    }

    /// Returns the current version of a key, even if the key is absent.
    ///
    /// # Errors
    /// See [`CacheError`].
    pub fn version(&self, key: &[u8]) -> Result<Version, CacheError> {
        // Use the write path, so that expired data is dropped first.
        let (state, visible) = self.change(key, |key, _| (key.state_version(), key.kind().is_some()))?;
        // A node that does not own the key does not see its values come and go.
        if visible || !self.inner.store.serves(key) {
            return Ok(Version { state, visible });
        }
        Ok(Version::without_value(state, self.inner.store.ended_values(key)))
    }

    /// Returns the local value of a key as bytes. Returns `None` if the key is absent or has another type.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.read(key, |view| view.and_then(|view| view.text()))
    }

    /// Returns whether this node sees a value under the key.
    #[must_use]
    pub fn exists(&self, key: &[u8]) -> bool {
        self.inspect(key, |view| view.is_some())
    }

    /// Like `exists`, but does not count as a lookup or an access.
    pub(crate) fn shows(&self, key: &[u8]) -> bool {
        self.inner.store.key_use(key, self.now_ms()).is_some()
    }

    /// Returns the idle time or the access frequency of a key, depending on the eviction policy. Returns
    /// `None` if this node sees no value under the key. This call does not count as an access.
    #[must_use]
    pub fn key_use(&self, key: &[u8]) -> Option<KeyUse> {
        let known = self.inner.store.key_use(key, self.now_ms());
        self.looked(key, || known.is_some());
        known
    }

    /// Returns the memory that the local record of `key` takes, in bytes.
    #[cfg(feature = "redis")]
    pub(crate) fn record_bytes(&self, key: &[u8]) -> Option<usize> {
        self.inner.store.record_bytes(key)
    }

    /// Returns the number of elements in the local collection under `key`. For a small collection or any
    /// other type, returns at most 1.
    #[cfg(feature = "redis")]
    pub(crate) fn elements(&self, key: &[u8]) -> usize {
        self.inner.store.elements(key)
    }

    /// Sets a value, whatever type the key has. Returns whether the condition held and it was written.
    ///
    /// # Errors
    /// See [`CacheError`]. On error, nothing is written.
    pub fn set(&self, key: &[u8], value: Bytes, options: SetOptions) -> Result<bool, CacheError> {
        check_value(value.len())?;
        self.check_memory()?;
        let expires_at_ms = match options.expiry {
            SetExpiry::Clear => Some(None),
            SetExpiry::At(at_ms) => Some(Some(at_ms)),
            SetExpiry::Keep => None,
        };
        if let Some(expires_at_ms) = expires_at_ms.filter(|_| options.condition == Condition::Always) {
            return self.put(key, &value, expires_at_ms, || value.clone()).map(|()| true);
        }
        self.write_if(key, options.condition, |key| {
            let written = options.condition.holds(key.kind().is_some());
            if written {
                key.set(value, options.expiry);
            }
            written
        })
    }

    /// Like [`set`](Self::set) without a condition, for a value that the caller would have to copy.
    #[cfg(feature = "redis")]
    pub(crate) fn set_borrowed(
        &self,
        key: &[u8],
        value: &[u8],
        expires_at_ms: Option<u64>,
    ) -> Result<(), CacheError> {
        check_value(value.len())?;
        self.check_memory()?;
        self.put(key, value, expires_at_ms, || Bytes::copy_from_slice(value))
    }

    /// Sets a value unconditionally. `owned` supplies an owned copy of `value` if it cannot be written in place.
    pub(crate) fn put(
        &self,
        key: &[u8],
        value: &[u8],
        expires_at_ms: Option<u64>,
        owned: impl FnOnce() -> Bytes,
    ) -> Result<(), CacheError> {
        self.check_key(key)?;
        let now_ms = self.now_ms();
        let rules = self.inner.namespaces.now().key_rules(key);
        let expires_at_ms = expires_at_ms.or_else(|| rules.fixed_end_ms(now_ms));
        let is_plain = !(rules.slides || rules.compresses && value.len() > UNCOMPRESSED_BYTES);
        if is_plain && !self.inner.store.holds_all() && self.set_unstored(key, value, expires_at_ms, now_ms) {
            return Ok(());
        }
        if !(is_plain && self.set_in_place(key, value, expires_at_ms, now_ms)) {
            let expiry = expires_at_ms.map_or(SetExpiry::Clear, SetExpiry::At);
            self.overwrite(key, |key| key.set(owned(), expiry))?;
        }
        if let Some(tracker) = self.tracker_for(key) {
            tracker.replaced(key, || Replaced { value: Bytes::copy_from_slice(value), expires_at_ms });
        }
        Ok(())
    }

    /// Deletes a key. Returns whether it had a value.
    ///
    /// The delete also wins over earlier writes that have not reached this node.
    ///
    /// # Errors
    /// See [`CacheError`]. On error, nothing is deleted.
    pub fn delete(&self, key: &[u8]) -> Result<bool, CacheError> {
        self.check_key(key)?;
        match self.delete_in_place(key) {
            Some(true) => Ok(true),
            Some(false) => {
                self.note_absent_delete();
                Ok(false)
            }
            None => self.change(key, |key, _| key.delete()),
        }
    }

    fn note_absent_delete(&self) {
        if let Some(lookups) = &self.lookups {
            lookups.note_absent_delete();
        }
    }

    /// Returns when a key expires.
    #[must_use]
    pub fn expiry(&self, key: &[u8]) -> Ttl {
        self.inspect(key, |view| view.map_or(Ttl::Missing, |view| view.ttl()))
    }

    /// Sets the expiry time of a key, in milliseconds since the Unix epoch. `None` removes the expiry.
    ///
    /// Returns whether anything changed. The result is `false` for a missing key, and for `None` if the key
    /// has no expiry. A time in the past deletes the key.
    ///
    /// # Errors
    /// See [`CacheError`]. On error, nothing changes.
    pub fn expire_at(&self, key: &[u8], at_ms: Option<u64>) -> Result<bool, CacheError> {
        if at_ms.is_some_and(|at_ms| at_ms <= self.now_ms()) {
            return self.delete(key);
        }
        self.expire_if(key, at_ms, &|_| true)
    }

    /// Checks that a key may be changed in the cache alone, without a write to a source.
    pub(super) fn check_key(&self, key: &[u8]) -> Result<(), CacheError> {
        if self.goes_to_source(key) { Err(CacheError::NotForSource) } else { self.check_any_key(key) }
    }

    pub(super) fn check_any_key(&self, key: &[u8]) -> Result<(), CacheError> {
        self.check_accepts_writes()?;
        self.check_ordinary(key)?;
        if key.len() > KEY_BYTES_LIMIT {
            return Err(CacheError::KeyTooLarge { bytes: key.len(), limit: KEY_BYTES_LIMIT });
        }
        Ok(())
    }
}

fn priority_of(tracker: Option<&Arc<AckTracker>>, is_foreign: bool) -> Priority {
    match tracker {
        Some(_) => Priority::Awaited,
        // An owner that receives the change may evict it before a temporarily unreachable owner can request it.
        None if is_foreign => Priority::Foreign,
        None => Priority::Normal,
    }
}
