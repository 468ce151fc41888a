//! The updates of one connection that owners have executed, which `WAIT` must cover.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::engine::Engine;

/// For each incarnation that has executed updates, the number of owners that are known to have them, including itself.
#[derive(Debug, Default)]
pub(crate) struct ForwardedWrites(BTreeMap<u64, usize>);

impl ForwardedWrites {
    pub(crate) fn note(&mut self, owner: u64) {
        self.0.insert(owner, 1);
    }

    /// Returns the number of owners that are known to have all updates, or `None` if there are no updates.
    pub(crate) fn holders(&self) -> Option<usize> {
        self.0.values().copied().min()
    }

    /// Waits until `members` owners have all updates, or until the deadline, and returns their number. An owner that
    /// is gone can report nothing more, so it lowers the result once and is then forgotten.
    pub(crate) async fn wait(
        &mut self,
        engine: &Engine,
        members: usize,
        deadline: Option<Instant>,
    ) -> Option<usize> {
        let ask = |(owner, known): (&u64, &usize)| {
            let owner = *owner;
            let known = *known;
            async move {
                if (1..=known).contains(&members) {
                    return Some(known);
                }
                Some(engine.wait_at_owner(owner, members.saturating_sub(1), deadline).await? + 1)
            }
        };
        let mut reported = join_all(Vec::from_iter(self.0.iter().map(ask))).await.into_iter();
        let mut least: Option<usize> = None;
        self.0.retain(|owner, known| {
            let reported = reported.next().flatten();
            let holders = reported.unwrap_or(*known - 1);
            least = Some(least.map_or(holders, |least| least.min(holders)));
            *known = reported.unwrap_or(*known);
            reported.is_some() || engine.is_connected_to(*owner)
        });
        least
    }
}
