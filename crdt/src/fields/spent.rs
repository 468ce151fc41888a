//! Drops the *spent* shares of a collection's counters, whose increments were all removed.
//!
//! A spent share is needed while a later version of it can arrive, because only the difference between the two
//! survives the removal. Afterwards the seen dots stand for it, as they do for a removed put.

use std::ops::Range;

use smallvec::SmallVec;

use super::tree::{Record, Tree};
use super::{Field, FieldName, Fields, Member, Name, OwnedName, Payload};
use crate::counter::SpentShare;
use crate::{Counter, Dot, DotSet, Origin};

/// Maximum number of elements that dropped shares add to the delta of a write.
const FURTHER_ELEMENTS_LIMIT: usize = 32;

/// The shares of one element whose increments were all removed, in the versions that a replica held at some time.
#[derive(Clone, Debug)]
pub struct SpentShares {
    name: FieldName,
    shares: SmallVec<SpentShare, 1>,
}

/// The elements of a large collection that have spent shares, by each writer's latest one.
#[derive(Clone, Default)]
pub(super) struct SpentIndex(Tree<()>);

/// The keys under which an element is indexed.
pub(super) type SpentKeys = SmallVec<u64, 2>;

impl SpentShares {
    /// Keeps only the shares whose latest increment `stays`. Returns whether any are left.
    pub fn retain(&mut self, mut stays: impl FnMut(Dot) -> bool) -> bool {
        self.shares.retain(|share| stays(share.last));
        !self.shares.is_empty()
    }

    /// Returns the approximate memory size in bytes.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.name.len() + self.shares.capacity() * size_of::<SpentShare>()
    }
}

impl SpentIndex {
    /// Actor ids are random, so each writer has a range of keys to itself. An overlap would only cost time.
    fn key(dot: Dot) -> u64 {
        (dot.actor.get().reverse_bits() >> 1).saturating_add(dot.seq)
    }

    pub(super) fn keys<P>(field: &Field<P>) -> SpentKeys {
        let mut latest = SmallVec::<Dot, 2>::new();
        for share in field.spent_shares() {
            match latest.last_mut() {
                Some(dot) if dot.actor == share.last.actor => *dot = share.last.max(*dot),
                _ => latest.push(share.last),
            }
        }
        latest.into_iter().map(Self::key).collect()
    }

    pub(super) fn replace(&mut self, name: Name<'_>, before: &[u64], after: &[u64]) {
        if before != after {
            before.iter().for_each(|key| self.0.remove(*key, &name));
            after.iter().for_each(|key| self.0.insert(*key, name));
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.0.heap_bytes()
    }

    /// Returns the ranks of the elements with a share that is [final](SpentShare::is_final_for) for a writer.
    fn ranks_for(&self, origin: Origin) -> Range<usize> {
        let rank = |seq| self.0.rank_of_key(Self::key(Dot { actor: origin.stamp.actor, seq }), true);
        rank(origin.unbroken_since.min(origin.stamp.seq))..rank(origin.stamp.seq)
    }
}

impl<P> Field<P> {
    fn spent_shares(&self) -> impl Iterator<Item = SpentShare> {
        self.counter().into_iter().flat_map(Counter::spent)
    }

    #[inline]
    pub(super) fn has_spent_shares(&self) -> bool {
        self.counter().is_some_and(|counter| counter.spent().next().is_some())
    }

    /// `dropped` must be sorted.
    pub(super) fn drop_shares(&mut self, dropped: &[SpentShare]) {
        if let Some(counter) = &mut self.counter {
            counter.drop_spent(dropped);
        }
        self.counter.take_if(|counter| counter.is_empty());
    }
}

impl DotSet {
    /// Records that the writer of these shares has dropped them. Returns the dots that its delta needs.
    pub(crate) fn cover_own_shares(&mut self, dropped: &[SpentShare], unbroken_since: u64) -> Self {
        let mut added = Self::default();
        for share in dropped {
            added.mark_shares_of(share.first.actor);
            added.insert(share.first);
            // The dots must go on showing the writer's latest contribution.
            added.join(&self.extend(share.last, unbroken_since));
        }
        self.join(&added);
        added
    }

    /// Records that a replica which has all the writer's earlier writes has dropped a share. Replicas do this
    /// independently, so they must arrive at the same dots as each other and as the writer.
    fn cover_share(&mut self, SpentShare { first, last }: SpentShare) {
        // Release 0.4.0 gave shares no dots. They join the writer's first run, or each would leave a run of its own.
        let first_run = self.runs_of(first.actor).next().filter(|_| !self.contains(first));
        let joint = first_run.map_or(first.seq, |(start, _)| start);
        self.insert_range(first.actor, first.seq.min(joint), last.seq.max(joint));
        self.mark_shares_of(first.actor);
    }
}

impl<P: Payload> Fields<P> {
    pub(crate) fn has_spent_shares(&self) -> bool {
        self.spent > 0
    }

    /// Lists the spent shares. A large collection takes time only for the elements that have some.
    pub(crate) fn spent_shares(&self) -> impl Iterator<Item = SpentShares> {
        let small = self.fields.small().into_iter().flat_map(|_| self.fields.members());
        let indexed = self.fields.large().into_iter().flat_map(|large| {
            let index = &large.spent().0;
            // An element is indexed once for each writer.
            index.between(0..index.len(), |record| record).filter_map(|record| {
                let member = large.member(&record.name())?;
                (SpentIndex::keys(&member.field()).first() == Some(&record.key())).then_some(member)
            })
        });
        small.chain(indexed).filter_map(|member| {
            let shares = SmallVec::from_iter(member.field().spent_shares());
            (!shares.is_empty()).then(|| SpentShares { name: member.name().to_shared(), shares })
        })
    }

    /// See [`Contents::drop_spent_shares`](crate::Contents::drop_spent_shares).
    pub(crate) fn drop_spent_shares(&mut self, listed: &SpentShares) {
        for share in self.drop_shares_if(&listed.name, |share| listed.shares.binary_search(share).is_ok()) {
            self.seen.cover_share(share);
        }
    }

    /// Lists the elements with shares that the writer of `origin` may drop.
    pub(crate) fn with_own_spent_shares(&self, origin: Origin) -> impl Iterator<Item = Name<'_>> {
        let small = self.fields.small().into_iter().flat_map(|_| self.fields.members());
        let small =
            small.filter(move |member| member.field().spent_shares().any(|share| share.is_final_for(origin)));
        let indexed = self.fields.large().into_iter().flat_map(move |large| {
            let index = large.spent();
            index.0.between(index.ranks_for(origin), Record::name)
        });
        small.map(Member::name).chain(indexed)
    }

    /// See [`Contents::drop_own_shares`](crate::Contents::drop_own_shares).
    pub(crate) fn drop_own_shares(&mut self, origin: Origin, mut delta: Option<&mut Self>) {
        let limit = if delta.is_some() { FURTHER_ELEMENTS_LIMIT } else { usize::MAX };
        let written = delta.iter().flat_map(|delta| delta.with_own_spent_shares(origin));
        let names = written.chain(self.with_own_spent_shares(origin).take(limit));
        for name in Vec::from_iter(names.map(OwnedName::from)) {
            let dropped = self.drop_shares_if(&name, |share| share.is_final_for(origin));
            let dots = self.seen.cover_own_shares(&dropped, origin.unbroken_since);
            if let Some(delta) = delta.as_mut().filter(|_| !dropped.is_empty()) {
                delta.seen.join(&dots);
                delta.edit(&name, |field| field.drop_shares(&dropped));
            }
        }
    }

    fn drop_shares_if(&mut self, name: &[u8], goes: impl Fn(&SpentShare) -> bool) -> SmallVec<SpentShare, 2> {
        let Some(member) = self.fields.member(name) else { return SmallVec::new() };
        let dropped = SmallVec::from_iter(member.field().spent_shares().filter(goes));
        if !dropped.is_empty() {
            self.edit(name, |field| field.drop_shares(&dropped));
        }
        dropped
    }

    /// Purges the elements that had expired by `written_ms`, and from which `delta` drops shares. Its writer has
    /// purged them, and a replica whose clock is behind would show their values without the increments.
    pub(crate) fn follow_purges(&mut self, delta: &Self, written_ms: u64) {
        for theirs in delta.fields.members() {
            let name = theirs.name();
            let Some(ours) = self.fields.member(&name) else { continue };
            let Some(at_ms) = ours.expires_at_ms().filter(|at_ms| *at_ms <= written_ms) else { continue };
            let theirs = theirs.field();
            let loses_share = |counter: &Counter| counter.has_share_dropped_by(theirs.counter(), &delta.seen);
            if theirs.puts.is_empty() && ours.field().counter().is_some_and(loses_share) {
                self.purge_element(&name, at_ms);
            }
        }
    }
}
