//! The end of a session, at which both nodes record how much of the other's data they have now seen.

use rumour_crdt::Hlc;
use tokio::time::Instant;

use super::{MOVED, Phase, Request, Step, SyncScope, SyncSession};
use crate::protocols::anti_entropy::SyncRequest;
use crate::protocols::anti_entropy::exchange::Exchange;
use crate::replica::Replica;
use crate::replica::progress::OwnerTable;

impl SyncSession {
    /// Sends the last request, or ends the session if the peer needs none.
    pub(super) fn close(&mut self, replica: &Replica, now: Instant) -> Result<Step, &'static str> {
        // The peer draws its own conclusions from equal roots.
        if self.has_only_roots
            && self.basis.ended.is_empty()
            && self.basis.has_received_table == self.basis.has_sent_table
        {
            return self.end(replica);
        }
        let request = self.done(replica, now);
        self.phase = Phase::Closing;
        Ok(self.send(Request::Done, request))
    }

    /// Builds the last request, without which the peer would not know that it has seen everything.
    fn done(&mut self, replica: &Replica, now: Instant) -> SyncRequest {
        let mut owners = OwnerTable::default();
        if self.basis.has_received_table {
            if !self.basis.has_sent_table {
                owners = replica.progress().publish_table(self.peer, now, replica.clock.send_time());
            }
            // Use the values from before the comparison.
            owners.held = std::mem::take(&mut self.exchange.mine.held);
        }
        owners.ended = std::mem::take(&mut self.basis.ended);
        let gone = std::mem::take(&mut self.exchange.gone);
        let until = match self.scope {
            // The root request of a routine session has already proved all that the session can.
            SyncScope::Routine { .. } | SyncScope::Former => Hlc::ZERO,
            SyncScope::Full => {
                self.exchange.mine.until.min(self.basis.given).min(replica.confirmed_for(self.peer))
            }
        };
        SyncRequest::Done { until, owners, common: self.basis.common, gone }
    }

    /// Ends the session and records in the watermarks what this node has seen.
    pub(super) fn end(&mut self, replica: &Replica) -> Result<Step, &'static str> {
        let now = replica.cluster.lock().common(replica.incarnation, self.peer.get());
        if (now.by, now.asker_has_released) != (self.basis.common.by, self.basis.common.asker_has_released) {
            return Err(MOVED);
        }
        let Exchange { began, mine, theirs, report, .. } = &mut self.exchange;
        let is_routine = matches!(self.scope, SyncScope::Routine { .. });
        let proves =
            self.basis.common.proves() && !(is_routine && replica.progress().needs_repair(self.peer));
        report.shown = !is_routine && mine.asked >= *began;
        if !is_routine && theirs.asked > Hlc::ZERO {
            replica.filling.lock().record_copy(self.peer, &self.basis.slots);
        }
        if !is_routine {
            replica.progress().handle_pulled(self.peer, theirs.asked);
        }
        if proves {
            replica.progress().handle_synced(self.peer, theirs.until, &theirs.held);
        }
        Ok(Step::Done(*report))
    }
}
