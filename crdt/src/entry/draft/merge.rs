//! Merges a peer's write record into a draft.

use super::{Draft, Form};
use crate::counter::Reset;
use crate::entry::write_record::Opened;
use crate::fields::in_place::{Effect, Operation};
use crate::{ActorId, Counter, Kind, Lattice, Lost, Merged, Stamp, WriteRecord};

impl<'a> Draft<'a> {
    /// Merges a record at `now_ms` (Unix milliseconds), like [`Entry::receive`](crate::Entry::receive). New
    /// contributions get `unbroken_since`. See [`Entry::without_removed`](crate::Entry::without_removed) for
    /// `has_merged`.
    ///
    /// It covers a write to the same epoch and type, and a whole key that is new or has seen all that it replaces.
    /// It does not cover a write that an expiry or an earlier removal may affect, or a whole key with contributions
    /// of other writers. Then it returns `None`: drop the draft, whose source has not changed.
    pub fn merge(
        &mut self,
        record: &WriteRecord<'a>,
        (now_ms, unbroken_since): (u64, u64),
        has_merged: &dyn Fn(Stamp) -> bool,
    ) -> Option<Merged> {
        let theirs = record.open();
        let life_ms = now_ms.max(self.newest().max(record.newest()).time.millis());
        if [&self.header, &theirs.header]
            .iter()
            .any(|it| it.expires_at_ms.is_some_and(|at_ms| at_ms <= life_ms))
        {
            return None;
        }
        let later_expiry = theirs.header.expiry_stamp.filter(|stamp| Some(*stamp) > self.header.expiry_stamp);
        if later_expiry.is_some_and(has_merged) {
            return None;
        }
        let shares = if theirs.kind == Some(Kind::String) { theirs.counter() } else { Counter::default() };
        if self.is_absent || theirs.header.stamp > self.header.stamp {
            if !self.is_superseded_by(&theirs, record.is_delta())
                || theirs.header.value.is_some() && has_merged(record.epoch())
            {
                return None;
            }
            self.reset(theirs.header.clone());
        } else if !self.header.may_join(&theirs.header) {
            return None;
        }
        // A delta must not start a key, and a whole key removes the elements that it does not list.
        let is_whole = theirs.kind.is_some() && !record.is_delta();
        match (self.kind(), theirs.kind) {
            (_, None) => {}
            (Some(ours), Some(kind)) if ours == kind && !is_whole => {}
            (None, Some(kind)) if kind != Kind::Values && is_whole == self.is_new => {
                self.start(kind, unbroken_since);
                self.has_changed = true;
            }
            _ => return None,
        }
        if self.may_have_removed(&theirs, &shares, has_merged) {
            return None;
        }
        let was_shown = record.is_delta() && later_expiry.is_none() && self.shows_members_of(&theirs);
        if self.header.join(&theirs.header) {
            self.header_changed();
        }
        let mut merged = Merged::default();
        self.merge_contributions(&theirs, &shares, &mut merged);
        if is_whole && !(self.is_visible() && self.is_written_only_by(record.newest().actor)) {
            return None;
        }
        let is_repeat = was_shown && self.shows_members_of(&theirs);
        Some(Merged { changed: self.has_changed, is_repeat, ..merged })
    }

    /// Returns whether a record only puts members of a set or sorted set that exist here, with their scores.
    #[inline]
    fn shows_members_of(&self, theirs: &Opened<'_>) -> bool {
        let mut are_shown = None;
        if matches!(theirs.kind, Some(Kind::Set | Kind::SortedSet)) {
            theirs.peek_elements(|change| {
                let put = change.put.filter(|_| are_shown != Some(false) && change.counter.is_empty());
                are_shown = Some(put.is_some_and(|(_, value)| self.shows_member(change.name, value)));
            });
        }
        are_shown == Some(true)
    }

    /// Returns whether a state of a higher epoch replaces this one without a conflict or a trace.
    fn is_superseded_by(&self, theirs: &Opened<'_>, is_delta: bool) -> bool {
        if is_delta || self.is_absent {
            // A tombstone for an absent key may be one that this node has removed.
            return !is_delta && (theirs.header.value.is_some() || theirs.kind.is_some());
        }
        self.newest() < theirs.header.stamp
            && self
                .seen_with_contents()
                .is_some_and(|ours| ours.iter().all(|dot| theirs.header.seen.covers(dot)))
    }

    /// Returns whether the record may bring back a put or a share that this node has merged and removed.
    fn may_have_removed(
        &self,
        theirs: &Opened<'_>,
        shares: &Counter,
        has_merged: &dyn Fn(Stamp) -> bool,
    ) -> bool {
        let lacks = |shares: &Counter, held: Option<&Counter>| {
            shares.without(held, Reset::Final, has_merged).is_some()
        };
        if theirs.kind.is_none_or(|kind| kind == Kind::String) {
            return lacks(shares, self.counter());
        }
        let mut is_suspect = false;
        theirs.peek_elements(|change| {
            is_suspect |= change.put.is_some_and(|(stamp, _)| has_merged(stamp));
            if !change.counter.is_empty() {
                let mut lacks_held = None;
                self.read_listed(change.name, &mut |_, held| lacks_held = Some(lacks(change.counter, held)));
                is_suspect |= lacks_held.unwrap_or_else(|| lacks(change.counter, None));
            }
        });
        is_suspect
    }

    fn merge_contributions(&mut self, theirs: &Opened<'_>, shares: &Counter, merged: &mut Merged) {
        let Some(kind) = theirs.kind else { return };
        self.has_changed |= self.note_contribution(theirs.latest);
        if kind == Kind::String {
            self.has_changed |= self.scratch.counter.join(shares);
            return;
        }
        let mut effect = Effect::default();
        let mut their_seen = std::mem::take(&mut self.scratch.their_seen);
        theirs.elements(&mut their_seen, |change, seen| {
            self.apply(change.name, Operation::Merge(change, seen), &mut effect);
        });
        self.has_changed |= effect.changed | self.seen_dots().is_some_and(|seen| seen.join(&their_seen));
        self.scratch.their_seen = their_seen;
        // Set members have no value to lose, and a multi-value register keeps all concurrent values.
        if matches!(kind, Kind::Map | Kind::SortedSet) {
            let lost = effect
                .met
                .into_iter()
                .filter(|met| kind == Kind::Map || met.losing_value != met.winning_value);
            lost.for_each(|met| merged.report(|| Lost::Element(met).into()));
        }
    }

    /// Returns whether `writer` has certainly made all contributions.
    fn is_written_only_by(&self, writer: ActorId) -> bool {
        match &self.form {
            Form::Counter => self.scratch.counter.tops().all(|dot| dot.actor == writer),
            Form::Packed(fields) => {
                !fields.has_counters() && self.scratch.fields.seen.tops().all(|dot| dot.actor == writer)
            }
            Form::None | Form::Entry(_) => false,
        }
    }
}
