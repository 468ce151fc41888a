//! This node's place in the group: starting its Raft node, sealing it, and giving it up before a stop.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::messages::Ask;
use super::raft::Voter;
use super::{LockService, TICK};
use crate::cluster::lock_group::Image;
use crate::cluster::lock_group::recovery::Sealed;
use crate::cluster::placement::{Doubt, GroupRecord, HeritageId, incarnations};

/// How long a stopping node waits for the group to let it go.
const RETIRE_LIMIT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Seat {
    /// The Raft node stays until its generation ends, even if it no longer votes. Starting it again would
    /// bring back a voter that has forgotten its promises.
    voter: Option<Arc<Voter>>,
    /// The generation that this node has last sealed, and its report.
    sealed: Option<(u64, Sealed)>,
    /// The latest state of an earlier generation that this node has.
    pub(super) heritage: Option<(HeritageId, Image)>,
    is_stopped: bool,
}

impl LockService {
    /// Returns the running Raft node of a generation.
    pub(super) fn voter(&self, group: u64) -> Option<Arc<Voter>> {
        self.seat.lock().voter.clone().filter(|voter| voter.group == group && !voter.stop.is_cancelled())
    }

    pub(super) fn is_sealed(&self, group: u64) -> bool {
        self.seat.lock().sealed.as_ref().is_some_and(|(sealed, _)| *sealed == group)
    }

    /// Stops the Raft node of an ended generation, and starts one if the record lists this node.
    pub(super) async fn follow_record(self: &Arc<Self>, record: Option<&GroupRecord>) -> Option<Arc<Voter>> {
        {
            let mut seat = self.seat.lock();
            let latest = self.record();
            let ended =
                seat.voter.take_if(|voter| latest.as_ref().is_none_or(|latest| latest.id != voter.group));
            ended.iter().for_each(|voter| voter.stop.cancel());
            seat.heritage.take_if(|(id, _)| latest.is_none_or(|latest| latest.series != id.series));
        }
        let record = record?;
        let voter =
            if record.includes(self.me()) { self.take_seat(record.id).await } else { self.voter(record.id) }?;
        if voter.has_failed() {
            tracing::error!("this node's Raft instance has failed: the lock group recovers without it");
            self.seal(record.id, self.view().recoveries).await;
            return None;
        }
        Some(voter)
    }

    /// Returns the Raft node of the current generation, and starts it if this node has never had one.
    pub(super) async fn take_seat(self: &Arc<Self>, group: u64) -> Option<Arc<Voter>> {
        if let Some(voter) = self.voter(group) {
            return Some(voter);
        }
        let _changing = self.seat_change.lock().await;
        let has_started = self.seat.lock().voter.as_ref().is_some_and(|voter| voter.group == group);
        if has_started || self.is_sealed(group) || self.seat.lock().is_stopped {
            return self.voter(group);
        }
        let record = self.record().filter(|record| record.id == group && record.doubt == Doubt::None)?;
        let started = Voter::start(&self.peers, &self.progress, group, self.log_entries).await;
        let voter = Arc::new(
            started.inspect_err(|error| tracing::error!(%error, "cannot start the lock group")).ok()?,
        );
        let before = self.seat.lock().voter.replace(voter.clone());
        before.iter().for_each(|before| before.stop.cancel());
        self.peers.spawn(self.clone().lease_loop(voter.clone()));
        self.peers.spawn(self.clone().timer_loop(voter.clone()));
        if record.has_first_voters && record.includes(self.me()) {
            voter.initialize(incarnations(&record.voters)).await;
        }
        Some(voter)
    }

    /// Stops the current generation on this node permanently, and keeps its state for the next.
    pub(super) async fn seal(&self, group: u64, recoveries: u64) -> Option<Sealed> {
        let _changing = self.seat_change.lock().await;
        let record = self.record().filter(|record| record.id == group)?;
        if let Some((_, report)) = self.seat.lock().sealed.clone().filter(|(sealed, _)| *sealed == group) {
            return Some(report);
        }
        let voter = self.seat.lock().voter.clone().filter(|voter| voter.group == group);
        let (report, image) = match voter {
            Some(voter) => {
                voter.shut_down().await;
                voter
                    .replay()
                    .inspect_err(|error| tracing::error!(%error, "cannot replay the log of the lock group"))
                    .ok()?
            }
            None => Default::default(),
        };
        self.peers
            .trace_progress(format_args!("seals generation {} at {:?}", record.generation, report.last));
        let mut seat = self.seat.lock();
        if let Some(image) = image {
            let id = HeritageId {
                series: record.series,
                generation: record.generation,
                last: report.last,
                holder: self.me(),
            };
            seat.heritage = Some((id, image));
        }
        let report = Sealed { heritage: seat.heritage.as_ref().map(|(id, _)| *id), recoveries, ..report };
        seat.voter.take_if(|voter| voter.group == group);
        seat.sealed = Some((group, report.clone()));
        Some(report)
    }

    /// Releases this node's locks, and has the node removed from the voters. Call it before the node stops
    /// taking part in agreements on the configuration.
    pub(crate) async fn retire(self: &Arc<Self>) {
        self.retiring.lock().insert(self.me());
        let releases = self.client.lock().release_all();
        self.submitted.notify_one();
        let removal = async {
            while self.is_needed() {
                let leader = self.find_leader().await;
                // The request is repeated, because a new leader has not received it.
                let _ = self.call_leader(leader, Ask::Retire).await;
                sleep(TICK / 4).await;
            }
        };
        // The other nodes treat a voter that has not left in time like one that has crashed.
        let _ = timeout(RETIRE_LIMIT, async { tokio::join!(join_all(releases), removal) }).await;
    }

    /// Returns whether this node votes, and another node could take over.
    fn is_needed(&self) -> bool {
        self.record().is_some_and(|record| record.includes(self.me()))
            && self.peers.replica.cluster.lock().may_be_succeeded()
    }

    /// Stops voting for good. Call it before the node says goodbye, after which it counts as dead.
    pub(crate) async fn stop(&self) {
        let _changing = self.seat_change.lock().await;
        let voter = {
            let mut seat = self.seat.lock();
            seat.is_stopped = true;
            seat.voter.clone()
        };
        if let Some(voter) = voter {
            voter.shut_down().await;
        }
    }
}
