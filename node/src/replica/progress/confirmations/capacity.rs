//! What each owner reports about its memory, and so which keys a repair need not send it.

use rumour_crdt::ActorId;
use serde::{Deserialize, Serialize};

use super::Confirmations;
use super::owner::Owner;

/// A node's memory state, which it reports at the start of a sync session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Capacity {
    /// Whether the node may evict.
    pub(crate) is_limited: bool,
    pub(crate) may_lack: MayLack,
    /// Whether the node is too full to receive the keys that it may lack, even when its own sync session requests them.
    pub(crate) is_full: bool,
}

/// The keys that a repair may omit if the node has confirmed them and lacks them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MayLack {
    #[default]
    Nothing,
    AnyKey,
    ExpiringKeys,
}

impl MayLack {
    /// Returns whether this includes a key. `expires` returns whether the key has an expiry.
    pub(crate) fn includes(self, expires: impl FnOnce() -> bool) -> bool {
        match self {
            Self::Nothing => false,
            Self::AnyKey => true,
            Self::ExpiringKeys => expires(),
        }
    }
}

impl Capacity {
    /// Returns the keys that the node has no room for.
    pub(crate) fn refuses(self) -> MayLack {
        if self.is_full { self.may_lack } else { MayLack::Nothing }
    }

    /// Returns the state of this node while it takes every key.
    pub(crate) fn taking_all(self) -> Self {
        Self { may_lack: MayLack::Nothing, is_full: false, ..self }
    }
}

impl Confirmations {
    pub(crate) fn capacity(&self, owner: ActorId) -> Capacity {
        self.owners.get(&owner).and_then(|owner| owner.capacity).unwrap_or_default()
    }

    pub(crate) fn is_any_limited(&self) -> bool {
        self.owners.values().filter_map(|owner| owner.capacity).any(|capacity| capacity.is_limited)
    }

    /// Whether an owner is known to drop nothing in a purge.
    pub(crate) fn cannot_be_purged(&self, owner: ActorId) -> bool {
        let is_unlimited = |owner: &Owner| owner.capacity.is_some_and(|capacity| !capacity.is_limited);
        self.owners.get(&owner).is_some_and(is_unlimited)
    }

    pub(crate) fn set_capacity(&mut self, owner: ActorId, capacity: Capacity) {
        self.owners.get_mut(&owner).into_iter().for_each(|owner| owner.capacity = Some(capacity));
    }
}
