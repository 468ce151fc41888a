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

#[cfg(test)]
mod tests {
    use rumour_crdt::{ActorId, Entry, Hlc, Minter};
    use rumour_transport::codec;

    use super::super::debts::Debts;
    use crate::replica::progress::EvictedWrite;
    use crate::replica::progress::confirmations::{Confirmations, OwnerView};

    #[test]
    fn debt_lists_versions_or_has_only_its_filter() {
        let [me, creditor] = [1, 2].map(ActorId::new);
        let mut confirmations = Confirmations::new(me);
        confirmations.track(&[OwnerView { actor: creditor, is_connected: true }], Hlc::ZERO);
        let mut minter = Minter::new(me);
        let value = Entry::value("value".into(), None, minter.mint(1, None), None);
        let mut renewed = value.clone();
        renewed.set_expiry(Some(9), minter.mint(2, None));

        for (values, exact) in [(0, vec![(7, renewed.newest().time, renewed.version())]), (1_000, Vec::new())]
        {
            let mut debts = Debts::new(me);
            debts.add(creditor, 0, 7, me, &EvictedWrite::of(&renewed), Hlc::ZERO);
            (100..100 + values)
                .for_each(|hash| debts.add(creditor, 0, hash, me, &EvictedWrite::of(&value), Hlc::ZERO));
            let debt = debts.handovers(creditor, false, &confirmations).remove(0).debt.for_version_6();

            let encoded = codec::encode(&debt).unwrap();
            assert_eq!(codec::decode_next::<Vec<(u64, Hlc, u64)>>(&mut &encoded[..]), Ok(exact));
            assert!(debt.keys.get(7).is_some());
        }
    }
}
