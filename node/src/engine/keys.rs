//! Reading and writing keys.

use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::{UNCOMPRESSED_BYTES, ValueRef};

use super::{
    Access, Condition, Engine, KEY_BYTES_LIMIT, SetExpiry, SetOptions, Ttl, Version, View, Writer,
    check_value,
};
use crate::cluster::slot::slot_of;
#[cfg(feature = "redis")]
use crate::database::DATABASES;
use crate::error::CacheError;
use crate::namespace::{Counted, NamespaceSettings, NamespaceStats};
use crate::outbox::{Change, Priority, Replaced};
#[cfg(feature = "redis")]
use crate::store::CURSORS_END;
use crate::store::{KeyUse, Overwrite};

impl Engine {
    /// A key was looked up: counts it where lookups are counted by their handle.
    pub(super) fn looked(&self, key: &[u8], is_there: impl FnOnce() -> bool) {
        if let Some(is_there) = self.lookups.as_ref().and_then(|lookups| lookups.looked(is_there)) {
            self.count_lookup(key, is_there);
        }
    }

    /// Counts a lookup for the namespace of its key.
    pub(crate) fn count_lookup(&self, key: &[u8], is_there: bool) {
        self.inner.namespaces.now().count(key, if is_there { Counted::Hit } else { Counted::Miss });
    }

    /// Counts a value that is no such as its reader expects; gives how many there were in its namespace.
    pub(crate) fn count_undecodable(&self, key: &[u8]) -> u64 {
        self.inner.namespaces.now().count(key, Counted::Undecodable);
        self.inner.namespaces.now().stats(key).undecodable
    }

    /// What is known of the namespace that keys like this one are in: its name, and its counts.
    pub(crate) fn namespace(&self, key: &[u8]) -> (Arc<str>, NamespaceStats) {
        (self.inner.namespaces.now().of(key), self.inner.namespaces.now().stats(key))
    }

    /// Sets the rules of a namespace from now on, be there one of this name or not.
    ///
    /// # Errors
    /// [`CacheError::InvalidNamespace`]; nothing was changed then.
    pub(crate) fn set_namespace(&self, settings: NamespaceSettings) -> Result<(), CacheError> {
        self.check_no_source(&settings.name, &settings.prefix)?;
        self.change_namespaces(|all| match all.iter_mut().find(|one| one.name == settings.name) {
            Some(present) => *present = settings,
            None => all.push(settings),
        })?;
        self.inner.advise_of_shares();
        Ok(())
    }

    /// Has the keys of a namespace follow the rules of all others. Gives whether there was one of this name.
    ///
    /// # Errors
    /// [`CacheError::InvalidNamespace`] if it has a source.
    pub(crate) fn remove_namespace(&self, name: &str) -> Result<bool, CacheError> {
        self.check_no_source(name, "")?;
        self.change_namespaces(|all| {
            let before = all.len();
            all.retain(|one| one.name != name);
            all.len() < before
        })
    }

    /// No key may come to have a source or lose it while the node runs: writes may be on their way there.
    fn check_no_source(&self, name: &str, prefix: &str) -> Result<(), CacheError> {
        let present =
            self.inner.namespaces.settings().into_iter().find(|one| one.name == name).map(|one| one.prefix);
        let prefixes = [prefix, &present.unwrap_or_default()];
        match self
            .inner
            .attached
            .iter()
            .find(|source| prefixes.iter().any(|prefix| prefix.starts_with(&source.prefix)))
        {
            Some(source) => Err(CacheError::InvalidNamespace {
                problem: format!(
                    "the namespace {:?} has a source: the rules of its keys change only with a restart",
                    source.namespace
                ),
            }),
            None => Ok(()),
        }
    }

    fn change_namespaces<R>(
        &self,
        change: impl FnOnce(&mut Vec<NamespaceSettings>) -> R,
    ) -> Result<R, CacheError> {
        let changed = self.inner.namespaces.change(change);
        // Keys that were evicted under a limit which is gone now have to come back.
        self.inner.want_repairs();
        changed.map_err(|problem| CacheError::InvalidNamespace { problem })
    }

    /// What was said of each namespace.
    #[cfg(feature = "redis")]
    pub(crate) fn namespace_settings(&self) -> Vec<NamespaceSettings> {
        self.inner.namespaces.settings()
    }

    /// Looks at a key, in one step: `read` is given what it shows, `None` if nothing, while its shard is locked.
    pub fn read<R>(&self, key: &[u8], read: impl FnOnce(Option<View<'_>>) -> R) -> R {
        let (mut read, mut seen) = (Some(read), None);
        self.look(key, &mut |view| seen = read.take().map(|read| read(view)));
        seen.unwrap_or_else(|| unreachable!("a key is looked at once"))
    }

    /// What [`read`](Self::read) does, compiled once for all that look.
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
                self.inner.show(key, || held.newest());
                let view = View::of(held, now_ms);
                self.looked(key, || view.is_some());
                look(view);
            },
        );
        if seen.is_none() {
            self.inner.show(key, || self.inner.store.floor(key));
            self.looked(key, || false);
            look(None);
        }
    }

    /// Has the processor fetch what these keys lie in: the first ones, as many as are worth it. They are looked up sooner then.
    #[cfg(feature = "redis")]
    pub(crate) fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        self.inner.store.prefetch(keys);
    }

    /// Changes a key, in one step: `write` is given the key while its shard is locked, and what it changes is queued
    /// for the other owners.
    ///
    /// A key that was evicted here must have been [recalled](Self::recall) before.
    ///
    /// # Errors
    /// See [`CacheError`]; `write` was not called then.
    pub fn write<R>(&self, key: &[u8], write: impl FnOnce(&mut Writer<'_>) -> R) -> Result<R, CacheError> {
        self.change(key, |key, lacks| if lacks { Err(CacheError::Evicted) } else { Ok(write(key)) })?
    }

    /// The same for a write under a condition. A key that this owner has evicted counts as absent for `NX`.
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

    /// The same for a change that replaces the key or deletes it, whatever it holds: that may have been evicted here.
    ///
    /// # Errors
    /// See [`CacheError`]; `write` was not called then.
    pub fn overwrite<R>(
        &self,
        key: &[u8],
        write: impl FnOnce(&mut Writer<'_>) -> R,
    ) -> Result<R, CacheError> {
        self.change(key, |key, _| write(key))
    }

    /// Changes a key in one step. `change` is told whether what the key holds, or a part of it, was evicted here.
    pub(super) fn change<R>(
        &self,
        key: &[u8],
        change: impl FnOnce(&mut Writer<'_>, bool) -> R,
    ) -> Result<R, CacheError> {
        let (mut change, mut reply) = (Some(change), None);
        self.modify(key, &mut |key, lacks| reply = change.take().map(|change| change(key, lacks)))?;
        Ok(reply.unwrap_or_else(|| unreachable!("a key is changed once")))
    }

    /// What [`change`](Self::change) does, compiled once for all changes.
    pub(super) fn modify(
        &self,
        key: &[u8],
        modify: &mut dyn FnMut(&mut Writer<'_>, bool),
    ) -> Result<(), CacheError> {
        self.check_key(key)?;
        let now_ms = self.now_ms();
        let rules = self.inner.namespaces.now().key_rules(key);
        let changing = self.inner.store.changing(key);
        let change = self.inner.store.modify(key, now_ms, |state, lacks| {
            let mut writer =
                Writer::new((key, state), &self.inner.clock, &self.inner.store, rules, now_ms, lacks);
            self.looked(key, || writer.kind().is_some());
            modify(&mut writer, lacks);
            writer.finish()
        });
        self.changed(key, change);
        drop(changing);
        self.inner.store.keep_within_limit();
        Ok(())
    }

    /// Has the other owners hear of a change.
    pub(super) fn changed(&self, key: &[u8], change: Option<Change>) {
        if change.is_some() {
            self.inner.note_write(key, self.listener);
        }
        self.replicate(key, change);
    }

    /// The same for what no client sees.
    pub(super) fn replicate(&self, key: &[u8], change: Option<Change>) {
        let tracker = self.tracker_for(key);
        tracker
            .filter(|_| change.is_some() && self.inner.namespaces.now().are_cascading(key))
            .iter()
            .for_each(|tracker| tracker.cascade());
        // What changes nothing here may be what others lack: they have to hold it all the same before it counts as done.
        let is_doubted = || tracker.is_some_and(|tracker| tracker.take_doubt(key));
        if let Some(change) = change.or_else(|| is_doubted().then_some(Change::Whole)) {
            let priority = match tracker {
                Some(_) => Priority::Awaited,
                // An owner that has it may evict it before another one that is out of reach for the moment can ask for it.
                None if self.inner.store.is_foreign(key) => Priority::Foreign,
                None => Priority::Normal,
            };
            if !self.inner.fanout.enqueue(key, &change, priority, tracker) {
                self.inner.keep_unsent(key);
            }
            if let Some(written) = self.written.as_ref().filter(|_| !self.inner.store.holds_all()) {
                written.lock().insert(slot_of(key));
            }
        }
    }

    /// The present version of a key, also of one that is not there.
    ///
    /// # Errors
    /// See [`CacheError`].
    pub fn version(&self, key: &[u8]) -> Result<Version, CacheError> {
        // As a write, so that what is due is dropped first.
        self.change(key, |key, _| Version { state: key.state_version(), visible: key.kind().is_some() })
    }

    /// The value of a key as bytes, as this node sees it; `None` also if it is of another type.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.read(key, |view| view.and_then(|view| view.text()))
    }

    /// Whether this node sees a value under the key.
    #[must_use]
    pub fn exists(&self, key: &[u8]) -> bool {
        self.read(key, |view| view.is_some())
    }

    /// The same without counting a lookup or a use.
    #[cfg(feature = "redis")]
    pub(crate) fn shows(&self, key: &[u8]) -> bool {
        self.inner.store.key_use(key, self.now_ms()).is_some()
    }

    /// What is known of the use of a key; `None` if this node sees no value under it. This call does not count as an access. Which of the two it is
    /// hangs on the eviction policy.
    #[must_use]
    pub fn key_use(&self, key: &[u8]) -> Option<KeyUse> {
        let known = self.inner.store.key_use(key, self.now_ms());
        self.looked(key, || known.is_some());
        known
    }

    /// How many elements the collection has that this node holds under a key; of anything else at most 1.
    #[cfg(feature = "redis")]
    pub(crate) fn elements(&self, key: &[u8]) -> usize {
        self.inner.store.elements(key)
    }

    /// Sets a value, whatever type the key has. Returns whether the condition held and it was written.
    ///
    /// # Errors
    /// See [`CacheError`]; nothing was written then.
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

    /// Sets a value, whatever the key holds; `owned` gives it once more where it cannot be copied to where the old one is.
    pub(crate) fn put(
        &self,
        key: &[u8],
        value: &[u8],
        expires_at_ms: Option<u64>,
        owned: impl FnOnce() -> Bytes,
    ) -> Result<(), CacheError> {
        self.check_key(key)?;
        let now_ms = self.now_ms();
        let expires_at_ms =
            expires_at_ms.or_else(|| self.inner.namespaces.now().key_rules(key).ends_at_ms(now_ms));
        let changing = self.inner.store.changing(key);
        let mint = |above| self.inner.clock.mint_at(now_ms, Some(above));
        let compresses =
            value.len() > UNCOMPRESSED_BYTES && self.inner.namespaces.now().key_rules(key).compresses;
        if !compresses
            && let Some(minted) =
                self.inner.store.overwrite(key, Overwrite { value, expires_at_ms }, now_ms, mint)
        {
            // Where some slots are not held here, copies of others' keys are let go of once the owners have all that is in them. Where keys
            // are evicted, a peer must not be sent what was overwritten since: it may have the newer value no more.
            if minted.is_all && self.inner.store.keeps_all() && self.tracker_for(key).is_none() {
                self.inner.note_write(key, self.listener);
                let value = ValueRef { value, expires_at_ms, stamp: minted.stamp };
                if !self.inner.fanout.enqueue_value(key, &value) {
                    self.inner.keep_unsent(key);
                }
            } else {
                self.changed(key, Some(Change::Whole));
            }
            drop(changing);
            self.inner.store.keep_within_limit();
        } else {
            drop(changing);
            let expiry = expires_at_ms.map_or(SetExpiry::Clear, SetExpiry::At);
            self.overwrite(key, |key| key.set(owned(), expiry))?;
        }
        if let Some(tracker) = self.tracker_for(key) {
            tracker.replaced(key, || Replaced { value: Bytes::copy_from_slice(value), expires_at_ms });
        }
        Ok(())
    }

    /// Deletes a key. Returns whether there was anything.
    ///
    /// Deleting an absent key writes nothing, unless nodes evict: another owner may then hold it.
    ///
    /// # Errors
    /// See [`CacheError`]; nothing was deleted then.
    pub fn delete(&self, key: &[u8]) -> Result<bool, CacheError> {
        self.change(key, |key, _| key.delete())
    }

    /// When a key expires.
    #[must_use]
    pub fn expiry(&self, key: &[u8]) -> Ttl {
        self.read(key, |view| view.map_or(Ttl::Missing, |view| view.ttl()))
    }

    /// Sets when a key expires, in milliseconds since the Unix epoch; `None` makes it stay.
    ///
    /// Returns whether something changed: false for a missing key, and for `None` where nothing would expire. A time that
    /// has passed deletes the key.
    ///
    /// # Errors
    /// See [`CacheError`]; nothing was changed then.
    pub fn expire_at(&self, key: &[u8], at_ms: Option<u64>) -> Result<bool, CacheError> {
        self.write(key, |key| key.expire_at(at_ms))
    }

    /// Walks the keys: up to about `count` keys from `cursor` on, and the cursor to go on from. Zero starts
    /// and ends. A key that is there during the whole walk is returned; one may come twice only if it was
    /// written anew.
    #[must_use]
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, Vec<Bytes>) {
        self.scan_database(0, cursor, count)
    }

    /// The same in a database.
    pub(crate) fn scan_database(&self, database: u8, cursor: u64, count: usize) -> (u64, Vec<Bytes>) {
        self.inner.store.scan(database, cursor, count.max(1), self.now_ms())
    }

    /// Any key that has a value, as `chance` has it; `None` if there is none.
    #[must_use]
    pub fn random_key(&self, chance: u64) -> Option<Bytes> {
        self.random_key_of(0, chance)
    }

    /// The same in a database.
    pub(crate) fn random_key_of(&self, database: u8, chance: u64) -> Option<Bytes> {
        self.inner.store.random_key(database, chance, self.now_ms())
    }

    /// Whether there may be keys of several databases here.
    #[cfg(feature = "redis")]
    pub(crate) fn has_databases(&self) -> bool {
        self.inner.store.has_databases()
    }

    /// How many keys have a value here in each database, and how many of those expire.
    #[cfg(feature = "redis")]
    pub(crate) fn databases(&self) -> [(usize, usize); DATABASES as usize] {
        self.inner.store.databases()
    }

    /// A cursor from which a walk over all keys may begin, as `chance` has it.
    #[cfg(feature = "redis")]
    pub(crate) fn cursor_by(&self, chance: u64) -> u64 {
        chance % CURSORS_END
    }

    /// How many keys have a value here. Values whose expiry is due may count for a moment longer.
    #[must_use]
    pub fn len(&self) -> usize {
        self.inner.store.len()
    }

    /// Whether no key has a value here.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes every key of the cluster that was written before now, also those that this node has never seen.
    ///
    /// # Errors
    /// See [`CacheError`]; nothing was removed then.
    pub fn flush(&self) -> Result<(), CacheError> {
        self.flush_database(0)?;
        self.drop_databases(None);
        Ok(())
    }

    /// The same for one database.
    ///
    /// # Errors
    /// See [`CacheError`]; nothing was removed then.
    pub(crate) fn flush_database(&self, database: u8) -> Result<(), CacheError> {
        self.check_writing()?;
        if database != 0 {
            self.drop_databases(Some(database));
            return Ok(());
        }
        let watermark = self.inner.clock.mint(Some(self.inner.store.flushed()));
        self.inner.store.flush(watermark);
        self.inner.note_flush();
        self.inner.tracked.all_changed();
        self.inner.fanout.announce();
        Ok(())
    }

    /// Whether a key may be changed in the cache alone.
    pub(super) fn check_key(&self, key: &[u8]) -> Result<(), CacheError> {
        if self.goes_to_source(key) { Err(CacheError::NotForSource) } else { self.check_any_key(key) }
    }

    pub(super) fn check_any_key(&self, key: &[u8]) -> Result<(), CacheError> {
        self.check_writing()?;
        if key.len() > KEY_BYTES_LIMIT {
            return Err(CacheError::KeyTooLarge { bytes: key.len(), limit: KEY_BYTES_LIMIT });
        }
        Ok(())
    }
}
