//! Tells whether two nodes show the same value of a key, so that a client may keep its copy.

use serde::{Deserialize, Serialize};

use crate::engine::Engine;

/// Identifies what a read of a key shows. Nodes with equal versions give the same replies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShownVersion {
    /// The version of the entry, or zero for a key without a value.
    entry: u64,
    /// The number of live fields of a hash, whose expiry does not change the entry's version.
    fields: usize,
}

impl ShownVersion {
    /// Returns the local version of a key. This does not count as a lookup or an access.
    pub(crate) fn of(engine: &Engine, key: &[u8]) -> Self {
        let now_ms = engine.now_ms();
        let shown = engine.replica().store.peek(key, now_ms, |entry| {
            let fields = entry.map().map_or(0, |fields| fields.count(now_ms));
            entry.kind(now_ms).map(|_| Self { entry: entry.version(), fields })
        });
        shown.flatten().unwrap_or_default()
    }
}
