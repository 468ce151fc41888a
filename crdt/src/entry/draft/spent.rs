//! Drops a writer's spent shares from the elements that a draft replaces or removes.

use smallvec::SmallVec;

use super::{Draft, Form};
use crate::fields::in_place::{Effect, Operation};
use crate::{Contents, Counter, Dot, DotSet, Origin, Stamp};

impl Draft<'_> {
    /// Returns [`Contents::has_spent_shares`].
    #[inline]
    pub(super) fn has_spent_shares(&self) -> bool {
        match &self.form {
            Form::None | Form::Counter => false,
            Form::Packed(fields) => fields.has_spent_shares(),
            Form::Entry(entry) => entry.contents().is_some_and(Contents::has_spent_shares),
        }
    }

    /// Makes the following writes drop the shares of their own actor that they spend, as
    /// [`Contents::drop_own_shares`] does. `minted` returns that actor's latest dot.
    ///
    /// Returns `false` if the key may have such shares already. Only an entry can drop those.
    #[inline]
    pub fn drop_own_shares(&mut self, minted: impl FnOnce() -> Dot) -> bool {
        self.drops_shares = true;
        if !self.has_spent_shares() {
            return true;
        }
        let Form::Entry(entry) = &self.form else { return false };
        let dot = minted();
        let stamp = Stamp { actor: dot.actor, seq: dot.seq, ..self.latest };
        let origin = Origin { stamp, unbroken_since: self.metadata.unbroken_since };
        entry.contents().is_none_or(|contents| !contents.has_own_spent_shares(origin))
    }

    /// Drops the writer's own shares from those that the write `stamp` has `reset`, and from their element. Returns
    /// the dots that stand for them.
    pub(super) fn drop_reset_shares(
        &mut self,
        name: &[u8],
        reset: &mut Counter,
        stamp: Stamp,
    ) -> Option<DotSet> {
        let origin = Origin { stamp, unbroken_since: self.metadata.unbroken_since };
        let dropped: SmallVec<_, 2> = reset.spent().filter(|share| share.is_final_for(origin)).collect();
        if dropped.is_empty() {
            return None;
        }
        reset.drop_spent(&dropped);
        self.apply(name, Operation::DropShares(&dropped), &mut Effect::default());
        Some(self.seen_dots()?.cover_own_shares(&dropped, origin.unbroken_since))
    }
}
