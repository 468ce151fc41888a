//! Fast path that overwrites a small value in place. Most local and replicated writes take it.
//!
//! The result equals that of [`Store::modify`] with an entry from [`Entry::value`], or of merging that entry,
//! in half the time. Nothing is allocated if the new value has the same length as the old one.

use rumour_crdt::{Entry, Stamp};

use super::layout::record::Record;
use super::layout::shard::Shard;
use super::overwrite::{Overwrite, Overwritten, Target};
use super::{SLOTS_PER_SHARD, Store};

impl Store {
    /// Overwrites a value that this node wrote. `mint` receives the old stamp and is called under the shard's
    /// lock. Returns `None` and changes nothing if there is no such value; the caller then falls back to
    /// [`modify`](Self::modify).
    pub(crate) fn overwrite(
        &self,
        key: &[u8],
        new: Overwrite<'_>,
        now_ms: u64,
        mint: impl FnOnce(Stamp) -> Stamp,
    ) -> Option<Overwritten> {
        let (slot, hash) = self.locate(key);
        let target = Target { slot: slot % SLOTS_PER_SHARD, hash, key };
        // This path leaves nothing that must be freed or counted later.
        let mut shard = self.shard(slot);
        let bytes = shard.counts().bytes;
        let mut overwritten = None;
        let mint = |record: &Record, old| {
            let stamp = mint(old);
            overwritten = Some(Overwritten { stamp, is_all: record.has_one_writer() });
            Some(stamp)
        };
        let before = self.observed(&shard, target);
        shard.overwrite(&self.digest_key, target, self.actor, new, now_ms, mint);
        self.memory.grew(bytes, shard.counts().bytes);
        if let Some(observer) = self.observer.as_ref().filter(|_| overwritten.is_some())
            && let Some(after) = self.observed(&shard, target)
        {
            observer.minted(&self.node, key, before.as_ref(), &after);
        }
        overwritten
    }

    /// Merges an entry from a peer if the merge would only replace an older value of the same writer.
    /// Otherwise returns `false` and changes nothing.
    pub(super) fn supersede(
        &self,
        shard: &mut Shard,
        target: Target<'_>,
        incoming: &Entry,
        now_ms: u64,
    ) -> bool {
        let Some(new) = Overwrite::of(incoming) else { return false };
        let (stamp, before) = (incoming.stamp(), self.observed(shard, target));
        let mint = |record: &Record, old: Stamp| {
            let has_seen_all = record.has_one_writer() && incoming.seen().iter().eq([stamp.dot()]);
            (has_seen_all && old < stamp && old.seq < stamp.seq).then_some(stamp)
        };
        if !shard.overwrite(&self.digest_key, target, stamp.actor, new, now_ms, mint) {
            return false;
        }
        if let Some(observer) = &self.observer
            && let Some(after) = self.observed(shard, target)
        {
            observer.merged(&self.node, target.key, before.as_ref(), incoming, &after);
        }
        true
    }

    /// Returns a copy of the key's entry if an observer is installed.
    fn observed(&self, shard: &Shard, target: Target<'_>) -> Option<Entry> {
        let _ = self.observer.as_ref()?;
        Some(shard.slot(target.slot).find(target.hash, target.key)?.to_entry(shard.actors()))
    }
}
