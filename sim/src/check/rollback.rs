//! Compares a node that has just rolled back with the source of its rollback.
//!
//! The source keeps working meanwhile, so only the keys that it has not changed since the rollback began are compared.

use bytes::Bytes;
use rumour::internals::Engine;
use rumour_crdt::{Entry, Stamp};
use tokio::time::Instant;

use super::state::State;
use super::{Checked, Replica, Watch, require, show};

const RULE: &str = "a rollback leaves the source's state and unrouted writes";

/// Returns whether a rollback of a key from `before` to `after` has taken back a routed write.
pub(super) fn undoes_routed(
    before: &Entry,
    after: Option<&Entry>,
    is_routed: &dyn Fn(Stamp) -> bool,
) -> bool {
    let keeps_all = after.is_some_and(|after| !Entry::merge(&mut after.clone(), before).changed);
    let has_routed = is_routed(before.stamp())
        || is_routed(before.newest())
        || before.without_removed(after, 0, is_routed).is_some();
    has_routed && !keeps_all
}

impl Watch {
    pub(super) fn check_rollback(
        &self,
        source: &Self,
        began: Instant,
        is_routed: &dyn Fn(Stamp) -> bool,
    ) -> Checked {
        let libraries = |watch: &Self| watch.engine.get().map_or_default(Engine::library_stamps);
        let theirs = libraries(source);
        let surviving =
            libraries(self).into_iter().find(|stamp| is_routed(*stamp) && !theirs.contains(stamp));
        require(surviving.is_none(), RULE, || format!("the source lacks the library of {surviving:?}"))?;
        if self.is_worker() {
            return Ok(());
        }
        let was_evicted = &|key: &Bytes| self.ledger.lock().was_evicted(key);
        let now_ms = self.now_ms().max(source.now_ms());
        self.replica(|own| {
            source.replica(|source| Rollback { own, source, began, now_ms, is_routed, was_evicted }.check())
        })
    }
}

/// The models of both nodes at the end of a rollback.
struct Rollback<'a> {
    own: &'a Replica,
    source: &'a Replica,
    began: Instant,
    now_ms: u64,
    is_routed: &'a dyn Fn(Stamp) -> bool,
    /// Whether any node has evicted a key. It may then be on a disk, which the models do not show.
    was_evicted: &'a dyn Fn(&Bytes) -> bool,
}

impl Rollback<'_> {
    fn check(&self) -> Checked {
        let flushed = self.own.flushed();
        require(flushed <= self.source.flushed() || !(self.is_routed)(flushed), RULE, || {
            format!("the source lacks the flush {flushed}")
        })?;
        if flushed != self.source.flushed() {
            // A later flush has emptied one of the two.
            return Ok(());
        }
        let keys = self.own.entries().keys().chain(self.source.entries().keys());
        let mut unchanged = keys.filter(|key| !self.source.has_changed_since(key, self.began));
        unchanged.try_for_each(|key| self.check_key(key))
    }

    fn check_key(&self, key: &Bytes) -> Checked {
        let own = self.own.entries().get(key);
        let theirs = self.source.entries().get(key);
        let is_right = match (own, theirs) {
            (Some(own), Some(theirs)) => self.contains(own, theirs) && !self.adds_routed(own, Some(theirs)),
            (Some(own), None) => (self.was_evicted)(key) || !self.adds_routed(own, None),
            (None, theirs) => (self.was_evicted)(key) || theirs.is_none_or(|it| !self.is_live(it)),
        };
        require(is_right, RULE, || {
            let state = |entry: Option<&Entry>| entry.map_or("absent".to_owned(), |it| State(it).to_string());
            format!("{} is {}, and {} at the source", show(key), state(own), state(theirs))
        })
    }

    fn is_live(&self, entry: &Entry) -> bool {
        entry.kind(self.now_ms).is_some()
    }

    /// An invalidation that only this node knows may have removed the source's value.
    fn contains(&self, own: &Entry, theirs: &Entry) -> bool {
        let mut merged = own.clone();
        let _ = Entry::merge(&mut merged, theirs);
        !self.is_live(theirs) || !self.is_live(own) || merged.version() == own.version()
    }

    fn adds_routed(&self, own: &Entry, theirs: Option<&Entry>) -> bool {
        let is_later = own.stamp() > theirs.map_or(Stamp::ZERO, Entry::stamp) && !own.stamp().is_derived();
        let has_effect = self.is_live(own) || theirs.is_some_and(|it| self.is_live(it));
        let replaces = is_later && (self.is_routed)(own.stamp());
        has_effect && (replaces || own.without_removed(theirs, self.now_ms, self.is_routed).is_some())
    }
}
