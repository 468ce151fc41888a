//! What is left of the evicted entries of one slot, and how an entry comes to that and goes from it.

use rumour_crdt::{Entry, Hlc, Stamp};

use super::access::USES;

/// Stands for an epoch that is not known.
pub(super) const ELSEWHERE: Hlc = Hlc::MAX;

/// What is left of an evicted entry: enough for the digest to be as if it was still there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EvictedVersion {
    pub(super) hash: u64,
    pub(super) version: u64,
    /// When the key had last been replaced as a whole; [`ELSEWHERE`] if it was evicted elsewhere and never held here.
    pub(super) epoch: Hlc,
    /// See [`ends_at_ms`](Self::ends_at_ms), with bits for what else is known.
    ends: u64,
}

/// The bit of what was in doubt.
const DOUBTED: u64 = 1 << 63;
/// The bit of keys that a flush leaves alone.
const UNFLUSHED: u64 = 1 << 62;
/// The three from here on count how often the key was used.
const USES_SHIFT: u32 = 59;
/// Those for the time, all of which are set if there is none.
const TIME: u64 = (1 << USES_SHIFT) - 1;

impl EvictedVersion {
    pub(super) fn new(hash: u64, version: u64, epoch: Hlc, ends_at_ms: u64) -> Self {
        Self { hash, version, epoch, ends: ends_at_ms.min(TIME) }
    }

    /// Takes another version of the same key.
    pub(super) fn replace(&mut self, version: u64, ends_at_ms: u64) {
        (self.version, self.ends) = (version, ends_at_ms.min(TIME) | self.ends & UNFLUSHED);
    }

    /// Notes that this node may have held more than this, or something later.
    pub(super) fn doubt(&mut self) {
        self.ends |= DOUBTED;
    }

    /// Notes that a flush does not concern the key.
    pub(super) fn keep_when_flushed(&mut self) {
        self.ends |= UNFLUSHED;
    }

    /// Keeps the count of uses that a record had, so that the key goes on from there if it comes back.
    pub(super) fn keep_uses(&mut self, access: u16) {
        self.ends |= u64::from(access & USES) << USES_SHIFT;
    }

    pub(super) fn uses(&self) -> u16 {
        (self.ends >> USES_SHIFT) as u16 & USES
    }

    /// When the value expires, [`u64::MAX`] if it stays.
    pub(super) fn ends_at_ms(&self) -> u64 {
        match self.ends & TIME {
            TIME => u64::MAX,
            ends => ends,
        }
    }

    /// Whether this node may have held more than what it evicted, or something later, and have forgotten that.
    pub(super) fn is_doubted(&self) -> bool {
        self.ends & DOUBTED != 0
    }

    /// Whether an entry is the very one that was evicted here.
    pub(super) fn stands_for(&self, entry: &Entry) -> bool {
        self.epoch != ELSEWHERE && self.version == entry.version()
    }

    /// Whether what was evicted here may have belonged to this epoch, or to a later one.
    pub(super) fn may_belong_to(&self, epoch: Stamp) -> bool {
        self.epoch != ELSEWHERE && self.epoch >= epoch.time
    }

    /// Whether what was evicted here may have had more to it than an entry that comes in its place, which may have been given by one who lacks some.
    pub(super) fn may_hold_more_than(&self, entry: &Entry) -> bool {
        !self.stands_for(entry) && self.may_belong_to(entry.stamp())
    }

    /// Whether what was evicted here had followed on this entry: it was replaced, or contributed to.
    pub(super) fn follows(&self, entry: &Entry) -> bool {
        let is_first = entry.contents().is_none() && entry.newest() == entry.stamp();
        self.outlives(entry) || is_first && self.may_hold_more_than(entry)
    }

    /// Whether the value is gone everywhere by a flush.
    pub(super) fn is_flushed(&self, watermark: Stamp) -> bool {
        self.epoch < watermark.time && self.ends & UNFLUSHED == 0
    }

    /// Whether an entry is of a lower epoch than what was evicted here.
    pub(super) fn outlives(&self, entry: &Entry) -> bool {
        self.epoch != ELSEWHERE && entry.stamp().time < self.epoch
    }

    /// Whether the value may be gone by a flush.
    pub(super) fn may_be_flushed(&self, watermark: Stamp) -> bool {
        (self.epoch <= watermark.time || self.epoch == ELSEWHERE) && self.ends & UNFLUSHED == 0
    }
}

/// What was evicted in a shard and is known no more.
#[derive(Debug, Default)]
pub(super) struct Forgotten {
    /// The latest time at which any of it had been written.
    latest: Hlc,
    /// Until when peers had been heard when something older last came in.
    pub(super) older_came: Hlc,
}

impl Forgotten {
    pub(super) fn add(&mut self, evicted_version: &EvictedVersion) {
        if evicted_version.epoch != ELSEWHERE {
            self.latest = self.latest.max(evicted_version.epoch);
        }
    }

    /// Whether any of it was written after this time.
    pub(super) fn has_any_after(&self, time: Hlc) -> bool {
        self.latest > time
    }

    /// Whether a later state of its key than this entry may have been evicted, as this evicted version tells or as nothing does any more.
    pub(super) fn may_have_held_later(&mut self, entry: &Entry, evicted: Option<&EvictedVersion>) -> bool {
        if let Some(evicted_version) = evicted.filter(|evicted_version| evicted_version.stands_for(entry)) {
            return evicted_version.is_doubted();
        }
        let time = entry.stamp().time;
        evicted
            .filter(|evicted_version| evicted_version.epoch > time)
            .into_iter()
            .for_each(|evicted_version| self.add(evicted_version));
        time < self.latest
    }
}

/// Evicted versions in the order of their hashes. Slots hold few of them, so that this takes less memory than a table; most hold none, and a pointer leaves each
/// slot on one line of the processor's cache.
#[derive(Debug, Default)]
pub(super) struct EvictedVersions(Option<Box<Listed>>);

#[derive(Debug, Default)]
struct Listed {
    evicted_versions: Vec<EvictedVersion>,
    /// Until when peers had been heard when the latest of them was evicted.
    evicted_at: Hlc,
}

impl EvictedVersions {
    pub(super) fn all(&self) -> &[EvictedVersion] {
        self.0.as_ref().map_or(&[], |listed| &listed.evicted_versions)
    }

    pub(super) fn find(&self, hash: u64) -> Option<&EvictedVersion> {
        self.all().get(self.place(hash).ok()?)
    }

    pub(super) fn find_mut(&mut self, hash: u64) -> Option<&mut EvictedVersion> {
        let at = self.place(hash).ok()?;
        self.0.as_mut()?.evicted_versions.get_mut(at)
    }

    /// Puts an evicted version in; one of the same hash goes.
    pub(super) fn insert(&mut self, evicted_version: EvictedVersion) -> Option<EvictedVersion> {
        let place = self.place(evicted_version.hash);
        let evicted_versions = &mut self.0.get_or_insert_default().evicted_versions;
        match place {
            Ok(at) => Some(std::mem::replace(&mut evicted_versions[at], evicted_version)),
            Err(at) => {
                if evicted_versions.len() == evicted_versions.capacity() {
                    // Doubling would leave half of the memory unused just when there is none.
                    evicted_versions.reserve_exact(1 + evicted_versions.len() / 4);
                }
                evicted_versions.insert(at, evicted_version);
                None
            }
        }
    }

    pub(super) fn remove(&mut self, hash: u64) -> Option<EvictedVersion> {
        let at = self.place(hash).ok()?;
        Some(self.0.as_mut()?.evicted_versions.remove(at))
    }

    /// Until when peers had been heard when something was last evicted here.
    pub(super) fn evicted_at(&self) -> Hlc {
        self.0.as_ref().map_or(Hlc::default(), |listed| listed.evicted_at)
    }

    pub(super) fn evicted(&mut self, at: Hlc) {
        self.0.get_or_insert_default().evicted_at = at;
    }

    pub(super) fn retain(&mut self, keep: impl FnMut(&EvictedVersion) -> bool) {
        if let Some(listed) = &mut self.0 {
            listed.evicted_versions.retain(keep);
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &EvictedVersion> {
        self.all().iter()
    }

    pub(super) fn len(&self) -> usize {
        self.all().len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all().is_empty()
    }

    /// Bytes of heap.
    pub(super) fn bytes(&self) -> usize {
        let bytes = |listed: &Listed| {
            size_of::<Listed>() + listed.evicted_versions.capacity() * size_of::<EvictedVersion>()
        };
        self.0.as_deref().map_or(0, bytes)
    }

    /// Gives memory back when little is left.
    pub(super) fn shrink(&mut self) {
        let Some(Listed { evicted_versions, .. }) = self.0.as_deref_mut() else { return };
        if evicted_versions.is_empty() {
            self.0 = None;
        } else if evicted_versions.len() * 2 < evicted_versions.capacity() {
            evicted_versions.shrink_to(evicted_versions.len() + evicted_versions.len() / 4);
        }
    }

    fn place(&self, hash: u64) -> Result<usize, usize> {
        self.all().binary_search_by_key(&hash, |evicted_version| evicted_version.hash)
    }
}
