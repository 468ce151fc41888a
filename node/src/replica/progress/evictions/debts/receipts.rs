//! The large debts that a node has taken over, so that its peers need not send them again.
//!
//! Debts are kept until the watermark passes them, and it stands still while members keep changing. Each repair of a long
//! deployment would otherwise carry the debts to every member that has been replaced so far.

use std::collections::VecDeque;
use std::hash::Hash;

use rumour_crdt::{ActorId, Hlc};
use xxhash_rust::xxh3::Xxh3;

use super::{Debts, Handover};

/// Maximum number of receipts for one creditor. Each peer may have its own form of a paid and of an unpaid debt.
const RECEIPTS_LIMIT: usize = 128;

/// The receipts for the debts to one creditor, oldest first.
#[derive(Debug, Default)]
pub(super) struct Receipts(VecDeque<Receipt>);

#[derive(Debug)]
struct Receipt {
    fingerprint: u128,
    is_paid: bool,
    /// The time of the debt's earliest write.
    oldest: Hlc,
    /// Whether the debt was applied to all slots that this node has filled.
    is_applied: bool,
}

impl Receipts {
    pub(super) fn forget_applied(&mut self) {
        self.0.iter_mut().for_each(|receipt| receipt.is_applied = false);
    }

    pub(super) fn forget_unpaid(&mut self) {
        self.0.retain(|receipt| receipt.is_paid);
    }
}

impl Handover {
    /// Returns a hash of the whole handover, unless it is too small to be worth a further round trip. Nodes that compute
    /// different hashes only send more.
    pub(crate) fn fingerprint(&self) -> Option<u128> {
        self.debt.keys.is_large().then(|| {
            let mut hasher = Xxh3::new();
            self.hash(&mut hasher);
            hasher.digest128()
        })
    }
}

impl Debts {
    /// Records a debt to another node, after [`take_over`](Self::take_over) and its purge.
    pub(crate) fn note_received(&mut self, handover: &Handover, fingerprint: u128) {
        let Handover { creditor, debt, is_paid } = handover;
        if *creditor == self.me || !self.knows(handover) {
            return;
        }
        let Some(account) = self.accounts.get_mut(creditor) else { return };
        let is_applied = account.all_applied.as_ref().is_some_and(|all| debt.is_part_of(all));
        let receipts = &mut account.receipts.0;
        receipts.retain(|receipt| receipt.fingerprint != fingerprint);
        receipts.push_back(Receipt { fingerprint, is_paid: *is_paid, oldest: debt.oldest, is_applied });
        if receipts.len() > RECEIPTS_LIMIT {
            receipts.pop_front();
        }
    }

    /// Returns whether a debt is unknown here, or must be applied to slots that were filled since it arrived. Fills
    /// that ended before `exposed` have not copied from the creditor.
    pub(crate) fn needs(&self, creditor: ActorId, fingerprint: u128, exposed: Option<Hlc>) -> bool {
        let mut receipts = self.accounts.get(&creditor).into_iter().flat_map(|account| &account.receipts.0);
        let Some(receipt) = receipts.find(|receipt| receipt.fingerprint == fingerprint) else { return true };
        let filled_until = self.filled.as_ref().map(|(_, until)| *until);
        !receipt.is_applied && exposed.max(Some(receipt.oldest)) <= filled_until
    }
}
