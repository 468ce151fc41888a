//! Remembers which of this node's writes edited a string, as `APPEND` and `SETBIT` do. Peers merge an edit as a
//! whole value, so only its writer can distinguish it from a `SET`.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rumour_crdt::Stamp;

use super::Store;

/// Keys that share a bucket displace each other, which at worst makes sync send a string twice.
const BUCKETS: u64 = 8192;

/// The sequence number of each key's latest edit, by the hash of the key. It is allocated at the first edit.
#[derive(Default)]
pub(super) struct RecentEdits(OnceLock<Box<[AtomicU64]>>);

impl Store {
    /// Records that this node's write with `stamp` was an edit.
    pub(crate) fn note_edit(&self, key: &[u8], stamp: Stamp) {
        let buckets = self.edits.0.get_or_init(|| (0..BUCKETS).map(|_| AtomicU64::new(u64::MAX)).collect());
        buckets[self.edit_bucket(key)].store(stamp.seq, Relaxed);
    }

    /// Returns whether `stamp` is known to be that of this node's latest edit of a key.
    pub(crate) fn is_own_edit(&self, key: &[u8], stamp: Stamp) -> bool {
        let Some(buckets) = self.edits.0.get() else { return false };
        stamp.actor == self.actor && buckets[self.edit_bucket(key)].load(Relaxed) == stamp.seq
    }

    fn edit_bucket(&self, key: &[u8]) -> usize {
        (self.digest_key.key_hash(key) % BUCKETS) as usize
    }
}
