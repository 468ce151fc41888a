//! Runs long operations on copies of large collections, so that their shards are not locked meanwhile.

use std::collections::BTreeMap;

use bytes::Bytes;
use rumour_crdt::{Entry, Kind};

use super::WriteEffect;
use crate::engine::{Engine, View, Writer};
use crate::replica::error::CacheError;
use crate::replica::outbox::OutboundChange;
use crate::replica::progress::{LongWrite, Transfer};
use crate::replica::store::Held;
use crate::replica::tracking::InterferenceWatch;

/// The maximum number of attempts to make a change on a copy while other writers modify the key.
const ATTEMPTS: usize = 3;
/// The maximum number of elements that are written directly under the shard's lock. That takes about a
/// millisecond.
const FEW: usize = 1_000;

/// The prepared new state of a key. It takes effect only if the key has not changed in the meantime.
#[derive(Debug)]
pub(crate) struct Built {
    /// The version of the state that it replaces.
    before: Option<u64>,
    after: Option<Entry>,
    change: Option<OutboundChange>,
    /// The change has its stamps, but reaches the peers only once it is committed.
    pending: (Transfer, LongWrite),
    merges: bool,
}

impl Built {
    /// Lets a replacement of the key merge with the updates since the build, as it will at the peers. The caller must
    /// know that none of them is this node's own.
    pub(crate) fn merging(self) -> Self {
        Self { merges: true, ..self }
    }
}

impl Engine {
    pub(crate) fn watch_interference<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> InterferenceWatch {
        InterferenceWatch::new(&self.inner.tracked, keys)
    }

    /// Takes a snapshot of a key. This handle reads the snapshot until it is [dropped](Self::drop_snapshots).
    pub(crate) fn take_snapshot(&mut self, key: &[u8]) {
        if self.snapshots.contains_key(key) {
            return;
        }
        let store = &self.inner.store;
        let now_ms = self.now_ms();
        // The lookup counts as a use of the key, which the copy does not.
        let found = store.look(key, || now_ms, |_, _| ());
        let entry = found.and_then(|()| store.copy(key, now_ms, Bytes::copy_from_slice));
        // An empty set reads as an absent key.
        let entry = entry.unwrap_or_else(|| Entry::grounded(None, Kind::Set, store.floor(key)));
        self.snapshots.insert(Bytes::copy_from_slice(key), entry);
    }

    /// Removes and returns the snapshots. Dropping a large one can be slow if it is the last reference to its
    /// contents.
    pub(crate) fn drop_snapshots(&mut self) -> BTreeMap<Bytes, Entry> {
        std::mem::take(&mut self.snapshots)
    }

    #[cold]
    pub(in crate::engine) fn snapshot(&self, key: &[u8]) -> Option<&Entry> {
        self.snapshots.get(key)
    }

    /// Passes a snapshot to `look` instead of the key's current state.
    #[cold]
    pub(in crate::engine) fn look_at(
        &self,
        key: &[u8],
        entry: &Entry,
        look: &mut dyn FnMut(Option<View<'_>>),
    ) {
        let view = View::of(Held::Entry(entry), self.now_ms());
        self.inner.show(key, || (entry.newest(), entry.tags()));
        self.looked(key, || view.is_some());
        look(view);
    }

    /// Like [`overwrite`](Self::overwrite), for a change that writes `elements` elements. A large change is
    /// made on a copy and then applied atomically. It is retried if another writer changes the key meanwhile.
    ///
    /// # Errors
    /// See [`CacheError`]. On error, nothing is written.
    pub(crate) fn overwrite_on_copy<R>(
        &self,
        key: &[u8],
        elements: usize,
        write: impl Fn(&mut Writer<'_>) -> R,
    ) -> Result<R, CacheError> {
        let attempts = if elements > FEW { ATTEMPTS } else { 0 };
        for _ in 0..attempts {
            let (reply, built) = self.build(key, &write)?;
            if self.commit_built(key, built) {
                return Ok(reply);
            }
        }
        self.overwrite(key, write)
    }

    /// Makes a potentially slow change on a copy of a key.
    ///
    /// # Errors
    /// See [`CacheError`].
    pub(crate) fn build<R>(
        &self,
        key: &[u8],
        write: impl FnOnce(&mut Writer<'_>) -> R,
    ) -> Result<(R, Built), CacheError> {
        self.check_key(key)?;
        let store = &self.inner.store;
        let now_ms = self.now_ms();
        let rules = self.inner.namespaces.now().key_rules(key);
        let transfer = self.inner.progress().begin_transfer(tokio::time::Instant::now());
        let pending = (transfer, store.open_writes().begin_long(self.inner.clock.latest()));
        let (mut after, lacks) = store.modify(key, now_ms, |state, lacks| (state.clone(), lacks));
        let before = after.as_ref().map(Entry::version);
        let mut writer = Writer::new(key, &mut after, &self.inner, rules, now_ms, lacks);
        let reply = write(&mut writer);
        let change = writer.finish();
        Ok((reply, Built { before, after, change, pending, merges: false }))
    }

    /// Applies a [built](Self::build) change unless the key has changed since. Returns whether it was
    /// applied.
    pub(crate) fn commit_built(&self, key: &[u8], built: Built) -> bool {
        let Built { before, mut after, change, pending, merges } = built;
        let store = &self.inner.store;
        let changing = store.changing(key);
        let is_current = store.modify(key, self.now_ms(), |present, _| {
            let is_same = present.as_ref().map(Entry::version) == before;
            // An entry older than a concurrent flush or invalidation would survive here, but peers would
            // reject it.
            let is_above = after.as_ref().is_none_or(|entry| entry.stamp() >= store.floor(key));
            if !is_above {
                return false;
            }
            if is_same {
                *present = after.take();
                return true;
            }
            let Some((entry, built)) = present.as_mut().zip(after.as_ref()) else { return false };
            // A later epoch would cut off a part of the new value.
            let may_merge = merges && entry.stamp() < built.stamp();
            if may_merge {
                store.change_entry(key, entry, |entry| _ = entry.merge(built));
            }
            may_merge
        });
        if is_current {
            self.finish_write(key, WriteEffect::Change(change), changing);
            self.inner.keep_until_logged(Box::new(pending));
        }
        is_current
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use rumour_crdt::Fields;

    use crate::engine::Writer;
    use crate::engine::testing::engine_at;

    fn add(key: &mut Writer<'_>, name: &str) {
        key.members().expect("a set").put(name.as_bytes(), (), None);
    }

    #[test]
    fn snapshot_does_not_see_later_writes() {
        let mut engine = engine_at(1, 1_000_000).engine();
        let other = engine.clone();
        other.write(b"set", |key| add(key, "a")).expect("it serves");
        engine.take_snapshot(b"set");
        engine.take_snapshot(b"missing");
        other.write(b"set", |key| add(key, "b")).expect("it serves");
        assert_eq!((engine.member_count("set"), other.member_count("set")), (Some(1), Some(2)));
        other.write(b"missing", |key| add(key, "a")).expect("it serves");
        assert!(!engine.exists(b"missing"));
        assert_eq!(engine.drop_snapshots().len(), 2);
        assert_eq!(engine.member_count("set"), Some(2));
    }

    #[test]
    fn change_on_a_copy_loses_no_concurrent_write() {
        let engine = engine_at(1, 1_000_000).engine();
        for flushes in [false, true] {
            for disturbed in 0..5 {
                let tries = Cell::new(0);
                let written = engine.overwrite_on_copy(b"set", usize::MAX, |key| {
                    tries.set(tries.get() + 1);
                    let seen = key.view().and_then(|view| view.members()).map_or(0, Fields::len);
                    key.replace();
                    // The final attempt holds the shard's lock, so no concurrent write is possible.
                    if tries.get() <= disturbed.min(super::ATTEMPTS) {
                        let other = |key: &mut Writer<'_>| add(key, &format!("other {}", tries.get()));
                        if flushes { engine.flush() } else { engine.write(b"set", other) }
                            .expect("it serves");
                    }
                    (0..=seen).for_each(|member| add(key, &format!("{member}")));
                    seen
                });
                let seen = written.expect("it serves");
                assert_eq!(tries.get(), disturbed.min(super::ATTEMPTS) + 1);
                assert_eq!(
                    engine.member_count("set"),
                    Some(seen + 1),
                    "{disturbed} times, flushes: {flushes}"
                );
                assert!(flushes || seen >= disturbed.min(super::ATTEMPTS));
            }
        }
    }
}
