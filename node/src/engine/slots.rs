//! Slot and member information for the Redis and admin ports.

use std::net::SocketAddr;

use bytes::Bytes;
use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use super::Engine;
use crate::cluster::gossip::{Member, RedisAddr};
use crate::cluster::slot::group_ranges;

/// A range of consecutive slots with the same owners, as known to the queried node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRange {
    /// The first slot.
    pub first: u16,
    /// The last slot, inclusive.
    pub last: u16,
    /// The owners in the latest configuration, in rank order. Empty while no cluster is known.
    pub owners: Vec<NodeId>,
    /// Whether the queried node accepts writes for these slots: it owns them, or is still handing them over.
    pub held: bool,
    /// Whether the queried node holds all data of these slots.
    pub served: bool,
}

impl Engine {
    /// Returns all slots with their owners, in order. If every node owns every slot, each node comes first
    /// for a share of the slots.
    #[must_use]
    pub fn slots(&self) -> Vec<SlotRange> {
        let slot_state = self.inner.slot_state.lock().clone();
        let owners = self.inner.cluster.lock().owners().cloned();
        let rows = group_ranges(|slot| {
            let owners = owners.as_ref().map_or_default(|owners| owners.in_order(slot));
            (owners, slot_state.holds.contains(slot), slot_state.serves.contains(slot))
        });
        let members = owners.as_ref().map_or_default(|owners| owners.configuration().members());
        let name = |owner: u8| members[usize::from(owner)].node.clone();
        let range = |(first, last, (owners, held, served)): (u16, u16, (Vec<u8>, bool, bool))| SlotRange {
            first,
            last,
            owners: owners.into_iter().map(name).collect(),
            held,
            served,
        };
        rows.into_iter().map(range).collect()
    }

    /// Returns the cluster's members as this node sees them, including itself, ordered by name.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.control().map_or_default(|_| self.services().peers.members())
    }

    /// Returns at most `limit` local keys in `slot` that have a value.
    #[must_use]
    pub fn keys_in_slot(&self, slot: u16, limit: usize) -> Vec<Bytes> {
        self.inner.store.scanner().keys_in_slot(slot, limit, self.now_ms())
    }

    /// Advertises this node's Redis address to the other members: `advertise` if set, or else the address
    /// that the port `listens` on. A wildcard IP is replaced by the node's peer IP. A loopback address is
    /// valid only for clients on the node's own machine.
    pub fn announce_redis(&self, listens: SocketAddr, advertise: Option<RedisAddr>) {
        self.inner.status.set_redis_addresses(listens, advertise);
    }

    /// Returns whether this node can serve every key by itself. Takes no lock. With more members than owners
    /// per slot it cannot, and keys must be [recalled](Self::recall) from their owners.
    #[must_use]
    pub fn serves_all(&self) -> bool {
        self.inner.store.slots.serves_all()
    }

    /// Returns whether this node holds a key for the cluster: it owns the key's slot, or is still handing the
    /// slot over.
    #[must_use]
    pub fn holds(&self, key: &[u8]) -> bool {
        !self.inner.store.slots.is_foreign(key)
    }
}
