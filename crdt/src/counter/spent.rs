//! The shares whose increments were all removed. [`Fields`](crate::Fields) decides when they are dropped.

use super::{ActorSum, Counter};
use crate::{Dot, DotSet, Origin};

/// One version of a share that adds nothing to its counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SpentShare {
    pub(crate) first: Dot,
    pub(crate) last: Dot,
}

impl SpentShare {
    /// Returns whether the writer of `origin` knows that there will be no later version. It never continues a share
    /// that it has seen reset, but it may have forgotten a later version.
    pub(crate) fn is_final_for(self, origin: Origin) -> bool {
        self.last.actor == origin.stamp.actor && self.last.seq > origin.unbroken_since
    }
}

impl Counter {
    /// Lists the spent shares in order.
    pub(crate) fn spent(&self) -> impl Iterator<Item = SpentShare> {
        self.shares.iter().filter_map(ActorSum::spent)
    }

    /// Keeps the active shares, and the spent ones that are not in the sorted list.
    pub(crate) fn drop_spent(&mut self, dropped: &[SpentShare]) {
        self.retain(|share| share.spent().is_none_or(|spent| dropped.binary_search(&spent).is_err()));
    }

    /// Returns whether another replica has dropped one of these shares. `theirs` is its counter of this element.
    pub(crate) fn has_share_dropped_by(&self, theirs: Option<&Self>, their_seen: &DotSet) -> bool {
        self.shares.iter().any(|share| share.is_dropped_by(theirs, their_seen))
    }

    /// Merges the counter of the same element, without the shares that either side has dropped. Returns whether
    /// anything changed.
    pub(crate) fn merge(&mut self, seen: &DotSet, theirs: Option<&Self>, their_seen: &DotSet) -> bool {
        let mut changed = self.retain(|share| !share.is_dropped_by(theirs, their_seen));
        for share in theirs.iter().flat_map(|theirs| &theirs.shares) {
            if !share.is_dropped_by(Some(self), seen) {
                changed |= self.join_share(share);
            }
        }
        changed
    }

    /// Returns whether any share went.
    fn retain(&mut self, stays: impl Fn(&ActorSum) -> bool) -> bool {
        let before = self.shares.len();
        self.shares.retain(|share| stays(share));
        let has_shrunk = self.shares.len() < before;
        if has_shrunk {
            self.shares.shrink_to_fit();
        }
        has_shrunk
    }
}

impl ActorSum {
    fn spent(&self) -> Option<SpentShare> {
        (!self.is_active()).then(|| SpentShare { first: self.first(), last: self.top() })
    }

    fn is_dropped_by(&self, counter: Option<&Counter>, seen: &DotSet) -> bool {
        seen.covers_share(self.first()) && counter.is_none_or(|counter| counter.place_of(self).is_err())
    }
}
