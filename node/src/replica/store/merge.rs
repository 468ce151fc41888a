//! Merges an [admitted](super::coherence::admission) entry with the stored one, under the lock of its shard.

use std::ops::Range;

use rumour_crdt::{ActorId, Contents, Entry, Merged, Stamp};

use super::apply::{Applied, Dead, Delivery, Located, life_ms};
use super::coherence::admission::{Source, Verdict};
use super::layout::shard::Shard;
use super::{ReplacedDots, SLOTS_PER_SHARD, Store};
use crate::replica::tracking;

/// An entry to merge.
pub(super) struct IncomingEntry {
    pub(super) entry: Entry,
    /// The writer to which the change is attributed.
    pub(super) writer: ActorId,
    pub(super) source: Source,
    pub(super) verdict: Verdict,
}

impl IncomingEntry {
    #[inline]
    pub(super) fn new(entry: Entry, brought: Delivery, verdict: Verdict) -> Self {
        Self { writer: brought.writer_of(&entry), entry, source: brought.source(), verdict }
    }
}

fn has_ended(entry: &Entry, life_ms: u64) -> bool {
    entry.expiry().at_ms.is_some() && entry.is_dead(life_ms)
}

/// Returns whether a delta belongs to the life of the stored key. It does not show whether its expiry has ended a life
/// that began before the stored one.
fn continues(held: &Entry, delta: &Entry, life_ms: u64) -> bool {
    let expiry = delta.expiry();
    let brings_past_expiry =
        expiry.at_ms.is_some_and(|at_ms| at_ms <= life_ms) && expiry.stamp != held.expiry().stamp;
    !has_ended(held, life_ms) && !brings_past_expiry
}

/// Returns a state's epoch and its latest write.
fn span(entry: &Entry) -> Range<Stamp> {
    entry.stamp()..entry.newest()
}

impl Store {
    pub(super) fn merge(
        &self,
        shard: &mut Shard,
        at: Located<'_>,
        IncomingEntry { entry: mut incoming, writer, source, verdict }: IncomingEntry,
        now_ms: u64,
        is_collected: impl FnOnce(&Entry, bool) -> bool,
    ) -> Applied {
        let Located { slot, hash, key } = at;
        // Only the whole key can show which of its parts were removed here.
        if incoming.is_patch() && self.progress.has_merged(slot, incoming.stamp()) {
            return Applied::NeedsWhole;
        }
        // Do this under the lock, so that contributions evicted later are not part of the incoming entry.
        if let Some(contents) = incoming.contents_mut() {
            contents.set_unbroken_since(self.contributed_until());
        }
        let old_version = incoming.is_delta().then(|| at.version_in(shard)).flatten();
        let mut slot = shard.slot_mut(&self.digest_key, slot % SLOTS_PER_SHARD);
        // Apply a due local expiry before the merge, so that no older value becomes visible again.
        self.expire_if_due(&mut slot, hash, key, now_ms);
        slot.change = Some((writer, self.floor_time()));
        let applied = slot.modify(hash, key, now_ms, |present| {
            present.iter_mut().for_each(|entry| self.hide(key, entry));
            let life_ms = present.as_ref().map_or(now_ms, |held| life_ms(held, &incoming, now_ms));
            let is_base = |held: &Entry| {
                if incoming.is_patch() {
                    held.can_lend_value_to(&incoming)
                } else {
                    continues(held, &incoming, life_ms)
                }
            };
            if verdict == Verdict::Continue && !present.as_ref().is_some_and(is_base) {
                return Applied::NeedsWhole;
            }

            let kept = self.without_removed(at, present.as_ref(), &incoming, source, life_ms);
            if present.is_none() && self.was_removed(at, &incoming, kept.as_ref(), now_ms, is_collected) {
                let was_live = !incoming.is_dead(now_ms);
                return Applied::Collected(Dead {
                    version: incoming.version(),
                    newest: incoming.newest(),
                    was_live,
                });
            }
            let applied = if kept.is_some() { Applied::Fenced } else { Applied::Merged };
            let mut incoming = kept.unwrap_or(incoming);
            let Some(entry) = present else {
                incoming.settle();
                if let Some(observer) = &self.observer {
                    observer.merged(&self.node, key, None, &incoming, &incoming);
                }
                *present = Some(incoming);
                return applied(Merged { changed: true, ..Merged::default() });
            };
            let spans = [span(entry), span(&incoming)];
            // The merge can itself raise the epoch, at the end of a life or a change of type.
            let is_rebased = |epoch| spans.iter().any(|span| span.start < epoch && epoch < span.end);
            match self.merge_states(key, entry, incoming, now_ms, life_ms) {
                None => Applied::NeedsWhole,
                // Each owner's record of the ended contributions depends on the order of its merges. Eviction may have begun
                // without this node's knowledge, or begin before the next session.
                Some(merged)
                    if merged.changed
                        && is_rebased(entry.stamp())
                        && self.slots.held.contains(at.slot)
                        && self.may_any_evict() =>
                {
                    Applied::Spread(merged)
                }
                Some(merged) => applied(merged),
            }
        });
        drop(slot);
        if matches!(&applied, Applied::Merged(merged) if merged.is_repeat)
            && let Some((before, after)) = old_version.zip(at.version_in(shard))
        {
            shard.shown_versions.note_repeat(before, after);
        }
        applied
    }

    /// Returns a peer's entry without the parts that were removed here, or `None` if it has none.
    #[inline]
    fn without_removed(
        &self,
        at: Located<'_>,
        held: Option<&Entry>,
        incoming: &Entry,
        source: Source,
        life_ms: u64,
    ) -> Option<Entry> {
        let is_holder = self.slots.held.contains(at.slot) || self.slots.is_former(at.slot);
        if source == Source::Own || incoming.is_patch() || !is_holder || !self.would_hold(at, incoming) {
            return None;
        }
        self.fence(at, held, incoming, life_ms)
    }

    /// Returns whether this node has removed the record of an absent key, and needs none for this entry. `kept` is what
    /// remains of the entry [without the removed parts](Self::without_removed).
    #[inline]
    fn was_removed(
        &self,
        at: Located<'_>,
        incoming: &Entry,
        kept: Option<&Entry>,
        now_ms: u64,
        is_collected: impl FnOnce(&Entry, bool) -> bool,
    ) -> bool {
        if !incoming.is_dead(now_ms) {
            // The other owners of a former slot would not hear of the removal without a tombstone.
            kept.is_some_and(|kept| kept.is_dead(now_ms)) && !self.slots.is_former(at.slot)
        } else if !self.slots.held.contains(at.slot) && self.pins.contains(at.hash) {
            // A request that has fetched a foreign key needs its state, even if that is dead.
            false
        } else {
            is_collected(incoming, self.has_had(at.slot, at.hash, incoming))
        }
    }

    /// Merges an entry into the stored one. Returns `None` if it is a patch that cannot be made there.
    #[inline]
    fn merge_states(
        &self,
        key: &[u8],
        entry: &mut Entry,
        mut incoming: Entry,
        now_ms: u64,
        life_ms: u64,
    ) -> Option<Merged> {
        // A peer whose clock is ahead has expired the value before this node.
        if incoming.is_due(now_ms) && entry.is_visible() && incoming.version() == entry.version() {
            self.notify_ended(key, tracking::Cause::Expired, Some((entry, entry.newest())));
        }
        let before = self.observer.is_some().then(|| entry.clone());
        if incoming.is_patch() {
            incoming = entry.take_patched(&incoming)?;
        }
        let mut replaced = ReplacedDots::new();
        let kinds = entry.contents().map(Contents::kind).zip(incoming.contents().map(Contents::kind));
        let changes_type = kinds.is_some_and(|(ours, theirs)| ours != theirs);
        for (side, other) in [(&*entry, &incoming), (&incoming, &*entry)] {
            // Listing the dots of contributions can take as long as reading the whole key.
            if side.stamp() < other.stamp() || changes_type || has_ended(side, life_ms) {
                replaced.extend(side.dots());
            } else {
                replaced.extend(side.header_dots());
            }
        }
        let is_automatic =
            |expiry| self.memory.hooks.get().is_some_and(|hooks| (hooks.is_automatic_expiry)(key, expiry));
        let merged = entry.receive_by(&incoming, life_ms, &is_automatic);
        self.note_replaced(key, replaced, entry);
        if let Some(observer) = &self.observer {
            observer.merged(&self.node, key, before.as_ref(), &incoming, entry);
        }
        Some(merged)
    }
}

#[cfg(test)]
mod tests {
    use rumour_crdt::{Amount, Data, Kind, Origin};

    use super::*;
    use crate::replica::store::tests::{at, store_with};
    use crate::replica::store::{EntrySender, EvictionPolicy, MemoryLimit};

    const WRITER: ActorId = ActorId::new(2);

    fn stamp(ms: u64) -> Stamp {
        Stamp { time: at(ms), actor: WRITER, seq: ms }
    }

    fn counter(started_ms: u64) -> Entry {
        let (mut entry, stamp) = (Entry::grounded(None, Kind::String, Stamp::ZERO), stamp(started_ms));
        if let Some(Data::Counter(counter)) = entry.contents_mut().map(|it| it.data_mut(stamp)) {
            counter.add(Amount::Integer(1), Origin { stamp, unbroken_since: 0 });
        }
        entry
    }

    /// The writer has removed the expired entry, so only the receiver derives the epoch of the new life.
    #[test]
    fn epoch_that_a_merge_derives_is_sent_to_the_other_owners() {
        let limit = MemoryLimit { bytes: Some(1_000_000), policy: EvictionPolicy::AllKeysLru };
        let store = store_with(ActorId::new(1), limit);
        let send = |entry, now_ms| {
            let sender = EntrySender { actor: WRITER, read: at(now_ms) };
            store.apply(b"k", entry, now_ms, Delivery::ByReplication(sender), |_, _| false)
        };
        let mut expiring = counter(100);
        assert!(expiring.set_expiry(Some(200), stamp(101)));
        assert!(matches!(send(expiring, 150), Applied::Merged(_)));

        assert!(matches!(send(counter(300), 300), Applied::Spread(_)));
    }
}
