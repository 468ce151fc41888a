//! Decides when the spent shares that a node has listed can have no later version.
//!
//! A running writer continues a share until the removal reaches it. A sweep therefore waits twice for the time up to
//! which the members have each other's writes: until they have the removals, and then until this node has the
//! increments that they made meanwhile. The last increments of a writer that has ended may be on any member, so they
//! need an agreed watermark.

use rumour_crdt::{ActorId, Hlc};

use super::{Remover, State};
use crate::replica::progress::evidence::DirectAccess;

/// The progress of one sweep.
#[derive(Debug)]
pub(crate) struct ShareSweep {
    /// This node, and the members that have been reachable since the sweep began.
    present: Vec<ActorId>,
    /// The agreed watermark, if it covers all members and this node's slots.
    agreed: Option<Hlc>,
    slot_changes: u64,
    stage: Stage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Listing,
    /// The members may lack removals from before this time.
    SendingRemovals(Hlc),
    /// This node may lack increments from before this time.
    ReceivingIncrements(Hlc),
    Ready,
}

impl Stage {
    /// The awaited members have each other's writes up to `delivered`.
    fn next(self, delivered: Hlc, clock: Hlc) -> Self {
        match self {
            Self::Listing => Self::SendingRemovals(clock),
            Self::SendingRemovals(listed) if delivered > listed => Self::ReceivingIncrements(clock),
            Self::ReceivingIncrements(sent) if delivered > sent => Self::Ready,
            waiting => waiting,
        }
    }
}

impl State {
    fn present_members(&self) -> impl Iterator<Item = ActorId> {
        let members = self.members.iter().flatten().copied();
        members.filter(|member| !self.absences.is_absent(*member) && !self.unawaited.contains(member))
    }
}

impl Remover<'_> {
    pub(crate) fn begin_share_sweep(&self) -> ShareSweep {
        let state = self.removals.state.lock();
        let watermarks = self.replica.progress().watermarks();
        let have_all_agreed = state.members == Some(watermarks.owners_with([]));
        ShareSweep {
            present: state.present_members().chain([self.replica.store.actor()]).collect(),
            agreed: Some(watermarks.agreed()).filter(|at| have_all_agreed && *at > state.coverage.changed),
            slot_changes: state.coverage.changes,
            stage: Stage::Listing,
        }
    }

    /// Returns whether a sweep covers the shares of this writer.
    pub(crate) fn sweeps_shares_of(&self, sweep: &ShareSweep, writer: ActorId) -> bool {
        let had_ended = |agreed| self.replica.progress().watermarks().had_ended(writer, agreed);
        sweep.present.contains(&writer) || sweep.agreed.is_some_and(had_ended)
    }

    /// Call this once the shares are listed, and after each round until it returns `true`. The listed shares that the
    /// sweep still [covers](Self::sweeps_shares_of) may then be dropped.
    pub(crate) fn advance_share_sweep(&self, sweep: &mut ShareSweep) -> bool {
        let mut state = self.removals.state.lock();
        let present = Vec::from_iter(state.present_members().chain([self.replica.store.actor()]));
        sweep.present.retain(|writer| present.contains(writer));
        sweep.stage = sweep.stage.next(state.removable, self.replica.clock.send_time());
        if sweep.slot_changes != state.coverage.changes {
            // Increments may have gone to other owners.
            sweep.present.clear();
            sweep.agreed = None;
            sweep.stage = Stage::Ready;
        }
        state.is_sweeping = sweep.stage != Stage::Ready;
        !state.is_sweeping
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweep_waits_for_the_removals_and_then_for_the_increments_made_until_they_arrived() {
        let mut stage = Stage::Listing;
        for (delivered, clock, is_ready) in
            [(5, 10, false), (10, 15, false), (11, 20, false), (20, 25, false), (21, 30, true)]
        {
            stage = stage.next(Hlc::from_bits(delivered), Hlc::from_bits(clock));
            assert_eq!(stage == Stage::Ready, is_ready, "at {clock}");
        }
    }
}
