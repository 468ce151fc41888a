//! Chooses the nodes that a read asks.

use rumour_transport::Peer;

use super::{ReadKey, ReadKeys, ReadService};
use crate::base::consistency::Tally;
use crate::protocols::peers::actor_of;

/// A node to query, with the keys that it holds.
pub(super) type Holder = (Peer, ReadKeys);

impl ReadService {
    /// Splits the nodes to query into those whose answers are enough if they all count, and the rest.
    pub(super) fn choose_owners(
        &self,
        keys: &ReadKeys,
        mut tallies: Vec<(&ReadKey, Tally)>,
    ) -> (Vec<Holder>, Vec<Holder>) {
        self.usable_holders(keys).into_iter().partition(|(_, held)| {
            let open = tallies.iter_mut().filter(|(key, tally)| !tally.is_reached() && held.contains(key));
            open.map(|(_, tally)| tally.answered += 1).count() > 0
        })
    }

    /// Returns the nodes that may be queried together, in the order of preference.
    pub(super) fn usable_holders(&self, keys: &ReadKeys) -> Vec<Holder> {
        let mut holders = self.connected_holders(keys);
        self.sort_by_preference(&mut holders, |(peer, _)| peer);
        self.replica.remover().retain_compatible(&mut holders, |(peer, _)| actor_of(peer));
        holders
    }

    /// Returns the connected nodes that hold any of the keys, each with the keys that it holds. A node that
    /// has dropped a slot is left out: its answer would not count, and read repair would send it the keys
    /// again.
    pub(super) fn connected_holders(&self, keys: &ReadKeys) -> Vec<Holder> {
        let peers = self.peers.connected();
        let cluster = self.replica.cluster.lock();
        let peers = peers.into_iter().filter(|peer| cluster.is_met(peer.node()));
        let asked = peers.filter_map(|peer| {
            let place = cluster.place_of(peer.info().incarnation);
            let held = || keys.iter().filter(|key| cluster.is_held_by(key.at.slot, place));
            match held().count() {
                0 => None,
                count if count == keys.len() => Some((peer, keys.clone())),
                _ => Some((peer, held().cloned().collect())),
            }
        });
        asked.collect()
    }
}
