//! The debts that take effect only when eviction begins.

use std::sync::Arc;

use rumour_crdt::{ActorId, Hlc};

use super::{Debt, Debts};
use crate::cluster::slot_set::SlotSet;
use crate::replica::progress::evictions::evicted_write::EvictedWrite;

impl Debts {
    /// Like [`add`](Self::add), but without effect until [`adopt_deferred`](Self::adopt_deferred).
    pub(in crate::replica::progress::evictions) fn defer(
        &mut self,
        creditor: ActorId,
        slot: u16,
        hash: u64,
        writer: ActorId,
        write: &EvictedWrite,
    ) {
        if self.keeps_debts() {
            self.deferred.entry(creditor).or_insert_with(Debt::empty).insert(slot, hash, writer, write);
        }
    }

    pub(in crate::replica::progress::evictions) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Forgets the deferred debts whose writes all owners have, because they precede `floor`.
    pub(in crate::replica::progress) fn forget_deferred(&mut self, floor: Hlc) {
        self.deferred.retain(|_, debt| debt.until() >= floor);
    }

    /// Returns the slots and the latest write of each adopted debt.
    pub(in crate::replica::progress::evictions) fn adopt_deferred(
        &mut self,
        clock: Hlc,
    ) -> Vec<(SlotSet, Hlc)> {
        let mut adopted = Vec::new();
        for (creditor, mut debt) in std::mem::take(&mut self.deferred) {
            adopted.push((debt.slots.clone(), debt.until()));
            self.added = clock.max(Hlc::from_bits(self.added.bits() + 1));
            debt.origins.insert(self.me, self.added);
            let account = self.accounts.entry(creditor).or_default();
            account.changed = clock;
            Arc::new(debt).merge_into(&mut account.open);
        }
        adopted
    }
}
