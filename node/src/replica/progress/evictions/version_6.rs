//! Debts and doubts for a peer of wire version 6, which knows an evicted entry only by its version.

use super::debts::Debt;
use super::doubt::Doubt;

impl Debt {
    pub(crate) fn for_version_6(&self) -> Self {
        // That version ignores the exact keys beside a filter. A filter takes every key whose writes are not listed.
        let mut debt = self.clone();
        for (hash, write) in debt.keys.take_exact().iter() {
            debt.keys.insert(hash, &write.by_version());
        }
        debt
    }
}

impl Doubt {
    pub(crate) fn reduce_to_version_6(&mut self) {
        self.write = self.write.by_version();
    }
}
