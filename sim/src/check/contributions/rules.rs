//! The reasons for which a contribution may be missing, or may show although it was removed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rumour_crdt::{ActorId, Dot, Entry, Stamp};

use super::{Contribution, ContributionHistory, Effect, End, Held, Shown, Site, shown_of};
use crate::check::state::State;
use crate::check::{Checked, require, show};

const KEPT: &str = "an acknowledged write is kept";
const STAYS_REMOVED: &str = "removed data stays removed";

/// What the failures of a run may have done to a key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Failures<'a> {
    /// The labels of the running incarnations.
    pub(crate) running: &'a [String],
    /// The actors of the running incarnations.
    pub(crate) writers: &'a BTreeSet<ActorId>,
    /// Whether any node has lost its memory.
    pub(crate) has_crash: bool,
    /// Whether eviction explains missing writes, or a node has reported the loss of its slot.
    pub(crate) is_dropped: bool,
}

impl Failures<'_> {
    fn may_lose(&self, writer: ActorId) -> bool {
        self.has_crash && !self.writers.contains(&writer)
    }

    fn may_forget(&self, end: &End) -> bool {
        self.has_crash && !self.running.iter().any(|node| end.witnesses.contains_key(node))
    }
}

impl ContributionHistory {
    /// Checks an owner's state in the converged cluster. `entry` is `None` if the owner has no record.
    pub(crate) fn check_outcome(
        &self,
        entry: Option<&Entry>,
        now_ms: u64,
        failures: Failures<'_>,
    ) -> Checked {
        let live = entry.filter(|entry| entry.kind(now_ms).is_some());
        let shown = live.map(|entry| self.held(entry)).transpose()?.unwrap_or_default();
        if let Some(entry) = live {
            let (is, expected) = (shown_of(entry, now_ms), self.add_up(&shown));
            require(is == expected, "contributions add up", || format!("{is:?}, expected {expected:?}"))?;
        }
        if failures.is_dropped {
            return Ok(());
        }
        let failures = Failures { has_crash: failures.has_crash || self.has_worker_write, ..failures };
        for (dot, one) in &self.made {
            let state = || entry.map_or_else(|| "nothing".to_owned(), |entry| State(entry).to_string());
            match live.filter(|_| shown.contains(dot)) {
                Some(entry) => self.check_shown(one, entry, failures)?,
                None => require(
                    self.may_be_gone(one) || one.was_in_crash && failures.may_lose(dot.actor),
                    KEPT,
                    || format!("{} is missing from {}", describe(*dot, one), state()),
                )?,
            }
        }
        Ok(())
    }

    /// Returns whether a state may have survived later writes to its key, because their record was removed
    /// before the two could meet.
    pub(crate) fn has_outlived_record(&self, state: &Entry) -> bool {
        let may_show = |one: &Contribution| match &one.end {
            Some(end) => self.may_be_undone(one, end),
            None => self.was_forced,
        };
        self.held(state).is_ok_and(|held| held.iter().all(|dot| may_show(&self.made[dot])))
    }

    /// Returns whether a state holds a contribution that started before `epoch`.
    pub(crate) fn predates(&self, state: &Entry, epoch: Stamp) -> bool {
        self.held(state).is_ok_and(|held| held.iter().any(|dot| self.made[dot].started < epoch))
    }

    /// Returns whether the value written at `stamp` has expired on some node, which then removed its record
    /// without waiting for a concurrent renewal.
    pub(crate) fn has_expired_for_good(&self, stamp: Stamp) -> bool {
        self.was_forced && self.made.get(&stamp.dot()).is_some_and(|one| one.has_expired)
    }

    /// Checks that there is a reason for each contribution of `side` that the merged state does not show.
    pub(super) fn check_lost<'a>(
        &self,
        mut lost: impl Iterator<Item = &'a Dot>,
        side: &Entry,
        (merged, is_hidden): (&Entry, bool),
    ) -> Checked {
        lost.try_for_each(|dot| {
            let one = &self.made[dot];
            // A node whose clock is behind can write to a key with a stamp that is past the key's expiry.
            let is_late = one.has_expired && side.is_due(one.started.time.millis());
            // An expiry that was renewed in time explains nothing: one that takes effect hides the key or ends its epoch.
            let has_ended = merged.stamp() > one.started || is_late && merged.stamp() > side.stamp();
            let shows_expiry = is_hidden || has_ended;
            require(
                self.is_removed(one) || self.is_beaten(one) || shows_expiry && self.has_lapsed(one),
                KEPT,
                || format!("{} of {} is missing from {}", describe(*dot, one), State(side), State(merged)),
            )
        })
    }

    /// Checks that the contributions which a node takes for removed have really been removed. Losing to a
    /// concurrent write is not enough: some node must have seen that happen.
    pub(super) fn check_fenced<'a>(
        &self,
        mut dropped: impl Iterator<Item = &'a Dot>,
        sent: &Entry,
    ) -> Checked {
        dropped.try_for_each(|dot| {
            let one = &self.made[dot];
            let has_ended = self.is_removed(one) || one.has_expired || one.was_purged;
            require(has_ended, "only removed data is taken for removed", || {
                format!("{} of {}", describe(*dot, one), State(sent))
            })
        })
    }

    /// Checks that a node shows nothing that it has seen removed, or that every member has.
    pub(super) fn check_not_revived(&self, site: Site<'_>, state: &Entry, held: &Held) -> Checked {
        held.iter().try_for_each(|dot| {
            let one = &self.made[dot];
            // A node whose clock is behind shows a value until its own clock reaches the expiry.
            let has_expired_elsewhere =
                one.has_expired && state.expiry().at_ms.is_some_and(|at_ms| Some(at_ms) <= self.expired_ms);
            let is_behind = |end: &End| has_expired_elsewhere && !end.witnesses.contains_key(site.node);
            let is_known = |end: &End| end.is_known_at(site, state) && !is_behind(end);
            require(self.lasting_end(one).is_none_or(|end| !is_known(end)), STAYS_REMOVED, || {
                format!("{} shows again in {}", describe(*dot, one), State(state))
            })
        })
    }

    /// Checks a contribution that the converged cluster shows.
    fn check_shown(&self, one: &Contribution, state: &Entry, failures: Failures<'_>) -> Checked {
        let detail = || format!("{} shows in {}", describe(one.started.dot(), one), State(state));
        require(self.lasting_end(one).is_none_or(|end| failures.may_forget(end)), STAYS_REMOVED, detail)?;
        let may_win = self.replaced.time <= one.started.time
            || failures.may_lose(self.replaced.actor)
            || self.was_forced;
        require(may_win, "a write replaces everything that started before it", detail)?;
        let (epoch, expiry) = one.expiry;
        let has_expiry = epoch != state.stamp() || state.expiry().stamp >= expiry;
        // Once the record of the latest expiry is forced out, an absent member's own expiry has nothing to lose against.
        let has_outlived = |end: &End| end.is_renewed && end.latest_expiry >= expiry;
        let is_kept =
            self.was_forced && state.expiry().stamp != epoch && one.end.as_ref().is_some_and(has_outlived);
        require(has_expiry || is_kept || failures.may_lose(expiry.actor), "the latest expiry wins", detail)
    }

    /// Returns the removal of a contribution, unless it may be undone.
    fn lasting_end<'a>(&self, one: &'a Contribution) -> Option<&'a End> {
        one.end.as_ref().filter(|end| !self.may_be_undone(one, end))
    }

    /// An owner that forces a record out cannot know that a former owner saw it beat an absent member's write.
    fn may_be_undone(&self, one: &Contribution, end: &End) -> bool {
        self.is_renewed(one, end) || self.was_forced && self.is_beaten(one) && end.is_unknown_to_owners()
    }

    /// Once a record has gone without an absent member, that member's concurrent `EXPIRE` keeps the key. So does
    /// that of a node whose clock has not reached the expiry yet.
    fn is_renewed(&self, one: &Contribution, end: &End) -> bool {
        (self.was_forced || one.has_expired) && end.is_renewed
    }

    fn is_removed(&self, one: &Contribution) -> bool {
        // A node that no longer knows how much of a share it has removed ends the whole share.
        let continues_removed = || self.made.get(&one.started.dot()).is_some_and(|first| first.end.is_some());
        one.end.is_some() || one.started < self.swept || self.was_forced && continues_removed()
    }

    fn may_be_gone(&self, one: &Contribution) -> bool {
        self.is_removed(one) || self.has_lapsed(one) || self.is_beaten(one)
    }

    /// Whether a node has seen an expiry pass that ends the contribution's life.
    fn has_lapsed(&self, one: &Contribution) -> bool {
        one.has_expired || self.expired_ms.is_some_and(|expired_ms| one.life.millis() <= expired_ms)
    }

    /// Whether a write that replaces the key, or one of another type, is later than the contribution's start.
    fn is_beaten(&self, one: &Contribution) -> bool {
        let mut other_types = self.written_as.iter().filter(|(kind, _)| **kind != one.kind);
        self.replaced > one.started || other_types.any(|(_, latest)| *latest > one.started)
    }

    /// Returns what these contributions show together: each element's latest put plus its increments.
    fn add_up(&self, held: &Held) -> Shown {
        type Put<'a> = (Stamp, &'a Bytes);
        let mut elements: BTreeMap<&Bytes, (Option<Put<'_>>, Option<i128>)> = BTreeMap::new();
        for one in held.iter().map(|dot| &self.made[dot]) {
            let (put, added) = elements.entry(&one.name).or_default();
            match &one.effect {
                Effect::Value(text) | Effect::Put(text) => *put = Some((one.started, text)).max(*put),
                Effect::Add(amount) => *added.get_or_insert(0) += amount,
            }
        }
        let text = |put: Option<(Stamp, &Bytes)>, added: Option<i128>| {
            let put = put.map_or_default(|(_, text)| text.clone());
            // Increments that are concurrent with a value other than a number leave it as it is.
            let base =
                if put.is_empty() { Some(0) } else { String::from_utf8_lossy(&put).parse::<i128>().ok() };
            base.zip(added).map_or(put, |(base, added)| (base + added).to_string().into())
        };
        elements.into_iter().map(|(name, (put, added))| (name.clone(), text(put, added))).collect()
    }
}

fn describe(dot: Dot, one: &Contribution) -> String {
    let what = match one.effect {
        Effect::Value(_) => "the value",
        Effect::Put(_) => "the put",
        Effect::Add(_) => "the increment",
    };
    format!("{what} {dot} of \"{}\" (started {})", show(&one.name), one.started)
}
