//! The index of the disk tier: the versions of one slot's entries that were moved from memory to disk.
//!
//! They count in the slot's digest like entries in memory. A record on disk is valid only while its version is listed here.

use rumour_crdt::{Entry, Hlc, Stamp};

/// An entry on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct OnDisk {
    pub(super) hash: u64,
    pub(super) version: u64,
    pub(super) epoch: Hlc,
    /// [`ends_at_ms`](Self::ends_at_ms), and above it the key's database.
    ends: u64,
}

const TIME_BITS: u32 = 59;
/// The bits of the expiry, which are all set if there is none.
const TIME: u64 = (1 << TIME_BITS) - 1;

impl OnDisk {
    pub(super) fn new(hash: u64, entry: &Entry, database: u8) -> Self {
        let ends = entry.expiry().at_ms.map_or(TIME, |at_ms| at_ms.min(TIME));
        let ends = ends | u64::from(database) << TIME_BITS;
        Self { hash, version: entry.version(), epoch: entry.stamp().time, ends }
    }

    pub(super) fn database(&self) -> u8 {
        (self.ends >> TIME_BITS) as u8
    }

    /// When the value expires, or [`u64::MAX`].
    pub(super) fn ends_at_ms(&self) -> u64 {
        match self.ends & TIME {
            TIME => u64::MAX,
            ends => ends,
        }
    }

    /// Whether a flush may have removed the value.
    pub(super) fn may_be_flushed(&self, watermark: Stamp) -> bool {
        self.epoch <= watermark.time && self.database() == 0
    }
}

/// One slot's entries on disk, sorted by hash. A slot has few of them, so a list takes less memory than a
/// table.
#[derive(Debug, Default)]
#[expect(clippy::box_collection, reason = "a thin pointer keeps each slot within one cache line")]
pub(super) struct DiskIndex(Option<Box<Vec<OnDisk>>>);

impl DiskIndex {
    pub(super) fn all(&self) -> &[OnDisk] {
        self.0.as_ref().map_or(&[], |listed| listed)
    }

    pub(super) fn find(&self, hash: u64) -> Option<&OnDisk> {
        self.all().get(self.place(hash).ok()?)
    }

    /// Inserts an entry, and returns the entry with the same hash that it replaces.
    pub(super) fn insert(&mut self, on_disk: OnDisk) -> Option<OnDisk> {
        let place = self.place(on_disk.hash);
        let listed = self.0.get_or_insert_default();
        match place {
            Ok(at) => Some(std::mem::replace(&mut listed[at], on_disk)),
            Err(at) => {
                if listed.len() == listed.capacity() {
                    // Doubling would leave half of the allocation unused just when memory is scarce.
                    listed.reserve_exact(1 + listed.len() / 4);
                }
                listed.insert(at, on_disk);
                None
            }
        }
    }

    pub(super) fn remove(&mut self, hash: u64) -> Option<OnDisk> {
        let at = self.place(hash).ok()?;
        Some(self.0.as_mut()?.remove(at))
    }

    pub(super) fn retain(&mut self, keep: impl FnMut(&OnDisk) -> bool) {
        if let Some(listed) = &mut self.0 {
            listed.retain(keep);
        }
    }

    /// Returns the heap size in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |listed| size_of::<Vec<OnDisk>>() + listed.capacity() * size_of::<OnDisk>())
    }

    /// Frees memory if the list is mostly empty.
    pub(super) fn shrink(&mut self) {
        let Some(listed) = &mut self.0 else { return };
        if listed.is_empty() {
            self.0 = None;
        } else if listed.len() * 2 < listed.capacity() {
            listed.shrink_to(listed.len() + listed.len() / 4);
        }
    }

    fn place(&self, hash: u64) -> Result<usize, usize> {
        self.all().binary_search_by_key(&hash, |on_disk| on_disk.hash)
    }
}
