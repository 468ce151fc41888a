//! Decides which earlier writes a command waits for, by what its effect depends on.

use rumour_crdt::Entry;

use crate::base::consistency::Consistency;
use crate::base::route::Route;
use crate::engine::{Access, Engine, Ttl};
use crate::protocols::forwarding::InboundBarrier;

/// The part of a key's state on which the effect of a write depends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dependency {
    /// The write merges with any state, so it runs at once.
    Nothing,
    /// The write changes the key's expiry, which has no effect on an absent key.
    Key,
    /// The write removes the key's expiry, which has no effect on a key without one.
    Expiry,
    /// The write removes elements, which has no effect on absent ones.
    Elements,
    /// The write changes the expiries of hash fields, which has no effect on absent ones.
    Fields,
    /// It cannot merge with a concurrent write, so it runs at the primary.
    Value,
}

impl Dependency {
    /// Returns this dependency if `condition` holds, and otherwise none.
    #[cfg(feature = "redis")]
    #[inline]
    pub(crate) const fn when(self, condition: bool) -> Self {
        if condition { self } else { Self::Nothing }
    }
}

impl Engine {
    /// Returns the barrier that a write of `key` must pass first. `is_routed` says whether this node executes it as the
    /// primary. `is_absent` returns whether this node lacks the key or field whose expiry it changes.
    pub(crate) fn inbound_barrier(
        &self,
        key: &[u8],
        dependency: Dependency,
        is_routed: bool,
        is_absent: impl Fn() -> bool,
    ) -> Option<InboundBarrier> {
        // A write above level `One` reads from the owners anyway, and the primary of all commands has seen all writes.
        if dependency == Dependency::Nothing
            || !self.inner.fanout.has_peers()
            || self.level(key, Access::Write) != Consistency::One
            || is_routed && self.route_of(key) == Route::All
        {
            return None;
        }
        let includes_far = match dependency {
            Dependency::Key => is_absent().then_some(true)?,
            Dependency::Expiry if is_absent() => true,
            Dependency::Expiry => (!matches!(self.expiry(key), Ttl::At(_))).then_some(false)?,
            Dependency::Fields => is_absent(),
            Dependency::Nothing | Dependency::Elements => false,
            Dependency::Value => true,
        };
        Some(InboundBarrier { includes_far, is_for_all: !self.serves_key(key) })
    }

    /// Returns the barrier after which a merging write is tried again if the key's value has made it fail. It may have
    /// overtaken the write that replaces this value.
    pub(crate) fn barrier_after_failure(&self, key: &[u8]) -> Option<InboundBarrier> {
        self.inbound_barrier(key, Dependency::Elements, false, || false)
    }

    /// Returns whether a key has a value and, if it is a hash, all of these fields.
    pub(crate) fn shows_fields(&self, key: &[u8], fields: &[&[u8]]) -> bool {
        let has_fields = || {
            let now_ms = self.now_ms();
            let has_all = |entry: &Entry| {
                entry.map().is_none_or(|map| fields.iter().all(|field| map.member(field, now_ms).is_some()))
            };
            self.inner.store.peek(key, now_ms, has_all) == Some(true)
        };
        self.shows(key) && (fields.is_empty() || has_fields())
    }
}
