//! Writes to the local replica.
//!
//! A [`Writer`] can make any change. Common changes first try the faster ways in [`in_place`], which give the same
//! result. Every write ends in [`Engine::finish_write`].

pub(super) mod blind;
pub(super) mod copy_on_write;
pub(super) mod editor;
pub(super) mod elements;
mod finish;
pub(super) mod in_place;
pub(super) mod writer;

use bytes::Bytes;
use rumour_crdt::{Entry, UNCOMPRESSED_BYTES};

use super::{Condition, Engine, KEY_BYTES_LIMIT, SetExpiry, SetOptions, Writer};
use crate::replica::error::CacheError;
use crate::replica::outbox::Replaced;
pub(super) use finish::WriteEffect;

impl Engine {
    /// Extends the sliding expiry of a key that was read, if it is due for that.
    #[cold]
    pub(super) fn renew_expiry(&self, key: &[u8]) {
        let rules = self.inner.namespaces.now().key_rules(key);
        let now_ms = self.now_ms();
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
        let mut change = Some(change);
        let mut reply = None;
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
        let changing = self.inner.store.changing(key);
        let has_peers = self.inner.fanout.has_peers();
        let (change, stays_absent, lacks, repeated) = self.inner.store.modify(key, now_ms, |state, lacks| {
            let mut writer = Writer::new(key, state, &self.inner, rules, now_ms, lacks);
            if !has_peers {
                writer.omit_delta();
            }
            let had_value = writer.kind().is_some();
            self.looked(key, || had_value);
            modify(&mut writer, lacks);
            let stays_absent = !had_value && writer.kind().is_none();
            let old_version = writer.repeated;
            let change = writer.finish();
            (change, stays_absent, lacks, old_version.and_then(|old| Some((old, state.as_ref()?.version()))))
        });
        if let Some((before, after)) = repeated {
            self.inner.store.note_repeat(key, before, after);
        }
        if stays_absent && change.is_some() {
            self.note_absent_delete();
        }
        // The delete of an absent key matters only to the other owners, unless loads or derived values depend on it.
        let is_silent = stays_absent && !lacks && !rules.loads && !rules.cascades || repeated.is_some();
        let written = if is_silent { WriteEffect::Silent(change) } else { WriteEffect::Change(change) };
        self.finish_write(key, written, changing);
    }

    /// Sets a value, whatever type the key has. Returns whether the condition held and it was written.
    ///
    /// # Errors
    /// See [`CacheError`]. On error, nothing is written.
    pub fn set(&self, key: &[u8], value: Bytes, options: SetOptions) -> Result<bool, CacheError> {
        self.limits().check_value(value.len())?;
        self.check_memory()?;
        let expires_at_ms = match options.expiry {
            SetExpiry::Clear => Some(None),
            SetExpiry::At(at_ms) => Some(Some(at_ms)),
            SetExpiry::Keep => None,
        };
        if let Some(expires_at_ms) = expires_at_ms.filter(|_| options.condition == Condition::Always) {
            return self.put(key, &value, expires_at_ms, || value.clone()).map(|()| true);
        }
        self.write(key, |key| {
            let written = options.condition.holds(key.kind().is_some());
            if written {
                key.update(value, options.expiry);
                if options.condition != Condition::Always {
                    key.mark_conditional();
                }
            }
            written
        })
    }

    /// Like [`set`](Self::set), for a conditional write of several keys whose condition the caller has checked.
    pub(crate) fn set_checked(&self, key: &[u8], value: Bytes, expiry: SetExpiry) -> Result<(), CacheError> {
        self.limits().check_value(value.len())?;
        self.check_memory()?;
        let set = |key: &mut Writer<'_>| {
            key.update(value, expiry);
            key.mark_conditional();
        };
        if expiry == SetExpiry::Keep { self.write(key, set) } else { self.overwrite(key, set) }
    }

    /// Like [`set`](Self::set) without a condition, for a value that the caller would have to copy.
    pub(crate) fn set_borrowed(
        &self,
        key: &[u8],
        value: &[u8],
        expires_at_ms: Option<u64>,
    ) -> Result<(), CacheError> {
        self.limits().check_value(value.len())?;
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
        if is_plain
            && !self.inner.store.slots.holds_all()
            && self.set_unstored(key, value, expires_at_ms, now_ms)
        {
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
        if self.inner.is_cut_off_from(key) {
            return Err(CacheError::Unanswered);
        }
        if key.len() > KEY_BYTES_LIMIT {
            return Err(CacheError::KeyTooLarge { bytes: key.len(), limit: KEY_BYTES_LIMIT });
        }
        Ok(())
    }
}
