//! Values that are derived from other keys, and are invalidated when one of those keys changes.

use std::time::Duration;

use rumour_crdt::{Entry, Parent, TAGS_LIMIT, Tags};
use tokio::time::Instant;

use crate::engine::Engine;
use crate::replica::error::CacheError;
use crate::replica::store::invalidations::{Basis, tag_of_key};

/// The lifetime of a value that has too many indirect dependencies to record them all.
const PARTLY_TRACKED_MS: u64 = 5_000;

impl Engine {
    /// Returns the dependencies of the value of `key`: its tags, given as [hashes](crate::engine::tags_of), its parent
    /// keys, which must be [present locally](Self::prepare), and the keys that those depend on. If the value's
    /// load began at `loaded_since`, the oldest version of each parent that this node has served since then counts.
    ///
    /// The value records its indirect dependencies itself, so that a change hides it at once, even if the
    /// values between them have been evicted or belong to other nodes.
    ///
    /// # Errors
    /// [`CacheError::NotCascading`] and [`CacheError::InvalidTags`].
    pub(crate) fn basis<'a>(
        &self,
        key: &[u8],
        tags: Vec<u64>,
        parents: impl IntoIterator<Item = &'a [u8]>,
        loaded_since: Option<Instant>,
    ) -> Result<Basis, CacheError> {
        let state = &self.inner;
        let now_ms = self.now_ms();
        let mut known = Vec::new();
        let mut inherited = Vec::new();
        let mut ends_by_ms = None;
        // The value does not depend on data that had already expired when the load began.
        let loading = loaded_since.map_or(Duration::ZERO, |since| since.elapsed());
        let made_ms = now_ms.saturating_sub(u64::try_from(loading.as_millis()).unwrap_or(u64::MAX));
        let too_many = || CacheError::InvalidTags {
            problem: format!("a value can depend on at most {TAGS_LIMIT} keys"),
        };
        for parent in parents {
            if known.len() >= TAGS_LIMIT {
                return Err(too_many());
            }
            if !state.namespaces.now().cascades_key(parent) {
                return Err(CacheError::NotCascading {
                    namespace: state.namespaces.now().of(parent).to_string(),
                });
            }
            // Read the parent's stamp first, so that any later change hides the value.
            let tag = tag_of_key(parent);
            let newest = state.newest(parent);
            let shown = loaded_since.and_then(|since| state.loading.shown.earliest(tag, since));
            known.push(Parent { tag, seen: shown.map_or(newest, |shown| shown.min(newest)) });
            inherited
                .extend(loaded_since.into_iter().flat_map(|since| state.loading.shown.parents(tag, since)));
            let end = state.store.peek(parent, now_ms, |entry| {
                if entry.kind(now_ms).is_some() {
                    inherited.extend(entry.tags().parents());
                }
                next_expiry(entry, made_ms)
            });
            ends_by_ms = ends_by_ms.into_iter().chain(end.flatten()).min();
        }
        if !known.is_empty() && known.iter().chain(&inherited).any(|parent| parent.tag == tag_of_key(key)) {
            let problem = "a value cannot depend on its own key, directly or through other values".to_owned();
            return Err(CacheError::InvalidTags { problem });
        }
        if !add_inherited(&mut known, inherited) {
            ends_by_ms = ends_by_ms.into_iter().chain([now_ms + PARTLY_TRACKED_MS]).min();
        }
        Ok(Basis { tags: Tags::new(tags, known).ok_or_else(too_many)?, ends_by_ms })
    }
}

/// Adds indirect dependencies while there is room. Returns whether all of them were added.
fn add_inherited(known: &mut Vec<Parent>, inherited: Vec<Parent>) -> bool {
    let mut is_complete = true;
    for parent in inherited {
        let has_room = known.len() < TAGS_LIMIT;
        match known.iter_mut().find(|other| other.tag == parent.tag) {
            Some(other) => other.seen = other.seen.min(parent.seen),
            None if has_room => known.push(parent),
            None => is_complete = false,
        }
    }
    is_complete
}

/// Returns the first time after `after_ms` at which a key, or a field of its hash, expires.
fn next_expiry(entry: &Entry, after_ms: u64) -> Option<u64> {
    let field_end = entry.map().and_then(|fields| fields.next_expiry(after_ms.saturating_add(1)));
    field_end.into_iter().chain(entry.expiry().at_ms).filter(|at_ms| *at_ms > after_ms).min()
}

impl Engine {
    /// Records that a caller saw an owner's response for `key`. The age of that response is unknown here.
    pub(crate) fn record_remote_read(&self, key: &[u8]) {
        self.inner.show(key, || (rumour_crdt::Stamp::ZERO, Tags::none()));
    }

    /// Returns the hashes of a value's tags.
    pub(crate) fn tags(&self, key: &[u8]) -> Vec<u64> {
        let shown = |entry: &Entry| {
            if entry.kind(self.now_ms()).is_some() { entry.tags().hashes().to_vec() } else { Vec::new() }
        };
        let tags = self.inner.store.peek(key, self.now_ms(), shown);
        self.looked(key, || tags.is_some());
        tags.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::{engine_at, engine_in};
    use crate::engine::{SetExpiry, SetOptions, Ttl};
    use crate::protocols::replication::testing::carry;
    use crate::replica::namespace::NamespaceSettings;

    const NOW_MS: u64 = 1_000_000;

    fn parents() -> [NamespaceSettings; 1] {
        [NamespaceSettings::new("users", "user:").cascade()]
    }

    fn cascading() -> Engine {
        engine_in(1, NOW_MS, &parents()).engine()
    }

    fn make(engine: &Engine, key: &str, from: &[&str]) {
        let basis = engine.basis(key.as_bytes(), Vec::new(), from.iter().map(|key| key.as_bytes()), None);
        store(engine, key, &basis.expect("they cascade"));
    }

    fn store(engine: &Engine, key: &str, basis: &Basis) {
        let made = engine.set_with_dependencies(key.as_bytes(), "made".into(), SetOptions::default(), basis);
        assert_eq!(made, Ok(true));
    }

    #[test]
    fn derived_value_is_invalidated_when_its_parent_changes() {
        let engine = cascading();
        engine.set_plain("user:1", "ada");
        for change in [
            |engine: &Engine| engine.set_plain("user:1", "Ada"),
            |engine: &Engine| _ = engine.delete(b"user:1").expect("it serves"),
            |engine: &Engine| engine.set_plain("user:1", "back"),
            |engine: &Engine| _ = engine.expire_at(b"user:1", Some(NOW_MS + 50)).expect("it serves"),
        ] {
            make(&engine, "page", &["user:1", "user:2"]);
            assert!(engine.exists(b"page"));
            engine.set_plain("user:3", "another");
            assert!(engine.exists(b"page"));
            change(&engine);
            assert!(!engine.exists(b"page"));
        }
        make(&engine, "page", &["user:1", "user:2"]);
        assert_eq!(engine.expiry(b"page"), Ttl::At(NOW_MS + 50), "it ends with what it was made from");
        engine.set_plain("user:2", "new");
        assert!(!engine.exists(b"page"), "there was nothing before");
        engine.expire_at(b"user:2", Some(NOW_MS)).expect("it serves");
        make(&engine, "page", &["user:2"]);
        assert!(engine.exists(b"page"), "it is made without what has ended");
    }

    /// The other node's write has the older stamp, but the node that derived the value had not seen it.
    #[test]
    fn late_arriving_parent_write_invalidates_the_derived_value() {
        let [here, there] =
            [(1, NOW_MS), (2, NOW_MS - 20)].map(|(actor, now_ms)| engine_in(actor, now_ms, &parents()));
        let engines = [&here, &there].map(|state| Engine::offline(state.clone()));
        there.fanout.queue(&here.node);
        engines[1].set_plain("user:1", "new");
        make(&engines[0], "page", &["user:1"]);
        carry(&there, &here);
        assert!(!engines[0].exists(b"page"), "also where its writer told nobody");
        make(&engines[0], "page", &["user:1"]);
        assert!(engines[0].exists(b"page"));
    }

    #[test]
    fn parent_change_during_derivation_hides_the_value() {
        let engine = cascading();
        let basis = engine.basis(b"page", Vec::new(), [&b"user:1"[..]], None).expect("it cascades");
        engine.set_plain("user:1", "new");
        let options = SetOptions { expiry: SetExpiry::At(NOW_MS + 9), ..SetOptions::default() };
        assert_eq!(engine.set_with_dependencies(b"page", "old".into(), options, &basis), Ok(true));
        assert!(!engine.exists(b"page"));
    }

    /// A load may read from an owner that lags behind the owner that is queried afterwards.
    #[test]
    fn basis_uses_the_parent_version_that_the_load_saw() {
        let engine = cascading();
        let (_watching, began) = (engine.inner.loading.shown.watch(), Instant::now());
        for old in ["", "ada"] {
            assert_eq!(engine.get(b"user:1").unwrap_or_default(), old);
            engine.set_plain("user:1", "ada");
            let basis =
                engine.basis(b"page", Vec::new(), [&b"user:1"[..]], Some(began)).expect("it cascades");
            assert!(basis.tags.parents()[0].seen < engine.inner.newest(b"user:1"), "{old:?}");
        }
    }

    #[test]
    fn non_cascading_or_too_many_parents_are_refused() {
        let plain = engine_at(1, NOW_MS).engine().basis(b"page", Vec::new(), [&b"a"[..]], None);
        assert!(matches!(plain, Err(CacheError::NotCascading { .. })));
        let engine = cascading();
        let many: Vec<String> = (0..17).map(|number| format!("user:{number}")).collect();
        let basis = engine.basis(b"page", Vec::new(), many.iter().map(String::as_bytes), None);
        assert!(matches!(basis, Err(CacheError::InvalidTags { .. })));
    }

    #[test]
    fn change_reaches_dependants_of_dependants_to_a_depth_of_16() {
        let engine = cascading();
        let chain = Vec::from_iter((0..=17).map(|number| format!("user:{number}")));
        engine.set_plain(&chain[0], "root");
        chain.windows(2).for_each(|pair| make(&engine, &pair[1], &[&pair[0]]));
        assert_eq!(engine.expiry(b"user:16"), Ttl::Persistent);
        assert!(
            matches!(engine.expiry(b"user:17"), Ttl::At(end) if end <= engine.now_ms() + PARTLY_TRACKED_MS)
        );
        engine.set_plain(&chain[0], "changed");
        // The last is read first, so that no value in between has been reclaimed yet.
        assert!(chain[1..=16].iter().rev().all(|key| !engine.exists(key.as_bytes())));
    }

    #[test]
    fn cycles_are_refused_until_the_other_value_is_gone() {
        let engine = cascading();
        make(&engine, "user:b", &["user:a"]);
        make(&engine, "user:c", &["user:b"]);
        for parent in ["user:a", "user:b", "user:c"] {
            let basis = engine.basis(b"user:a", Vec::new(), [parent.as_bytes()], None);
            assert!(basis.is_err_and(|error| error.to_string().contains("its own key")), "{parent}");
        }
        engine.set_plain("user:a", "new");
        make(&engine, "user:a", &["user:c"]);
    }

    #[test]
    fn load_inherits_from_a_parent_that_was_invalidated_after_it_was_read() {
        let engine = cascading();
        make(&engine, "user:b", &["user:a"]);
        let (_watching, began) = (engine.inner.loading.shown.watch(), Instant::now());
        assert!(engine.get(b"user:b").is_some());
        engine.set_plain("user:a", "new");
        assert!(engine.get(b"user:b").is_none());
        let basis = engine.basis(b"page", Vec::new(), [&b"user:b"[..]], Some(began)).expect("it cascades");
        store(&engine, "page", &basis);
        assert!(!engine.exists(b"page"));
    }

    #[test]
    fn deleting_an_absent_parent_counts_as_a_change() {
        let engine = cascading();
        make(&engine, "page", &["user:1"]);
        assert_eq!(engine.delete(b"user:1"), Ok(false));
        assert!(!engine.exists(b"page"));
    }

    #[test]
    fn derived_value_cannot_outlive_its_parent() {
        let engine = cascading();
        engine.set_plain("user:1", "ada");
        engine.expire_at(b"user:1", Some(NOW_MS + 50)).expect("it serves");
        make(&engine, "page", &["user:1"]);
        let changed = [None, Some(NOW_MS + 60), Some(NOW_MS + 40)].map(|end| engine.expire_at(b"page", end));
        assert_eq!(changed, [Ok(false), Ok(false), Ok(true)]);
    }
}
