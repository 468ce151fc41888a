//! Merges entries from peers. Decides which entries must not be resurrected, and what to report to the
//! sender.

use rumour_crdt::{ActorId, Contents, Entry, Hlc, Merged, Stamp};

use super::coherence::horizon::LossCause;
use super::layout::shard::Shard;
use super::{ReplacedDots, SLOTS_PER_SHARD, Store, apply_flush};
use crate::replica::progress::ANY_WRITER;
use crate::replica::store::invalidations::Hidden;
use crate::replica::tracking;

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

/// The checks that an entry passes before it is merged.
#[derive(Debug, Clone, Copy, Default)]
struct Checks {
    /// Whether its sender can be asked for the whole key.
    may_ask: bool,
    /// Whether the parts that this node has merged and no longer holds are dead.
    fences: bool,
}

/// A key with its slot and hash.
#[derive(Clone, Copy)]
pub(super) struct Located<'a> {
    pub(super) slot: usize,
    pub(super) hash: u64,
    pub(super) key: &'a [u8],
}

/// An entry to merge, and the writer to which the change is attributed.
struct IncomingEntry {
    entry: Entry,
    writer: ActorId,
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
        let index = slot % SLOTS_PER_SHARD;
        self.note_if_relayed(slot, &incoming, brought);
        let mut shard = match brought {
            // The caller holds locks that a running script may need, so it must not wait for one.
            Delivery::FromLog => self.lock(slot / SLOTS_PER_SHARD),
            _ => self.lock_for_merge(Located { slot, hash, key }, &incoming),
        };
        if is_patch && !self.admits_patch(&shard, Located { slot, hash, key }, &incoming) {
            return Applied::NeedsWhole;
        }
        if let Delivery::FromDisk(hidden) = brought {
            if shard.slot(index).on_disk(hash).is_none_or(|listed| listed.version != incoming.version()) {
                return Applied::Discarded;
            }
            self.bury(key, &mut incoming, false, None, |_, _, _, _| hidden);
        }
        // If the entry is hidden, its writer must be notified.
        let is_fetched = !matches!(brought, Delivery::ByReplication(_) | Delivery::BySync(_));
        let was_hidden = self.hide_incoming(key, &mut incoming, is_fetched);
        if !apply_flush(key, &mut incoming, shard.flushed()) {
            return Applied::Flushed;
        }
        let at = Located { slot, hash, key };
        self.complete_copy(&mut shard, at, &mut incoming, brought, now_ms);
        let writer = brought.writer_of(&incoming);
        let has_horizon = self.held.contains(slot) && self.has_horizon(&shard, slot, key);
        if has_horizon
            && self.replaces_fresh_start(&shard, at, incoming.stamp())
            && !self.is_current(&shard, at, &incoming, brought)
        {
            // The held entry would lose to the incoming one, which in turn may have lost to an evicted entry.
            // Neither can be served.
            self.remove_record_if(&mut shard, slot, hash, LossCause::Stale, |record, _| {
                record.key() == key && self.may_drop(slot, record)
            });
        }
        let is_absent = has_horizon && shard.slot(index).find(hash, key).is_none();
        // An evicted entry may have been newer.
        let may_be_overtaken = is_absent && incoming.stamp().time <= shard.recent.horizon(slot);
        // This node would pass the delta on to the owners as a whole key, and they may have evicted the rest.
        let is_stray_delta = incoming.is_delta()
            && self.has_evicted_keys()
            && !self.held.contains(slot)
            && shard.slot(index).find(hash, key).is_none();
        let mut applied = if is_stray_delta || is_absent && !self.is_current(&shard, at, &incoming, brought) {
            self.discard(&mut shard, at, incoming, now_ms, brought);
            Applied::Discarded
        } else {
            let is_held = self.held.contains(slot);
            let checks = Checks {
                may_ask: is_held && matches!(brought, Delivery::ByReplication(_)),
                fences: (is_held || self.is_former(slot))
                    && !matches!(brought, Delivery::FromSnapshot | Delivery::FromLog | Delivery::FromDisk(_))
                    && self.would_hold(at, &incoming),
            };
            let is_writers_delta = incoming.is_delta() && matches!(brought, Delivery::ByReplication(_));
            let is_state = incoming.contents().is_some() && !is_writers_delta;
            if is_state && shard.slot(index).find(hash, key).is_none() {
                self.compared.forget(hash);
            }
            let version =
                |shard: &Shard| shard.slot(index).find(hash, key).map(|held| held.version(shard.actors()));
            let before_fetch = (!is_held && brought == Delivery::AsHeld).then(|| version(&shard));
            let applied = self.merge(
                &mut shard,
                at,
                IncomingEntry { entry: incoming, writer },
                now_ms,
                checks,
                is_collected,
            );
            if let Some(before) = before_fetch {
                let after = version(&shard);
                self.pins.with(hash, |pin| pin.note_fetched(before, after));
            }
            // Under the shard's lock, because another thread may acknowledge this state as soon as it sees it.
            if is_state && !matches!(&applied, Applied::Merged(merged) if !merged.changed) {
                self.compared.renew_baseline(hash);
            }
            if is_absent && matches!(applied, Applied::Merged(_) | Applied::Fenced(_)) {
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

    /// Returns whether a patch will be merged into a stored state. Discarding or fencing it would treat its edits as
    /// a value.
    fn admits_patch(&self, shard: &Shard, at: Located<'_>, patch: &Entry) -> bool {
        self.held.contains(at.slot)
            && shard.slot(at.slot % SLOTS_PER_SHARD).find(at.hash, at.key).is_some()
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
                self.merge(
                    shard,
                    at,
                    IncomingEntry { entry, writer: ANY_WRITER },
                    now_ms,
                    Checks::default(),
                    |_, _| false,
                );
            }
        }
    }

    fn merge(
        &self,
        shard: &mut Shard,
        Located { slot, hash, key }: Located<'_>,
        IncomingEntry { entry: mut incoming, writer }: IncomingEntry,
        now_ms: u64,
        Checks { may_ask, fences }: Checks,
        is_collected: impl FnOnce(&Entry, bool) -> bool,
    ) -> Applied {
        // Do this under the lock, so that contributions evicted later are not part of the incoming entry.
        if let Some(contents) = incoming.contents_mut() {
            contents.set_unbroken_since(self.contributed_until());
        }
        let at = Located { slot, hash, key };
        let mut slot = shard.slot_mut(&self.digest_key, slot % SLOTS_PER_SHARD);
        // Apply a due local expiry before the merge, so that no older value becomes visible again.
        self.expire_if_due(&mut slot, hash, key, now_ms);
        slot.change = Some((writer, self.floor_time()));
        slot.modify(hash, key, now_ms, |present| {
            present.iter_mut().for_each(|entry| self.hide(key, entry));
            let life_ms = present.as_ref().map_or(now_ms, |held| life_ms(held, &incoming, now_ms));
            let has_ended = |entry: &Entry| entry.expiry().at_ms.is_some() && entry.is_dead(life_ms);
            // A delta does not show whether its expiry has ended a life that began before the one held here.
            let brings_past_expiry = |entry: &Entry| {
                let expiry = incoming.expiry();
                expiry.at_ms.is_some_and(|at_ms| at_ms <= life_ms) && expiry.stamp != entry.expiry().stamp
            };
            let needs_whole = |entry: &Entry| has_ended(entry) || brings_past_expiry(entry);
            if may_ask && incoming.is_delta() && present.as_ref().is_none_or(needs_whole) {
                return Applied::NeedsWhole;
            }
            let kept = if fences { self.fence(at, present.as_ref(), &incoming, life_ms) } else { None };
            let lends_value = |held: &Entry| kept.is_none() && held.can_lend_value_to(&incoming);
            if incoming.is_patch() && !present.as_ref().is_some_and(lends_value) {
                return Applied::NeedsWhole;
            }
            if present.is_none() {
                let was_live = !incoming.is_dead(now_ms);
                let is_removed = if was_live {
                    // The other owners of a former slot would not hear of the removal without a tombstone.
                    kept.as_ref().is_some_and(|kept| kept.is_dead(now_ms)) && !self.is_former(at.slot)
                } else if !self.held.contains(at.slot) && self.pins.contains(hash) {
                    // A request that has fetched a foreign key needs its state, even if that is dead.
                    false
                } else {
                    is_collected(&incoming, self.has_had(at.slot, hash, &incoming))
                };
                if is_removed {
                    return Applied::Collected(Dead {
                        version: incoming.version(),
                        newest: incoming.newest(),
                        was_live,
                    });
                }
            }
            let applied = if kept.is_some() { Applied::Fenced } else { Applied::Merged };
            if let Some(kept) = kept {
                incoming = kept;
            }
            let Some(entry) = present else {
                incoming.settle();
                if let Some(observer) = &self.observer {
                    observer.merged(&self.node, key, None, &incoming, &incoming);
                }
                *present = Some(incoming);
                return applied(Merged { changed: true, ..Merged::default() });
            };
            // A peer whose clock is ahead has expired the value before this node.
            if incoming.is_due(now_ms) && entry.is_visible() && incoming.version() == entry.version() {
                self.notify_ended(key, tracking::Cause::Expired, Some((entry, entry.newest())));
            }
            let before = self.observer.is_some().then(|| entry.clone());
            if incoming.is_patch() {
                let Some(whole) = entry.take_patched(&incoming) else { return Applied::NeedsWhole };
                incoming = whole;
            }
            let mut replaced = ReplacedDots::new();
            let mut is_rebased = false;
            let kinds = entry.contents().map(Contents::kind).zip(incoming.contents().map(Contents::kind));
            let changes_type = kinds.is_some_and(|(ours, theirs)| ours != theirs);
            for (side, other) in [(&*entry, &incoming), (&incoming, &*entry)] {
                let is_lower = side.stamp() < other.stamp();
                // Listing the dots of contributions can take as long as reading the whole key.
                if is_lower || changes_type || has_ended(side) {
                    replaced.extend(side.dots());
                } else {
                    replaced.extend(side.header_dots());
                }
                is_rebased |=
                    is_lower && side.contents().is_some_and(|contents| contents.latest() > other.stamp());
            }
            let merged = entry.receive(&incoming, life_ms);
            self.note_replaced(key, replaced, entry);
            if let Some(observer) = &self.observer {
                observer.merged(&self.node, key, before.as_ref(), &incoming, entry);
            }
            if is_rebased && merged.changed && self.held.contains(at.slot) && self.may_any_evict() {
                Applied::Rebased(merged)
            } else {
                applied(merged)
            }
        })
    }
}
