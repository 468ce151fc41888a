//! Quorum reads, and the read repair that follows each of them.
//!
//! 1. `quorum` asks the owners for their versions of the keys, and merges the entries that differ from this node's.
//! 2. `attempt` is the state machine that decides when it asks more owners, and when it stops waiting.
//! 3. `tallies` counts the answers for each set of owners.
//! 4. This file queues the merged entries for the owners that were behind, also if the read has failed.

mod attempt;
mod quorum;
mod tallies;

use std::collections::BTreeSet;

use bytes::Bytes;
use rumour_crdt::Entry;
use rumour_transport::NodeId;

use super::{Given, ReadKey, ReadKeys, ReadService};
use crate::replica::store::PREFETCH_LIMIT;

/// Maximum entry size for read repair. Larger entries are left to sync, because replication is usually
/// already delivering the missing writes.
const REPAIR_BYTES_LIMIT: usize = 64 * 1024;

/// A peer's answer: its identity, the requested keys, its configuration progress and its version of each key.
struct QuorumAnswer {
    node: NodeId,
    incarnation: u64,
    keys: ReadKeys,
    given: Given,
    /// The slots in which the peer's copy of a key may be incomplete.
    incomplete: BTreeSet<u16>,
}

impl ReadService {
    /// Queues the merged state for owners that answered with a different version. Returns the keys on which
    /// any owner differed.
    fn repair(&self, answers: &[QuorumAnswer]) -> BTreeSet<Bytes> {
        let store = &self.replica.store;
        let mut differing = BTreeSet::new();
        let held = answers.iter().flat_map(|by| by.given.held.iter().enumerate().map(move |one| (by, one)));
        for (answer, (index, held)) in held {
            // Another thread may have sent the request. The commands that follow need these records too.
            if index.is_multiple_of(PREFETCH_LIMIT) {
                ReadKey::prefetch(store, &answer.keys[index..]);
            }
            let key = &answer.keys[index];
            let at = key.at;
            let key = &key.name;
            if store.version_at(at).or_else(|| store.disk().and_then(|_| store.version(key))) == held.version
            {
                continue;
            }
            differing.insert(key.clone());
            // An owner that holds a large key usually lacks only the deltas that replication is delivering.
            if held.has_positions || !self.replica.may_repair(key) {
                continue;
            }
            let bytes = store.peek(key, self.replica.clock.due_ms(), Entry::payload_bytes);
            if bytes.is_some_and(|bytes| bytes <= REPAIR_BYTES_LIMIT) {
                self.replica.counters.read_repairs.add(1);
                self.replica.fanout.enqueue_for(&answer.node, key, None);
            }
        }
        differing
    }
}
