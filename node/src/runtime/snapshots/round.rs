//! One node's part in a snapshot round.

use std::sync::Arc;
use std::time::Duration;

use rumour_crdt::Hlc;
use tokio::time::{Instant, sleep};

use super::write::PortionWriter;
use super::{ANSWER_TIMEOUT, Job, Outcome, POLL, Snapshots};
use crate::base::timeouts::STALL_TIMEOUT;
use crate::replica::progress::Transfer;
use crate::replica::report::events::Event;
use crate::replica::snapshot::protocol::{Reply, Request, Step};
use crate::replica::snapshot::{Manifest, SnapshotError, SnapshotId};

/// A leader that sends nothing for this long is asked whether the round goes on.
const QUIET_LIMIT: Duration = STALL_TIMEOUT;
/// A connected leader that sends nothing for this long is assumed to have abandoned the round.
const SILENCE_LIMIT: Duration = ANSWER_TIMEOUT.saturating_mul(2);
/// How long a node that cannot write waits for the owners to receive its foreign copies.
const DELIVERY_LIMIT: Duration = Duration::from_secs(2);

/// The round that this node takes part in.
pub(super) struct SnapshotRound {
    /// The snapshot's ID. Its number is zero until the leader assigns one.
    id: SnapshotId,
    leader: u64,
    joined: Instant,
    last_request_at: Instant,
    prepared: Option<PortionWriter>,
    writing: Option<Job>,
    has_tried_commit: bool,
    /// Keeps tombstones during the round. Parts are written at different times, so later parts need
    /// tombstones for the keys deleted in between.
    _tombstones: Transfer,
}

impl Snapshots {
    pub(super) async fn take_step(self: &Arc<Self>, from: u64, round: u64, step: Step) -> Outcome<Reply> {
        let archive = self.archive()?;
        // A node that is not in the round yet has no time to renew.
        let _ = self.in_round(round, |present| {
            if present.leader == from {
                present.last_request_at = Instant::now();
            }
        });
        match step {
            Step::Join => self.join_round(from, round).map(|()| Reply::Done),
            Step::Count => {
                self.check_not_superseded().await?;
                let folders = archive.folders().await?;
                let finished = folders.iter().rfind(|(_, folder)| folder.has_manifest);
                Ok(Reply::Counted {
                    highest_number: folders.keys().next_back().map_or(0, |id| id.number),
                    highest_finished: finished.map_or(0, |(id, _)| id.number),
                })
            }
            Step::Prepare(number) => {
                let id = SnapshotId { number, round };
                self.in_round(round, |present| present.id = id)?;
                let writer = PortionWriter::begin(self, id).await?;
                self.in_round(round, |present| present.prepared = Some(writer))?;
                Ok(Reply::Prepared { shares_place: archive.is_marked(id).await? })
            }
            Step::Offer => {
                self.deliver_unsaved_copies(round).await?;
                let slots = self.replica.cluster.lock().complete_slots();
                // A node that waits for a snapshot has no data, and refuses to sync.
                let clock = if self.awaits_snapshot() { Hlc::ZERO } else { self.replica.clock.send_time() };
                Ok(Reply::Offered { slots, clock })
            }
            Step::Write { slots, clocks } => {
                let polled = self.in_round(round, |present| {
                    if let Some(writer) = present.prepared.take() {
                        present.writing = Some(Job::begin(self, writer.finish(self.clone(), slots, clocks)));
                    }
                    present.writing.as_ref().map(Job::poll)
                })?;
                polled.ok_or_else(|| self.left_round())?.await
            }
            Step::Commit(manifest) => self.commit_round(round, &manifest).await.map(|()| Reply::Done),
            Step::End { removes_from } => {
                let id = self.in_round(round, |present| present.id)?;
                self.leave_round(round);
                if let Some(from) = removes_from.filter(|_| id.number > 0) {
                    archive.remove_unfinished(from, id).await?;
                }
                Ok(Reply::Done)
            }
        }
    }

    /// Gives the foreign copies time to reach their owners, if this node does not write them itself.
    async fn deliver_unsaved_copies(&self, round: u64) -> Outcome<()> {
        while self.in_round(round, |present| {
            present.prepared.is_none() && present.joined.elapsed() < DELIVERY_LIMIT
        })? {
            self.replica.store_unstored();
            if self.replica.store.foreign_len() == 0 {
                break;
            }
            sleep(POLL / 20).await;
        }
        Ok(())
    }

    fn join_round(self: &Arc<Self>, leader: u64, round: u64) -> Outcome<()> {
        let mut present = self.round.lock();
        let now = Instant::now();
        if present.as_ref().is_some_and(|present| present.leader != leader) {
            return Err(SnapshotError::Busy);
        }
        // Do not return `Busy`, because a stopping node would then wait for the whole restore.
        if self.restoring.available_permits() == 0 {
            return Err(SnapshotError::Unavailable(format!(
                "{} is restoring a snapshot",
                self.peers.me.node
            )));
        }
        *present = Some(SnapshotRound {
            id: SnapshotId { number: 0, round },
            leader,
            joined: now,
            last_request_at: now,
            prepared: None,
            writing: None,
            has_tried_commit: false,
            _tombstones: self.replica.progress().begin_transfer(now),
        });
        self.peers.spawn(self.clone().watch_leader(leader, round));
        Ok(())
    }

    /// Leaves the round once its leader has. The leader's `End` may get lost, or overtake its `Join`, and this node
    /// would then refuse other rounds and keep its tombstones.
    async fn watch_leader(self: Arc<Self>, leader: u64, round: u64) {
        let is_silent_for =
            |limit| self.in_round(round, |present| present.last_request_at.elapsed() >= limit);
        while is_silent_for(SILENCE_LIMIT) == Ok(false)
            && let Some(party) = self.parties().into_iter().find(|party| party.incarnation == leader)
        {
            // Only a node that is in the round answers this step.
            let enquiry = Request::Round(round, Step::Offer);
            let is_quiet = || party.peer.is_some() && is_silent_for(QUIET_LIMIT) == Ok(true);
            if is_quiet() && self.call_participant(&party, enquiry).await.is_err() && is_quiet() {
                break;
            }
            sleep(POLL).await;
        }
        self.leave_round(round);
    }

    fn in_round<R>(&self, round: u64, step: impl FnOnce(&mut SnapshotRound) -> R) -> Outcome<R> {
        let mut present = self.round.lock();
        let present =
            present.as_mut().filter(|present| present.id.round == round).ok_or_else(|| self.left_round())?;
        Ok(step(present))
    }

    /// Fails if this node no longer takes part in the round.
    pub(super) fn check_round(&self, id: SnapshotId) -> Outcome<()> {
        let is_in_it = self.round.lock().as_ref().is_some_and(|present| present.id == id);
        is_in_it.ok_or_else(|| self.left_round())
    }

    fn left_round(&self) -> SnapshotError {
        SnapshotError::Unavailable(format!(
            "{} lost contact with the node that leads the snapshot",
            self.peers.me.node
        ))
    }

    fn leave_round(&self, round: u64) {
        let left = self.round.lock().take_if(|present| present.id.round == round);
        if left.is_some() {
            self.status.lock().progress = None;
        }
    }

    async fn commit_round(&self, round: u64, manifest: &Manifest) -> Outcome<()> {
        let joined = self.in_round(round, |present| present.joined)?;
        let has_written = self.in_round(round, |present| present.writing.is_some())?;
        let is_repeated =
            self.in_round(round, |present| std::mem::replace(&mut present.has_tried_commit, true))?;
        let stored = if manifest.is_shared { Ok(()) } else { self.store_manifest(manifest).await };
        // In the other cases, the leader knows that some node has stored the manifest.
        if has_written && !is_repeated {
            stored?;
            self.status.lock().location_error = None;
        }
        self.start.lock().discard_survey();

        let snapshot = manifest.info();
        tracing::info!(
            number = snapshot.number,
            keys = snapshot.keys,
            bytes = snapshot.bytes,
            "a snapshot was taken"
        );
        self.replica.emit(Event::SnapshotTaken { number: snapshot.number, keys: snapshot.keys });
        {
            let mut status = self.status.lock();
            status.latest = Some(snapshot);
            status.error = None;
            status.taken += 1;
        }
        let times = Some((joined, Instant::now()));
        *self.latest_round.lock() = times;
        if !manifest.id.is_at_stop() {
            *self.latest_regular_round.lock() = times;
        }
        Ok(())
    }

    pub(super) async fn store_manifest(&self, manifest: &Manifest) -> Outcome<()> {
        let archive = self.archive()?;
        archive.commit(manifest).await?;
        let prune = async {
            self.review_once().await?;
            archive.prune(manifest).await
        };
        if let Err(error) = prune.await {
            tracing::warn!(%error, "older snapshots were not removed");
        }
        Ok(())
    }
}
