//! The updates of one connection that owners have executed, which `WAIT` must cover.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::cluster::slot_set::SlotSet;
use crate::engine::Engine;

/// The updates by the incarnation that has executed them.
#[derive(Debug, Default)]
pub(crate) struct ForwardedWrites(BTreeMap<u64, Executed>);

#[derive(Debug)]
struct Executed {
    slots: SlotSet,
    /// The number of owners that are known to have the updates, including the one that has executed them.
    holders: usize,
}

impl ForwardedWrites {
    pub(crate) fn note(&mut self, owner: u64, slot: u16) {
        let executed = self.0.entry(owner).or_insert_with(|| Executed { slots: SlotSet::none(), holders: 1 });
        executed.slots.insert(slot);
        executed.holders = 1;
    }

    /// Returns the number of owners that are known to have all updates, or `None` if there are no updates.
    pub(crate) fn holders(&self) -> Option<usize> {
        self.0.values().map(|executed| executed.holders).min()
    }

    /// Waits until `members` owners have all updates, or until the deadline, and returns their number. An owner that
    /// is gone can report nothing more, so it lowers the result once and is then forgotten.
    pub(crate) async fn wait(
        &mut self,
        engine: &Engine,
        members: usize,
        deadline: Option<Instant>,
    ) -> Option<usize> {
        let ask = |(owner, executed): (&u64, &Executed)| {
            let (owner, known) = (*owner, executed.holders);
            let slots = (members == 0 || known < members).then(|| executed.slots.clone());
            async move {
                let Some(slots) = slots else { return Some(known) };
                Some(engine.wait_at_owner(owner, slots, members.saturating_sub(1), deadline).await? + 1)
            }
        };
        let mut reported = join_all(Vec::from_iter(self.0.iter().map(ask))).await.into_iter();
        let mut least: Option<usize> = None;
        self.0.retain(|owner, executed| {
            let reported = reported.next().flatten();
            let holders = reported.unwrap_or(executed.holders - 1);
            least = Some(least.map_or(holders, |least| least.min(holders)));
            executed.holders = reported.unwrap_or(executed.holders);
            reported.is_some() || engine.is_connected_to(*owner)
        });
        least
    }
}
