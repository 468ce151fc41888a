//! Checks that a write finds a key as long as any owner holds it.

use std::collections::BTreeMap;

use bytes::Bytes;
use rumour::internals::Access;
use rumour::placement::slot_of;
use rumour_crdt::Entry;

use super::{Cluster, node_name};
use crate::check::{is_sourced, show};

/// Number of keys that a node recalls at once.
const AT_ONCE: usize = 10;

impl Cluster {
    /// Makes every running node recall each key that any node holds, as it does before a write that depends
    /// on the key. A node must not start a key afresh while another node still serves it. Call this only
    /// while nothing is written.
    pub async fn check_recalls(&self) {
        let entries = self.snapshots().into_iter().flat_map(|snapshot| snapshot.entries);
        let held: BTreeMap<Bytes, Entry> =
            entries.filter(|(key, entry)| entry.is_visible() && !is_sourced(key)).collect();
        let keys: Vec<&Bytes> = held.keys().collect();
        for node in self.running() {
            for keys in keys.chunks(AT_ONCE) {
                let Some(engine) = self.engine(node) else { break };
                let holders = |key: &[u8]| {
                    Vec::from_iter(self.running().into_iter().filter(|other| self.stores(*other, key)))
                };
                let before: BTreeMap<&[u8], Vec<usize>> =
                    keys.iter().map(|key| (&key[..], holders(key))).collect();
                let _pinned = engine.recall(keys.iter().map(|key| &key[..]), Access::Write).await;
                // A recall takes memory, so the holders may have evicted a key since they were listed. A copy
                // that was still in flight does not count.
                let is_held = |key: &[u8]| holders(key).iter().any(|other| before[key].contains(other));
                let missing = keys.iter().filter(|key| !engine.exists(key) && is_held(key));
                let missing: Vec<String> = missing.map(|key| show(key)).collect();
                if !missing.is_empty() {
                    let detail = format!("{} does not show {}", node_name(node), missing.join(", "));
                    self.violation("a write recalls what another owner holds", detail);
                }
            }
        }
    }

    /// Whether a node owns a key and has a value for it in memory. Unlike a read, this does not count as a use of the key.
    pub(crate) fn stores(&self, node: usize, key: &[u8]) -> bool {
        self.engine(node).is_some_and(|engine| {
            engine.holds(key) && engine.keys_in_slot(slot_of(key), usize::MAX).iter().any(|held| held == key)
        })
    }
}
