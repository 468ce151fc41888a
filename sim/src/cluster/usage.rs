//! Records the features that a run has exercised. A feature that is merely configured does not count.

use rumour::placement::SLOTS;
use rumour::{EvictionPolicy, Status};

use super::{Cluster, TAGGED_NAMESPACE};
use crate::features::{Feature, Features};

impl Cluster {
    /// Records that a client or the script has exercised a feature.
    pub(crate) fn exercise(&self, feature: Feature) {
        self.shared.exercised.lock().insert(feature);
    }

    /// Returns the features that were exercised. Those that only a node's status shows count once that node has stopped.
    pub(crate) fn exercised(&self) -> Features {
        *self.shared.exercised.lock()
    }

    /// Records the features that a stopping node has used.
    pub(super) fn note_usage(&self, status: &Status) {
        let Status { slots, memory, routing, disk, members, .. } = status;
        let shared_evictions = status.namespaces.get(TAGGED_NAMESPACE).map_or(0, |tagged| tagged.evictions);
        let has_share = self.shared.tagged.lock().iter().any(Option::is_some);
        let was_full = memory.max_bytes > 0 && memory.evicted > shared_evictions;
        let has_routed = routing.as_ref().is_some_and(|routing| routing.forwarded > 0);
        let zones = || members.iter().map(|member| &member.zone).filter(|zone| !zone.is_empty());
        let usage = [
            (Feature::PartialOwnership, (1..SLOTS as u64).contains(&slots.owned)),
            (Feature::Routes, has_routed),
            (Feature::Majority, has_routed && routing.as_ref().is_some_and(|routing| routing.needs_majority)),
            (Feature::NearCopies, slots.near_hits > 0),
            (Feature::Lru, was_full && memory.policy == EvictionPolicy::AllKeysLru),
            (Feature::Lfu, was_full && memory.policy == EvictionPolicy::AllKeysLfu),
            (Feature::VolatileTtl, was_full && memory.policy == EvictionPolicy::VolatileTtl),
            (Feature::Shares, has_share && shared_evictions > 0),
            (Feature::Disk, disk.as_ref().is_some_and(|disk| disk.hits > 0)),
            (Feature::Zones, zones().min() != zones().max()),
        ];
        for (feature, _) in usage.into_iter().filter(|(_, is_used)| *is_used) {
            self.exercise(feature);
        }
    }
}
