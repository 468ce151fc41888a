//! The debts to other owners that this node must apply too, because it may have copied from their creditors.

use std::sync::Arc;

use rumour_crdt::{ActorId, Hlc};

use super::{Debt, Debts, Handover};
use crate::cluster::slot_set::SlotSet;
use crate::replica::progress::confirmations::Confirmations;

/// Maximum number of fills that are told apart. The earliest ones count as one.
const FILLS_LIMIT: usize = 16;

impl Debts {
    /// Records all slots of the current fill, in which this node may receive stale copies until the given time.
    pub(crate) fn note_filling(&mut self, slots: &SlotSet, until: Hlc) {
        let (filled, ended) = self.filled.get_or_insert_with(|| (SlotSet::none(), until));
        let before = self.fills.last().map_or_else(SlotSet::none, |(latest, _)| latest & &*filled);
        self.fills.retain(|(earlier, ended)| *ended > until || !(earlier & &!slots).is_empty());
        self.fills.push((slots.clone(), until));
        if self.fills.len() > FILLS_LIMIT {
            let (oldest, _) = self.fills.remove(0);
            self.fills[0].0 = &self.fills[0].0 | &oldest;
        }
        *ended = until.max(*ended);
        if !(slots & &!&before).is_empty() {
            *filled = &*filled | slots;
            // Debts that were applied before have not covered the new slots.
            let others = self.accounts.iter_mut().filter(|(creditor, _)| **creditor != self.me);
            others.for_each(|(_, account)| account.forget_applied());
        }
    }

    /// Returns the slots whose fill had not ended before `time`.
    pub(crate) fn filled_since(&self, time: Hlc) -> SlotSet {
        let recent = self.fills.iter().filter(|(_, until)| time <= *until);
        recent.fold(SlotSet::none(), |all, (slots, _)| &all | slots)
    }

    /// Returns an earlier form of an inherited debt, whose [copies](Debt::covers) need no second purge up to the epoch
    /// `until`. The debt to an absent owner keeps growing, so each repair would otherwise drop the same counters, and
    /// request the next repair.
    pub(crate) fn applied_part(
        &self,
        handover: &Handover,
        until: Hlc,
        confirmations: &Confirmations,
    ) -> Option<Arc<Debt>> {
        let account = self.accounts.get(&handover.creditor)?;
        if handover.debt.is_within(&account.applied) {
            // This debt has arrived late, so the applied one is no earlier form of it.
            return None;
        }
        let (earlier, _) = account.inherited.as_ref().filter(|(_, applied_until)| *applied_until == until)?;
        // An origin that did not know this node as an owner owes it nothing directly for the writes that it missed.
        let has_only_later_additions = |(origin, added): (&ActorId, &Hlc)| {
            account.applied.get(origin).is_some_and(|applied| {
                applied >= added || *applied > until && confirmations.was_tracked_by(*origin, *applied)
            })
        };
        handover.debt.origins.iter().all(has_only_later_additions).then(|| Arc::clone(earlier))
    }
}
