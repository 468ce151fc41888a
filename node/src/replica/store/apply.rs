//! Applies an entry that has arrived: carries out its [verdict](super::coherence::admission), and says what to report to
//! the sender.

use rumour_crdt::{ActorId, Entry, Hlc, Merged, Stamp};

use super::coherence::admission::{Source, Verdict};
use super::coherence::horizon::LossCause;
use super::layout::shard::Shard;
use super::merge::IncomingEntry;
use super::{SLOTS_PER_SHARD, Store, apply_flush};
use crate::replica::progress::ANY_WRITER;
use crate::replica::store::invalidations::Hidden;

/// How an entry arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    ByReplication(EntrySender),
    BySync(EntrySender),
    /// As the answer to a read. For a key that may have been evicted here, it waits for [`Store::conclude`].
    AsHeld,
    FromSnapshot,
    /// From this node's own logs, which had the only record of its write.
    FromLog,
    /// From this node's disk. It counts only while the disk index lists its version, and becomes a tombstone if it was
    /// invalidated meanwhile.
    FromDisk(Option<Hidden>),
}

/// The peer that sent an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntrySender {
    pub(crate) actor: ActorId,
    /// Its clock before it read the entry.
    pub(crate) read: Hlc,
}

/// The result of applying an entry from a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Applied {
    /// All writes in the entry are below the flush watermark, so it is already deleted.
    Flushed,
    /// This node held the entry before, and has since removed it as dead.
    Collected(Dead),
    /// The entry was merged without the parts that had been removed here. The other owners need the result.
    Fenced(Merged),
    /// The entry was merged, and the other owners need the result, because sync does not bring it to an owner that has
    /// evicted the key. Contributions have outlived their epoch, or the sender has recreated a key that still exists here.
    Spread(Merged),
    /// The entry may be older than an evicted entry, or only part of one. It counts as merged and immediately
    /// evicted.
    Discarded,
    /// The entry is a delta for a key that is absent or has ended here. Only the whole key shows whether it
    /// belongs to the same life. Or it is a patch that cannot be made in the stored value.
    NeedsWhole,
    /// The entry was merged, with this effect.
    Merged(Merged),
}

/// An entry that is dead and removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Dead {
    pub(crate) version: u64,
    pub(crate) newest: Stamp,
    /// Whether its sender still shows its data.
    pub(crate) was_live: bool,
}

/// A key with its slot and hash.
#[derive(Clone, Copy)]
pub(super) struct Located<'a> {
    pub(super) slot: usize,
    pub(super) hash: u64,
    pub(super) key: &'a [u8],
}

impl Located<'_> {
    #[inline]
    pub(super) fn is_in(self, shard: &Shard) -> bool {
        shard.slot(self.slot % SLOTS_PER_SHARD).find(self.hash, self.key).is_some()
    }

    pub(super) fn version_in(self, shard: &Shard) -> Option<u64> {
        let record = shard.slot(self.slot % SLOTS_PER_SHARD).find(self.hash, self.key)?;
        Some(record.version(shard.actors()))
    }
}

impl Delivery {
    pub(super) fn source(self) -> Source {
        match self {
            Self::ByReplication(_) => Source::Replication,
            Self::BySync(_) => Source::Sync,
            Self::AsHeld => Source::Answer,
            Self::FromSnapshot | Self::FromLog | Self::FromDisk(_) => Source::Own,
        }
    }

    /// Returns the writer whose confirmations cover the writes in an entry.
    pub(super) fn writer_of(self, entry: &Entry) -> ActorId {
        match self {
            Self::ByReplication(sender) if entry.is_delta() || is_written_only_by(entry, sender.actor) => {
                sender.actor
            }
            _ => ANY_WRITER,
        }
    }
}

/// Returns whether `actor` made all of an entry's writes above its epoch.
pub(crate) fn is_written_only_by(entry: &Entry, actor: ActorId) -> bool {
    entry.writers().skip(1).all(|writer| writer == actor)
}

/// Merges entries that are kept outside the store. Only the store knows which expiries a client has chosen, so none
/// passes to a later value here. The owners that hold both writes carry it.
pub(super) fn receive_aside(kept: &mut Entry, incoming: &Entry, life_ms: u64) {
    let _ = kept.receive_by(incoming, life_ms, &|_| true);
}

/// Returns the time at which to merge two entries. A write that follows an expiry starts a new life, even if this
/// node's clock has not reached the expiry.
#[inline]
pub(super) fn life_ms(held: &Entry, incoming: &Entry, now_ms: u64) -> u64 {
    let has_expiry = held.expiry().at_ms.or(incoming.expiry().at_ms).is_some();
    if has_expiry && held.contents().or(incoming.contents()).is_some() {
        now_ms.max(held.newest().max(incoming.newest()).time.millis())
    } else {
        now_ms
    }
}

impl Store {
    /// Merges an entry that came from a peer, in place.
    ///
    /// An expiry that is due at `now_ms` takes effect immediately, so that nothing expired becomes visible.
    /// `is_collected` returns whether this node has removed a dead entry before, given whether its writes count as
    /// merged. It must not use the store.
    pub(crate) fn apply(
        &self,
        key: &[u8],
        mut incoming: Entry,
        now_ms: u64,
        brought: Delivery,
        is_collected: impl FnOnce(&Entry, bool) -> bool,
    ) -> Applied {
        let (slot, hash) = self.locate(key);
        let at = Located { slot, hash, key };
        if incoming.is_patch() && incoming.is_due(now_ms) {
            return Applied::NeedsWhole;
        }
        incoming.expire(now_ms);
        self.note_if_relayed(slot, &incoming, brought);
        let mut shard = match brought {
            // The caller holds locks that a running script may need, so it must not wait for one.
            Delivery::FromLog => self.lock(slot / SLOTS_PER_SHARD),
            _ => self.lock_for_merge(at, &incoming),
        };
        if let Delivery::FromDisk(hidden) = brought
            && !self.admit_from_disk(&shard, at, &mut incoming, hidden)
        {
            return Applied::Discarded;
        }
        let started = self.started_version(&incoming, brought);
        // If the entry is hidden, its writer must be notified.
        let is_fetched = matches!(brought.source(), Source::Answer | Source::Own);
        let was_hidden = self.hide_incoming(key, &mut incoming, is_fetched);
        if !apply_flush(key, &mut incoming, shard.flushed()) {
            return Applied::Flushed;
        }
        self.move_protection().complete_copy(&mut shard, at, &mut incoming, brought, now_ms);
        let mut applied = self.admit(&mut shard, at, incoming, now_ms, brought, is_collected);
        if started.is_some_and(|started| at.version_in(&shard).is_some_and(|held| held != started))
            && let Applied::Merged(merged) = applied
        {
            applied = Applied::Spread(merged);
        }
        drop(shard);
        self.keep_within_limit();
        if let Applied::Merged(merged) | Applied::Fenced(merged) | Applied::Spread(merged) = &mut applied {
            merged.overtaken |= was_hidden;
        }
        applied
    }

    /// Returns the version of a counter or collection that its sender may have started from empty. If the key has more
    /// here, the owners that have evicted it would show only the new part.
    #[inline]
    fn started_version(&self, entry: &Entry, brought: Delivery) -> Option<u64> {
        let is_whole = entry.contents().is_some() && !entry.is_delta();
        (is_whole && self.has_evicted_keys() && brought.writer_of(entry) != ANY_WRITER)
            .then(|| entry.version())
    }

    /// Carries out the verdict on an entry.
    #[inline]
    fn admit(
        &self,
        shard: &mut Shard,
        at: Located<'_>,
        entry: Entry,
        now_ms: u64,
        brought: Delivery,
        is_collected: impl FnOnce(&Entry, bool) -> bool,
    ) -> Applied {
        let Located { slot, hash, key } = at;
        loop {
            let verdict = self.admission(shard, at, &entry, brought).verdict();
            match verdict {
                Verdict::Continue | Verdict::Merge => {
                    let incoming = IncomingEntry::new(entry, brought, verdict);
                    return self.merge_delivered(shard, at, incoming, now_ms, is_collected);
                }
                Verdict::Restore => {
                    let incoming = IncomingEntry::new(entry, brought, verdict);
                    return self.restore_lost(shard, at, incoming, now_ms, is_collected);
                }
                Verdict::Ask => return Applied::NeedsWhole,
                Verdict::Hold => {
                    self.hold(hash, entry, now_ms);
                    return Applied::Discarded;
                }
                Verdict::Discard => {
                    self.discard(shard, at, entry, now_ms, brought);
                    return Applied::Discarded;
                }
                // The key is lost afterwards, so the next verdict is another one.
                Verdict::Evict => {
                    self.remove_record_if(shard, slot, hash, LossCause::Stale, |record, _| {
                        record.key() == key
                    });
                }
            }
        }
    }

    /// Stores an entry for a key that may have been evicted, with the deltas that have arrived before it.
    fn restore_lost(
        &self,
        shard: &mut Shard,
        at: Located<'_>,
        incoming: IncomingEntry,
        now_ms: u64,
        is_collected: impl FnOnce(&Entry, bool) -> bool,
    ) -> Applied {
        // An evicted entry may have been newer.
        let may_be_overtaken = incoming.entry.stamp().time <= shard.recent.horizon(at.slot);
        let mut applied = self.merge_delivered(shard, at, incoming, now_ms, is_collected);
        if let Applied::Merged(merged) | Applied::Fenced(merged) = &mut applied {
            merged.overtaken |= may_be_overtaken;
            self.admit_unproven(shard, at, now_ms, |_| true);
        }
        applied
    }

    /// Returns whether the disk index still lists an entry. If so, makes it a tombstone if it is `hidden`.
    fn admit_from_disk(
        &self,
        shard: &Shard,
        at: Located<'_>,
        entry: &mut Entry,
        hidden: Option<Hidden>,
    ) -> bool {
        let listed = shard.slot(at.slot % SLOTS_PER_SHARD).on_disk(at.hash);
        if listed.is_none_or(|listed| listed.version != entry.version()) {
            return false;
        }
        self.bury(at.key, entry, false, None, |_, _, _, _| hidden);
        true
    }

    /// Merges an entry, and notifies the fetches and the comparisons of its key.
    #[inline]
    fn merge_delivered(
        &self,
        shard: &mut Shard,
        at: Located<'_>,
        incoming: IncomingEntry,
        now_ms: u64,
        is_collected: impl FnOnce(&Entry, bool) -> bool,
    ) -> Applied {
        let Located { slot, hash, .. } = at;
        let IncomingEntry { ref entry, source, .. } = incoming;
        let is_state = entry.contents().is_some() && !(entry.is_delta() && source == Source::Replication);
        if is_state && !at.is_in(shard) {
            self.compared.forget(hash);
        }
        let before_fetch =
            (source == Source::Answer && !self.slots.held.contains(slot)).then(|| at.version_in(shard));
        let applied = self.merge(shard, at, incoming, now_ms, is_collected);
        if let Some(before) = before_fetch {
            let after = at.version_in(shard);
            self.pins.with(hash, |pin| pin.note_fetched(before, after));
        }
        // Under the shard's lock, because another thread may acknowledge this state as soon as it sees it.
        if is_state && !matches!(&applied, Applied::Merged(merged) if !merged.changed) {
            self.compared.renew_baseline(hash);
        }
        applied
    }

    /// Merges the unproven entry of a pinned key if it is `wanted`, and drops it otherwise.
    pub(super) fn admit_unproven(
        &self,
        shard: &mut Shard,
        at: Located<'_>,
        now_ms: u64,
        wanted: impl Fn(&Entry) -> bool,
    ) {
        let Located { hash, key, .. } = at;
        let unproven = self.pins.with(hash, |pin| pin.unproven.take()).flatten();
        let Some(unproven) = unproven.map(|it| *it).filter(|it| wanted(&it.merged)) else { return };
        for mut entry in unproven.ended.into_iter().chain([unproven.merged]) {
            entry.expire(now_ms);
            self.hide_incoming(key, &mut entry, true);
            if apply_flush(key, &mut entry, shard.flushed()) {
                let incoming = IncomingEntry {
                    entry,
                    writer: ANY_WRITER,
                    source: Source::Answer,
                    verdict: Verdict::Merge,
                };
                self.merge(shard, at, incoming, now_ms, |_, _| false);
            }
        }
    }
}
