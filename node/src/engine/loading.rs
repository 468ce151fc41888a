//! Loading keys from where their values come from: what is decided at the node that lets one load, and what a caller sees of it.

use std::future::Future;
use std::pin::Pin;
use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{ActorId, Entry, Hlc, Kind, Stamp};
use tokio::time::Instant;

use super::{Access, Engine, EngineState, View};
use crate::consistency::Consistency;
use crate::error::CacheError;
use crate::invalidations::Basis;
use crate::loads::{Begun, Keep, Kept, Known, Lifetime, Outcome, StaleUse, Turn};
use crate::namespace::{Counted, LOAD_LIMIT};
use crate::outbox::{Change, Priority};
use crate::source::journal;
use crate::stale_values::StaleValue;
use crate::store::Held;
use crate::tombstone_watermarks::Transfer;

/// Who wants to load a key just after it was written waits no longer than this until a value can lie above that for certain: with clocks that differ by more, the
/// value is not kept.
const EARLY_MS_MAX: u64 = 100;
/// A source that has failed for a key is asked for it again after this, while an older value stands in.
const STAND_IN: Duration = Duration::from_secs(30);
/// No write is later.
const LATEST: Stamp = Stamp { time: Hlc::MAX, actor: ActorId::new(u64::MAX), seq: u64::MAX };

/// Asks the member that lets one load a key, be it this one.
pub(crate) trait Loader: Send + Sync {
    /// Waits until the key may be loaded, or another one has done it, as long as the `asker` is there.
    fn ask(&self, key: Bytes, known: Known, asker: Weak<()>) -> Pin<Box<dyn Future<Output = Asked> + Send>>;

    /// A load has ended. Gives what became of the value.
    fn end(&self, grant: Grant, outcome: Outcome, keep: Keep) -> Pin<Box<dyn Future<Output = Kept> + Send>>;

    /// A load goes on.
    fn renew(&self, grant: Grant) -> Pin<Box<dyn Future<Output = bool> + Send>>;
}

/// The leave to load a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Grant {
    /// The incarnation that gave it.
    pub(crate) by: u64,
    pub(crate) number: u64,
}

/// What came of asking.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Asked {
    /// Load it. Without a grant nobody else is kept from it, and what is loaded is not kept.
    Load(Option<Grant>),
    Ended(Outcome),
}

impl Engine {
    /// For how long a load of this key may take.
    ///
    /// # Errors
    /// [`CacheError::NotLoading`] if its namespace does not say so.
    pub(crate) fn load_within(&self, key: &[u8]) -> Result<Duration, CacheError> {
        let namespaces = &self.inner.namespaces;
        let within = namespaces.now().loading(key).within;
        within.ok_or_else(|| CacheError::NotLoading { namespace: namespaces.now().of(key).to_string() })
    }

    /// One caller at this node asks for all that want to load a key.
    pub(crate) fn want_to_load(&self, key: &Bytes) -> Turn {
        // What it asks with is known later, and nothing is missed until then.
        let begin = || Ok((Begun { after: LATEST, stamp: None }, ()));
        self.inner.wanted.ask(key, self.inner.incarnation, Known::of(Stamp::ZERO), Instant::now(), begin)
    }

    /// That caller has its answer, or gives up.
    pub(crate) fn wanted_no_more(&self, number: u64, outcome: Outcome) {
        if let Some(ended) = self.inner.wanted.end(number, self.inner.incarnation, None) {
            ended.tell(outcome);
        }
    }

    pub(crate) fn still_wanted(&self, number: u64) {
        self.inner.wanted.renew(number, self.inner.incarnation, Instant::now());
    }

    /// The way to whoever lets one load.
    pub(crate) fn loader(&self) -> Result<&dyn Loader, CacheError> {
        self.inner.loader.get().map(|loader| &**loader).ok_or(CacheError::Closed)
    }

    /// The latest write that this node knows of a key. Callers that ask after a later one do not wait for this one's load.
    pub(crate) fn asks_knowing(&self, key: &[u8], number: Option<u64>) -> Known {
        let newest = || self.inner.newest(key);
        let write = number.map_or_else(newest, |number| self.inner.wanted.begins_after(number, newest));
        let is_own = write.actor.get() == self.inner.incarnation;
        let ago = Duration::from_millis(self.inner.clock.now_ms().saturating_sub(write.time.millis()));
        let changed = Instant::now().checked_sub(ago).filter(|_| is_own);
        let stale = if self.takes_stale(key) { StaleUse::Later } else { StaleUse::Never };
        Known { changed, stale, ..Known::of(write) }
    }

    /// Whether a reader takes an older value: what several owners have to agree on is no such.
    pub(super) fn takes_stale(&self, key: &[u8]) -> bool {
        self.inner.namespaces.now().loading(key).stale_for.is_some()
            && self.level(key, Access::Read) == Consistency::One
    }

    /// An older value that this node has for those who wait for a newer one, and how long they wait before they take it.
    pub(crate) fn stale(&self, key: &[u8]) -> Option<(Bytes, Duration)> {
        if !self.takes_stale(key) {
            return None;
        }
        let value = self.inner.stale_value(key, self.inner.newest(key))?;
        Some((value, self.inner.namespaces.now().loading(key).stale_wait))
    }

    /// Whether the value of a key had better be loaded anew, as its time is nearly over.
    pub(crate) fn is_due_for_refresh(&self, key: &[u8]) -> bool {
        let Some(share) = self.inner.namespaces.now().loading(key).refresh_from else { return false };
        let now_ms = self.now_ms();
        let is_due = |entry: &Entry| {
            let (written_ms, ends_at_ms) = (entry.newest().time.millis(), entry.expiry().at_ms?);
            let passed = now_ms.saturating_sub(written_ms) as f64;
            Some(passed >= share * ends_at_ms.saturating_sub(written_ms) as f64)
        };
        self.inner.store.peek(key, now_ms, is_due).flatten().unwrap_or(false)
    }

    /// A reader was given an older value.
    pub(crate) fn count_stale(&self, key: &[u8]) {
        self.inner.namespaces.now().count(key, Counted::Stale);
    }

    /// A load has ended, well or not.
    pub(crate) fn count_load(&self, key: &[u8], is_well: bool) {
        self.inner.namespaces.now().count(key, Counted::Load);
        if !is_well {
            self.inner.namespaces.now().count(key, Counted::LoadError);
        }
    }
}

impl EngineState {
    /// The latest write that is known of a key, flushes and invalidations included.
    pub(super) fn newest(&self, key: &[u8]) -> Stamp {
        self.newest_held(key).unwrap_or(Stamp::ZERO).max(self.store.floor(key))
    }

    fn newest_held(&self, key: &[u8]) -> Option<Stamp> {
        self.store.newest_at(self.store.position(key)).into_iter().max()
    }

    /// A value ends, and may stand in for the next one. Called while its shard is locked.
    fn keep_stale(&self, key: &[u8], entry: &Entry, newest: Stamp) {
        let Some(stale_for) = self.namespaces.now().loading(key).stale_for else { return };
        let Some(value) = entry.written_value() else { return };
        // Of what others own no later change would come here.
        if !self.store.serves(key) {
            return;
        }
        let now_ms = self.clock.latest().millis();
        let ended_ms = entry.expiry().at_ms.map_or(now_ms, |at_ms| at_ms.min(now_ms));
        let stale_ms = u64::try_from(stale_for.as_millis()).unwrap_or(u64::MAX);
        let until_ms =
            ended_ms.saturating_add(entry.tags().stale_ms().map_or(stale_ms, |own| own.min(stale_ms)));
        let (stamp, tags) = (entry.stamp(), entry.tags().clone());
        self.stale.keep(key, StaleValue { value, stamp, tags, written: entry.newest(), newest, until_ms });
    }

    /// A value has ended by itself, or was invalidated. Called while its shard is locked.
    pub(crate) fn ended(&self, key: &[u8], before: Option<(&Entry, Stamp)>) {
        if journal::subject_of(key).is_some() {
            return;
        }
        self.tracked.changed(key, None);
        if let Some((entry, newest)) = before {
            self.keep_stale(key, entry, newest);
        }
    }

    /// What may stand in for a key, of which this is the latest write that is known.
    fn stale_value(&self, key: &[u8], known: Stamp) -> Option<Bytes> {
        let stale = self.stale.get(key, self.clock.now_ms())?;
        // By key it was invalidated softly at most, unless it is hidden.
        let newest = stale.newest.max(self.store.floor(key));
        let is_hidden = newest < known
            || stale.stamp < self.store.flushed_of(key)
            || self.store.invalidations().hides_hard(key, stale.stamp, &stale.tags);
        (!is_hidden).then_some(stale.value)
    }

    /// Drops some of the older values that were invalidated, from a key on. Gives where to go on; `None` at the end.
    pub(crate) fn sweep_stale(&self, from: &Bytes) -> Option<Bytes> {
        let invalidations = self.store.invalidations();
        self.stale.sweep(from, |key, stale| !invalidations.hides_hard(key, stale.stamp, &stale.tags))
    }

    /// What becomes of somebody who wants to load a key whose source has failed. `None`: it may ask the source for all.
    fn spare_source(&self, key: &[u8], known: Known, now: Instant) -> Option<Turn> {
        let stale = || {
            let takes = known.stale != StaleUse::Never;
            takes.then(|| self.stale_value(key, known.write)).flatten().map(Outcome::Stale)
        };
        if self.sources.has_failed(key, now) {
            if known.refreshes {
                return Some(Turn::Ended(Outcome::Lost));
            }
            if let Some(stale) = stale() {
                return Some(Turn::Ended(stale));
            }
        }
        let left = self.sources.rests(
            &self.namespaces.now().of(key),
            self.namespaces.now().loading(key).breaker,
            now,
        )?;
        let left_alone = || {
            let reason = format!("its source has failed again and again; it is tried again in {left:.0?}");
            Outcome::Failed(reason)
        };
        if known.refreshes {
            return Some(Turn::Ended(Outcome::Lost));
        }
        Some(match stale() {
            Some(stale) => Turn::Ended(stale),
            None if self.namespaces.now().loading(key).while_paused => Turn::Full,
            None => Turn::Ended(left_alone()),
        })
    }

    /// An incarnation wants to load a key, of which it knows so much.
    pub(crate) fn ask_to_load(&self, key: &Bytes, loader: u64, known: Known, now: Instant) -> Turn {
        let turn = self.ask_for_leave(key, loader, known, now);
        match (&turn, known.stale) {
            (Turn::Waits(_), StaleUse::Now) => {
                let stale = self.stale_value(key, known.write);
                stale.map_or(turn, |value| Turn::Ended(Outcome::Stale(value)))
            }
            _ => turn,
        }
    }

    fn ask_for_leave(&self, key: &Bytes, loader: u64, known: Known, now: Instant) -> Turn {
        self.granted.ask(key, loader, known, now, || {
            let (now_ms, flushed) = (self.clock.now_ms(), self.store.floor(key));
            let shown = self.store.peek(key, now_ms, |entry| {
                // It is about to be flushed, or the asker knows better.
                let is_past = entry.stamp() < flushed
                    || entry.newest() < known.write
                    || known.refreshes && entry.newest() == known.write;
                let view = View::of(Held::Entry(entry), now_ms).filter(|_| !is_past)?;
                Some(match view.kind() {
                    Kind::String => Outcome::Value(view.text().unwrap_or_default()),
                    kind => Outcome::Failed(format!("the key holds a {kind}")),
                })
            });
            let newest = self.newest(key);
            match shown.flatten() {
                Some(outcome) => Err(Turn::Ended(outcome)),
                None => {
                    let (after, stamp) = (newest.max(known.write), self.clock.mint_for_now());
                    let early_ms = (after.time.millis() + 1).saturating_sub(stamp.time.millis());
                    if stamp <= after && early_ms <= EARLY_MS_MAX {
                        return Err(Turn::Later(Duration::from_millis(early_ms)));
                    }
                    if let Some(turn) = self.spare_source(key, known, now) {
                        return Err(turn);
                    }
                    // What died since then must be remembered until the value has come.
                    let back = Duration::from_millis(now_ms.saturating_sub(stamp.time.millis()));
                    let began = now.checked_sub(back).unwrap_or(now);
                    let begun = Begun { after, stamp: Some(stamp).filter(|stamp| *stamp > after) };
                    Ok((begun, Transfer::begin(&self.watermarks, began)))
                }
            }
        })
    }

    /// An incarnation has loaded a key: keeps the value unless the key has changed since, and tells those who wait.
    pub(crate) fn end_load(
        &self,
        loader: u64,
        number: u64,
        outcome: Outcome,
        keep: Keep,
        now: Instant,
    ) -> Kept {
        let keep_ms = match keep.lifetime {
            Lifetime::Not => None,
            Lifetime::AsUsual => Some(None),
            Lifetime::Millis(ms) => Some(Some(ms)),
        };
        // No sweep would find it when one of its tags is invalidated.
        let is_nothing = outcome == Outcome::Nothing && keep.basis.tags.is_empty();
        let nothing_until =
            keep_ms.flatten().filter(|_| is_nothing).map(|ms| now + Duration::from_millis(ms));
        let Some(ended) = self.granted.end(number, loader, nothing_until) else { return Kept::No };
        let (has_failed, rules) =
            (matches!(outcome, Outcome::Failed(_)), self.namespaces.now().loading(&ended.key));
        let namespace = self.namespaces.now().of(&ended.key);
        if outcome == Outcome::Lost {
            self.sources.not_tried(&namespace, now);
        } else {
            self.sources.ended(&ended.key, &namespace, !has_failed, rules.breaker, STAND_IN, now);
        }
        if let Some(value) = self.stale_value(&ended.key, ended.begun.after).filter(|_| has_failed) {
            ended.tell(Outcome::Stale(value.clone()));
            return Kept::Stale(value);
        }
        let began = ended.begun.stamp.unwrap_or(ended.begun.after);
        let tags = &keep.basis.tags;
        if matches!(outcome, Outcome::Value(_) | Outcome::Nothing)
            && (tags.parents().iter().any(|parent| parent.seen > began)
                || self.store.invalidations().hides_incoming(&ended.key, began, tags).is_some())
        {
            // Also where it would not have been kept.
            ended.tell(Outcome::Lost);
            return Kept::Invalidated;
        }
        let kept = match (&outcome, keep_ms, ended.begun.stamp.filter(|_| ended.is_latest)) {
            (Outcome::Value(value), Some(keep_ms), Some(stamp)) => {
                self.keep_loaded(&ended.key, value, keep_ms, stamp, keep.basis)
            }
            (Outcome::Nothing, _, Some(stamp)) if self.drop_loaded(&ended.key, stamp) => Kept::Yes,
            _ if nothing_until.is_some() && ended.is_latest => Kept::Yes,
            _ => Kept::No,
        };
        ended.tell(if kept == Kept::Invalidated { Outcome::Lost } else { outcome });
        kept
    }

    /// Writes a value with the stamp of when its load began: whatever was written since wins, here and elsewhere.
    fn keep_loaded(
        &self,
        key: &Bytes,
        value: &Bytes,
        keep_ms: Option<u64>,
        stamp: Stamp,
        basis: Basis,
    ) -> Kept {
        if !self.phase.is_serving()
            || self.clock.check().is_err()
            || !self.store.has_room()
            || self.is_void(key, stamp)
        {
            return Kept::No;
        }
        let now_ms = self.clock.now_ms();
        let ends_at_ms = match keep_ms {
            Some(ms) => Some(now_ms.saturating_add(ms)),
            None => self.namespaces.now().key_rules(key).ends_at_ms(now_ms),
        };
        let (ends_at_ms, tags) = (basis.end(ends_at_ms), basis.tags);
        let changing = self.store.changing(key);
        // Who asked had found nothing with any owner: what is left of an earlier value does not matter.
        let is_evicted = self.store.may_have_evicted_after(key, stamp.time);
        let kept = self.store.modify(key, now_ms, |present, _| {
            let is_latest = !is_evicted && present.as_ref().is_none_or(|entry| entry.newest() < stamp);
            // Asked while the shard is locked: what is invalidated from now on is swept out.
            if self.store.invalidations().hides_incoming(key, stamp, &tags).is_some() {
                return Kept::Invalidated;
            }
            if !is_latest || stamp < self.store.flushed_of(key) {
                return Kept::No;
            }
            let loaded = Entry::value(value.clone(), ends_at_ms, stamp, present.as_ref()).tagged(tags);
            *present = Some(self.namespaces.now().key_rules(key).stored(loaded));
            Kept::Yes
        });
        if kept == Kept::Yes && !self.fanout.enqueue(key, &Change::Whole, Priority::Normal, None) {
            self.keep_unsent(key);
        }
        if kept == Kept::Yes {
            // A write may have come since it was asked above.
            self.follow_journal(key);
            self.stale.changed(key, stamp);
            self.tracked.changed(key, None);
            if self.namespaces.now().are_cascading(key) {
                self.cascade(key, stamp);
            }
        }
        drop(changing);
        self.store.keep_within_limit();
        kept
    }

    /// A value was to be loaded anew, and there is none any more: it goes, unless it was changed since. Gives whether there was one.
    fn drop_loaded(&self, key: &Bytes, stamp: Stamp) -> bool {
        if !self.phase.is_serving() || self.clock.check().is_err() {
            return false;
        }
        let changing = self.store.changing(key);
        let dropped = self.store.modify(key, self.clock.now_ms(), |present, _| {
            let is_older = present.as_ref().is_some_and(|entry| entry.is_visible() && entry.newest() < stamp);
            if is_older {
                *present = Some(Entry::tombstone(stamp, present.as_ref()));
            }
            is_older
        });
        if dropped {
            if !self.fanout.enqueue(key, &Change::Whole, Priority::Normal, None) {
                self.keep_unsent(key);
            }
            self.stale.changed(key, stamp);
            self.tracked.changed(key, None);
            if self.namespaces.now().are_cascading(key) {
                self.cascade(key, stamp);
            }
        }
        drop(changing);
        dropped
    }

    /// A key was changed here, perhaps by one who tracks keys. What was begun to be loaded before is not for those who ask from now on.
    #[inline]
    pub(super) fn note_write(&self, key: &[u8], by: Option<u64>) {
        self.tracked.changed(key, by);
        let rules = self.namespaces.now().count_write(key);
        if rules.loads {
            // It may have been evicted since.
            self.note_change(key, self.newest_held(key).unwrap_or(LATEST));
        }
        if rules.cascades {
            self.cascade(key, self.newest_held(key).unwrap_or_else(|| self.clock.mint(None)));
        }
    }

    /// The same for a change by a peer, of which `newest` is the latest write.
    pub(super) fn note_change(&self, key: &[u8], newest: Stamp) {
        self.stale.changed(key, newest);
        self.granted.changed(key, newest);
        self.wanted.changed(key, newest);
    }

    /// Forgets those that do not load any more.
    pub(crate) fn tidy_loads(&self, now: Instant) {
        self.granted.drop_silent(now);
        self.wanted.drop_silent(now);
        self.sources.tidy(now);
        self.shown.tidy(now, LOAD_LIMIT);
        self.stale.drop_late(self.clock.now_ms());
    }

    /// The same for all keys.
    pub(super) fn note_flush(&self) {
        self.granted.all_changed();
        self.wanted.all_changed();
    }

    /// An incarnation is gone.
    pub(crate) fn loader_gone(&self, incarnation: u64) {
        self.granted.gone(incarnation);
    }
}
