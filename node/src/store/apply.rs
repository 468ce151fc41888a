//! Merging what comes from peers: what may not come back, what may be a part, and what a peer has to be told.

use rumour_crdt::{Entry, Hlc, Merged, Stamp};

use super::overwrite::Target;
use super::record::Record;
use super::{SLOTS_PER_SHARD, Store};
use crate::database::database_of;
use crate::invalidations::Hidden;

/// How an entry came from a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Brought {
    /// By replication, which brings every change: to a key of which nothing is held and nothing was evicted, a delta is all that there
    /// is. Since this time it may have been on its way: what was evicted meanwhile may have been more.
    ByReplication(Hlc),
    /// As the peer holds it, which may be a part. What was evicted of the key had gone before the peer was asked, and stays away.
    AsHeld,
    /// As the peer held it when this was [left](Store::left_at) of the key here: it may lack what was held and evicted since.
    After(Option<u64>),
    /// From this node's disk. It counts only as long as its very version is all that is left of the key, and becomes a tombstone
    /// if it was hidden meanwhile.
    FromDisk(Option<Hidden>),
}

/// What became of an entry that came from a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Applied {
    /// It lies at or below the flush watermark: already gone.
    Flushed,
    /// It was held, and is dead and removed already.
    Collected(Dead),
    /// It may be less than what was evicted here, and would pass for all that there is: it has to be asked for.
    Late,
    /// It was evicted here, or what it takes something away from: nothing of it is held.
    Evicted,
    /// It was merged, with this effect.
    Merged(Merged),
}

/// An entry that is dead and removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Dead {
    pub(crate) version: u64,
    pub(crate) newest: Stamp,
    /// What is held of the key began afterwards, and would lose to it.
    pub(crate) outlived: bool,
}

impl Store {
    /// Merges an entry that came from a peer, in place.
    ///
    /// An expiry that is due at `now_ms` takes effect at once, so that nothing expired becomes visible. The very version that
    /// was evicted here does not come back unless it is [wanted](Self::want), and no older epoch does while it is; nor does a removal
    /// by itself, or what may have been sent too early to be all that was evicted. Any other takes the evicted version's place, contributions
    /// without the rest as a part of the state. `is_collected` tells whether an entry was seen here and would be held if it had not been
    /// removed; it must not use the store. Where eviction may be why nothing is held, or
    /// something older, it is asked of dead entries alone.
    pub(crate) fn apply(
        &self,
        key: &[u8],
        mut incoming: Entry,
        now_ms: u64,
        brought: Brought,
        is_collected: impl FnOnce(&Entry) -> bool,
    ) -> Applied {
        incoming.expire(now_ms);
        let (slot, hash) = self.locate(key);
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        if let Brought::FromDisk(hidden) = brought {
            let left = shard.slot(slot % SLOTS_PER_SHARD).evicted_version(hash);
            if !left.is_some_and(|left| left.stands_for(&incoming)) {
                return Applied::Late;
            }
            self.bury(key, &mut incoming, (false, None), |_, _, _, _| hidden);
        }
        // Its writer has to know that it does not show.
        let was_hidden =
            self.hide_incoming(key, &mut incoming, matches!(brought, Brought::AsHeld | Brought::FromDisk(_)));
        if incoming.stamp() < shard.flushed() && database_of(key) == 0 {
            return Applied::Flushed;
        }
        if let Brought::After(left) = brought
            && shard.is_late(slot % SLOTS_PER_SHARD, hash, key, &incoming, left)
        {
            return Applied::Late;
        }
        let evicted = shard.slot(slot % SLOTS_PER_SHARD).evicted_version(hash);
        if let Brought::ByReplication(sent) = brought
            && self.has_evicted_keys()
            && shard.may_precede(slot % SLOTS_PER_SHARD, hash, key, &incoming, sent)
        {
            if evicted.is_some_and(|evicted_version| evicted_version.follows(&incoming)) {
                return Applied::Merged(Merged { overtaken: true, ..Merged::default() });
            }
            incoming.unsettle();
        }
        if let Some(evicted_version) = evicted {
            // Who wants the key back asks on for what was here; sync takes what is left of it in the cluster.
            let refused = match self.memory.is_wanted(hash) {
                true => evicted_version.outlives(&incoming),
                false => evicted_version.stands_for(&incoming),
            };
            // A removal by itself would be taken for a dead key. Sync sees the difference and brings the rest.
            if refused || incoming.is_delta() && !incoming.is_visible() {
                return Applied::Evicted;
            }
        }
        let may_lack = match evicted {
            Some(evicted_version) => {
                evicted_version.is_doubted() || evicted_version.may_hold_more_than(&incoming)
            }
            // It may have been evicted, and that forgotten.
            None => {
                self.memory.has_forgotten()
                    && incoming.contents().is_some()
                    && shard.slot(slot % SLOTS_PER_SHARD).find(hash, key).is_none()
            }
        };
        // Under the lock: what is evicted from now on is not among what comes in.
        if let Some(contents) = incoming.contents_mut() {
            contents.set_unbroken_since(self.memory.contributed_until());
            contents.set_doubted_since(may_lack.then(|| self.memory.heard_until()));
        }
        let was_evicted = evicted.is_some();
        let target = Target { slot: slot % SLOTS_PER_SHARD, hash, key };
        if self.supersede(&mut shard, target, &incoming, now_ms) {
            drop(shard);
            self.keep_within_limit();
            return Applied::Merged(Merged { changed: true, ..Merged::default() });
        }
        let remembers = !was_evicted && !self.memory.has_forgotten() && self.served.contains(slot);
        let mut slot = shard.slot_mut(&self.digest_key, slot % SLOTS_PER_SHARD);
        // A local expiry that is due takes effect before the merge: nothing older may show again.
        self.expire_if_due(&mut slot, hash, key, now_ms);
        let applied = slot.modify(hash, key, now_ms, |present| {
            present.iter_mut().for_each(|entry| self.hide(key, entry));
            // Contributions to an epoch that lies below were made when nothing was held any more.
            let outlived = |entry: &Entry| entry.contents().is_some() && entry.stamp() < incoming.stamp();
            // Where something was evicted, what is held may be an older value that came back.
            let remembers_all = remembers && (present.is_none() || !self.has_evicted_keys());
            let known = remembers_all || !incoming.is_visible();
            if known && present.as_ref().is_none_or(outlived) && is_collected(&incoming) {
                let (version, newest) = (incoming.version(), incoming.newest());
                return Applied::Collected(Dead { version, newest, outlived: present.is_some() });
            }
            let Some(entry) = present else {
                match remembers && matches!(brought, Brought::ByReplication(_)) {
                    true => incoming.settle(),
                    false => self.memory.holds_part(&incoming),
                }
                if let Some(observer) = &self.observer {
                    observer.merged(&self.node, key, None, &incoming, &incoming);
                }
                *present = Some(incoming);
                return Applied::Merged(Merged { changed: true, overtaken: was_hidden, ..Merged::default() });
            };
            let before = self.observer.is_some().then(|| entry.clone());
            let merged = entry.merge(&incoming);
            if let Some(observer) = &self.observer {
                observer.merged(&self.node, key, before.as_ref(), &incoming, entry);
            }
            Applied::Merged(Merged { overtaken: merged.overtaken || was_hidden, ..merged })
        });
        if self.has_evicted_keys() && slot.slot().find(hash, key).is_some_and(Record::is_doubted) {
            slot.forgotten.older_came = self.memory.heard_until();
        }
        self.memory.held(slot.slot(), hash, key);
        drop(slot);
        drop(shard);
        self.keep_within_limit();
        applied
    }
}
