//! The updates of one connection that owners have executed, which `WAIT` must cover.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use rumour_transport::Peer;
use tokio::time::Instant;

use crate::cluster::slot_set::SlotSet;
use crate::engine::Engine;
use crate::protocols::peers::Rpc;
use crate::protocols::routing::AwaitHolders;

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
                let owner = engine.services().peers.by_incarnation(owner)?;
                Some(ask_for_holders(engine, &owner, members.saturating_sub(1), deadline).await? + 1)
            }
        };
        let mut reported = join_all(Vec::from_iter(self.0.iter().map(ask))).await.into_iter();
        let mut least: Option<usize> = None;
        self.0.retain(|owner, known| {
            let reported = reported.next().flatten();
            let holders = reported.unwrap_or(*known - 1);
            least = Some(least.map_or(holders, |least| least.min(holders)));
            *known = reported.unwrap_or(*known);
            reported.is_some() || engine.services().peers.by_incarnation(*owner).is_some()
        });
        least
    }
}

/// Like [`Engine::wait_for`], for the writes that `peer` has executed. Returns `None` if it does not respond.
pub(crate) async fn ask_for_holders(
    engine: &Engine,
    peer: &Peer,
    members: usize,
    deadline: Option<Instant>,
) -> Option<usize> {
    /// The longest wait of one request, so that a request does not outlast its client for long.
    const PATIENCE_LIMIT: Duration = Duration::from_secs(1);
    loop {
        let patience = deadline.map_or(PATIENCE_LIMIT, |at| PATIENCE_LIMIT.min(at - Instant::now()));
        let request = AwaitHolders {
            members: u32::try_from(members).unwrap_or(u32::MAX),
            patience_ms: patience.as_millis() as u16,
            slots: engine.written_slots().unwrap_or_else(SlotSet::none),
        };
        let holders = request.send(peer, patience + PATIENCE_LIMIT).await.ok()? as usize;
        if holders >= members || patience < PATIENCE_LIMIT {
            return Some(holders);
        }
    }
}
