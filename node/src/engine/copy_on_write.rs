//! Long work on copies of large collections: nobody waits for their shards meanwhile.

use bytes::Bytes;
use rumour_crdt::Entry;

use super::{Engine, View, Writer};
use crate::error::CacheError;
use crate::outbox::Change;
use crate::store::Held;

/// How often a change is made on a copy of a key that others change meanwhile.
const ATTEMPTS: usize = 3;
/// So many elements are put at once: a millisecond or so.
const FEW: usize = 1_000;

/// What a key becomes, unless it is changed before that takes effect.
#[derive(Debug)]
pub(crate) struct Built {
    before: Option<Entry>,
    after: Option<Entry>,
    change: Option<Change>,
}

impl Engine {
    /// Takes a snapshot of a key: until it is [dropped](Self::drop_snapshots) that is what this handle reads.
    pub(crate) fn take_snapshot(&mut self, key: &[u8]) {
        let copy = |held: Held<'_>, _| match held {
            Held::Entry(entry) => Some(entry.clone()),
            Held::Register(_) => None,
        };
        let entry = self.inner.store.look(key, || self.now_ms(), copy).flatten();
        self.snapshots.extend(entry.map(|entry| (Bytes::copy_from_slice(key), entry)));
    }

    /// Gives the snapshots back. To drop large ones may take long, if nobody else has what they hold any more.
    pub(crate) fn drop_snapshots(&mut self) -> Vec<(Bytes, Entry)> {
        std::mem::take(&mut self.snapshots)
    }

    pub(super) fn has_snapshots(&self) -> bool {
        !self.snapshots.is_empty()
    }

    #[cold]
    pub(super) fn snapshot(&self, key: &[u8]) -> Option<&Entry> {
        self.snapshots.iter().find(|(copied, _)| copied == key).map(|(_, entry)| entry)
    }

    /// Shows a snapshot in place of what is there now.
    #[cold]
    pub(super) fn look_at(&self, key: &[u8], entry: &Entry, look: &mut dyn FnMut(Option<View<'_>>)) {
        let view = View::of(Held::Entry(entry), self.now_ms());
        self.inner.show(key, || entry.newest());
        self.looked(key, || view.is_some());
        look(view);
    }

    /// As [`overwrite`](Self::overwrite), for a change that puts so many elements: if it takes long it is made aside and takes effect in one
    /// step. If somebody else changes the key meanwhile, it is made again.
    ///
    /// # Errors
    /// See [`CacheError`]; nothing was written then.
    pub(crate) fn overwrite_aside<R>(
        &self,
        key: &[u8],
        elements: usize,
        write: impl Fn(&mut Writer<'_>) -> R,
    ) -> Result<R, CacheError> {
        let attempts = if elements > FEW { ATTEMPTS } else { 0 };
        for _ in 0..attempts {
            let (reply, built) = self.build(key, &write)?;
            if self.take_effect(key, built) {
                return Ok(reply);
            }
        }
        self.overwrite(key, write)
    }

    /// Makes a change of a key aside, which may take long.
    ///
    /// # Errors
    /// See [`CacheError`].
    pub(crate) fn build<R>(
        &self,
        key: &[u8],
        write: impl FnOnce(&mut Writer<'_>) -> R,
    ) -> Result<(R, Built), CacheError> {
        self.check_key(key)?;
        let (store, now_ms) = (&self.inner.store, self.now_ms());
        let rules = self.inner.namespaces.now().key_rules(key);
        let (before, lacks) = store.modify(key, now_ms, |state, lacks| (state.clone(), lacks));
        let mut after = before.clone();
        let mut writer = Writer::new((key, &mut after), &self.inner.clock, store, rules, now_ms, lacks);
        let reply = write(&mut writer);
        let change = writer.finish();
        Ok((reply, Built { before, after, change }))
    }

    /// Lets a change take effect that was [built](Self::build), unless the key was changed since. Gives whether it did.
    pub(crate) fn take_effect(&self, key: &[u8], built: Built) -> bool {
        let Built { before, mut after, change } = built;
        let store = &self.inner.store;
        let changing = store.changing(key);
        let is_current = store.modify(key, self.now_ms(), |present, _| {
            let is_same = present.as_ref().map(Entry::version) == before.as_ref().map(Entry::version);
            // A flush or an invalidation that came meanwhile would leave it, and peers would not take it.
            let is_above = after.as_ref().is_none_or(|entry| entry.stamp() >= store.floor(key));
            if is_same && is_above {
                *present = after.take();
            }
            is_same && is_above
        });
        if is_current {
            self.changed(key, change);
        }
        drop(changing);
        store.keep_within_limit();
        is_current
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use rumour_crdt::Fields;

    use crate::engine::testing::engine_at;
    use crate::engine::{Engine, Writer};

    fn add(key: &mut Writer<'_>, name: &str) {
        key.members().expect("a set").put(name.as_bytes(), (), None);
    }

    fn members(engine: &Engine) -> Option<usize> {
        engine.read(b"set", |view| view.and_then(|view| view.members()).map(Fields::len))
    }

    #[test]
    fn a_snapshot_stays_what_it_was() {
        let mut engine = Engine::new(engine_at(1, 1_000_000));
        let other = engine.clone();
        other.write(b"set", |key| add(key, "a")).expect("it serves");
        engine.take_snapshot(b"set");
        engine.take_snapshot(b"missing");
        other.write(b"set", |key| add(key, "b")).expect("it serves");
        assert_eq!((members(&engine), members(&other)), (Some(1), Some(2)));
        assert_eq!(engine.drop_snapshots().len(), 1);
        assert_eq!(members(&engine), Some(2));
    }

    #[test]
    fn a_change_that_is_made_aside_loses_nothing_that_others_do_meanwhile() {
        let engine = Engine::new(engine_at(1, 1_000_000));
        for flushes in [false, true] {
            for disturbed in 0..5 {
                let tries = Cell::new(0);
                let written = engine.overwrite_aside(b"set", usize::MAX, |key| {
                    tries.set(tries.get() + 1);
                    let seen = key.view().and_then(|view| view.members()).map_or(0, Fields::len);
                    key.replace();
                    // Once it is made with the shard locked nobody else can.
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
                    members(&engine),
                    Some(seen + 1),
                    "disturbed {disturbed} times, by flushes: {flushes}"
                );
                assert!(flushes || seen >= disturbed.min(super::ATTEMPTS));
            }
        }
    }
}
