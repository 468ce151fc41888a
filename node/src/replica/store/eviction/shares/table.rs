//! The memory that each namespace with a limit uses in the whole store.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use rumour_crdt::reconcile::Position;

use super::index::Weight;
use crate::base::database::{JOURNAL, database_of};
use crate::base::lock_order::Mutex;
use crate::replica::namespace::Rules;
use crate::replica::store::eviction::state::Victims;

/// The shares under one version of the namespaces' rules.
pub(in crate::replica::store) struct ShareTable {
    rules: Rules,
    /// Indexed like the rules. A namespace without a limit has no share.
    shares: Vec<Option<Share>>,
    /// The shares that have grown beyond their limits since they were last trimmed.
    overgrown: Mutex<Vec<u32>>,
    has_overgrown: AtomicBool,
}

/// The memory of one namespace.
pub(super) struct Share {
    pub(super) number: u32,
    pub(super) limit: u64,
    bytes: AtomicU64,
    /// The part of `bytes` that is state.
    state_bytes: AtomicU64,
    /// The hash of the key that grew last.
    pub(super) latest: AtomicU64,
    /// The position at which the next sample starts.
    pub(super) hand: Mutex<Position>,
}

impl Share {
    fn new(number: u32, limit: u64) -> Self {
        let hand = Mutex::new(Position { slot: 0, hash: 0 });
        Self {
            number,
            limit,
            bytes: AtomicU64::new(0),
            state_bytes: AtomicU64::new(0),
            latest: AtomicU64::new(0),
            hand,
        }
    }

    /// Returns the keys that may be evicted for this limit.
    pub(super) fn victims(&self) -> Victims {
        let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        Victims::under(size(self.limit), size(self.state_bytes.load(Relaxed)))
    }

    pub(super) fn excess(&self) -> u64 {
        self.bytes.load(Relaxed).saturating_sub(self.limit)
    }
}

impl ShareTable {
    pub(super) fn new(rules: Rules) -> Self {
        let numbered = rules.limits().zip(0..);
        let shares = numbered.map(|(limit, number)| Some(Share::new(number, limit?))).collect();
        Self { rules, shares, overgrown: Mutex::default(), has_overgrown: AtomicBool::new(false) }
    }

    /// Returns whether `rules` give the same keys the same limits.
    pub(super) fn matches(&self, rules: &Rules) -> bool {
        self.rules.limits_fingerprint() == rules.limits_fingerprint()
            && self.rules.limits().eq(rules.limits())
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Share> {
        self.shares.iter().flatten()
    }

    /// Returns the share in which a key counts. The journal is never evicted, so it counts in none.
    pub(super) fn share_of(&self, key: &[u8]) -> Option<&Share> {
        self.shares[self.rules.index_of(key)].as_ref().filter(|_| database_of(key) != JOURNAL)
    }

    /// Records that the weight of the key with this hash has changed.
    pub(super) fn reweigh(&self, share: &Share, hash: u64, before: Weight, after: Weight) {
        share.bytes.fetch_add(after.bytes.wrapping_sub(before.bytes), Relaxed);
        if after.state_bytes() != before.state_bytes() {
            share.state_bytes.fetch_add(after.state_bytes().wrapping_sub(before.state_bytes()), Relaxed);
        }
        if after.bytes <= before.bytes {
            return;
        }

        share.latest.store(hash, Relaxed);
        if share.excess() > 0 {
            let mut overgrown = self.overgrown.lock();
            if !overgrown.contains(&share.number) {
                overgrown.push(share.number);
            }
            self.has_overgrown.store(true, Relaxed);
        }
    }

    pub(super) fn pop_overgrown(&self) -> Option<&Share> {
        if !self.has_overgrown.load(Relaxed) {
            return None;
        }
        let mut overgrown = self.overgrown.lock();
        let number = overgrown.pop();
        self.has_overgrown.store(!overgrown.is_empty(), Relaxed);
        self.shares[number? as usize].as_ref()
    }
}
