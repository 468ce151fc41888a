//! Merges an [admitted](super::apply) entry with the stored one, under the lock of its shard.

use rumour_crdt::{ActorId, Contents, Entry, Merged};

use super::apply::{Applied, Dead, Located, life_ms};
use super::layout::shard::Shard;
use super::{ReplacedDots, SLOTS_PER_SHARD, Store};
use crate::replica::tracking;

/// The checks that an entry passes before it is merged.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Checks {
    /// Whether its sender can be asked for the whole key.
    pub(super) may_ask: bool,
    /// Whether the parts that this node has merged and no longer holds are dead.
    pub(super) fences: bool,
}

/// An entry to merge, and the writer to which the change is attributed.
pub(super) struct IncomingEntry {
    pub(super) entry: Entry,
    pub(super) writer: ActorId,
}

impl Store {
    pub(super) fn merge(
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
                    kept.as_ref().is_some_and(|kept| kept.is_dead(now_ms)) && !self.slots.is_former(at.slot)
                } else if !self.slots.held.contains(at.slot) && self.pins.contains(hash) {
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
            if is_rebased && merged.changed && self.slots.held.contains(at.slot) && self.may_any_evict() {
                Applied::Rebased(merged)
            } else {
                applied(merged)
            }
        })
    }
}
