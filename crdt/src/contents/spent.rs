//! Drops what removed increments leave in a collection.

use super::{Contents, Data};
use crate::{Origin, SpentShares};

/// A share is *spent* once all its increments are removed. Dropping it frees its memory and changes the entry's
/// version, but nothing visible. Release 0.4.0 would keep its own copy of a dropped share, so drop none while it
/// holds a replica.
impl Contents {
    /// Returns whether an element of a collection has spent shares. Takes constant time.
    #[inline]
    pub fn has_spent_shares(&self) -> bool {
        match &self.data {
            Data::Values(fields) | Data::Map(fields) => fields.has_spent_shares(),
            Data::Set(fields) => fields.has_spent_shares(),
            Data::SortedSet(fields) => fields.has_spent_shares(),
            Data::Counter(_) => false,
        }
    }

    /// Lists the spent shares by element.
    pub fn spent_shares(&self) -> Box<dyn Iterator<Item = SpentShares> + Send + '_> {
        match &self.data {
            Data::Values(fields) | Data::Map(fields) => Box::new(fields.spent_shares()),
            Data::Set(fields) => Box::new(fields.spent_shares()),
            Data::SortedSet(fields) => Box::new(fields.spent_shares()),
            Data::Counter(_) => Box::new(std::iter::empty()),
        }
    }

    /// Ends the write `origin` by dropping spent shares of its own actor, which needs no coordination. `delta` holds
    /// the write's changes, and gains a bounded number of elements. Without it, replicate the whole state.
    pub fn drop_own_shares(&mut self, origin: Origin, delta: Option<&mut Self>) {
        if !self.has_spent_shares() {
            return;
        }
        match (&mut self.data, delta.map(|delta| &mut delta.data)) {
            (Data::Values(fields) | Data::Map(fields), Some(Data::Values(delta) | Data::Map(delta))) => {
                fields.drop_own_shares(origin, Some(delta));
            }
            (Data::Values(fields) | Data::Map(fields), None) => fields.drop_own_shares(origin, None),
            (Data::Set(fields), Some(Data::Set(delta))) => fields.drop_own_shares(origin, Some(delta)),
            (Data::Set(fields), None) => fields.drop_own_shares(origin, None),
            (Data::SortedSet(fields), Some(Data::SortedSet(delta))) => {
                fields.drop_own_shares(origin, Some(delta));
            }
            (Data::SortedSet(fields), None) => fields.drop_own_shares(origin, None),
            _ => {}
        }
    }

    /// Drops the shares that have not changed since they were [listed](Self::spent_shares). There is no delta, but a
    /// replica that merges this state drops them too.
    ///
    /// Writes are lost unless two conditions hold for each share. No later version of it exists or will be written.
    /// This state has merged its writer's earlier writes to the key, and all of them if the writer ran release 0.4.0.
    pub fn drop_spent_shares(&mut self, listed: &SpentShares) {
        match &mut self.data {
            Data::Values(fields) | Data::Map(fields) => fields.drop_spent_shares(listed),
            Data::Set(fields) => fields.drop_spent_shares(listed),
            Data::SortedSet(fields) => fields.drop_spent_shares(listed),
            Data::Counter(_) => {}
        }
    }

    /// Returns whether [`drop_own_shares`](Self::drop_own_shares) would find any.
    pub(crate) fn has_own_spent_shares(&self, origin: Origin) -> bool {
        match &self.data {
            Data::Values(fields) | Data::Map(fields) => fields.with_own_spent_shares(origin).next().is_some(),
            Data::Set(fields) => fields.with_own_spent_shares(origin).next().is_some(),
            Data::SortedSet(fields) => fields.with_own_spent_shares(origin).next().is_some(),
            Data::Counter(_) => false,
        }
    }

    /// Purges the expired fields from which an incoming delta drops shares.
    #[inline]
    pub(crate) fn follow_purges(&mut self, incoming: &Self) {
        if let (Data::Map(ours), Data::Map(theirs)) = (&mut self.data, &incoming.data)
            && ours.has_expiries()
            && theirs.is_delta()
        {
            ours.follow_purges(theirs, incoming.latest.time.millis());
        }
    }
}
