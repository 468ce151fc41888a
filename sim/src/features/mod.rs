//! The features that change a node's behaviour, and which of them a run of `swarm` turns on.
//!
//! Most faults need two features at once, so each seed draws them independently. To add one, list it here, turn it on
//! in `scenario/swarm/setup.rs`, and let a client or `cluster/usage.rs` report when a run has exercised it.

mod coverage;
mod set;

use rand::RngExt;
use rumour::EvictionPolicy;

pub use self::coverage::Coverage;
pub use self::set::{Features, InvalidFeatures};
use crate::seed;

/// A setting or a way of operating that changes which code serves a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Feature {
    /// Each key has a fixed number of owners, instead of all nodes.
    PartialOwnership,
    /// A primary executes the clients' commands. With [`Majority`](Self::Majority), this is the preset `one-redis`.
    Routes,
    /// Only a majority of the members has a primary.
    Majority,
    /// Nodes of weight 0 serve clients and suffer faults beside the servers.
    Workers,
    /// All keys may be loaded, and clients load the missing ones.
    Loading,
    /// Nodes keep copies of keys that others own.
    NearCopies,
    /// Full nodes evict under `allkeys-lru`. With several policies, the nodes differ.
    Lru,
    /// Full nodes evict under `allkeys-lfu`.
    Lfu,
    /// Full nodes evict under `volatile-ttl`.
    VolatileTtl,
    /// A namespace has a memory limit of its own.
    Shares,
    /// Full nodes keep evicted keys on disk.
    Disk,
    /// A namespace writes to a source and loads from it.
    Sources,
    /// Clients use locks and strong keys.
    Locks,
    /// The cluster takes snapshots, and finally restarts from one.
    Snapshots,
    /// The servers are in several zones.
    Zones,
    /// Nodes are restarted or replaced gracefully while clients work.
    Deployments,
}

/// Each feature with its name, and the percentage of the seeds that draw it.
const TABLE: [(Feature, &str, u32); 16] = [
    (Feature::PartialOwnership, "partial-ownership", 60),
    (Feature::Routes, "routes", 40),
    (Feature::Majority, "majority", 40),
    (Feature::Workers, "workers", 45),
    (Feature::Loading, "loading", 35),
    (Feature::NearCopies, "near-copies", 45),
    (Feature::Lru, "lru", 20),
    (Feature::Lfu, "lfu", 20),
    (Feature::VolatileTtl, "volatile-ttl", 20),
    (Feature::Shares, "shares", 20),
    (Feature::Disk, "disk", 20),
    (Feature::Sources, "sources", 25),
    (Feature::Locks, "locks", 30),
    (Feature::Snapshots, "snapshots", 25),
    (Feature::Zones, "zones", 35),
    (Feature::Deployments, "deployments", 25),
];

/// The pairs that a node's settings refuse.
const REFUSED: [(Feature, Feature); 1] = [(Feature::PartialOwnership, Feature::Majority)];

/// The policies that evict. The disk tier needs one of them.
const POLICIES: [(Feature, EvictionPolicy); 3] = [
    (Feature::Lru, EvictionPolicy::AllKeysLru),
    (Feature::Lfu, EvictionPolicy::AllKeysLfu),
    (Feature::VolatileTtl, EvictionPolicy::VolatileTtl),
];

impl Feature {
    /// Lists all features.
    pub fn all() -> impl Iterator<Item = Self> {
        TABLE.into_iter().map(|(feature, ..)| feature)
    }

    /// Returns the name that `--features` takes.
    pub fn name(self) -> &'static str {
        TABLE[self as usize].1
    }
}

impl Features {
    /// Draws the features of a seed. Each has its own random stream, so that a new feature does not change the others.
    pub(crate) fn draw(seed: u64) -> Self {
        let stream = |purpose: &str| seed::stream(seed, &format!("feature {purpose}"));
        let drawn = TABLE.into_iter().filter(|(_, name, percent)| stream(name).random_ratio(*percent, 100));
        let mut features = Self::from_iter(drawn.map(|(feature, ..)| feature));

        for (one, other) in REFUSED {
            if features.has(one) && features.has(other) {
                let keeps_first = stream(&format!("{} or {}", one.name(), other.name())).random();
                features.remove(if keeps_first { other } else { one });
            }
        }
        if features.has(Feature::Disk) && !features.has_policy() {
            let (policy, _) = POLICIES[stream("policy of the disk").random_range(0..POLICIES.len())];
            features.insert(policy);
        }
        features
    }

    /// Returns whether some nodes evict because they are full.
    pub(crate) fn has_policy(self) -> bool {
        self.policies().next().is_some()
    }

    /// Lists the policies under which full nodes evict.
    pub(crate) fn policies(self) -> impl Iterator<Item = EvictionPolicy> {
        POLICIES.into_iter().filter(move |(feature, _)| self.has(*feature)).map(|(_, policy)| policy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_follows_the_order_of_the_enum() {
        assert!(Feature::all().enumerate().all(|(row, feature)| feature as usize == row));
    }

    #[test]
    fn drawn_features_are_accepted_and_cover_all_pairs() {
        let mut coverage = Coverage::default();
        for features in (0..300).map(Features::draw) {
            assert_eq!(features.to_string().parse(), Ok(features));
            coverage.add(features);
        }
        assert_eq!(coverage.missing(), []);
    }

    #[test]
    fn refused_combinations_are_not_parsed() {
        for list in ["majority,partial-ownership", "disk", "lru,", "worker"] {
            assert!(list.parse::<Features>().is_err(), "{list}");
        }
    }
}
