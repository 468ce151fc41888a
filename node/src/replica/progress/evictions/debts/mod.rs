//! Purges that owners are owed.
//!
//! A node that evicts a write which an owner may lack can no longer send that write, and the owner may serve
//! an older value. The node therefore *owes* the owner a purge of the key. Debts are also handed to third
//! nodes, so that they survive the debtor and no node copies the older value in the meantime. Paid debts are
//! kept until the watermark passes them, for owners that have copied from the creditor.

mod account;
mod debt;
mod deferred;
mod inherited;
mod receipts;

use std::collections::BTreeMap;
use std::sync::Arc;

use rumour_crdt::{ActorId, Hlc};

use super::doubt::Doubt;
use super::evicted_write::EvictedWrite;
use crate::base::lite::is_lite;
use crate::cluster::slot_set::SlotSet;
use crate::replica::progress::confirmations::Confirmations;
use account::Account;
pub(crate) use debt::Debt;
use debt::raise;

/// Maximum number of creditors for which peers can hand over debts.
const CREDITORS_LIMIT: usize = 256;

/// A debt that is being sent to a peer.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Handover {
    pub(crate) creditor: ActorId,
    pub(crate) debt: Arc<Debt>,
    pub(crate) is_paid: bool,
}

/// All debts that one node knows, by creditor.
#[derive(Debug)]
pub(crate) struct Debts {
    me: ActorId,
    accounts: BTreeMap<ActorId, Account>,
    /// What each absent owner will be owed if eviction begins. Nothing else reads or sends these.
    deferred: BTreeMap<ActorId, Debt>,
    /// The slots that this node recently filled, and the local time at which the fill ended. Any node that it
    /// copied from may have been stale, or may have copied from a stale owner in turn.
    filled: Option<(SlotSet, Hlc)>,
    /// The slots and the end of each of those fills, oldest first.
    fills: Vec<(SlotSet, Hlc)>,
    /// A time that increases with every addition, even while the clock stands still.
    added: Hlc,
    additions: u64,
}

impl Debts {
    pub(crate) fn new(me: ActorId) -> Self {
        Self {
            me,
            accounts: BTreeMap::new(),
            deferred: BTreeMap::new(),
            filled: None,
            fills: Vec::new(),
            added: Hlc::ZERO,
            additions: 0,
        }
    }

    /// Returns how often an evicted write has been added to a debt.
    pub(super) fn additions(&self) -> u64 {
        self.additions
    }

    /// Returns `false` for a lite node, whose debts would only purge current copies. It is the last holder of no
    /// answered write, and the owners that lose one record that themselves.
    fn keeps_debts(&self) -> bool {
        !is_lite(self.me.get())
    }

    /// Records that this node has evicted a write that the creditor may lack.
    pub(crate) fn add(
        &mut self,
        creditor: ActorId,
        slot: u16,
        hash: u64,
        writer: ActorId,
        write: &EvictedWrite,
        clock: Hlc,
    ) {
        if !self.keeps_debts() {
            return;
        }
        let account = self.accounts.entry(creditor).or_default();
        account.changed = clock;
        let debt = Arc::make_mut(account.open.get_or_insert_with(|| Arc::new(Debt::empty())));
        self.additions += 1;
        debt.insert(slot, hash, writer, write);
        self.added = clock.max(Hlc::from_bits(self.added.bits() + 1));
        debt.origins.insert(self.me, self.added);
    }

    /// Owes an owner every purge that this node's evictions have caused so far.
    pub(crate) fn extend_own_debts_to(&mut self, creditor: ActorId, clock: Hlc) {
        let mut all = None;
        let known = self.accounts.values().flat_map(|account| account.outstanding().chain(&account.paid));
        known.filter(|debt| debt.origins.contains_key(&self.me)).for_each(|debt| debt.merge_into(&mut all));
        let Some(mut all) = all else { return };

        self.added = clock.max(Hlc::from_bits(self.added.bits() + 1));
        Arc::make_mut(&mut all).origins = BTreeMap::from([(self.me, self.added)]);
        let account = self.accounts.entry(creditor).or_default();
        account.changed = clock;
        all.merge_into(&mut account.open);
    }

    /// Cancels debts whose writes have been confirmed meanwhile, and forgets those that the watermark has passed.
    pub(crate) fn review(&mut self, confirmations: &Confirmations, clock: Hlc) {
        let floor = confirmations.floor();
        self.filled.take_if(|(_, until)| *until < floor);
        // A peer may still know a debt, which this node would apply again if it forgot that it has.
        let was_filled = self.filled.is_some();
        self.accounts
            .retain(|_, account| account.changed >= floor || was_filled && !account.applied.is_empty());
        for (creditor, account) in &mut self.accounts {
            if !was_filled && *creditor != self.me {
                account.inherited = None;
                account.all_applied = None;
            }
            let is_confirmed = |debt: &Arc<Debt>| {
                !confirmations.may_have_copied(*creditor, debt.oldest)
                    && debt
                        .writers
                        .iter()
                        .all(|(writer, time)| confirmations.until(*writer, *creditor) >= *time)
            };
            // A former owner can no longer confirm a payment, so a peer's report settles other nodes' debts to it.
            let is_gone = !confirmations.is_owner(*creditor) && !confirmations.is_joining();
            let is_reported =
                |debt: &Arc<Debt>| account.has_paid(debt) && !debt.origins.contains_key(&self.me);
            if account.outstanding().all(is_confirmed) || is_gone && account.outstanding().all(is_reported) {
                account.close();
                account.unpaid.clone().into_iter().for_each(|debt| account.pay(&debt, clock));
            }
        }
    }

    /// Returns the debts to send to a peer. Debts to other creditors are sent together with the peer's own,
    /// or in a repair.
    pub(crate) fn handovers(
        &mut self,
        peer: ActorId,
        is_repair: bool,
        confirmations: &Confirmations,
    ) -> Vec<Handover> {
        let mut handovers = Vec::new();
        if !is_repair && !self.owes(peer) {
            return handovers;
        }
        for (creditor, account) in &mut self.accounts {
            account.close();
            let is_inherited =
                |debt: &Debt| *creditor != peer && confirmations.has_gained_since(peer, debt.oldest);
            // A paid debt keeps growing, and its receiver would drop the counters of all its keys at each repair.
            let is_due = |debt: &Debt| is_inherited(debt) && confirmations.needs_paid_debts(peer);
            let paid = account.paid.iter().filter(|debt| is_due(debt)).map(|debt| (debt, true));
            let is_wanted = |debt: &Debt| confirmations.is_owner(*creditor) || is_inherited(debt);
            let unpaid = account.unpaid.iter().filter(|debt| is_wanted(debt)).map(|debt| (debt, false));
            let handover =
                |(debt, is_paid)| Handover { creditor: *creditor, debt: Arc::clone(debt), is_paid };
            handovers.extend(paid.chain(unpaid).map(handover));
        }
        handovers
    }

    /// Records that the creditor has applied a debt. `clock` must be past the clock of its reply.
    pub(crate) fn note_paid(&mut self, creditor: ActorId, debt: &Arc<Debt>, clock: Hlc) {
        self.accounts.get_mut(&creditor).into_iter().for_each(|account| account.pay(debt, clock));
    }

    /// Records a debt from a peer. If this node is the creditor, or was filled after the debt's writes, its
    /// own copies may be stale: then it returns the slots to purge, and up to which epoch. The purge must be
    /// followed by [`note_applied`](Self::note_applied).
    pub(crate) fn take_over(&mut self, handover: &Handover, clock: Hlc) -> Option<(SlotSet, Hlc)> {
        let Handover { creditor, debt, is_paid } = handover;
        let has_room = self.accounts.len() < CREDITORS_LIMIT
            || *creditor == self.me
            || self.accounts.contains_key(creditor);
        if !has_room || !self.keeps_debts() {
            return None;
        }
        let account = self.accounts.entry(*creditor).or_default();
        let is_own = *creditor == self.me;
        if !*is_paid && !is_own && !debt.is_within(&account.settled) {
            account.changed = clock;
            debt.merge_into(&mut account.unpaid);
        } else if !account.paid.as_ref().is_some_and(|paid| debt.is_part_of(paid)) {
            account.changed = clock;
            debt.merge_into(&mut account.paid);
            account.paid_at = clock;
        }
        if is_own && debt.is_within(&account.applied)
            || account.all_applied.as_ref().is_some_and(|all| debt.is_part_of(all))
        {
            return None;
        }
        if is_own {
            return Some((debt.slots.clone(), Hlc::MAX));
        }
        let (slots, until) = self.filled.as_ref().filter(|(_, until)| debt.oldest <= *until)?;
        Some((&(slots & &debt.slots) & &self.filled_since(debt.oldest), *until))
    }

    /// Records that this node has dropped its outdated copies of the keys that a debt names, up to the epoch `until`. A
    /// debt lists writes that were evicted before an owner received them.
    pub(crate) fn note_applied(
        &mut self,
        Handover { creditor, debt, .. }: &Handover,
        until: Hlc,
        clock: Hlc,
    ) {
        let account = self.accounts.entry(*creditor).or_default();
        debt.merge_into(&mut account.all_applied);
        if *creditor != self.me && !debt.is_within(&account.applied) {
            account.inherited = Some((Arc::clone(debt), until));
        }
        debt.origins.iter().for_each(|(origin, added)| raise(&mut account.applied, *origin, *added));
        // Nodes that are filled from this one inherit the debt in turn.
        let own = self.accounts.entry(self.me).or_default();
        own.changed = clock;
        own.pay(debt, clock);
    }

    /// Returns whether this node has taken over all of a debt before.
    pub(crate) fn knows(&self, Handover { creditor, debt, .. }: &Handover) -> bool {
        self.accounts.get(creditor).is_some_and(|account| {
            account.paid.iter().chain(&account.unpaid).any(|known| debt.is_part_of(known))
        })
    }

    /// Returns whether this node has been purged for all writes of a debt before. A peer that evicts a write again
    /// renews its debt, so the origins do not show that.
    pub(crate) fn has_applied_writes(&self, Handover { creditor, debt, .. }: &Handover) -> bool {
        let applied = self.accounts.get(creditor).and_then(|account| account.all_applied.as_ref());
        applied.is_some_and(|applied| applied.names_writes_of(debt))
    }

    /// Returns whether any debt is known, paid or not.
    pub(crate) fn has_any(&self) -> bool {
        !self.accounts.is_empty()
    }

    pub(crate) fn owes(&self, creditor: ActorId) -> bool {
        self.accounts.get(&creditor).is_some_and(|account| account.outstanding().next().is_some())
    }

    /// How many owners are still owed a purge.
    pub(crate) fn creditors(&self, confirmations: &Confirmations) -> usize {
        self.accounts
            .keys()
            .filter(|creditor| self.owes(**creditor) && confirmations.is_owner(**creditor))
            .count()
    }

    /// Returns the doubt that these debts cast on copies of a key, if any.
    pub(crate) fn doubt(&self, slot: u16, hash: u64, confirmations: &Confirmations) -> Option<Doubt> {
        let mut found: Option<Doubt> = None;
        for (creditor, account) in &self.accounts {
            for (debt, is_paid) in [(&account.open, false), (&account.unpaid, false), (&account.paid, true)] {
                let Some((debt, write)) = debt.as_ref().and_then(|debt| Some((debt, debt.keys.get(hash)?)))
                else {
                    continue;
                };
                let doubt = found.get_or_insert_with(|| Doubt::new(write.clone(), Vec::new(), Hlc::ZERO));
                doubt.write.merge(&write);
                doubt.settled = doubt.settled.max(if is_paid { account.paid_at } else { Hlc::ZERO });
                doubt.lacking.extend((!is_paid).then_some(*creditor));
                for (suspect, checked) in confirmations.suspects_since(slot, debt.oldest) {
                    match checked {
                        Some(checked) => doubt.settled = doubt.settled.max(checked),
                        None => doubt.lacking.push(suspect),
                    }
                }
            }
        }
        found
    }
}

#[cfg(test)]
mod tests;
