//! Reads of the local replica.

pub(super) mod keyspace;
pub(super) mod versioned;

use bytes::Bytes;
use rumour_crdt::Kind;
use rumour_crdt::Tags;

use super::{Engine, Ttl, Version, View};
use crate::replica::error::CacheError;
use crate::replica::store::KeyUse;

impl Engine {
    /// Reads a key atomically. `read` is called with the key's visible value, or `None`, while the shard is
    /// locked. The read counts as a use for a namespace that expires idle keys.
    pub fn read<R>(&self, key: &[u8], read: impl FnOnce(Option<View<'_>>) -> R) -> R {
        let seen = self.inspect(key, read);
        if self.inner.namespaces.has_sliding_expiries() {
            self.renew_expiry(key);
        }
        seen
    }

    /// Like [`read`](Self::read), for facts about a key whose value is not used.
    pub(crate) fn inspect<R>(&self, key: &[u8], read: impl FnOnce(Option<View<'_>>) -> R) -> R {
        let mut read = Some(read);
        let mut seen = None;
        self.look(key, &mut |view| seen = read.take().map(|read| read(view)));
        seen.unwrap_or_else(|| unreachable!("a key is read only once"))
    }

    /// The non-generic body of [`read`](Self::read), so that it is compiled only once.
    fn look(&self, key: &[u8], look: &mut dyn FnMut(Option<View<'_>>)) {
        if !self.snapshots.is_empty()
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
    pub(crate) fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        self.inner.store.prefetch(keys);
    }

    /// Returns the current version of a key, even if the key is absent.
    ///
    /// # Errors
    /// See [`CacheError`].
    pub fn version(&self, key: &[u8]) -> Result<Version, CacheError> {
        // Use the write path, so that expired data is dropped first.
        let (mut state, kind) = self.change(key, |key, _| (key.state_version(), key.kind()))?;
        if matches!(kind, Some(Kind::Set | Kind::SortedSet)) {
            state = state.map(|stored| self.inner.store.shown_version(key, stored));
        }
        let visible = kind.is_some();
        // A node that does not own the key does not see its values come and go.
        if visible || !self.inner.store.slots.serves(key) {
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
    pub(crate) fn record_bytes(&self, key: &[u8]) -> Option<usize> {
        self.inner.store.record_bytes(key)
    }

    /// Returns the number of elements in the local collection under `key`. For a small collection or any
    /// other type, returns at most 1.
    pub(crate) fn elements(&self, key: &[u8]) -> usize {
        self.inner.store.elements(key)
    }

    /// Calls `read` with the local value of `key`, if it has one. This counts as no lookup or use of the key.
    pub(crate) fn peek<R>(&self, key: &[u8], read: impl FnOnce(View<'_>) -> Option<R>) -> Option<R> {
        let now_ms = self.now_ms();
        self.inner
            .store
            .peek(key, now_ms, |entry| read(View::of(crate::replica::store::Held::Entry(entry), now_ms)?))?
    }

    /// Returns when a key expires.
    #[must_use]
    pub fn expiry(&self, key: &[u8]) -> Ttl {
        self.inspect(key, |view| view.map_or(Ttl::Missing, |view| view.ttl()))
    }
}
