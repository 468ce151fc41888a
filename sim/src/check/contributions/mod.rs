//! The fate of every value, put and increment that a client wrote.
//!
//! The model does not predict the result of a merge. It asks for a reason whenever a contribution disappears, and
//! requires that a removed contribution never shows again. So it holds across epochs and removed tombstones.
//! This file records what happens to a key, and `rules` judges it.

mod end;
mod parts;
mod rules;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rumour::internals::Removal;
use rumour_crdt::{Contents, Dot, Entry, Hlc, Kind, Stamp};

use self::end::End;
use self::parts::{Part, total, visit_parts};
pub(crate) use self::parts::{Shown, shown_of};
pub(crate) use self::rules::Failures;
use super::{Broken, Checked, require};

/// The node at which something happens to a key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Site<'a> {
    /// The label of the incarnation.
    pub(crate) node: &'a str,
    pub(crate) is_owner: bool,
    pub(crate) now_ms: u64,
}

/// Everything that was written to one key.
#[derive(Debug)]
pub(crate) struct ContributionHistory {
    made: BTreeMap<Dot, Contribution>,
    /// The latest write that replaced the whole key, such as `SET` or `DEL`.
    replaced: Stamp,
    /// The number of such writes.
    replacements: u64,
    /// The latest flush or invalidation that covers the key.
    swept: Stamp,
    /// The latest write to a counter or collection of each type.
    written_as: BTreeMap<Kind, Stamp>,
    /// The latest time at which the key has expired on some node, in Unix milliseconds.
    expired_ms: Option<u64>,
    /// When the life of each state began, by the state's latest contribution or removal.
    lives: BTreeMap<Stamp, Hlc>,
    /// Whether a node removed a dead record without waiting for every member.
    was_forced: bool,
    /// Whether a worker has stamped a write, which may be lost although no server has failed.
    has_worker_write: bool,
    /// Whether only the scenario can judge the key: it has a source, or a rollback may have taken back a write. The
    /// model does not know which writes were answered.
    pub(crate) is_unjudged: bool,
}

/// A value, a put or an increment.
#[derive(Debug)]
struct Contribution {
    name: Bytes,
    kind: Kind,
    effect: Effect,
    /// The stamp of the write. For an increment, that of the first increment of its share.
    started: Stamp,
    /// When the oldest life that it has been part of began. A life lasts from a write that finds the key dead
    /// or replaces it until the key is dead again. An expiry ends the lives that began before it.
    life: Hlc,
    /// The epoch and the stamp of the latest expiry that a client set while its node held the contribution.
    expiry: (Stamp, Stamp),
    /// Whether a node has hidden it because the key expired.
    has_expired: bool,
    /// Whether a node held it when it lost its memory.
    was_in_crash: bool,
    /// Whether a node that may not evict it has dropped it, because a debt names a write that replaces it.
    was_purged: bool,
    end: Option<End>,
}

#[derive(Debug)]
enum Effect {
    Value(Bytes),
    Put(Bytes),
    Add(i128),
}

/// The contributions that a state holds.
type Held = BTreeSet<Dot>;

impl Default for ContributionHistory {
    fn default() -> Self {
        Self {
            made: BTreeMap::new(),
            replaced: Stamp::ZERO,
            replacements: 0,
            swept: Stamp::ZERO,
            written_as: BTreeMap::new(),
            expired_ms: None,
            lives: BTreeMap::new(),
            was_forced: false,
            has_worker_write: false,
            is_unjudged: false,
        }
    }
}

impl ContributionHistory {
    /// Records a client's write. It removes the contributions that it observed and did not keep.
    pub(crate) fn mint(&mut self, site: Site<'_>, before: Option<&Entry>, after: &Entry) -> Checked {
        self.note_write(after);
        self.note_contributions(before, after);
        let held = self.held(after)?;
        let is_after_epoch = held.iter().all(|dot| self.made[dot].started >= after.stamp());
        require(is_after_epoch, "a write continues nothing that its node has seen replaced", || {
            format!("{after:?}")
        })?;
        if let Some(before) = before {
            let observed = self.see(before, site.now_ms)?;
            self.bury(site, observed.difference(&held), before);
            self.update(observed.difference(&held), |one| {
                if let Some(end) = &mut one.end {
                    end.is_observed = true;
                }
            });
        }
        let expiry = after.expiry().stamp;
        if expiry == after.newest() {
            self.update(&held, |one| one.expiry = one.expiry.max((after.stamp(), expiry)));
        }
        self.store(site, before, after, &held)
    }

    /// Records a merge. Every contribution that it drops or hides needs a reason.
    pub(crate) fn merge(
        &mut self,
        site: Site<'_>,
        before: Option<&Entry>,
        incoming: &Entry,
        after: &Entry,
    ) -> Checked {
        let (held, mut offered) = (self.held(after)?, Held::new());
        let is_hidden = self.note_expiry(after, site.now_ms);
        for (side, other) in before.into_iter().flat_map(|before| [(before, incoming), (incoming, before)]) {
            // The other side's writer may have seen the expiry pass before this node does.
            if after.stamp() > side.stamp() || after.expiry().stamp != side.expiry().stamp {
                self.see(side, other.newest().time.millis())?;
            }
        }
        for side in before.into_iter().chain([incoming]) {
            let theirs = self.see(side, site.now_ms)?;
            let lost = theirs.iter().filter(|dot| is_hidden || !held.contains(dot));
            self.check_lost(lost, side, (after, is_hidden))?;
            self.bury(site, theirs.difference(&held), side);
            offered.extend(theirs);
        }
        require(held.is_subset(&offered), "a merge adds nothing", || format!("{after:?}"))?;
        self.update(&held, |one| one.has_expired |= is_hidden);
        self.store(site, before.into_iter().chain([incoming]), after, &held)
    }

    /// Records that a node took parts of an entry for removed, because it once had them. If that `is_eviction`,
    /// they need not have been removed.
    pub(crate) fn fence(&mut self, site: Site<'_>, sent: &Entry, kept: &Entry, is_eviction: bool) -> Checked {
        let (offered, held) = (self.see(sent, site.now_ms)?, self.held(kept)?);
        if is_eviction {
            // No member has a record of this removal, so it may also end the later increments of a share.
            self.was_forced = true;
        } else {
            self.check_fenced(offered.difference(&held), sent)?;
        }
        self.bury(site, offered.difference(&held), sent);
        Ok(())
    }

    /// Records that a node hid a state because of an invalidation. `before` is `None` if it had just arrived.
    pub(crate) fn invalidate(&mut self, site: Site<'_>, before: Option<&Entry>, after: &Entry) -> Checked {
        self.sweep(after.stamp());
        let Some(before) = before else { return Ok(()) };
        let (offered, held) = (self.held(before)?, self.held(after)?);
        self.bury(site, offered.difference(&held), before);
        Ok(())
    }

    /// Records a flush or an invalidation, which ends the contributions that started before it.
    pub(crate) fn sweep(&mut self, stamp: Stamp) {
        self.swept = self.swept.max(stamp);
    }

    /// Records that a node has a state or a delta at `now_ms`, and returns its contributions.
    pub(crate) fn see(&mut self, entry: &Entry, now_ms: u64) -> Result<Held, Broken> {
        let held = self.held(entry)?;
        if self.note_expiry(entry, now_ms) {
            self.update(&held, |one| one.has_expired = true);
        }
        Ok(held)
    }

    /// Records that a node removed its record of the key.
    pub(crate) fn remove(&mut self, site: Site<'_>, entry: &Entry, why: Removal) -> Checked {
        if why == Removal::Released {
            self.forget(site.node);
            return Ok(());
        }
        let held = self.see(entry, site.now_ms)?;
        self.bury(site, held.iter(), entry);
        let is_forced = why == Removal::Forced;
        self.was_forced |= is_forced;
        if is_forced || why == Removal::Collected {
            let ends = self.made.values_mut().filter_map(|one| one.end.as_mut());
            ends.for_each(|end| end.remove_record(site.node, is_forced));
        }
        Ok(())
    }

    /// Records that a node has evicted or released its record, and no longer knows what was removed.
    pub(crate) fn forget(&mut self, node: &str) {
        let witnesses = self.made.values_mut().filter_map(|one| one.end.as_mut()?.witnesses.get_mut(node));
        witnesses.for_each(|known| *known = None);
    }

    /// Records that a node which may not evict this state has learned that it is replaced, and has dropped it.
    pub(crate) fn purge(&mut self, entry: &Entry) {
        let held = self.held(entry).unwrap_or_default();
        self.update(&held, |one| one.was_purged = true);
    }

    /// Records that a node lost its memory while it held this state.
    pub(crate) fn crash(&mut self, entry: &Entry) {
        // The state was checked when it was stored.
        let held = self.held(entry).unwrap_or_default();
        self.update(&held, |one| one.was_in_crash = true);
    }

    /// Records that a worker has stamped the latest write of this state, and may lose it before it answers.
    pub(crate) fn await_answer(&mut self, written: &Entry) {
        self.has_worker_write = true;
        let worker = written.newest().actor;
        let held = self.held(written).unwrap_or_default();
        self.update(held.iter().filter(|dot| dot.actor == worker), |one| one.was_in_crash = true);
    }

    pub(crate) fn replacements(&self) -> u64 {
        self.replacements
    }

    /// Lists the writes that put an element.
    pub(crate) fn puts<'a>(&'a self, name: &'a [u8]) -> impl Iterator<Item = Dot> {
        let puts = self.made.iter().filter(|(_, one)| matches!(one.effect, Effect::Put(_)));
        puts.filter(move |(_, one)| one.name == name).map(|(dot, _)| *dot)
    }

    /// Returns the contributions in a state or a delta, all of which must have been recorded.
    fn held(&self, entry: &Entry) -> Result<Held, Broken> {
        let (mut held, mut strange) = (Held::new(), None);
        visit_parts(entry, &mut |part| {
            let (name, last) = match part {
                Part::Value(stamp) => {
                    let is_value = |one: &Contribution| matches!(one.effect, Effect::Value(_));
                    held.extend(self.made.get(&stamp.dot()).is_some_and(is_value).then(|| stamp.dot()));
                    return;
                }
                Part::Put { name, stamp, .. } => (name, stamp.dot()),
                Part::Share { name, started, counted } => {
                    let dot = |seq: &u64| Dot { actor: started.actor, seq: *seq };
                    let earlier = self.made.range(dot(counted.start())..dot(counted.end()));
                    held.extend(earlier.filter(|(_, one)| one.started == started).map(|(dot, _)| *dot));
                    (name, dot(counted.end()))
                }
            };
            if self.made.get(&last).is_some_and(|one| one.name == name) {
                _ = held.insert(last);
            } else {
                strange = Some(last);
            }
        });
        require(strange.is_none(), "every element was written by a client", || {
            format!("{strange:?} in {entry:?}")
        })?;
        Ok(held)
    }

    fn update<'a>(
        &mut self,
        dots: impl IntoIterator<Item = &'a Dot>,
        mut update: impl FnMut(&mut Contribution),
    ) {
        dots.into_iter().for_each(|dot| self.made.get_mut(dot).into_iter().for_each(&mut update));
    }

    /// Records which concurrent contributions a write may beat.
    fn note_write(&mut self, after: &Entry) {
        let epoch = after.stamp();
        if !epoch.is_derived() {
            self.replaced = self.replaced.max(epoch);
            self.replacements += u64::from(epoch == after.newest());
        }
        let Some(contents) = after.contents() else { return };
        let latest = self.written_as.entry(contents.kind()).or_insert(Stamp::ZERO);
        *latest = contents.latest().max(*latest);
    }

    /// Records the contributions that a write has made.
    fn note_contributions(&mut self, before: Option<&Entry>, after: &Entry) {
        let continued = before.filter(|before| before.stamp() == after.stamp());
        visit_parts(after, &mut |part| {
            let (name, started, dot) = match &part {
                Part::Value(stamp) => (&b""[..], *stamp, stamp.dot()),
                Part::Put { name, stamp, .. } => (*name, *stamp, stamp.dot()),
                Part::Share { name, started, counted } => {
                    (*name, *started, Dot { actor: started.actor, seq: *counted.end() })
                }
            };
            if self.made.contains_key(&dot) {
                return;
            }
            let kind = after.contents().map_or(Kind::String, Contents::kind);
            let (kind, effect) = match &part {
                Part::Value(_) => (Kind::String, Effect::Value(written_value(after))),
                Part::Put { text, .. } => (kind, Effect::Put(text())),
                Part::Share { .. } => {
                    let earlier = continued.map_or(0, |before| total(before, name));
                    (kind, Effect::Add(total(after, name) - earlier))
                }
            };
            let contribution = Contribution {
                name: Bytes::copy_from_slice(name),
                kind,
                effect,
                started,
                life: started.time,
                expiry: (Stamp::ZERO, Stamp::ZERO),
                has_expired: false,
                was_in_crash: false,
                was_purged: false,
                end: None,
            };
            self.made.insert(dot, contribution);
        });
    }

    /// Returns whether an entry has expired at `now_ms`, and records that.
    fn note_expiry(&mut self, entry: &Entry, now_ms: u64) -> bool {
        let (is_due, expiry) = (entry.is_due(now_ms), entry.expiry());
        if is_due {
            self.expired_ms = self.expired_ms.max(expiry.at_ms).max(Some(expiry.stamp.time.millis()));
        }
        is_due
    }

    /// Records that a node has dropped contributions of the state `from`.
    fn bury<'a>(&mut self, site: Site<'_>, dots: impl Iterator<Item = &'a Dot>, from: &Entry) {
        let expiry = from.expiry().stamp;
        self.update(dots, |one| one.end.get_or_insert_with(|| End::new(expiry)).add_witness(site, expiry));
    }

    /// Records that a node has stored `state`, which it made from `sources`, and checks what it shows.
    fn store<'a>(
        &mut self,
        site: Site<'_>,
        sources: impl IntoIterator<Item = &'a Entry>,
        state: &Entry,
        held: &Held,
    ) -> Checked {
        if state.is_due(site.now_ms) {
            return Ok(());
        }
        if let Some(contents) = state.contents() {
            let sources = sources.into_iter().filter(|source| !source.is_due(site.now_ms));
            let continued = sources.filter_map(Entry::contents).map(Contents::latest);
            let continued = continued.filter(|latest| *latest > state.stamp()).chain([contents.latest()]);
            let lives = continued.filter_map(|latest| self.lives.get(&latest).copied());
            let lives = lives.chain(held.iter().map(|dot| self.made[dot].life));
            let life = lives.fold(contents.latest().time, Hlc::min);
            self.lives.insert(contents.latest(), life);
            self.update(held, |one| one.life = life);
        }
        let expiry = state.expiry().stamp;
        if expiry != state.stamp() {
            self.update(held, |one| {
                one.end.iter_mut().for_each(|end| end.is_renewed |= end.expiry != expiry);
            });
        }
        self.check_not_revived(site, state, held)
    }
}

/// Returns the value that an entry's increments are added to.
fn written_value(entry: &Entry) -> Bytes {
    entry.with_contents(Contents::new(Kind::String)).live_value(0).unwrap_or_default()
}
