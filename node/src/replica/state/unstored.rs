//! Values of foreign keys that go into the owners' logs without a foreign copy.
//!
//! Usually all owners acknowledge such a record within milliseconds, and nothing remains to be released. Whatever needs
//! the copy before that, such as a fetch, a resend or a move of slots, first stores the records that the logs still
//! have. They are then ordinary foreign copies. Housekeeping does the same twice a second.

use bytes::Bytes;
use rumour_crdt::ActorId;

use super::Replica;
use crate::cluster::slot::slot_of;
use crate::replica::outbox::{Buffer, LogRecord};
use crate::replica::store::Delivery;

impl Replica {
    /// Makes foreign copies of the writes that only the logs have. No shard and no outbox may be locked.
    pub(crate) fn store_unstored(&self) {
        self.fanout.take_unstored(&mut |record| {
            self.store_record(record);
            // The last owner may have acknowledged it meanwhile.
            self.foreign_copies().release(record.key, None);
        });
    }

    /// Like [`store_unstored`](Self::store_unstored), if one of these keys needs it. Pin them first.
    pub(crate) fn store_unstored_of(&self, keys: &[Bytes]) {
        let is_unstored = |key: &Bytes| self.fanout.may_have_unstored(key, slot_of(key));
        if !self.store.slots.holds_all() && keys.iter().any(is_unstored) {
            self.store_unstored();
        }
    }

    /// Calls `run`, which may drop records from a log, while every foreign write has a copy.
    pub(super) fn with_all_stored(&self, run: impl FnOnce()) {
        self.fanout.requiring_copies(|| {
            self.store_unstored();
            run();
        });
    }

    /// Returns the number of foreign copies, including those of the writes that only the logs had.
    pub(crate) fn count_foreign_copies(&self) -> usize {
        self.store_unstored();
        self.store.foreign_len()
    }

    /// Stores the unstored records of a buffer that was just appended, if the logs do not suffice for one of them.
    pub(super) fn store_if_needed(&self, buffer: &Buffer) {
        let is_pinned = |record: LogRecord<'_>| self.store.is_pinned(record.key);
        if buffer.unlogged().next().is_some()
            || self.fanout.has_rerouted(buffer)
            || self.store.has_pins() && buffer.unstored_records().any(is_pinned)
        {
            buffer.unstored_records().for_each(|record| self.store_record(record));
            // This makes the acknowledgements release the copies.
            self.store_unstored();
        }
    }

    fn store_record(&self, record: LogRecord<'_>) {
        if let Ok(entry) = record.to_entry(ActorId::new(self.incarnation)) {
            self.store.apply(record.key, entry, self.clock.due_ms(), Delivery::FromLog, |_, _| false);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::cluster::configuration::ClusterState;
    use crate::cluster::placement::testing::{copies, founded, members};
    use crate::cluster::placement::{Configuration, Owners};
    use crate::engine::PinGuard;
    use crate::engine::testing::engines;
    use crate::protocols::replication::testing::{Wire, carry};

    fn configuration() -> Configuration {
        founded(copies(2), members(2..=4))
    }

    /// Returns a key that nodes 2 and 3 own.
    fn key() -> Bytes {
        let owners = Owners::of(&configuration());
        let is_theirs = |key: &Bytes| !owners.now(slot_of(key)).contains(&2);
        (0..).map(|number| Bytes::from(format!("{number}"))).find(is_theirs).expect("one of many")
    }

    /// Returns a node that owns nothing, and the two owners of the key.
    fn cluster() -> [Arc<Replica>; 3] {
        let nodes = engines::<3>();
        let (here, configuration) = (&nodes[0], Some(configuration()));
        let cluster_state = nodes[1].cluster.lock().cluster_state(&here.node, here.incarnation);
        here.cluster.lock().met(ClusterState { configuration, ..cluster_state }, 1_000_000);
        here.apply_configuration(false);
        nodes
    }

    /// Connects both owners, and sets the key.
    fn set([here, first, second]: &[Arc<Replica>; 3]) -> [Wire<'_>; 2] {
        let wires = [first, second].map(|owner| Wire::connect(here, owner));
        here.fanout.announce();
        here.engine().set_plain(key(), "v");
        assert_eq!(here.store.version(&key()), None);
        wires
    }

    fn values(nodes: &[Arc<Replica>; 3]) -> [bool; 3] {
        nodes.each_ref().map(|node| node.engine().get(&key()).is_some())
    }

    #[test]
    fn set_of_a_foreign_key_reaches_its_owners_without_a_copy() {
        let nodes = cluster();
        for mut wire in set(&nodes) {
            wire.carry();
        }
        assert_eq!((nodes[0].count_foreign_copies(), values(&nodes)), (0, [false, true, true]));
    }

    #[test]
    fn record_that_is_resent_gets_a_copy_until_the_last_owner_has_it() {
        let nodes = cluster();
        let _broken = set(&nodes);
        carry(&nodes[0], &nodes[1]);
        assert_eq!(values(&nodes), [true, true, false]);
        carry(&nodes[0], &nodes[2]);
        assert_eq!(values(&nodes), [false, true, true]);
    }

    #[test]
    fn fetch_sees_a_write_that_an_owner_lacks() {
        let (nodes, keys) = (cluster(), vec![key()]);
        let [mut first, mut second] = set(&nodes);
        first.carry();
        let pinned = PinGuard::new(&nodes[0], keys.clone());
        nodes[0].store_unstored_of(&keys);
        second.carry();
        assert_eq!(values(&nodes), [true; 3]);
        drop(pinned);
        assert_eq!(values(&nodes), [false, true, true]);
    }

    #[test]
    fn owner_that_restarts_or_leaves_does_not_take_the_write_with_it() {
        for restarts in [true, false] {
            let nodes = cluster();
            let [mut first, _] = set(&nodes);
            first.carry();
            if restarts {
                nodes[0].foreign_copies().restart_queue(&nodes[2].node);
            } else {
                nodes[0].foreign_copies().forget_peer(&nodes[2].node);
            }
            assert_eq!(values(&nodes), [true, true, false]);
        }
    }
}
