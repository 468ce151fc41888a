//! The debts to one creditor, from their creation until they are paid.

use std::collections::BTreeMap;
use std::sync::Arc;

use rumour_crdt::{ActorId, Hlc};

use super::debt::{Debt, raise};
use super::receipts::Receipts;

#[derive(Debug, Default)]
pub(super) struct Account {
    /// The debt added since the last handover. A payment in flight does not cover it.
    pub(super) open: Option<Arc<Debt>>,
    pub(super) unpaid: Option<Arc<Debt>>,
    pub(super) paid: Option<Arc<Debt>>,
    /// For each node that evicted, the time through which the creditor has applied its debts. Payments that peers
    /// report do not count, because they include the debts that the creditor has only inherited from others.
    pub(super) settled: BTreeMap<ActorId, Hlc>,
    /// The local time of the latest payment.
    pub(super) paid_at: Hlc,
    /// The local time of the latest addition.
    pub(super) changed: Hlc,
    /// The origins of the creditor's debts that this node has applied to its own store.
    pub(super) applied: BTreeMap<ActorId, Hlc>,
    /// The union of the debts that this node has applied, as the creditor or because it may have copied from it.
    pub(super) all_applied: Option<Arc<Debt>>,
    /// The debt that this node applied last, if it was inherited, and the epoch up to which it was applied.
    pub(super) inherited: Option<(Arc<Debt>, Hlc)>,
    pub(super) receipts: Receipts,
}

impl Account {
    pub(super) fn outstanding(&self) -> impl Iterator<Item = &Arc<Debt>> {
        self.open.iter().chain(&self.unpaid)
    }

    pub(super) fn close(&mut self) {
        self.open.take().into_iter().for_each(|open| open.merge_into(&mut self.unpaid));
    }

    pub(super) fn has_paid(&self, debt: &Debt) -> bool {
        self.paid.as_ref().is_some_and(|paid| debt.is_within(&paid.origins))
    }

    pub(super) fn forget_applied(&mut self) {
        self.applied.clear();
        self.all_applied = None;
        self.receipts.forget_applied();
    }

    pub(super) fn pay(&mut self, debt: &Arc<Debt>, clock: Hlc) {
        debt.merge_into(&mut self.paid);
        self.paid_at = clock;
        for (origin, added) in &debt.origins {
            raise(&mut self.settled, *origin, *added);
        }
        if self.unpaid.take_if(|unpaid| unpaid.is_within(&self.settled)).is_some() {
            self.receipts.forget_unpaid();
        }
    }
}
