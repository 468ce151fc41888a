//! Merging and comparing two states of a collection.

use smallvec::SmallVec;

use super::positions::field_of;
use super::{Field, Fields, Member, Met, Name, OwnedName, Payload};
use crate::{Counter, DotSet, Lattice};

/// The number of elements from which a state is too large to be copied into a much smaller one.
const ADOPTED_MIN: usize = 4096;

impl<P: Payload> Fields<P> {
    /// Merges another state or delta, calling `meets` for each put that loses to a concurrent put. Returns
    /// whether anything changed.
    pub fn merge(&mut self, other: &Self, mut meets: impl FnMut(Met<P>)) -> bool {
        if self.is_fragment_beside(other) {
            // Merging is commutative, and in this direction the result shares the chunks of `other`.
            let fragment = std::mem::replace(self, other.clone());
            self.merge(&fragment, meets);
            return true;
        }
        let mut changed = false;
        let seen = std::mem::take(&mut self.seen);
        for member in other.fields.unshared_with(&self.fields) {
            let name = member.name();
            let theirs = member.field();
            // Two states agree on most elements, whose chunks then need not be copied or changed.
            if other.delta || self.fields.member(&name).is_none_or(|ours| ours.field() != theirs) {
                changed |= self.merge_element(&name, &theirs, &seen, &other.seen, &mut meets);
            }
        }
        // Two states of a long list agree on most elements, which then need not be decoded.
        let differing = other.sequence().paired(self.sequence()).filter_map(|(theirs, ours)| {
            let is_same =
                ours.is_some_and(|ours| ours.stamp == theirs.stamp) && !self.is_in_table(theirs.name);
            (!is_same && !other.is_in_table(theirs.name)).then_some(theirs)
        });
        for theirs in differing.collect::<SmallVec<_, 2>>() {
            changed |= self.merge_element(theirs.name, &field_of(theirs), &seen, &other.seen, &mut meets);
        }
        if !other.delta {
            changed |= self.drop_removed(other) | self.delta;
            self.settle();
        }
        self.seen = seen;
        self.seen.join(&other.seen) | changed
    }

    /// Returns whether `delta` has nothing but puts, and each has the same value as the element here.
    pub(crate) fn shows_puts_of(&self, delta: &Self, is_same: impl Fn(Member<'_, P>, &P) -> bool) -> bool {
        let is_shown = |listed: Member<'_, P>| {
            let field = listed.field();
            let both = field.top().and_then(|put| Some((self.member(&listed.name(), 0)?, &put.value)));
            field.counter().is_none() && both.is_some_and(|(member, value)| is_same(member, value))
        };
        !delta.is_empty() && delta.fields.members().all(is_shown)
    }

    /// Returns whether both are full states, and `other` is large, has most of the elements and has seen new writes.
    fn is_fragment_beside(&self, other: &Self) -> bool {
        other.len() >= ADOPTED_MIN
            && other.len() / 2 > self.len()
            && !other.delta
            && !self.delta
            && self.has_positions == other.has_positions
            // A state that has seen all of `other` is small because of removals.
            && self.seen.clone().join(&other.seen)
    }

    fn merge_element(
        &mut self,
        name: &[u8],
        theirs: &Field<P>,
        seen: &DotSet,
        their_seen: &DotSet,
        meets: &mut impl FnMut(Met<P>),
    ) -> bool {
        if theirs.is_empty() && !self.delta && !self.lists(name) {
            return false;
        }
        // A delta may list an element that it knows to be removed.
        let is_new = self.delta && !self.lists(name);
        is_new
            | self.edit(name, |field| {
                field.join(seen, theirs, their_seen, |losing, winning| {
                    meets(Met {
                        name: name.into(),
                        losing: losing.stamp,
                        losing_value: losing.value.clone(),
                        winning: winning.stamp,
                        winning_value: winning.value.clone(),
                    });
                })
            })
    }

    /// Removes the elements that the full state `other` has seen but does not list.
    fn drop_removed(&mut self, other: &Self) -> bool {
        let is_seen = |field: &Field<P>| {
            field.puts.iter().any(|put| other.seen.contains(put.stamp.dot()))
                || field.counter().is_some_and(|counter| counter.has_share_dropped_by(None, &other.seen))
        };
        let in_table = self
            .fields
            .unshared_with(&other.fields)
            .filter(|member| !other.lists(&member.name()) && is_seen(&member.field()));
        let only_ours = self.sequence().paired(other.sequence()).filter(|(_, theirs)| theirs.is_none());
        let plain = only_ours.map(|(ours, _)| ours).filter(|ours| {
            other.seen.contains(ours.stamp.dot())
                && !self.is_in_table(ours.name)
                && !other.is_in_table(ours.name)
        });
        let removed = in_table.map(Member::name).chain(plain.map(|ours| Name::from(ours.name)));
        let removed: Vec<OwnedName> = removed.map(OwnedName::from).collect();
        for name in &removed {
            self.edit(name, |field| {
                field.join(&DotSet::default(), &Field::default(), &other.seen, |_, _| {})
            });
        }
        !removed.is_empty()
    }
}

impl<P: Payload> PartialEq for Fields<P> {
    /// Compares the elements and the seen dots, ignoring element order.
    fn eq(&self, other: &Self) -> bool {
        let same = |name: &[u8], field: &Field<P>| {
            other.listed(name).is_some_and(|theirs| {
                field.counter.as_deref().is_none_or(Counter::is_empty)
                    == theirs.counter.as_deref().is_none_or(Counter::is_empty)
                    && (field.counter.as_deref().is_none_or(Counter::is_empty)
                        || field.counter == theirs.counter)
                    && field.puts.len() == theirs.puts.len()
                    && field.puts.iter().all(|put| theirs.puts.contains(put))
            })
        };
        self.delta == other.delta
            && self.seen == other.seen
            && self.listed_len() == other.listed_len()
            && self.fields.members().all(|member| same(&member.name(), &member.field()))
            && self.plain().all(|element| same(element.name, &field_of(element)))
    }
}

impl<P: Payload> Lattice for Fields<P> {
    fn join(&mut self, other: &Self) -> bool {
        self.merge(other, |_| {})
    }

    fn equivalent(&self, other: &Self) -> bool {
        self == other
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fields::tests::by;

    fn large_set() -> Fields<()> {
        let mut set = Fields::default();
        for seq in 1..=ADOPTED_MIN as u64 {
            set.put(&seq.to_le_bytes(), (), None, by(seq, 1, seq), &mut Fields::delta());
        }
        set
    }

    #[test]
    fn changed_clones_merge_by_their_unshared_chunks() {
        let mut ours = large_set();
        let mut theirs = ours.clone();
        let mut delta = Fields::delta();
        ours.remove(&1_u64.to_le_bytes(), &mut Fields::delta());
        theirs.remove(&2_u64.to_le_bytes(), &mut delta);
        theirs.put(b"new", (), None, by(9_000, 2, 1), &mut delta);
        assert!(theirs.fields.unshared_with(&ours.fields).count() < 512);

        let mut expected = ours.clone();
        expected.join(&delta);
        assert!(ours.join(&theirs));
        assert_eq!(ours, expected);
        assert!(!ours.join(&theirs));
    }

    #[test]
    fn fragment_shares_the_chunks_of_a_large_state_and_keeps_its_own_changes() {
        let whole = large_set();
        let mut fragment = Fields::default();
        fragment.put(&1_u64.to_le_bytes(), (), None, by(1, 1, 1), &mut Fields::delta());
        fragment.remove(&1_u64.to_le_bytes(), &mut Fields::delta());
        fragment.put(&2_u64.to_le_bytes(), (), None, by(9_000, 2, 1), &mut Fields::delta());

        let mut winners = Vec::new();
        assert!(fragment.merge(&whole, |met| winners.push(met.winning)));
        assert_eq!(winners, [by(9_000, 2, 1).stamp]);
        assert_eq!(fragment.len(), whole.len() - 1);
        assert!(fragment.fields.unshared_with(&whole.fields).count() < 512);
    }

    #[test]
    fn emptied_state_is_unchanged_by_its_large_past() {
        let past = large_set();
        let mut emptied = Fields { seen: past.seen.clone(), ..Fields::default() };
        assert!(!emptied.join(&past));
        assert!(emptied.is_empty());
    }
}
