//! The steps that make up a random history.

use proptest::prelude::*;
use proptest::sample::Index;
use rumour_crdt::{ExpiryPolicy, Kind};

/// A contribution to a counter or collection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    Put {
        name: u8,
        value: u8,
        ttl_ms: Option<u16>,
    },
    /// An increment. Float amounts are multiples of 0.25, so that they sum exactly.
    Add {
        name: u8,
        quarters: i8,
    },
    /// Removes an element, or resets a counter.
    Remove {
        name: u8,
    },
    Expire {
        name: u8,
        ttl_ms: Option<u16>,
    },
}

/// One step of a history. Replicas are numbered modulo their count.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Contributes to the type that the key already holds, or to `kind` if it holds nothing.
    Contribute {
        at: usize,
        kind: Kind,
        action: Action,
        drops_shares: bool,
    },
    /// Drops the spent shares that will have no later version.
    Sweep {
        at: usize,
    },
    Set {
        at: usize,
        value: i8,
        ttl_ms: Option<u16>,
    },
    Delete {
        at: usize,
    },
    SetExpiry {
        at: usize,
        ttl_ms: Option<u16>,
        policy: ExpiryPolicy,
    },
    /// Drops the data that has expired by the replica's clock, including elements.
    Drop {
        at: usize,
    },
    /// Delivers the current state of one replica to another.
    Send {
        from: usize,
        to: usize,
    },
    /// Delivers an earlier delta or state, late or as a duplicate.
    Deliver {
        message: Index,
        to: usize,
    },
    /// Delivers the latest message.
    DeliverLatest {
        to: usize,
    },
    /// Merges two messages into one, as happens when both wait in one queue.
    Queue {
        one: Index,
        two: Index,
    },
    /// Evicts the key from a replica that keeps running.
    Evict {
        at: usize,
    },
    /// Starts a new incarnation, with or without the previous state.
    Restart {
        at: usize,
        keeps_memory: bool,
    },
    /// Removes all data with a stamp earlier than now.
    Flush {
        at: usize,
    },
    Pass {
        ms: u16,
    },
    ClockJump {
        at: usize,
        ms: i32,
    },
}

/// Generates a replica count and a history of a key with the given types.
pub(crate) fn steps(kinds: &'static [Kind]) -> impl Strategy<Value = (usize, Vec<Step>)> {
    let at = || 0..5_usize;
    let name = || 0..3_u8;
    let ttl_ms = |max_ms: u16| prop::option::weighted(0.5, 1..max_ms);
    let action = prop_oneof![
        4 => (name(), any::<u8>(), prop::option::weighted(0.3, 1..200_u16))
            .prop_map(|(name, value, ttl_ms)| Action::Put { name, value, ttl_ms }),
        4 => (name(), any::<i8>()).prop_map(|(name, quarters)| Action::Add { name, quarters }),
        5 => name().prop_map(|name| Action::Remove { name }),
        1 => (name(), ttl_ms(300)).prop_map(|(name, ttl_ms)| Action::Expire { name, ttl_ms }),
    ];
    let policy = prop_oneof![
        2 => Just(ExpiryPolicy::LastWriter),
        1 => Just(ExpiryPolicy::Longest),
        1 => Just(ExpiryPolicy::Shortest),
    ];
    let step = prop_oneof![
        16 => (at(), prop::sample::select(kinds), action, any::<bool>())
            .prop_map(|(at, kind, action, drops_shares)| Step::Contribute { at, kind, action, drops_shares }),
        3 => at().prop_map(|at| Step::Sweep { at }),
        1 => (at(), any::<i8>(), ttl_ms(200)).prop_map(|(at, value, ttl_ms)| Step::Set { at, value, ttl_ms }),
        1 => at().prop_map(|at| Step::Delete { at }),
        3 => (at(), ttl_ms(300), policy).prop_map(|(at, ttl_ms, policy)| Step::SetExpiry { at, ttl_ms, policy }),
        3 => at().prop_map(|at| Step::Drop { at }),
        7 => (at(), at()).prop_map(|(from, to)| Step::Send { from, to }),
        8 => (any::<Index>(), at()).prop_map(|(message, to)| Step::Deliver { message, to }),
        6 => at().prop_map(|to| Step::DeliverLatest { to }),
        3 => (any::<Index>(), any::<Index>()).prop_map(|(one, two)| Step::Queue { one, two }),
        1 => at().prop_map(|at| Step::Evict { at }),
        1 => (at(), any::<bool>()).prop_map(|(at, keeps_memory)| Step::Restart { at, keeps_memory }),
        1 => prop::option::weighted(0.3, at()).prop_map(|at| at.map_or(Step::Pass { ms: 1 }, |at| Step::Flush { at })),
        3 => (0..150_u16).prop_map(|ms| Step::Pass { ms }),
        1 => (at(), -500..500_i32).prop_map(|(at, ms)| Step::ClockJump { at, ms }),
    ];
    (2..=5_usize, prop::collection::vec(step, 1..60))
}
