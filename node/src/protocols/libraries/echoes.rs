//! Recognises *echoes*: changes that a client sends to this node after another node has spread them.
//!
//! In Redis Cluster each primary has its own libraries, so clients send a change to all of them and expect each to accept
//! it once. An echo is stamped like any other change.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Catalog;

/// The changes in effect that were made at this node: the source of each library, or `None` for a delete. Stamps cannot
/// show that, because the same change at another node replaces them.
#[derive(Debug, Default)]
pub(super) struct OwnChanges(BTreeMap<String, Option<Bytes>>);

impl OwnChanges {
    /// Returns whether a load of `source`, or else a delete, is in effect and was made only at other nodes.
    #[cfg(feature = "scripts")]
    pub(super) fn is_echo(&self, catalog: &Catalog, name: &str, source: Option<&Bytes>) -> bool {
        catalog.is_latest(name, source) && !self.0.contains_key(name)
    }

    pub(super) fn record(&mut self, name: &str, source: Option<&Bytes>) {
        self.0.insert(name.to_owned(), source.cloned());
    }

    /// Forgets the change of one library if a different one has replaced it.
    pub(super) fn review(&mut self, catalog: &Catalog, name: &str) {
        if self.0.get(name).is_some_and(|source| !catalog.is_latest(name, source.as_ref())) {
            self.0.remove(name);
        }
    }

    /// Forgets the changes that different ones have replaced.
    pub(super) fn retain_latest(&mut self, catalog: &Catalog) {
        self.0.retain(|name, source| catalog.is_latest(name, source.as_ref()));
    }
}
