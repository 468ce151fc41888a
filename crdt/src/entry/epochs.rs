//! Merges states whose epochs or types differ, when one has contributions that are later than the other's epoch.
//!
//! The epoch is a threshold: a contribution survives if it started after it.

use super::{Body, Conflict, ENTRY_DOTS_LIMIT, Entry, Merged};
use crate::{Contents, Dot, Kind, Stamp, VersionVector};

impl Entry {
    /// Returns whether anything is left of this state or delta after [`remove_before`](Self::remove_before).
    pub fn outlives(&self, epoch: Stamp) -> bool {
        self.stamp >= epoch || self.last_lasting_write() > epoch
    }

    /// Removes the writes that started before `epoch`, as a delete with that stamp does. A delta that has later
    /// contributions stays a delta, because other replicas may hold more of them.
    pub fn remove_before(&mut self, epoch: Stamp) {
        let mut delete = Self::of_epoch(epoch);
        if self.is_delta() && self.outlives(epoch) {
            delete.contents = self.contents().map(|contents| Box::new(Contents::delta(contents.kind())));
        }
        // The loss of the earlier writes is intended, and no conflict.
        let _ = self.merge_with_expiry(&delete, 0, &|_| false);
    }

    /// Returns whether the epoch's write stored a value, even if that has expired since.
    pub(super) fn is_value(&self) -> bool {
        match (&self.body, self.contents()) {
            (Body::Value(_), _) | (Body::Expired, None) => true,
            (Body::Tombstone, _) => false,
            (Body::Expired, Some(contents)) => {
                contents.is_on_value()
                    || self.expiry_register.as_ref().is_none_or(|register| register.hides_value())
            }
        }
    }

    /// Records that an expired entry held a value, which its contents alone do not show.
    pub(super) fn note_value(&mut self) {
        if let (Body::Expired, Some(contents)) = (&self.body, &mut self.contents) {
            contents.set_on_value(true);
        }
    }

    #[inline]
    pub(super) fn last_contribution(&self) -> Stamp {
        self.contents().map_or(Stamp::ZERO, Contents::latest)
    }

    /// Returns the latest write that can outlive a delete: a contribution, or an expiry that was not set on a value.
    pub(super) fn last_lasting_write(&self) -> Stamp {
        let register = self.expiry_register.as_ref().filter(|_| !self.is_value());
        self.last_contribution().max(register.map_or(Stamp::ZERO, |register| register.newest()))
    }

    /// Returns whether the states need [`merge_across_epochs`](Self::merge_across_epochs). Otherwise they have one
    /// epoch and one type, or the higher epoch replaces the other state entirely.
    #[inline]
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        if self.stamp == other.stamp {
            return self
                .contents()
                .zip(other.contents())
                .is_some_and(|(ours, theirs)| ours.kind() != theirs.kind());
        }
        let (low, high) = if self.stamp < other.stamp { (self, other) } else { (other, self) };
        low.last_contribution() > high.stamp
    }

    /// Raises both states to their common epoch and merges them.
    #[cold]
    pub(super) fn merge_across_epochs(&mut self, other: &Self) -> Merged {
        let (epoch, kind) = self.common_epoch(other);
        let stays_delta = self.is_delta() && (other.is_delta() || other.stamp < self.stamp);
        let mut merged = Merged {
            overtaken: self.stamp.max(self.last_contribution()) > other.stamp.max(other.last_contribution()),
            ..Merged::default()
        };
        let mut seen = VersionVector::from(epoch.dot());
        if self.stamp == epoch {
            seen.join(&self.seen);
        }
        let [ours, theirs] = [(&*self, other), (other, &*self)].map(|(side, rival)| {
            let mut is_lost = side.stamp < epoch
                && (side.stamp < rival.stamp || side.is_value())
                && !side.stamp.is_derived()
                && !rival.seen.covers(side.stamp.dot());
            let mut dropped = VersionVector::new();
            let mut raised = side.raised(epoch, kind, &mut |dot| {
                is_lost |= !rival.seen.covers(dot);
                dropped.insert(dot);
            });
            if is_lost {
                merged.report(|| Conflict { element: None, losing: side.side(), winning: rival.side() });
            }
            side.record_ended(epoch, &dropped, &mut seen);
            // Merging with a whole state would drop the list of the elements that a delta removes.
            if stays_delta && raised.contents.is_none() {
                raised.contents = kind.map(|kind| Box::new(Contents::delta(kind)));
            }
            raised
        });
        let (mut high, mut low) = if self.stamp < other.stamp { (theirs, ours) } else { (ours, theirs) };
        if high.is_value() {
            low = high.with_contents(low.contents.map_or_else(|| Contents::new(Kind::String), |kept| *kept));
        }
        let unbroken_since = [&high, &low].map(|side| side.contents().map_or(0, Contents::unbroken_since));
        high.merge_in_order(&low, &mut merged);
        for expiry in self.expiry_stamps().chain(other.expiry_stamps()) {
            if !expiry.is_derived() && high.expiry_stamps().all(|kept| kept != expiry) {
                seen.join(&expiry.dot().into());
            }
        }
        seen.prune(ENTRY_DOTS_LIMIT);
        high.seen = seen;
        // The pruning above may have dropped the expiry write that lost. If `other` arrived again, the ordinary merge
        // would add that write and report a change. Adding it now keeps the merge idempotent.
        if !high.overlaps(other) {
            high.record_losing_expiry(other);
        }
        high.contents
            .iter_mut()
            .for_each(|kept| kept.set_unbroken_since(unbroken_since[0].max(unbroken_since[1])));
        if stays_delta {
            high.unsettle();
        } else {
            high.settle();
        }
        merged.changed = high != *self;
        *self = high;
        merged
    }

    /// Adds the writes of this state that end in `epoch` to `seen`, so that their loss is not reported again. A
    /// redelivery of this state leaves `seen` as it is, even if it is full.
    fn record_ended(&self, epoch: Stamp, dropped: &VersionVector, seen: &mut VersionVector) {
        if self.last_contribution() <= epoch {
            seen.insert_after_front(self.stamp.dot());
            seen.join(&self.seen_with_contents());
        } else {
            seen.insert_after_front(dropped.iter().next().unwrap_or(self.stamp.dot()));
            seen.join(dropped);
            seen.join(&self.seen);
        }
        seen.prune(ENTRY_DOTS_LIMIT);
    }

    /// Returns the epoch of the merged state, and the type that was written last.
    fn common_epoch(&self, other: &Self) -> (Stamp, Option<Kind>) {
        let rank = |side: &Self| (side.last_contribution(), side.stamp, side.contents().map(Contents::kind));
        let (earlier, _, earlier_kind) = rank(self).min(rank(other));
        let (later, _, kind) = rank(self).max(rank(other));
        let high = if self.stamp < other.stamp { other } else { self };
        if earlier_kind != kind && high.stamp < earlier && earlier < later {
            return (earlier.just_after(), kind);
        }
        let replaces_value = |side: &Self| {
            !side.is_value() && side.last_contribution() > high.stamp && kind != Some(Kind::String)
        };
        let is_replaced = high.is_value() && (replaces_value(self) || replaces_value(other));
        (if is_replaced { high.stamp.successor() } else { high.stamp }, kind)
    }

    /// Returns what is left of this state in `epoch`, in which contributions have the type `kind`. Calls `dropped`
    /// for the visible contributions that end.
    pub(super) fn raised(&self, epoch: Stamp, kind: Option<Kind>, dropped: &mut dyn FnMut(Dot)) -> Self {
        let has_kind = self.contents().is_none_or(|contents| Some(contents.kind()) == kind);
        if self.stamp == epoch {
            // Contents of another type have no contributions after the epoch, but their expiry belongs to it.
            return match kind {
                Some(kind) if !has_kind => self.with_contents(Contents::delta(kind)),
                _ => self.clone(),
            };
        }
        let mut raised = Self::of_epoch(epoch);
        raised.seen.join(&self.seen);
        raised.seen.prune(ENTRY_DOTS_LIMIT);
        let Some(contents) = self.contents() else { return raised };
        if !has_kind || self.last_contribution() <= epoch {
            contents.tops().filter(|_| !contents.is_empty()).for_each(dropped);
            return raised;
        }
        let mut kept = contents.started_after(epoch, dropped);
        kept.set_on_value(false);
        raised.contents = Some(Box::new(kept));
        raised
    }

    /// Returns a tombstone at `epoch`, which need not be the stamp of a write.
    pub(super) fn of_epoch(epoch: Stamp) -> Self {
        Self::tombstone(epoch, None)
    }
}
