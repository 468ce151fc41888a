//! Leads all nodes through a snapshot round: on request, on schedule, and before a node stops.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rand::RngExt;
use rumour_crdt::Hlc;
use rumour_transport::NodeId;
use tokio::time::{Instant, sleep};

use super::{Outcome, Party, Snapshots};
use crate::cluster::placement::{Configuration, Owners};
use crate::cluster::slot_set::SlotSet;
use crate::replica::error::NotReady;
use crate::replica::report::events::Event;
use crate::replica::snapshot::protocol::{Reply, Request, Step};
use crate::replica::snapshot::{
    Manifest, NodeShare, SnapshotError, SnapshotId, SnapshotInfo, SnapshotReason, plan,
};

/// How long to retry rounds that fail because members join or leave.
const PATIENCE: Duration = Duration::from_secs(5);
/// How often that time starts again because the nodes or their slots have changed.
const CHANGES_LIMIT: usize = 8;
/// How long to wait for rounds that other nodes lead.
const BUSY_LIMIT: Duration = Duration::from_secs(6 * 3600);
const TICK: Duration = Duration::from_millis(250);
/// The pause between two rounds while the storage fails.
const OUTAGE_PAUSE: Duration = Duration::from_secs(1);
/// Delay before retrying a failed scheduled snapshot, unless the schedule's interval is shorter.
const RETRY: Duration = Duration::from_secs(60);

impl Snapshots {
    pub(super) async fn schedule_loop(self: Arc<Self>) {
        let Some(every) = self.archive.as_ref().and_then(|archive| archive.settings().every) else { return };
        let Ok(runtime) = self.runtime() else { return };
        if runtime.ready().await.is_err() {
            return;
        }
        let mut pause = every;
        let mut has_failed = false;
        loop {
            let mut since = Instant::now();
            tokio::select! {
                biased;
                () = sleep(pause) => {}
                () = self.outgrown(), if !has_failed => since = Instant::now(),
            }
            // A round that another node has led in the meantime counts too.
            let taken = self.snapshot_after(since, SnapshotReason::Regular, Duration::ZERO).await;
            has_failed = taken.is_err();
            pause = match taken {
                Ok(_) => self
                    .latest_regular_round
                    .lock()
                    .map_or(every, |(_, ended)| every.saturating_sub(ended.elapsed())),
                Err(_) => every.min(RETRY),
            };
        }
    }

    /// Waits until at least half of the members are absent from the latest snapshot. The members of that
    /// snapshot could then restart together and load it without ever looking for the others.
    async fn outgrown(&self) {
        loop {
            sleep(PATIENCE).await;
            self.round_ended().await;
            let Some(latest) = self.status.lock().latest.clone() else { continue };
            let cluster = self.replica.cluster.lock();
            let members = cluster.configuration().map_or_default(Configuration::members);
            let newcomers = members.iter().filter(|member| !latest.members.contains(&member.node)).count();
            if cluster.has_caught_up() && 2 * newcomers >= members.len() {
                return;
            }
        }
    }

    /// Returns a snapshot that began after `since`, leading a round unless another node already has. If the storage
    /// fails, the round is repeated for `outage_limit`.
    pub(super) async fn snapshot_after(
        self: &Arc<Self>,
        since: Instant,
        occasion: SnapshotReason,
        outage_limit: Duration,
    ) -> Outcome<SnapshotInfo> {
        self.archive()?;
        let latest_round = match occasion {
            SnapshotReason::Regular => &self.latest_regular_round,
            SnapshotReason::Stop => &self.latest_round,
        };
        let _leading = self.leading.lock().await;
        let asked = Instant::now();
        let mut attempts = Attempts::default();
        let mut outage_began = None;
        let error = loop {
            let is_there = latest_round.lock().is_some_and(|(joined, _)| joined > since);
            if let Some(latest) = self.status.lock().latest.clone().filter(|_| is_there) {
                return Ok(latest);
            }
            let failed_before = attempts.failed.len();
            match self.lead_round(occasion, &mut attempts).await {
                Ok(snapshot) => return Ok(snapshot),
                Err(SnapshotError::Busy) if asked.elapsed() < BUSY_LIMIT => {}
                Err(SnapshotError::Unavailable(_))
                    if attempts.failing_since.get_or_insert_with(Instant::now).elapsed() < PATIENCE => {}
                Err(SnapshotError::Storage(_)) if attempts.failed.len() > failed_before => continue,
                Err(SnapshotError::Storage(_))
                    if outage_began.get_or_insert_with(Instant::now).elapsed() < outage_limit =>
                {
                    attempts = Attempts::default();
                    sleep(OUTAGE_PAUSE).await;
                }
                Err(error) => break error,
            }
            let pause = TICK.mul_f64(self.peers.rng.lock().random_range(0.5..1.5));
            sleep(pause).await;
        };
        tracing::error!(%error, "no snapshot was taken");
        self.replica.emit(Event::SnapshotFailed { reason: error.to_string() });
        let mut status = self.status.lock();
        status.failed += 1;
        status.error = Some(error.to_string());
        Err(error)
    }

    async fn lead_round(
        self: &Arc<Self>,
        occasion: SnapshotReason,
        attempts: &mut Attempts,
    ) -> Outcome<SnapshotInfo> {
        if self.round.lock().is_some() {
            return Err(SnapshotError::Busy);
        }
        if occasion == SnapshotReason::Stop {
            self.check_no_slots_lost()?;
        }
        let round = occasion.round(self.peers.rng.lock().random());
        let mut leader =
            Leader { snapshots: self, round, parties: self.parties(), highest_finished: 0, attempts };
        let (outcome, removes_from) = match leader.write().await {
            // The manifest may have been stored even if the commit reports an error.
            Ok(manifest) => (leader.commit(&manifest).await.map(|()| manifest.info()), None),
            // Files left by interrupted rounds may be what fills the storage.
            Err(error @ SnapshotError::Storage(_)) => {
                (Err(error), Some(leader.highest_finished.saturating_add(1)))
            }
            Err(error) => (Err(error), Some(u64::MAX)),
        };
        join_all(leader.parties.iter().map(|party| leader.ask(party, Step::End { removes_from }))).await;
        outcome
    }
}

/// The state that the rounds for one snapshot share.
#[derive(Default)]
struct Attempts {
    /// The incarnations whose location has failed. They still supply their data, but write no parts.
    failed: BTreeMap<u64, SnapshotError>,
    failing_since: Option<Instant>,
    offers: BTreeMap<u64, SlotSet>,
    changes: usize,
}

impl Attempts {
    fn record_failure<T>(&mut self, incarnation: u64, outcome: Outcome<T>) -> Outcome<T> {
        if let Err(error @ SnapshotError::Storage(_)) = &outcome {
            self.failed.insert(incarnation, error.clone());
        }
        outcome
    }

    fn can_write(&self, incarnation: u64) -> bool {
        !self.failed.contains_key(&incarnation)
    }

    /// Assigns the slots to the nodes that can write.
    fn assign(
        &mut self,
        owners: &Owners,
        mut offers: BTreeMap<u64, SlotSet>,
        dead: &BTreeSet<u64>,
        is_shared: bool,
    ) -> Outcome<BTreeMap<u64, SlotSet>> {
        if offers != self.offers && self.changes < CHANGES_LIMIT {
            self.offers.clone_from(&offers);
            self.changes += 1;
            self.failing_since = None;
        }
        let assigned = plan::assign(owners, &offers, dead, is_shared)?;
        let Some(error) = self.failed.values().next() else { return Ok(assigned) };
        for node in self.failed.keys() {
            offers.entry(*node).and_modify(|slots| *slots = SlotSet::none());
        }
        plan::assign(owners, &offers, dead, is_shared).map_err(|_| error.clone())
    }
}

struct Leader<'a> {
    snapshots: &'a Arc<Snapshots>,
    round: u64,
    parties: Vec<Party>,
    /// The highest snapshot number for which any party has a manifest.
    highest_finished: u64,
    attempts: &'a mut Attempts,
}

impl Leader<'_> {
    async fn ask(&self, party: &Party, step: Step) -> Outcome<Reply> {
        self.snapshots.call_participant(party, Request::Round(self.round, step)).await
    }

    /// Sends a step to all parties, and records whose location fails.
    async fn ask_each(&mut self, step: impl Fn(&Party) -> Step) -> Vec<Outcome<Reply>> {
        let asked = self.parties.iter().map(|party| match step(party) {
            Step::Prepare(_) | Step::Write { .. } | Step::Commit(_)
                if !self.attempts.can_write(party.incarnation) =>
            {
                self.ask(party, Step::Offer)
            }
            step => self.ask(party, step),
        });
        let replies = join_all(asked).await;
        let replies = self.parties.iter().zip(replies);
        replies.map(|(party, reply)| self.attempts.record_failure(party.incarnation, reply)).collect()
    }

    async fn ask_all(&mut self, step: impl Fn(&Party) -> Step) -> Outcome<Vec<Reply>> {
        self.ask_each(step).await.into_iter().collect()
    }

    fn record_own_failure<T>(&mut self, outcome: Outcome<T>) -> Outcome<T> {
        let outcome = self.snapshots.record_failure(outcome);
        self.attempts.record_failure(self.snapshots.peers.me.incarnation, outcome)
    }

    /// Instructs all parties to write their parts, and returns the manifest.
    async fn write(&mut self) -> Outcome<Manifest> {
        let snapshots = self.snapshots;
        let replica = &self.snapshots.replica;
        let began = Instant::now();
        let began_ms = replica.clock.now_ms();
        let owners = replica.cluster.lock().owners().cloned();
        let owners = owners.ok_or_else(|| SnapshotError::unavailable(NotReady::NoCluster))?;
        let dead = replica.cluster.lock().dead_members();
        let id = self.join().await?;
        let can_write = self.attempts.can_write(self.snapshots.peers.me.incarnation);
        let marked = if can_write { snapshots.archive()?.mark(id).await } else { Ok(()) };
        // Prepare even without a marker, because only prepared nodes clean up after a failure.
        let prepared = self.ask_all(|_| Step::Prepare(id.number)).await?;
        self.record_own_failure(marked)?;
        let is_shared = prepared.iter().all(|reply| *reply == Reply::Prepared { shares_place: true });

        let mut offers = BTreeMap::new();
        let mut clocks = Vec::new();
        let offered = self.ask_all(|_| Step::Offer).await?;
        for (party, reply) in self.parties.iter().zip(offered) {
            let Reply::Offered { slots, clock } = reply else { return Err(party.unexpected_reply()) };
            offers.insert(party.incarnation, slots);
            clocks.extend((clock > Hlc::ZERO).then_some((party.incarnation, clock)));
        }
        let assigned = self.attempts.assign(&owners, offers, &dead, is_shared)?;
        let step = |party: &Party| Step::Write {
            slots: assigned[&party.incarnation].clone(),
            clocks: clocks.clone(),
        };
        let portions = self.portions(step).await?;
        if can_write && !self.record_own_failure(snapshots.archive()?.is_marked(id).await)? {
            return Err(SnapshotError::unavailable("its folder was removed while it was being written"));
        }

        // The latest flush applies to all portions, but an earlier cut lacks the rest of its transaction.
        let flushed = portions.iter().map(|portion| portion.flushed).max();
        let is_earlier = |portion: &NodeShare| !portion.slots.is_empty() && Some(portion.flushed) < flushed;
        if replica.phase.is_serving() && portions.iter().any(is_earlier) {
            return Err(SnapshotError::unavailable("a flush had reached only some nodes: try again"));
        }

        let mut members = self.addresses(owners.configuration());
        if id.is_at_stop() {
            // A start need not wait for members that stopped earlier, because they have no later data.
            members.retain(|(node, _)| {
                let has_stopped =
                    owners.configuration().incarnation_of(node).is_some_and(|member| dead.contains(&member));
                !has_stopped || self.parties.iter().any(|party| party.node == *node)
            });
        }
        let founder = owners.configuration().lineage().founder;
        Ok(Manifest {
            id,
            cluster: snapshots.cluster.clone(),
            origin: self.snapshots.origin().await.unwrap_or(founder),
            began_ms,
            took_ms: began.elapsed().as_millis() as u64,
            members,
            is_shared,
            portions,
        })
    }

    async fn join(&mut self) -> Outcome<SnapshotId> {
        // Join the parties in name order, so that one of two competing leaders gets all of them. This step
        // does not access storage, because a stopping node waits only briefly.
        for party in &self.parties {
            self.ask(party, Step::Join).await?;
        }
        let counted = self.ask_each(|_| Step::Count).await;
        let mut highest = 0;
        for (party, reply) in self.parties.iter().zip(counted) {
            if matches!(reply, Err(SnapshotError::Storage(_))) {
                continue;
            }
            let Reply::Counted { highest_number, highest_finished } = reply? else {
                return Err(party.unexpected_reply());
            };
            highest = highest_number.max(highest);
            self.highest_finished = highest_finished.max(self.highest_finished);
        }
        Ok(SnapshotId { number: highest.saturating_add(1), round: self.round })
    }

    /// Polls all parties until the last one is done. A party that is not polled assumes that the round was
    /// abandoned.
    async fn portions(&mut self, step: impl Fn(&Party) -> Step) -> Outcome<Vec<NodeShare>> {
        loop {
            let replies = self.ask_all(&step).await?;
            if !replies.contains(&Reply::Working) {
                let portion = |(party, reply): (&Party, Reply)| match reply {
                    Reply::Written(portion) => Ok(portion),
                    Reply::Offered { clock, .. } => Ok(NodeShare::empty(party.node.clone(), clock)),
                    _ => Err(party.unexpected_reply()),
                };
                return self.parties.iter().zip(replies).map(portion).collect();
            }
        }
    }

    fn addresses(&self, configuration: &Configuration) -> Vec<(NodeId, Option<SocketAddr>)> {
        let known = self.snapshots.peers.members();
        let addr = |node: &NodeId| known.iter().find(|member| member.node == *node).map(|member| member.addr);
        configuration.members().iter().map(|member| (member.node.clone(), addr(&member.node))).collect()
    }

    /// Finishes the snapshot. One stored manifest is enough, because starting nodes exchange theirs.
    async fn commit(&mut self, manifest: &Manifest) -> Outcome<()> {
        if manifest.is_shared {
            let stored = self.snapshots.store_manifest(manifest).await;
            self.record_own_failure(stored)?;
        }
        let step = Step::Commit(Box::new(manifest.clone()));
        let replies = self.ask_each(|_| step.clone()).await;
        if !manifest.is_shared && !replies.contains(&Ok(Reply::Done)) {
            return replies.into_iter().try_for_each(|reply| reply.map(drop));
        }
        let failed = self.parties.iter().filter(|party| !self.attempts.can_write(party.incarnation));
        join_all(failed.map(|party| self.ask(party, step.clone()))).await;
        Ok(())
    }
}
