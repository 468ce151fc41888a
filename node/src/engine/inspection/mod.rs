//! Compares the owners' copies of one key or of all keys, and repairs nothing.

mod survey;
mod verify;

use std::collections::BTreeMap;

use bytes::Bytes;
use rumour_crdt::Entry;
use rumour_transport::NodeId;

use super::Engine;
use crate::base::database::{database_of, name_of};
use crate::base::timeouts::SILENCE_LIMIT;
use crate::cluster::slot::slot_of;
use crate::replica::report::inspection::{Inspection, KeyCopy, KeyName};
use survey::Survey;

/// The copies of one key, by owner.
type OwnerCopies = BTreeMap<NodeId, KeyCopy>;

impl Engine {
    /// Returns the state of a key at each of its owners.
    ///
    /// # Errors
    /// Returns a message for the operator if the key is strong, or no cluster is known.
    #[doc(hidden)]
    pub async fn inspect_key(&self, key: &[u8]) -> Result<Inspection, String> {
        if self.inner.strong.contains(key) {
            return Err("this is a strong key, which the lock group stores: see `rumour locks`".to_owned());
        }
        let mut survey = Survey::new(self, SILENCE_LIMIT)?;
        let mut described = survey.describe(vec![Bytes::copy_from_slice(key)]).await;
        let copies = described.remove(key).unwrap_or_default();
        let agreement = survey.agreement(differ(&copies));
        Ok(Inspection { name: key_name(key), agreement, copies, unchecked: survey.unchecked })
    }

    /// Replaces a value on this node without replicating it, as a bug might. Use it only in tests.
    #[doc(hidden)]
    pub fn plant_difference(&self, key: &[u8], value: Bytes) {
        self.inner.store.modify(key, self.now_ms(), |entry, _| {
            let stamp = self.inner.clock.mint(entry.as_ref().map(Entry::newest));
            *entry = Some(Entry::value(value, None, stamp, entry.as_ref()));
        });
    }
}

/// Returns whether the copies differ. Each owner evicts and removes tombstones on its own, so an evicted copy is
/// ignored, and a tombstone equals an absent key.
fn differ(copies: &OwnerCopies) -> bool {
    let kept = copies.values().filter(|copy| !copy.may_be_evicted);
    let live = kept.map(|copy| copy.entry.as_ref().filter(|entry| entry.is_live));
    let mut versions = live.map(|entry| entry.map(|entry| &entry.version));
    let first = versions.next();
    versions.any(|version| Some(version) != first)
}

fn key_name(key: &[u8]) -> KeyName {
    KeyName { key: name_of(key).escape_ascii().to_string(), database: database_of(key), slot: slot_of(key) }
}
