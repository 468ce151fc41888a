//! Reads of a value together with its version.

use bytes::Bytes;
use crdts::VClock;
use rumour_crdt::{Contents, Entry, Stamp};
use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use crate::engine::{Engine, View};
use crate::replica::store::Held;

/// A value with its version, returned by [`Cache::get_versioned`](crate::Cache::get_versioned).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct VersionedValue<T = Bytes> {
    /// The value.
    pub value: T,
    /// The timestamp of the latest write or increment. Of two concurrent writes, the greater timestamp wins.
    /// `timestamp.time.millis()` is its time in milliseconds since the Unix epoch.
    pub timestamp: Stamp,
    /// The node that executed that write, or `None` if the answering node has not met that run of it.
    pub writer: Option<NodeId>,
    /// The writes that the key has seen. Each run of a node is one actor, and the writer is `timestamp.actor.get()`.
    ///
    /// The clock keeps the latest three writers, and starts again once a dead key has been removed. Versions that
    /// are further apart may therefore appear concurrent.
    pub clock: VClock<u64>,
}

impl Engine {
    /// Like [`get`](Self::get), with the version of the value.
    pub(crate) fn get_versioned(&self, key: &[u8]) -> Option<VersionedValue> {
        // This read counts as a use of the key, but the view of a small value lacks the vector clock.
        let now_ms = self.read(key, |view| view.map(|view| view.now_ms()))?;
        let entry = self.inner.store.peek(key, now_ms, Entry::clone)?;
        let value = View::of(Held::Entry(&entry), now_ms)?.text()?;
        let timestamp = entry.stamp().max(entry.contents().map_or(Stamp::ZERO, Contents::latest));
        let writer = self.inner.conflicts.writer(timestamp.writer());
        Some(VersionedValue { value, timestamp, writer, clock: entry.vector_clock() })
    }
}
