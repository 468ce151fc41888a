//! One debt: the keys and writes for which an owner must be purged.

use std::collections::BTreeMap;
use std::sync::Arc;

use rumour_crdt::{ActorId, Hlc};
use serde::{Deserialize, Serialize};

use crate::cluster::slot_set::SlotSet;
use crate::replica::progress::evictions::evicted_write::EvictedWrite;
use crate::replica::progress::evictions::key_filter::KeyHashFilter;

/// Keys of which one owner, the creditor, may hold stale copies.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Debt {
    pub(crate) keys: KeyHashFilter,
    pub(super) slots: SlotSet,
    /// The time of the earliest evicted write.
    pub(super) oldest: Hlc,
    /// The time of each writer's latest evicted write. The debt is void once all of them are confirmed.
    pub(super) writers: BTreeMap<ActorId, Hlc>,
    /// The nodes that evicted, each with its clock at its latest addition. A debt with a later time is new.
    /// One with an earlier time is old only for its creditor, because other nodes learn of debts in any order.
    pub(super) origins: BTreeMap<ActorId, Hlc>,
}

impl Debt {
    pub(super) fn empty() -> Self {
        Self {
            keys: Default::default(),
            slots: SlotSet::none(),
            oldest: Hlc::MAX,
            writers: Default::default(),
            origins: Default::default(),
        }
    }

    pub(super) fn insert(&mut self, slot: u16, hash: u64, writer: ActorId, write: &EvictedWrite) {
        self.keys.insert(hash, write);
        self.slots.insert(slot);
        self.oldest = self.oldest.min(write.time);
        raise(&mut self.writers, writer, write.time);
    }

    /// The time of the latest evicted write.
    pub(crate) fn until(&self) -> Hlc {
        self.writers.values().copied().max().unwrap_or_default()
    }

    /// The time of the earliest evicted write.
    pub(crate) fn oldest(&self) -> Hlc {
        self.oldest
    }

    pub(crate) fn is_well_formed(&self) -> bool {
        self.keys.is_well_formed()
    }

    /// Returns whether this debt doubts every copy of a key and epoch that `write` doubts, whatever its version.
    ///
    /// Once the debt is applied, this node has such a copy only if it may not drop it, if the copy contained the write,
    /// or if an owner that is not doubted has sent it since. The copy does not stem from the creditor's stale one then,
    /// so the creditor's further missed writes say nothing about it.
    pub(crate) fn covers(&self, slot: u16, hash: u64, epoch: Hlc, write: &EvictedWrite) -> bool {
        let covers = |own: EvictedWrite| epoch <= own.time && own.writes.includes(&write.writes);
        self.slots.contains(slot) && self.keys.get(hash).is_some_and(covers)
    }

    pub(super) fn is_within(&self, origins: &BTreeMap<ActorId, Hlc>) -> bool {
        self.origins.iter().all(|(origin, added)| origins.get(origin) >= Some(added))
    }

    pub(super) fn is_part_of(&self, other: &Self) -> bool {
        self.is_within(&other.origins) && other.names_writes_of(self)
    }

    /// Returns whether this debt stands for all writes of `other`, whoever evicted them and when.
    pub(super) fn names_writes_of(&self, other: &Self) -> bool {
        self.oldest <= other.oldest
            && (&other.slots & &!&self.slots).is_empty()
            && self.keys.includes(&other.keys)
    }

    pub(super) fn merge_into(self: &Arc<Self>, other: &mut Option<Arc<Self>>) {
        let Some(other) = other else { return *other = Some(Arc::clone(self)) };
        let other = Arc::make_mut(other);
        other.keys.merge(&self.keys);
        other.slots = &other.slots | &self.slots;
        other.oldest = other.oldest.min(self.oldest);
        self.writers.iter().for_each(|(writer, time)| raise(&mut other.writers, *writer, *time));
        self.origins.iter().for_each(|(origin, time)| raise(&mut other.origins, *origin, *time));
    }
}

pub(super) fn raise(times: &mut BTreeMap<ActorId, Hlc>, actor: ActorId, time: Hlc) {
    let known = times.entry(actor).or_default();
    *known = (*known).max(time);
}
