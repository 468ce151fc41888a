//! Invalidation of cached values by tag, key prefix or pattern.

pub(super) mod database_tags;
pub(super) mod dependants;

use bytes::Bytes;

use super::{Engine, KEY_BYTES_LIMIT, SetOptions};
use crate::base::consistency::Consistency;
use crate::base::database::{RESERVED, database_prefix};
use crate::base::glob;
use crate::engine::{Condition, SetExpiry};
use crate::replica::error::CacheError;
use crate::replica::namespace::KeyRules;
use crate::replica::store::invalidations::{Basis, Full, Invalidation, Scope, hash_of};

/// Returns the sorted, distinct hashes of a value's tags.
///
/// # Errors
/// [`CacheError::InvalidTags`].
pub(crate) fn tags_of<T: AsRef<[u8]>>(tags: impl IntoIterator<Item = T>) -> Result<Vec<u64>, CacheError> {
    let refuse = |problem: String| Err(CacheError::InvalidTags { problem });
    let mut hashes = Vec::new();
    for tag in tags {
        let bytes = tag.as_ref().len();
        if bytes == 0 || bytes > KEY_BYTES_LIMIT {
            return refuse(format!("a tag has {bytes} bytes, but must have 1 to {KEY_BYTES_LIMIT}"));
        }
        hashes.push(hash_of(tag.as_ref()));
    }
    hashes.sort_unstable();
    hashes.dedup();
    match hashes.len() {
        count if count > rumour_crdt::TAGS_LIMIT => {
            refuse(format!("a value has {count} tags, and the limit is {}", rumour_crdt::TAGS_LIMIT))
        }
        _ => Ok(hashes),
    }
}

/// Returns the scope of the values that have `tag`.
///
/// # Errors
/// [`CacheError::InvalidTags`].
pub(crate) fn tagged(tag: &[u8]) -> Result<Scope, CacheError> {
    tags_of([tag]).map(|tags| Scope::Tag(tags[0]))
}

/// Returns the scope of the keys that start with `prefix`.
///
/// # Errors
/// [`CacheError::NotInvalidated`].
pub(crate) fn beginning(prefix: Bytes) -> Result<Scope, CacheError> {
    if !(1..=KEY_BYTES_LIMIT).contains(&prefix.len()) {
        let problem =
            format!("a prefix must have 1 to {KEY_BYTES_LIMIT} bytes; to drop all keys, flush them");
        return Err(CacheError::NotInvalidated { problem });
    }
    Ok(Scope::Prefix(prefix))
}

/// Returns the scope of the keys that match a glob pattern.
///
/// # Errors
/// [`CacheError::NotInvalidated`].
pub(crate) fn matching(pattern: Bytes) -> Result<Scope, CacheError> {
    if pattern.len() > KEY_BYTES_LIMIT || !glob::has_literal(&pattern) {
        let problem = format!(
            "a pattern must have at most {KEY_BYTES_LIMIT} bytes and contain more than wildcards; to drop \
             all keys, flush them"
        );
        return Err(CacheError::NotInvalidated { problem });
    }
    Ok(Scope::Pattern(pattern))
}

/// How long an invalidation by prefix or pattern waits for earlier ones to retire. That takes longer than a moment
/// only while a member is about to count as down, or during a slow load or snapshot.
const ROOM_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

impl Engine {
    /// Hides the values in `scope` that were written before this call. With `soft`, they may still be served
    /// as stale values to callers that wait for a reload.
    ///
    /// The invalidation applies immediately on this node and soon on all others. On return, it has reached as
    /// many owners of every key as this handle's write level requires.
    ///
    /// # Errors
    /// [`CacheError::NotInvalidated`], or any error of a write. After [`CacheError::Unconfirmed`], the
    /// invalidation may still take effect.
    pub(crate) async fn invalidate(&self, scope: Scope, soft: bool) -> Result<(), CacheError> {
        self.check_accepts_removals()?;
        let invalidations = self.inner.store.invalidations();
        let is_full = |Full| CacheError::NotInvalidated {
            problem: "too many prefix or pattern invalidations have not reached all members yet: try again \
             in a minute"
                .to_owned(),
        };
        let deadline = tokio::time::Instant::now() + ROOM_TIMEOUT;
        while invalidations.check_room(&scope).is_err() && tokio::time::Instant::now() < deadline {
            self.inner.remover().await_removal(deadline).await;
        }
        invalidations.check_room(&scope).map_err(is_full)?;
        // The scope may span several namespaces.
        let level = self.levels.write.unwrap_or_else(|| self.inner.namespaces.now().strictest_write());
        let service = &self.services().invalidation;
        if level != Consistency::One {
            service.advance_past_owner_clocks(level).await?;
        }
        let stamp = self.inner.clock.mint(None);
        let one = if soft { Invalidation::soft(scope, stamp) } else { Invalidation::new(scope, stamp) };
        self.inner.apply_local_invalidations(&[one]);
        if self.awaits_owners_at(level) {
            service.await_acked(invalidations.last(), level).await
        } else {
            Ok(())
        }
    }

    /// Waits until `level` owners of every key have received all invalidations that this node knows.
    pub(super) async fn confirm_invalidations(&self, level: Consistency) -> Result<(), CacheError> {
        self.services().invalidation.await_acked(self.inner.store.invalidations().last(), level).await
    }

    /// Waits up to a second until the connected members have received all invalidations that this node knows.
    #[cfg(feature = "tower")]
    pub(crate) async fn await_invalidations_at_peers(&self) {
        self.services().invalidation.await_connected().await;
    }

    /// Removes the keys of one database, or of all databases except 0. They are hidden here immediately, and
    /// on other members when the invalidation arrives.
    pub(super) fn drop_databases(&self, only: Option<u8>) {
        // The sweeper reclaims the rest of a larger database, so that the caller waits only for milliseconds.
        const SWEPT_RECORDS_LIMIT: usize = 10_000;

        let beginning = only.map_or_else(|| RESERVED.into(), |database| database_prefix(database).into());
        let stamp = self.inner.clock.mint(None);
        self.inner.note_database_flush();
        self.inner.apply_local_invalidations(&[Invalidation::new(Scope::Prefix(beginning), stamp)]);
        self.inner.store.sweep_databases(only, SWEPT_RECORDS_LIMIT, self.inner.clock.due_ms());
    }

    /// Like [`set`](Self::set), for a value with tags or parent keys.
    ///
    /// # Errors
    /// See [`CacheError`]. On error, nothing is written.
    pub(crate) fn set_with_dependencies(
        &self,
        key: &[u8],
        value: Bytes,
        options: SetOptions,
        basis: &Basis,
    ) -> Result<bool, CacheError> {
        if basis.tags.is_empty() {
            return self.set(key, value, options);
        }
        self.limits().check_value(value.len())?;
        self.check_memory()?;
        let own_end = match options.expiry {
            SetExpiry::At(at_ms) => Some(at_ms),
            SetExpiry::Clear | SetExpiry::Keep => {
                let rules = self.inner.namespaces.now().key_rules(key);
                // The expiry of a derived value does not slide.
                let slides = rules.slides && basis.tags.parents().is_empty();
                KeyRules { slides, ..rules }.fixed_end_ms(self.now_ms())
            }
        };
        let expiry = basis.end(own_end).map_or(SetExpiry::Clear, SetExpiry::At);
        let mut written = false;
        let mut set = |key: &mut super::Writer<'_>| {
            written = options.condition.holds(key.kind().is_some());
            if written {
                key.set(value.clone(), expiry);
                if options.condition != Condition::Always {
                    key.mark_conditional();
                }
                key.tag(basis.tags.clone());
            }
        };
        match options.condition {
            Condition::Always => self.overwrite(key, &mut set)?,
            Condition::IfAbsent | Condition::IfPresent => self.write(key, &mut set)?,
        }
        Ok(written)
    }
}

#[cfg(test)]
mod tests {
    use rumour_crdt::{Entry, Kind};

    use super::*;
    use crate::engine::testing::{JUST_SENT, engine_at};
    use crate::protocols::replication::testing::carry;
    use crate::replica::Replica;
    use crate::replica::store::Applied;

    const NOW_MS: u64 = 1_000_000;

    fn put(engine: &Engine, key: &str, value: &'static str, tag: &str) {
        let tags = tags_of([tag]).expect("it is one");
        let basis = engine.basis(b"", tags, [], None).expect("there are few");
        let set = engine.set_with_dependencies(key.as_bytes(), value.into(), SetOptions::default(), &basis);
        assert_eq!(set, Ok(true));
    }

    fn sweep(engine: &Replica) {
        let (number, _) = engine.begin_sweep().expect("there is something");
        (0..crate::cluster::slot::SLOTS).for_each(|slot| engine.store.sweep_slot(slot, NOW_MS));
        engine.store.invalidations().swept(number, engine.clock.send_time());
    }

    #[tokio::test(start_paused = true)]
    async fn tag_invalidation_hides_tagged_values_but_not_overwrites() {
        let state = engine_at(1, NOW_MS);
        let engine = state.engine();
        for key in ["a", "b", "c"] {
            put(&engine, key, "old", "t");
        }
        put(&engine, "other", "stays", "u");
        engine.set_plain(b"c", "plain");
        engine.invalidate(tagged(b"t").expect("a tag"), false).await.expect("it serves");
        assert_eq!((engine.get(b"a"), engine.exists(b"b")), (None, false), "before it is swept");
        let (mut cursor, mut keys) = engine.scan(0, 100);
        while cursor != 0 {
            let (next, more) = engine.scan(cursor, 100);
            (cursor, keys) = (next, [keys, more].concat());
        }
        assert_eq!(keys.len(), 2);
        put(&engine, "b", "new", "t");
        sweep(&state);
        assert_eq!(engine.len(), 3);
        let shown = ["a", "b", "c", "other"].map(|key| engine.get(key.as_bytes()));
        assert_eq!(shown, [None, Some("new".into()), Some("plain".into()), Some("stays".into())]);
    }

    #[tokio::test(start_paused = true)]
    async fn replicas_converge_regardless_of_invalidation_order() {
        let [here, there] = [1, 2].map(|actor| engine_at(actor, NOW_MS));
        let engines = [&here, &there].map(Replica::engine);
        here.fanout.queue(&there.node);
        there.fanout.queue(&here.node);
        put(&engines[0], "k", "old", "t");
        put(&engines[0], "user:1", "old", "t");
        carry(&here, &there);
        engines[0].invalidate(tagged(b"t").expect("a tag"), false).await.expect("it serves");
        engines[0].invalidate(beginning("user:".into()).expect("a prefix"), false).await.expect("it serves");
        // The second node has not received the invalidations yet, and overwrites one of the keys.
        engines[1].set_plain(b"k", "new");
        carry(&there, &here);
        assert_eq!(engines[0].get(b"k"), Some("new".into()));
        let (recorded, _) = here.store.invalidations().after(0, usize::MAX);
        assert!(there.receive_invalidations(recorded));
        [&here, &there].iter().for_each(|state| sweep(state));
        assert_eq!(engines.each_ref().map(|engine| engine.get(b"user:1")), [None, None]);
        assert_eq!(here.store.root_cell(), there.store.root_cell());
    }

    /// An old value that arrives late must not discard the contributions made since the invalidation.
    #[tokio::test(start_paused = true)]
    async fn contributions_after_invalidation_survive_a_late_old_value() {
        let [here, late] = [(1, NOW_MS), (2, NOW_MS - 1)].map(|(actor, now_ms)| engine_at(actor, now_ms));
        let (engine, other) = (here.engine(), late.engine());
        late.fanout.queue(&here.node);
        engine.delete(b"user:n").expect("it serves");
        other.set_plain(b"user:n", "40");
        engine.invalidate(beginning("user:".into()).expect("a prefix"), false).await.expect("it serves");
        assert_eq!(engine.write(b"user:n", |key| key.add(2)), Ok(Ok(2)));
        engine.add_members("user:set", 0..1);
        carry(&late, &here);
        sweep(&here);
        assert_eq!(engine.get(b"user:n"), Some("2".into()));
        assert_eq!(engine.read(b"user:set", |view| view.map(|view| view.kind())), Some(Kind::Set));
    }

    #[tokio::test(start_paused = true)]
    async fn peer_write_older_than_invalidation_is_overtaken_and_hidden() {
        let [here, behind] = [(1, NOW_MS), (2, NOW_MS - 200)].map(|(actor, now_ms)| engine_at(actor, now_ms));
        let engine = here.engine();
        engine.invalidate(beginning("user:".into()).expect("a prefix"), false).await.expect("it serves");
        let entry = Entry::value("late".into(), None, behind.clock.mint(None), None);
        let applied = here.apply(b"user:1", entry, JUST_SENT);
        assert!(matches!(&applied, Some(Applied::Merged(merged)) if merged.overtaken), "{applied:?}");
        assert_eq!(engine.get(b"user:1"), None);
    }

    /// Otherwise tombstones would be kept forever once a peer echoes an invalidation back.
    #[tokio::test(start_paused = true)]
    async fn known_invalidation_does_not_delay_tombstone_collection() {
        let here = engine_at(1, NOW_MS);
        let engine = here.engine();
        engine.invalidate(tagged(b"t").expect("a tag"), false).await.expect("it serves");
        assert!(here.unswept.lock().is_some());
        sweep(&here);
        let (recorded, _) = here.store.invalidations().after(0, usize::MAX);
        assert!(here.receive_invalidations(recorded));
        assert!(here.unswept.lock().is_none() && here.begin_sweep().is_none());
    }

    #[test]
    fn future_invalidation_is_refused_without_affecting_others() {
        let here = engine_at(1, NOW_MS);
        let at = |ms, tag| {
            let time = rumour_crdt::Hlc::from_parts(ms, 0);
            let stamp = rumour_crdt::Stamp { time, actor: rumour_crdt::ActorId::new(7), seq: 1 };
            Invalidation::new(Scope::Tag(tag), stamp)
        };
        assert!(!here.receive_invalidations(vec![at(NOW_MS + 3_600_000, 1), at(NOW_MS, 2)]));
        assert_eq!(here.store.invalidations().after(0, usize::MAX).0, [at(NOW_MS, 2)]);
    }

    #[test]
    fn invalid_tags_prefixes_and_patterns_are_refused() {
        let many: Vec<String> = (0..17).map(|tag| tag.to_string()).collect();
        for tags in [vec![String::new()], vec!["x".repeat(2_000_000)], many] {
            assert!(matches!(tags_of(&tags), Err(CacheError::InvalidTags { .. })), "{}", tags.len());
        }
        assert_eq!(tags_of(vec!["same"; 100]).map(|tags| tags.len()), Ok(1));
        let refused = |outcome| matches!(outcome, Err(CacheError::NotInvalidated { .. }));
        assert!(refused(beginning(Bytes::new())));
        for pattern in ["", "*", "??*"] {
            assert!(refused(matching(pattern.into())), "{pattern}");
        }
    }
}
