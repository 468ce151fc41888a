//! Merges two states of one key. For a last-writer-wins register, the later stamp decides the value, and the vector
//! clocks show whether the two writes were concurrent.

use std::cmp::Ordering;
use std::mem;

use crdts::CvRDT;

use super::{Body, Conflict, ENTRY_DOTS_LIMIT, Entry, Merged};
use crate::{Lattice, Stamp};

/// A contradiction between two states, which correct nodes never produce. Neither state was changed. Merging
/// them anyway is safe and all replicas converge, but a write may be lost.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BrokenInvariant {
    /// Two different values have the same stamp.
    #[error("two values were written under the stamp {stamp}: look for two nodes that share an actor id")]
    ValueDiffers {
        /// The shared stamp.
        stamp: Stamp,
    },
    /// Two different expiries have the same stamp.
    #[error("two expiries were written under the stamp {stamp}: look for two nodes that share an actor id")]
    ExpiryDiffers {
        /// The shared stamp.
        stamp: Stamp,
    },
    /// A write has a lower stamp than a write that it had seen.
    #[error(
        "{stamp} is lower than {seen}, which its writer had seen: look for a node whose clock lost its state"
    )]
    OutOfOrder {
        /// The write with the lower stamp.
        stamp: Stamp,
        /// The write that it had seen, which has the higher stamp.
        seen: Stamp,
    },
}

impl Entry {
    /// Merges another state of the same key. See [`Lattice`] for the guarantees. Contradictions between the
    /// states are not reported here; use `validate_merge` of [`crdts::CvRDT`] to detect them.
    pub fn merge(&mut self, other: &Self) -> Merged {
        if let Some([ours, theirs]) = self.decompress_if_mixed(other) {
            *self = ours;
            return Self::merge(self, &theirs);
        }
        if self.overlaps(other) {
            return self.merge_across_epochs(other);
        }
        let mut merged = Merged { overtaken: self.stamp > other.stamp, ..Merged::default() };
        self.merge_in_order(other, &mut merged);
        merged
    }

    /// Merges a state that has the same epoch and type, or of which one replaces the other entirely.
    #[inline]
    pub(super) fn merge_in_order(&mut self, other: &Self, merged: &mut Merged) {
        let shares_mark = (self.is_conditional() || other.is_conditional()) && self.stamp == other.stamp;
        let is_expired = |entry: &Self| matches!(entry.body, Body::Expired);
        let is_expired_value = (is_expired(self) || is_expired(other))
            && self.stamp == other.stamp
            && (self.is_value() || other.is_value());
        let order = self.order(other);
        let (winner, loser) = if order.is_lt() { (other, &*self) } else { (&*self, other) };
        if winner.has_unseen_write(loser) {
            merged.report(|| Conflict { element: None, losing: loser.side(), winning: winner.side() });
        }
        merged.changed = self.merge_seen(other, self.expiry_join_order(other).unwrap_or(order));
        merged.changed |= self.record_losing_expiry(other);
        merged.changed |= self.merge_contents(other, merged);
        if let Some(changed) = self.merge_competing_expiries(other) {
            merged.changed |= changed;
        } else if order.is_lt() {
            merged.changed = true;
            self.stamp = other.stamp;
            self.body = other.body.clone();
            self.expires_at_ms = other.expires_at_ms;
            self.expiry_register.clone_from(&other.expiry_register);
            self.marks.clone_from(&other.marks);
        }
        if is_expired_value {
            self.note_value();
        }
        if shares_mark {
            self.mark_conditional();
        }
    }

    /// Orders two states. The greater state wins entirely, except that contributions are joined if the stamps
    /// are equal.
    fn order(&self, other: &Self) -> Ordering {
        (self.stamp, self.expiry_stamp())
            .cmp(&(other.stamp, other.expiry_stamp()))
            .then_with(|| self.body.rank().cmp(&other.body.rank()))
            .then_with(|| self.expires_at_ms.cmp(&other.expires_at_ms))
    }

    /// Returns whether `loser`, a state of a lower epoch, holds a write that this entry's writer had not
    /// seen. The reverse needs no check, because no write has seen a write with a higher stamp.
    fn has_unseen_write(&self, loser: &Self) -> bool {
        if self.stamp == loser.stamp {
            return false;
        }
        let contributed = loser.contents.as_ref().filter(|contents| !contents.is_empty());
        // A stamp derived from another write is not a write itself.
        !loser.stamp.is_derived() && !self.seen.covers(loser.stamp.dot())
            || contributed.is_some_and(|contents| contents.tops().any(|dot| !self.seen.covers(dot)))
    }

    /// Joins the version vectors, with the winner's dots first. A losing concurrent write goes directly after
    /// the winner, so that it survives pruning and is not reported again when it is redelivered. Returns
    /// whether the vector changed.
    fn merge_seen(&mut self, other: &Self, order: Ordering) -> bool {
        let epochs_differ = self.stamp != other.stamp;
        let is_loser = order.is_lt();
        let (winner, loser) = if is_loser { (other, &*self) } else { (&*self, other) };
        let lost = if epochs_differ { loser.seen_with_contents() } else { loser.seen.clone() };
        if !is_loser && lost.iter().all(|dot| self.seen.covers(dot)) {
            return false;
        }
        let mut seen = winner.seen.clone();
        debug_assert!(seen.covers(winner.stamp.dot()), "a vector covers its own stamp");
        seen.insert_after_front(loser.stamp.dot());
        seen.join(&lost);
        seen.prune(ENTRY_DOTS_LIMIT);
        mem::replace(&mut self.seen, seen) != self.seen
    }

    fn merge_contents(&mut self, other: &Self, merged: &mut Merged) -> bool {
        match self.stamp.cmp(&other.stamp) {
            Ordering::Greater => false,
            Ordering::Less => {
                let delta = self.is_delta();
                let replaced = mem::replace(&mut self.contents, other.contents.clone());
                if !delta {
                    self.settle();
                }
                replaced.is_some() || self.contents.is_some()
            }
            Ordering::Equal => match (&mut self.contents, &other.contents) {
                // An entry without contributions counts as a full state, so the result is a full state too.
                (Some(ours), None) if ours.is_delta() => {
                    ours.settle();
                    true
                }
                (_, None) => false,
                (Some(ours), Some(theirs)) => ours.merge(theirs, |lost| merged.report(|| lost.into())),
                (ours, Some(theirs)) => {
                    *ours = Some(theirs.clone());
                    self.settle();
                    true
                }
            },
        }
    }
}

impl Lattice for Entry {
    fn join(&mut self, other: &Self) -> bool {
        self.merge(other).changed
    }

    /// Compares the entries, ignoring their version vectors.
    fn equivalent(&self, other: &Self) -> bool {
        let contents = match (&self.contents, &other.contents) {
            (Some(ours), Some(theirs)) => ours.equivalent(theirs),
            (ours, theirs) => ours.is_none() && theirs.is_none(),
        };
        contents && self.order(other).is_eq() && self.expiry_register == other.expiry_register
    }
}

impl CvRDT for Entry {
    type Validation = BrokenInvariant;

    fn validate_merge(&self, other: &Self) -> Result<(), BrokenInvariant> {
        let (low, high) = if self.stamp < other.stamp { (self, other) } else { (other, self) };
        if low.stamp != high.stamp {
            // Only an exact match counts. Having seen a later write by the same actor proves nothing, because
            // an actor that evicted the key may contribute to an epoch lower than its own earlier write.
            let latest_seen = low.seen.get(high.stamp.actor);
            return if !high.stamp.is_derived() && latest_seen == high.stamp.seq && latest_seen > 0 {
                Err(BrokenInvariant::OutOfOrder { stamp: low.stamp, seen: high.stamp })
            } else {
                Ok(())
            };
        }
        match (&low.body, &high.body) {
            (Body::Value(one), Body::Value(two))
                if one == two || low.written_value() == high.written_value() => {}
            (Body::Value(_) | Body::Expired, Body::Expired) | (Body::Expired, Body::Value(_)) => {}
            (Body::Tombstone, Body::Tombstone) => {}
            // Contributions to a tombstone expire with it.
            (Body::Tombstone, Body::Expired) | (Body::Expired, Body::Tombstone) => {}
            _ => return Err(BrokenInvariant::ValueDiffers { stamp: low.stamp }),
        }
        if low.expiry_stamp() == high.expiry_stamp() && low.expires_at_ms != high.expires_at_ms {
            return Err(BrokenInvariant::ExpiryDiffers { stamp: low.expiry_stamp() });
        }
        Ok(())
    }

    fn merge(&mut self, other: Self) {
        let _ = Entry::merge(self, &other);
    }
}
