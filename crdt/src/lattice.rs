//! The laws of merging. Each law is checked by a property test for every type that implements the trait.

/// A mergeable state (a join-semilattice).
///
/// For all states `a`, `b`, `c` produced by writes and merges, with `⊔` for [`join`](Lattice::join) and `=`
/// for [`equivalent`](Lattice::equivalent), merging is:
///
/// 1. commutative: `a ⊔ b = b ⊔ a`, so the direction of a merge does not matter;
/// 2. associative: `(a ⊔ b) ⊔ c = a ⊔ (b ⊔ c)`, so the route of a state does not matter;
/// 3. idempotent: `a ⊔ a = a` and `(a ⊔ b) ⊔ b = a ⊔ b`, so duplicates do not matter;
/// 4. inflationary: once a state has merged another, merging that state again changes nothing, even after
///    further merges.
///
/// Replicas that have received the same states are therefore equal, regardless of order, route and
/// duplication.
///
/// The laws apply to the stamps, body, expiry and contributions of an [`Entry`](crate::Entry), with one exception.
/// Depending on the route, an entry may keep the dots of writes that its epoch has ended. They have no effect,
/// and the next exchange of two such entries makes them equal.
///
/// Which dots a version vector keeps also depends on the route. It guarantees only that merging the same state
/// twice changes nothing, that it covers the current value's write, and that it lists no write that was not seen.
pub trait Lattice {
    /// Merges `other` into `self`. Returns whether `self` changed.
    fn join(&mut self, other: &Self) -> bool;

    /// Returns whether the two states are equal in everything that the laws cover.
    fn equivalent(&self, other: &Self) -> bool;
}
