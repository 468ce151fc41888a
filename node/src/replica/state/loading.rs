//! The decisions of the node that grants load leases, and the stale values that stand in during a load.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{ActorId, Entry, Hlc, Kind, Stamp};
use tokio::time::Instant;

use super::limits::Shortage;
use super::{ChangeCause, Replica, View};
use crate::replica::loads::stale_values::{StaleValue, StaleValues};
use crate::replica::loads::{
    Keep, Kept, Known, Lifetime, LoadDecision, LoadOutcome, LoadStart, Loads, ObservedKeys, Sources, StaleUse,
};
use crate::replica::namespace::LOAD_LIMIT;
use crate::replica::outbox::{OutboundChange, Priority};
use crate::replica::progress::Transfer;
use crate::replica::store::invalidations::Basis;
use crate::replica::store::{Changing, Held};

/// The maximum time that a load waits after a write of its key, until the loaded value is sure to get a later
/// stamp. If clocks differ by more, the value is not cached.
const LOAD_DELAY_MS_MAX: u64 = 100;

/// How long a stale value is served after the source has failed for a key, before the source is tried again.
const SOURCE_BACKOFF: Duration = Duration::from_secs(30);

/// The maximum stamp.
pub(crate) const LATEST: Stamp = Stamp { time: Hlc::MAX, actor: ActorId::new(u64::MAX), seq: u64::MAX };

/// The state of the loads on a node.
pub(crate) struct Loading {
    /// The leases that this node has granted to members.
    pub(crate) granted: Loads<Transfer>,
    /// The keys that callers on this node want to load.
    pub(crate) wanted: Loads<()>,
    /// The key versions that were read while local loads are running.
    pub(crate) shown: Arc<ObservedKeys>,
    /// Expired or invalidated values that may be served until they are replaced.
    pub(super) stale: StaleValues,
    /// The health of the sources of this node's keys.
    sources: Sources,
}

impl Loading {
    pub(super) fn new(memory_limit_bytes: Option<u64>) -> Self {
        Self {
            granted: Loads::default(),
            wanted: Loads::default(),
            shown: Arc::default(),
            stale: StaleValues::new(memory_limit_bytes),
            sources: Sources::default(),
        }
    }

    /// Keeps later callers from sharing a load that began before the write `newest`.
    pub(super) fn invalidate(&self, key: &[u8], newest: Stamp) {
        self.stale.changed(key, newest);
        self.granted.changed(key, newest);
        self.wanted.changed(key, newest);
    }

    /// Notifies all running loads that their keys may have changed.
    pub(super) fn invalidate_all(&self) {
        self.granted.all_changed();
        self.wanted.all_changed();
    }

    /// Drops loads that are no longer renewed, and other expired state.
    pub(crate) fn expire(&self, now: Instant, now_ms: u64) {
        self.granted.expire_leases(now);
        self.wanted.expire_leases(now);
        self.sources.tidy(now);
        self.shown.tidy(now, LOAD_LIMIT);
        self.stale.drop_expired(now_ms);
    }
}

impl Replica {
    /// Returns the stamp of the latest known write of a key, including flushes and invalidations.
    pub(crate) fn newest(&self, key: &[u8]) -> Stamp {
        self.newest_held(key).unwrap_or(Stamp::ZERO).max(self.store.floor(key))
    }

    pub(super) fn newest_held(&self, key: &[u8]) -> Option<Stamp> {
        self.store.newest_at(self.store.position(key)).into_iter().max()
    }

    /// Returns the string that this node has for a key. It does not count as a use of the key.
    pub(crate) fn stored_text(&self, key: &[u8]) -> Option<Bytes> {
        let now_ms = self.clock.now_ms();
        self.store.peek(key, now_ms, |entry| View::of(Held::Entry(entry), now_ms)?.text()).flatten()
    }

    pub(crate) fn loader(&self) -> Loader<'_> {
        Loader { replica: self, loading: &self.loading }
    }
}

/// Grants the leases for loads of a replica's keys, and stores their values.
pub(crate) struct Loader<'a> {
    replica: &'a Replica,
    loading: &'a Loading,
}

impl Loader<'_> {
    /// Keeps an expired or invalidated value as a stale fallback. Called while its shard is locked.
    pub(super) fn keep_stale(&self, key: &[u8], entry: &Entry, newest: Stamp) {
        let Some(stale_for) = self.replica.namespaces.now().loading(key).stale_for else { return };
        let Some(value) = entry.written_value() else { return };
        // This node would not receive later changes to a key that it does not own.
        if !self.replica.store.slots.serves(key) {
            return;
        }
        let now_ms = self.replica.clock.latest().millis();
        let ended_ms = entry.expiry().at_ms.map_or(now_ms, |at_ms| at_ms.min(now_ms));
        let stale_ms = u64::try_from(stale_for.as_millis()).unwrap_or(u64::MAX);
        let until_ms =
            ended_ms.saturating_add(entry.tags().stale_ms().map_or(stale_ms, |own| own.min(stale_ms)));
        let stamp = entry.stamp();
        let tags = entry.tags().clone();
        let stale = StaleValue { value, stamp, tags, written: entry.newest(), newest, until_ms };
        self.loading.stale.keep(key, stale);
    }

    /// Returns the stale value of a key, if it is still usable given the latest known write `known`.
    pub(crate) fn stale_value(&self, key: &[u8], known: Stamp) -> Option<Bytes> {
        let stale = self.loading.stale.get(key, self.replica.clock.now_ms())?;
        // A soft invalidation keeps the old value usable as a stale one, so the value counts as current up to
        // the key's latest invalidation. A flush or a hard invalidation hides it instead.
        let newest = stale.newest.max(self.replica.store.floor(key));
        let is_hidden = newest < known
            || stale.stamp < self.replica.store.flush_watermark_for(key)
            || self.replica.store.invalidations().hides_hard(key, stale.stamp, &stale.tags);
        (!is_hidden).then_some(stale.value)
    }

    /// Drops a batch of invalidated stale values, starting at key `from`. Returns the key to continue from,
    /// or `None` at the end.
    pub(crate) fn sweep_stale(&self, from: &Bytes) -> Option<Bytes> {
        let invalidations = self.replica.store.invalidations();
        self.loading.stale.sweep(from, |key, stale| !invalidations.hides_hard(key, stale.stamp, &stale.tags))
    }

    /// Decides a load request while the key's source is failing. Returns `None` if the caller may query the
    /// source on behalf of all waiters.
    fn throttle_failing_source(&self, key: &[u8], known: Known, now: Instant) -> Option<LoadDecision> {
        let stale = || {
            let takes = known.stale != StaleUse::Never;
            takes.then(|| self.stale_value(key, known.write)).flatten().map(LoadOutcome::Stale)
        };
        if self.loading.sources.has_failed(key, now) {
            if known.refreshes {
                return Some(LoadDecision::Ended(LoadOutcome::Lost));
            }
            if let Some(stale) = stale() {
                return Some(LoadDecision::Ended(stale));
            }
        }
        let namespace = self.replica.namespaces.now().of(key);
        let breaker = self.replica.namespaces.now().loading(key).breaker;
        let left = self.loading.sources.rests(key, &namespace, breaker, now)?;
        let left_alone = || {
            let reason = format!("its source has failed repeatedly; the next attempt is in {left:.0?}");
            LoadOutcome::Failed(reason)
        };
        if known.refreshes {
            return Some(LoadDecision::Ended(LoadOutcome::Lost));
        }
        Some(match stale() {
            Some(stale) => LoadDecision::Ended(stale),
            None if self.replica.namespaces.now().loading(key).while_paused => LoadDecision::Full,
            None => LoadDecision::Ended(left_alone()),
        })
    }

    /// Handles a request from the incarnation `loader` to load a key. `known` is the requester's knowledge of
    /// the key.
    pub(crate) fn ask_to_load(&self, key: &Bytes, loader: u64, known: Known, now: Instant) -> LoadDecision {
        let turn = self.try_acquire_lease(key, loader, known, now);
        match (&turn, known.stale) {
            (LoadDecision::Waits(_), StaleUse::Now) => {
                let stale = self.stale_value(key, known.write);
                stale.map_or(turn, |value| LoadDecision::Ended(LoadOutcome::Stale(value)))
            }
            _ => turn,
        }
    }

    fn try_acquire_lease(&self, key: &Bytes, loader: u64, known: Known, now: Instant) -> LoadDecision {
        self.loading.granted.ask(key, loader, known, now, || {
            let now_ms = self.replica.clock.now_ms();
            let flushed = self.replica.store.floor(key);
            let shown = self.replica.store.peek(key, now_ms, |entry| {
                // The entry is about to be flushed, or the requester knows a later write or is refreshing
                // this one.
                let is_past = entry.stamp() < flushed
                    || entry.newest() < known.write
                    || known.refreshes && entry.newest() == known.write;
                let view = View::of(Held::Entry(entry), now_ms).filter(|_| !is_past)?;
                Some(match view.kind() {
                    Kind::String => LoadOutcome::Value(view.text().unwrap_or_default()),
                    kind => LoadOutcome::Failed(format!("the key holds a {kind}")),
                })
            });
            let newest = self.replica.newest(key);
            match shown.flatten() {
                Some(outcome) => Err(LoadDecision::Ended(outcome)),
                None => {
                    let _open = self.replica.store.open_writes().begin();
                    let after = newest.max(known.write);
                    let stamp = self.stamp_for_load(after).map_err(LoadDecision::Later)?;
                    if let Some(turn) = self.throttle_failing_source(key, known, now) {
                        return Err(turn);
                    }
                    let begun = LoadStart { after, stamp: Some(stamp).filter(|stamp| *stamp > after) };
                    Ok((begun, self.keep_tombstones_since(stamp, now_ms, now)))
                }
            }
        })
    }

    /// Begins a load that needs no lease, and returns the stamp for its value if it can be cached. Fails with the
    /// delay after which to try again.
    #[cfg(feature = "tower")]
    pub(crate) fn begin_load_without_lease(
        &self,
        key: &[u8],
        now: Instant,
    ) -> Result<Option<(Stamp, Transfer)>, Duration> {
        let after = self.replica.newest(key);
        let now_ms = self.replica.clock.now_ms();
        let _open = self.replica.store.open_writes().begin();
        let stamp = self.stamp_for_load(after)?;
        Ok((stamp > after).then(|| (stamp, self.keep_tombstones_since(stamp, now_ms, now))))
    }

    /// Returns the stamp of a load that begins now, or the short delay after which it would be later than `after`.
    fn stamp_for_load(&self, after: Stamp) -> Result<Stamp, Duration> {
        let stamp = self.replica.clock.mint_lower_bound();
        let early_ms = (after.time.millis() + 1).saturating_sub(stamp.time.millis());
        if stamp <= after && early_ms <= LOAD_DELAY_MS_MAX {
            Err(Duration::from_millis(early_ms))
        } else {
            Ok(stamp)
        }
    }

    /// Tombstones created since a load's stamp must be kept until its value arrives.
    fn keep_tombstones_since(&self, stamp: Stamp, now_ms: u64, now: Instant) -> Transfer {
        let back = Duration::from_millis(now_ms.saturating_sub(stamp.time.millis()));
        self.replica.progress().begin_transfer(now.checked_sub(back).unwrap_or(now))
    }

    /// Handles the end of a load by the incarnation `loader`. Caches the value unless the key has changed
    /// since, and notifies the waiters.
    pub(crate) fn end_load(
        &self,
        loader: u64,
        number: u64,
        outcome: LoadOutcome,
        keep: Keep,
        now: Instant,
    ) -> Kept {
        let keep_ms = match keep.lifetime {
            Lifetime::Not => None,
            Lifetime::AsUsual => Some(None),
            Lifetime::Millis(ms) => Some(Some(ms)),
        };
        // A miss is remembered only without tags, because no sweep would find it when a tag is invalidated.
        let is_nothing = outcome == LoadOutcome::Nothing && keep.basis.tags.is_empty();
        let nothing_until =
            keep_ms.flatten().filter(|_| is_nothing).map(|ms| now + Duration::from_millis(ms));
        let Some(ended) = self.loading.granted.end(number, loader, nothing_until) else { return Kept::No };
        let has_failed = matches!(outcome, LoadOutcome::Failed(_)) && !outcome.is_unstorable();
        let rules = self.replica.namespaces.now().loading(&ended.key);
        let namespace = self.replica.namespaces.now().of(&ended.key);
        if outcome == LoadOutcome::Lost {
            self.loading.sources.cancel_probe(&ended.key, &namespace, now);
        } else {
            let mut breaker = rules.breaker;
            if breaker.take_if(|_| outcome.is_repeated_failure()).is_some() {
                self.loading.sources.suspect(&ended.key, &namespace);
            }
            self.loading.sources.ended(&ended.key, &namespace, !has_failed, breaker, SOURCE_BACKOFF, now);
        }
        if let Some(value) = self.stale_value(&ended.key, ended.begun.after).filter(|_| has_failed) {
            ended.notify_waiters(LoadOutcome::Stale(value.clone()));
            return Kept::Stale(value);
        }
        let began = ended.begun.stamp.unwrap_or(ended.begun.after);
        let tags = &keep.basis.tags;
        if matches!(outcome, LoadOutcome::Value(_) | LoadOutcome::Nothing)
            && (tags.parents().iter().any(|parent| parent.seen > began)
                || self.replica.store.invalidations().hides_incoming(&ended.key, began, tags).is_some())
        {
            // Waiters must try again even if the value would not have been cached.
            ended.notify_waiters(LoadOutcome::Lost);
            return Kept::Invalidated;
        }
        let kept = match (&outcome, keep_ms, ended.begun.stamp.filter(|_| ended.is_latest)) {
            (LoadOutcome::Value(value), Some(keep_ms), Some(stamp)) => {
                self.store_loaded(&ended.key, value, keep_ms, stamp, keep.basis)
            }
            (LoadOutcome::Nothing, _, Some(stamp)) if self.drop_loaded(&ended.key, stamp) => Kept::Yes,
            _ if nothing_until.is_some() && ended.is_latest => Kept::Yes,
            _ => Kept::No,
        };
        ended.notify_waiters(if kept == Kept::Invalidated { LoadOutcome::Lost } else { outcome });
        kept
    }

    /// Writes a loaded value with the stamp of the load's start, so that any write since then wins on every
    /// replica.
    pub(crate) fn store_loaded(
        &self,
        key: &Bytes,
        value: &Bytes,
        keep_ms: Option<u64>,
        stamp: Stamp,
        basis: Basis,
    ) -> Kept {
        if !self.replica.phase.is_serving()
            || self.replica.clock.check().is_err()
            || !self.replica.store.has_room()
            || self.replica.owner_reports(&Shortage::Memory)
            || self.replica.journal().is_void(key, stamp)
        {
            return Kept::No;
        }
        let now_ms = self.replica.clock.now_ms();
        let ends_at_ms = match keep_ms {
            Some(ms) => Some(now_ms.saturating_add(ms)),
            None => self.replica.namespaces.now().key_rules(key).ends_at_ms(now_ms, stamp),
        };
        let ends_at_ms = basis.end(ends_at_ms);
        let tags = basis.tags;
        let changing = self.replica.store.changing(key);
        // The requester found no value on any owner, so the remains of an earlier value do not matter.
        let is_evicted = self.replica.store.may_have_evicted_after(key, stamp.time);
        let kept = self.replica.store.modify(key, now_ms, |present, _| {
            let is_latest = !is_evicted && present.as_ref().is_none_or(|entry| entry.newest() < stamp);
            // Check under the shard's lock, so that a sweep covers any later invalidation.
            if self.replica.store.invalidations().hides_incoming(key, stamp, &tags).is_some() {
                return Kept::Invalidated;
            }
            if !is_latest || stamp < self.replica.store.flush_watermark_for(key) {
                return Kept::No;
            }
            let loaded = Entry::value(value.clone(), ends_at_ms, stamp, present.as_ref()).tagged(tags);
            let stored = self.replica.namespaces.now().key_rules(key).stored(loaded);
            self.replica.store.replace_entry(key, present, stored);
            Kept::Yes
        });
        if kept == Kept::Yes {
            self.finish_load(key, stamp, changing);
        }
        kept
    }

    /// Deletes a value whose refresh found nothing, unless it has changed since. Returns whether it was
    /// deleted.
    fn drop_loaded(&self, key: &Bytes, stamp: Stamp) -> bool {
        if !self.replica.phase.is_serving() || self.replica.clock.check().is_err() {
            return false;
        }
        let changing = self.replica.store.changing(key);
        let dropped = self.replica.store.modify(key, self.replica.clock.now_ms(), |present, _| {
            let is_older = present.as_ref().is_some_and(|entry| entry.is_visible() && entry.newest() < stamp);
            if is_older {
                let tombstone = Entry::tombstone(stamp, present.as_ref());
                self.replica.store.replace_entry(key, present, tombstone);
            }
            is_older
        });
        if dropped {
            self.finish_load(key, stamp, changing);
        }
        dropped
    }

    /// Ends the write of a load. It has no client, so nothing waits for the other owners to acknowledge it.
    fn finish_load(&self, key: &Bytes, stamp: Stamp, changing: Changing<'_>) {
        if !self.replica.fanout.enqueue(key, &OutboundChange::Whole, Priority::Normal, None) {
            self.replica.foreign_copies().keep_unsent(key);
        }
        self.replica.on_change(key, ChangeCause::Load { stamp });
        drop(changing);
        self.replica.store.keep_within_limit();
    }
}
