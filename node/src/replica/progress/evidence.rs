//! Direct access to the evidence, for `replica/state/removal/` and tests. The test of the layers refuses other importers.

use super::Progress;
use super::confirmations::Confirmations;
use super::evictions::debts::Debts;
use super::merged_writes::MergedWrites;
use super::watermarks::Watermarks;
use crate::base::lock_order::MutexGuard;

pub(crate) use super::confirmations::{OwnerSlots, OwnerView};
pub(crate) use super::coverage::WriterCoverage;
pub(crate) use super::marks::Marks;

/// The confirmations of the other owners, and the debts to them. They share a lock, because a write without a
/// confirmation becomes a debt in one step.
pub(crate) struct OwnerKnowledge {
    pub(crate) confirmations: Confirmations,
    pub(crate) debts: Debts,
}

/// This is a trait so that its methods need an import.
pub(crate) trait DirectAccess {
    fn watermarks(&self) -> MutexGuard<'_, Watermarks>;
    fn owners(&self) -> MutexGuard<'_, OwnerKnowledge>;
    fn merged(&self) -> &MergedWrites;
}

impl DirectAccess for Progress {
    fn watermarks(&self) -> MutexGuard<'_, Watermarks> {
        self.watermarks.lock()
    }

    fn owners(&self) -> MutexGuard<'_, OwnerKnowledge> {
        self.owners.lock()
    }

    fn merged(&self) -> &MergedWrites {
        &self.merged
    }
}
