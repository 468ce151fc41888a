//! What doors are told of slots and members.

use std::net::SocketAddr;

use bytes::Bytes;
use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use super::{Engine, EngineState};
use crate::cluster::membership::{Member, RedisAddr};
use crate::cluster::slot::in_rows;
use crate::status::SlotsStatus;

/// Slots in a row that have the same owners, as the node that was asked knows them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRange {
    /// The first slot.
    pub first: u16,
    /// The last one.
    pub last: u16,
    /// The owners by the latest configuration, the first one first; none while no cluster is known.
    pub owners: Vec<NodeId>,
    /// Whether the node that was asked takes writes of them: it owns them, or still hands them over.
    pub held: bool,
    /// Whether it holds all that there is of them.
    pub served: bool,
}

impl Engine {
    /// Every slot with its owners, in order. Where every node owns everything, each comes first for a part of them.
    #[must_use]
    pub fn slots(&self) -> Vec<SlotRange> {
        let slot_state = self.inner.slot_state.lock().clone();
        let owners = self.inner.cluster.lock().owners().cloned();
        let rows = in_rows(|slot| {
            let owners = owners.as_ref().map(|owners| owners.in_order(slot)).unwrap_or_default();
            (owners, slot_state.holds.contains(slot), slot_state.serves.contains(slot))
        });
        let members = owners.as_ref().map(|owners| owners.configuration().members()).unwrap_or_default();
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

    /// The members of the cluster as this node sees them, itself included, in the order of their names.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.inner.status.members()
    }

    /// Some keys with a value in a slot, `limit` at most, as far as they are on this node.
    #[must_use]
    pub fn keys_in_slot(&self, slot: u16, limit: usize) -> Vec<Bytes> {
        self.inner.store.keys_in_slot(slot, limit, self.now_ms())
    }

    /// Has the other members know where Redis clients reach this node: at `advertise`, or else where the door listens. One that listens
    /// everywhere is found where peers find the node, one on loopback by clients on the node's own machine.
    pub fn announce_redis(&self, listens: SocketAddr, advertise: Option<RedisAddr>) {
        self.inner.status.redis_listens(listens, advertise);
    }
}

impl EngineState {
    pub(crate) fn slots_status(&self) -> SlotsStatus {
        let slot_state = self.slot_state.lock().clone();
        let (owned, is_partial) = {
            let cluster = self.cluster.lock();
            (cluster.owners().map(|owners| owners.slots_of(self.incarnation)), cluster.is_partial())
        };
        let is_settled = owned.as_ref() == Some(&slot_state.holds) && slot_state.serves == slot_state.holds;
        SlotsStatus {
            owned: owned.map_or(0, |owned| owned.len() as u64),
            held: slot_state.holds.len() as u64,
            served: slot_state.serves.len() as u64,
            moving: is_partial && !is_settled,
            strays: self.store.foreign_len() as u64,
            near_copies: self.near.as_ref().map_or(0, |near| near.copies().len() as u64),
            near_hits: self.counters.near_hits.get(),
            fetched: self.counters.fetched.get(),
        }
    }
}
