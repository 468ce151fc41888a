//! Admits entries from peers. Decides which may be [merged](super::merge), and what to report to the sender.

use rumour_crdt::{ActorId, Entry, Hlc, Merged, Stamp};

use super::coherence::horizon::LossCause;
use super::layout::shard::Shard;
use super::merge::{Checks, IncomingEntry};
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
    /// Contributions have outlived their epoch. Each owner's record of the ended ones depends on the order of its
    /// merges, and sync does not compare them once keys are evicted, which may have begun without this node's knowledge,
    /// or begin before the next session. So the other owners need the result.
    Rebased(Merged),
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
    fn is_in(self, shard: &Shard) -> bool {
        shard.slot(self.slot % SLOTS_PER_SHARD).find(self.hash, self.key).is_some()
    }
}

impl Delivery {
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
        // Only a faulty peer sends a patch outside replication. Its edits must not be stored as a value.
        let is_patch = incoming.is_patch();
        if is_patch && (!matches!(brought, Delivery::ByReplication(_)) || incoming.is_due(now_ms)) {
            return Applied::NeedsWhole;
        }
        incoming.expire(now_ms);
        let (slot, hash) = self.locate(key);
        let at = Located { slot, hash, key };
        self.note_if_relayed(slot, &incoming, brought);
        let mut shard = match brought {
            // The caller holds locks that a running script may need, so it must not wait for one.
            Delivery::FromLog => self.lock(slot / SLOTS_PER_SHARD),
            _ => self.lock_for_merge(at, &incoming),
        };
        if is_patch && !self.admits_patch(&shard, at, &incoming) {
            return Applied::NeedsWhole;
        }
        if let Delivery::FromDisk(hidden) = brought
            && !self.admit_from_disk(&shard, at, &mut incoming, hidden)
        {
            return Applied::Discarded;
        }
        // If the entry is hidden, its writer must be notified.
        let is_fetched = !matches!(brought, Delivery::ByReplication(_) | Delivery::BySync(_));
        let was_hidden = self.hide_incoming(key, &mut incoming, is_fetched);
        if !apply_flush(key, &mut incoming, shard.flushed()) {
            return Applied::Flushed;
        }
        self.move_protection().complete_copy(&mut shard, at, &mut incoming, brought, now_ms);
        let may_be_evicted = self.check_horizon(&mut shard, at, &incoming, brought);
        // An evicted entry may have been newer.
        let may_be_overtaken = may_be_evicted && incoming.stamp().time <= shard.recent.horizon(slot);

        let mut applied = if self.is_stray_delta(&shard, at, &incoming)
            || may_be_evicted && !self.is_current(&shard, at, &incoming, brought)
        {
            self.discard(&mut shard, at, incoming, now_ms, brought);
            Applied::Discarded
        } else {
            let applied = self.merge_delivered(&mut shard, at, incoming, now_ms, brought, is_collected);
            if may_be_evicted && matches!(applied, Applied::Merged(_) | Applied::Fenced(_)) {
                // Deltas may have arrived before this entry.
                self.admit_unproven(&mut shard, at, now_ms, |_| true);
            }
            applied
        };
        drop(shard);
        self.keep_within_limit();
        if let Applied::Merged(merged) | Applied::Fenced(merged) | Applied::Rebased(merged) = &mut applied {
            merged.overtaken |= was_hidden || may_be_overtaken;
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

    /// Returns whether a key is absent and may have been evicted. First drops a stored entry that would lose to the
    /// incoming one, if that may in turn have lost to an evicted entry: neither can be served.
    #[inline]
    fn check_horizon(&self, shard: &mut Shard, at: Located<'_>, incoming: &Entry, brought: Delivery) -> bool {
        let Located { slot, hash, key } = at;
        if !self.slots.held.contains(slot) || !self.has_horizon(shard, slot, key) {
            return false;
        }
        if self.replaces_fresh_start(shard, at, incoming.stamp())
            && !self.is_current(shard, at, incoming, brought)
        {
            self.remove_record_if(shard, slot, hash, LossCause::Stale, |record, _| {
                record.key() == key && self.may_drop(slot, record)
            });
        }
        !at.is_in(shard)
    }

    /// Returns whether this node would pass a delta on to the owners as a whole key. They may have evicted the rest.
    #[inline]
    fn is_stray_delta(&self, shard: &Shard, at: Located<'_>, incoming: &Entry) -> bool {
        incoming.is_delta()
            && self.has_evicted_keys()
            && !self.slots.held.contains(at.slot)
            && !at.is_in(shard)
    }

    /// Merges an entry with the checks that its delivery needs, and tells the fetches and the comparisons of its key.
    #[inline]
    fn merge_delivered(
        &self,
        shard: &mut Shard,
        at: Located<'_>,
        entry: Entry,
        now_ms: u64,
        brought: Delivery,
        is_collected: impl FnOnce(&Entry, bool) -> bool,
    ) -> Applied {
        let Located { slot, hash, key } = at;
        let is_held = self.slots.held.contains(slot);
        let is_replicated = matches!(brought, Delivery::ByReplication(_));
        let checks = Checks {
            may_ask: is_held && is_replicated,
            fences: (is_held || self.slots.is_former(slot))
                && !matches!(brought, Delivery::FromSnapshot | Delivery::FromLog | Delivery::FromDisk(_))
                && self.would_hold(at, &entry),
        };
        let is_state = entry.contents().is_some() && !(entry.is_delta() && is_replicated);
        if is_state && !at.is_in(shard) {
            self.compared.forget(hash);
        }
        let version = |shard: &Shard| {
            shard.slot(slot % SLOTS_PER_SHARD).find(hash, key).map(|held| held.version(shard.actors()))
        };
        let before_fetch = (!is_held && brought == Delivery::AsHeld).then(|| version(shard));
        let writer = brought.writer_of(&entry);
        let applied = self.merge(shard, at, IncomingEntry { entry, writer }, now_ms, checks, is_collected);
        if let Some(before) = before_fetch {
            let after = version(shard);
            self.pins.with(hash, |pin| pin.note_fetched(before, after));
        }
        // Under the shard's lock, because another thread may acknowledge this state as soon as it sees it.
        if is_state && !matches!(&applied, Applied::Merged(merged) if !merged.changed) {
            self.compared.renew_baseline(hash);
        }
        applied
    }

    /// Returns whether a patch will be merged into a stored state. Discarding or fencing it would treat its edits as
    /// a value.
    fn admits_patch(&self, shard: &Shard, at: Located<'_>, patch: &Entry) -> bool {
        self.slots.held.contains(at.slot)
            && at.is_in(shard)
            && !self.replaces_fresh_start(shard, at, patch.stamp())
            && !self.progress.has_merged(at.slot, patch.stamp())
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
                let incoming = IncomingEntry { entry, writer: ANY_WRITER };
                self.merge(shard, at, incoming, now_ms, Checks::default(), |_, _| false);
            }
        }
    }
}
