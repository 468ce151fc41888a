//! Carries an expiry from a lower epoch into the epoch that has replaced it.
//!
//! [`Entry::merge`] leaves each expiry in its epoch. No lattice can do otherwise, because a replica that has dropped an
//! expired value cannot apply a later expiry to it, while another one can. Carrying is therefore a local step after the
//! merge. It only raises the stamp of the expiry, so replicas that exchange their results converge.

use super::expiry::ExpiryRegister;
use super::{Body, ENTRY_DOTS_LIMIT, Entry, Expiry, ExpiryPolicy, Merged, NEVER};
use crate::{Contents, Hlc, Kind, Stamp};

/// The expiry of a state whose epoch a merge may end.
pub(super) struct EarlierExpiry {
    /// The state without its data.
    header: Entry,
    was_on_value: bool,
    kind: Kind,
    latest_contribution: Stamp,
    /// The start of the latest share of a counter or an element.
    counted_since: Stamp,
}

impl EarlierExpiry {
    /// Returns `None` if the state has never had an expiry.
    pub(super) fn of(state: &Entry) -> Option<Self> {
        if state.expires_at_ms == NEVER && state.expiry_register.is_none() {
            return None;
        }
        let header = Entry {
            body: if state.body == Body::Expired { Body::Expired } else { Body::Tombstone },
            expires_at_ms: state.expires_at_ms,
            expiry_register: state.expiry_register.clone(),
            ..Entry::of_epoch(state.stamp)
        };
        Some(Self {
            header,
            was_on_value: state.is_value(),
            kind: state.contents().map_or(Kind::String, Contents::kind),
            latest_contribution: state.last_contribution(),
            counted_since: state.contents().map_or(Stamp::ZERO, Contents::counted_since),
        })
    }

    /// Returns whether this is a change that was made after the epoch of `target`, and applies to that key.
    fn is_change_of(&self, target: &Entry, is_automatic: &dyn Fn(Expiry) -> bool) -> bool {
        if self.header.last_expiry() <= target.stamp {
            return false;
        }
        if !self.was_on_value && !target.is_value() {
            return true;
        }
        // The epoch just after a value is its removal, whose real time is unknown.
        let has_ended = self.was_on_value && target.stamp == self.header.stamp.just_after();
        let has_data = target.is_value() || target.contents.is_some();
        let stays_with_its_data = !target.is_value() && self.latest_contribution > target.stamp;
        has_data
            && !has_ended
            && !self.header.has_rivals()
            && (stays_with_its_data || !is_automatic(self.header.expiry()))
    }

    /// Returns whether increments have outlived the delete that began the epoch of `target`. Their writer has seen a
    /// counter with an expiry, so its client sets none.
    fn is_kept_by_increments(&self, target: &Entry) -> bool {
        let at_ms = self.header.expires_at_ms;
        self.counted_since > target.stamp
            && !target.is_value()
            && at_ms != NEVER
            && at_ms > target.stamp.time.millis()
    }
}

impl Entry {
    /// Like [`merge`](Self::merge), and carries the expiry of an epoch that ends.
    #[inline]
    pub(super) fn merge_with_expiry(
        &mut self,
        other: &Self,
        now_ms: u64,
        is_automatic: &dyn Fn(Expiry) -> bool,
    ) -> Merged {
        let overlaps = self.overlaps(other);
        let earlier = |side: &Self, rival: &Self| {
            let may_outlast = overlaps || side.stamp < rival.stamp && side.last_expiry() > rival.stamp;
            may_outlast.then(|| EarlierExpiry::of(side)).flatten()
        };
        let (ours, theirs) = (earlier(self, other), earlier(other, self));
        let mut merged = self.merge(other);
        if ours.is_some_and(|ours| self.carry_expiry(ours, now_ms, is_automatic)) {
            merged.overtaken = true;
        }
        if let Some(theirs) = theirs.filter(|theirs| theirs.header.stamp < self.stamp) {
            // The merge has recorded the writes that `other` has lost. If a losing expiry displaced them from a full
            // vector, a redelivery would report them again.
            let mut seen = self.seen.clone();
            merged.changed |= self.carry_expiry(theirs, now_ms, is_automatic);
            seen.join(&self.seen);
            seen.prune(ENTRY_DOTS_LIMIT);
            self.seen = seen;
        }
        merged
    }

    /// Applies the expiry of a lower epoch, unless this state has a later one. Returns whether the expiry has changed.
    #[cold]
    pub(super) fn carry_expiry(
        &mut self,
        mut earlier: EarlierExpiry,
        now_ms: u64,
        is_automatic: &dyn Fn(Expiry) -> bool,
    ) -> bool {
        if earlier.header.stamp >= self.stamp {
            return false;
        }
        if !earlier.is_change_of(self, is_automatic) {
            if !earlier.is_kept_by_increments(self) {
                return false;
            }
            // Different expiries get different stamps, so that the version shows which one a replica has kept.
            let stamp = earlier
                .header
                .expiry_stamp()
                .derive(Hlc::from_bits(self.stamp.time.bits().saturating_add(1)));
            earlier.header.expiry_register = Some(Box::new(ExpiryRegister::LastWriter(stamp)));
        }
        if self.is_value() {
            return self.carry_to_value(earlier.header.expiry(), now_ms);
        }
        let kind = self.contents().map_or(earlier.kind, Contents::kind);
        let mut change = Self::of_epoch(self.stamp).with_contents(Contents::delta(kind));
        change.inherit_expiry(&earlier.header);
        let register = self.expiry_register.clone();
        self.merge_in_order(&change, &mut Merged::default());
        self.expiry_register != register
    }

    fn carry_to_value(&mut self, Expiry { at_ms, stamp }: Expiry, now_ms: u64) -> bool {
        // A derived value's expiry may be that of a parent key.
        let outlives_parent =
            !self.tags().parents().is_empty() && at_ms.unwrap_or(NEVER) > self.expires_at_ms;
        let applies =
            stamp > self.last_expiry() && !self.is_due(now_ms) && !self.has_rivals() && !outlives_parent;
        if applies {
            self.put_expiry(ExpiryPolicy::LastWriter, at_ms, stamp);
        }
        applies
    }
}
