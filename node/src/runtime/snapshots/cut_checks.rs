//! Checks a cut against the units that other nodes have run. Only its writer knows that a write or a flush which has
//! overtaken the log belongs to a unit.

use futures_util::future::try_join_all;
use rumour_crdt::{ActorId, Hlc};
use tokio::time::sleep;

use super::{Outcome, POLL, Party, Snapshots, ask};
use crate::replica::snapshot::SnapshotError;
use crate::replica::snapshot::protocol::{LatestUnits, Reply, Request};
use crate::replica::store::LogWait;

impl Snapshots {
    /// Returns whether the cut that `wait` has just allowed may show a part of a unit.
    pub(super) async fn may_split_unit(&self, wait: &mut LogWait) -> Outcome<bool> {
        let mut may_split = false;
        for party in self.parties() {
            let writer = ActorId::new(party.incarnation);
            if wait.is_overtaken(writer) {
                may_split |= wait.lacks_unit(writer, self.latest_units_of(&party).await?.any);
            }
        }
        Ok(may_split)
    }

    /// Fails if a unit has flushed a database since the nodes reported these clocks. Such a flush travels apart from
    /// its unit, and applies to all portions. Call it after the cut.
    pub(super) async fn check_database_flushes(&self, clocks: &[(u64, Hlc)]) -> Outcome<()> {
        if clocks.len() < 2 || !self.replica.phase.is_serving() {
            return Ok(());
        }
        let checks = self.parties().into_iter().map(|party| async move {
            let Some(&(_, clock)) = clocks.iter().find(|(node, _)| *node == party.incarnation) else {
                return Ok(());
            };
            if self.latest_units_of(&party).await?.database_flush > clock {
                let reason = "a transaction or script flushed a database as the snapshot began: try again";
                return Err(SnapshotError::unavailable(reason));
            }
            Ok(())
        });
        try_join_all(checks).await.map(drop)
    }

    pub(super) fn report_latest_units(&self) -> Reply {
        let latest = self.services.execution_lock.between_units(|| *self.replica.units.latest.lock());
        latest.map_or(Reply::Working, Reply::LatestUnits)
    }

    /// Returns when the latest transactions or scripts of a node ended. If one is running, waits until it or the
    /// snapshot ends.
    async fn latest_units_of(&self, party: &Party) -> Outcome<LatestUnits> {
        loop {
            let reply = match &party.peer {
                Some(peer) => ask(peer, &Request::LatestUnits).await?,
                None => self.report_latest_units(),
            };
            match reply {
                Reply::LatestUnits(latest) => return Ok(latest),
                Reply::Working => sleep(POLL / 20).await,
                _ => return Err(party.unexpected_reply()),
            }
        }
    }
}
