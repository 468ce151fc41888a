//! How much the clients of a run have written.

use std::collections::BTreeMap;

use super::{Ledger, Minted};

/// The amount of the recorded writes. Each counts with its key and the whole state that it created, because owners
/// that evict send whole counters and collections.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WriteVolume {
    pub(crate) writes: u64,
    pub(crate) written_bytes: u64,
    /// The keys that were written.
    pub(crate) keys: u64,
    /// The sum of the largest state of each key. No node has ever held more.
    pub(crate) data_bytes: u64,
}

impl Ledger {
    pub(crate) fn write_volume(&self) -> WriteVolume {
        let mut written_bytes = 0;
        let mut largest = BTreeMap::new();
        for Minted { key, entry, .. } in self.minted.values() {
            let bytes = (key.len() + entry.payload_bytes()) as u64;
            written_bytes += bytes;
            let of_key = largest.entry(key).or_default();
            *of_key = bytes.max(*of_key);
        }
        WriteVolume {
            writes: self.minted.len() as u64,
            written_bytes,
            keys: largest.len() as u64,
            data_bytes: largest.values().sum(),
        }
    }
}
