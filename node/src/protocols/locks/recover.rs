//! Ends a generation that cannot commit, and passes its state to the next.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use super::messages::{Ask, Probed, Reply};
use super::raft::Voter;
use super::{LockService, PATIENCE, PROBE_INTERVAL, TICK, Target};
use crate::cluster::configuration::GroupView;
use crate::cluster::lock_group::recovery::{self, Sealed};
use crate::cluster::lock_group::{Image, LockError, voters};
use crate::cluster::placement::{GroupRecord, HeritageId, VOTERS_LIMIT};

/// How long the group may be unable to commit before it is recovered.
pub(super) const LEADERLESS_LIMIT: Duration = Duration::from_secs(10);
/// How long voters that have just become reachable get to elect a leader.
const ELECTION_GRACE: Duration = Duration::from_secs(3);
/// The delay between the members that start a recovery, so that their proposals rarely collide.
const COORDINATOR_DELAY: Duration = Duration::from_millis(500);
/// How long a reset may take. The command line waits five seconds for the admin port.
const RESET_LIMIT: Duration = Duration::from_secs(4);

/// One node's progress towards recovering a generation.
#[derive(Debug, Default)]
pub(super) struct Watch {
    group: u64,
    probed: Option<Instant>,
    /// Since when enough voters have been reachable without having a leader.
    ready_since: Option<Instant>,
}

impl LockService {
    /// Recovers the group if it cannot commit, and enough voters can be sealed.
    pub(super) async fn watch_progress(self: &Arc<Self>, record: &GroupRecord, watch: &mut Watch) {
        let view = self.view();
        // A node that does not vote hears nothing from the leader, and leaves the watch to the voters.
        let reaches_voters =
            record.sets().all(|set| 2 * (&(&set & &view.present) - &view.dead).len() > set.len());
        if !record.includes(view.me) && reaches_voters {
            self.progress.note();
        }
        let is_certain = self.is_sealed(record.id) || recovery::is_hopeless(record, &view);
        let is_due = view.can_amend && (is_certain || self.progress.age() >= LEADERLESS_LIMIT);
        if !is_due || watch.group != record.id {
            *watch = Watch { group: record.id, ..Watch::default() };
        }
        if !is_due || watch.probed.is_some_and(|probed| probed.elapsed() < PROBE_INTERVAL) {
            return;
        }
        watch.probed = Some(Instant::now());
        let probes = self.probe_voters(record, &view).await;
        if !is_certain && probes.values().any(|probed| matches!(probed, Probed::Leads | Probed::Imports)) {
            return self.progress.note();
        }
        let reached = BTreeSet::from_iter(probes.keys().copied());
        if !recovery::suffice(record, &view, &reached) {
            watch.ready_since = None;
            return;
        }
        let has_begun = is_certain || probes.values().any(|probed| *probed == Probed::Sealed);
        let turn =
            view.live_members().take_while(|member| member.incarnation != view.me).take(VOTERS_LIMIT).count();
        let delay = COORDINATOR_DELAY * turn as u32 + if has_begun { Duration::ZERO } else { ELECTION_GRACE };
        if watch.ready_since.get_or_insert_with(Instant::now).elapsed() >= delay {
            self.recover(record, &view, &reached).await;
        }
    }

    /// Notes progress while the leader serves the other voters, although this node does not hear from it.
    pub(super) async fn relay_loop(self: Arc<Self>) {
        let mut records = self.record.subscribe();
        while records.wait_for(Option::is_some).await.map(drop).is_ok() {
            sleep(PROBE_INTERVAL).await;
            let Some(record) = self.record() else { continue };
            if self.progress.age() >= 2 * PROBE_INTERVAL {
                let probes = self.relays(&record).into_iter().map(|relay| self.probe(relay));
                if FuturesUnordered::from_iter(probes).any(|it| ready(it == Some(Probed::Leads))).await {
                    self.progress.note();
                }
            }
            if self.known_leader().is_some_and(|known| known.is_relay) {
                self.leave_relay(&record).await;
            }
        }
    }

    /// Sends later requests straight to the leader, if it can be reached again.
    async fn leave_relay(self: &Arc<Self>, record: &GroupRecord) {
        let voters =
            Vec::from_iter(record.all_voters().map(|voter| Target::voter(record.id, voter.incarnation)));
        let probes = voters
            .into_iter()
            .map(|voter| async move { (self.probe(voter).await == Some(Probed::Leads)).then_some(voter) });
        let mut leaders = FuturesUnordered::from_iter(probes).filter_map(ready);
        // A link that is still broken must not delay the next probe of the relays.
        if let Ok(Some(leader)) = timeout(PROBE_INTERVAL, leaders.next()).await {
            *self.leader.lock() = Some(leader);
        }
    }

    async fn probe_voters(self: &Arc<Self>, record: &GroupRecord, view: &GroupView) -> BTreeMap<u64, Probed> {
        let voters =
            record.all_voters().map(|voter| voter.incarnation).filter(|voter| !view.dead.contains(voter));
        let probe = |node| async move { Some((node, self.probe(Target::voter(record.id, node)).await?)) };
        join_all(Vec::from_iter(voters.map(probe))).await.into_iter().flatten().collect()
    }

    async fn seal_voters(
        self: &Arc<Self>,
        record: &GroupRecord,
        view: &GroupView,
        voters: &BTreeSet<u64>,
    ) -> BTreeMap<u64, Sealed> {
        let seal = |node| async move {
            let voter = Target::voter(record.id, node);
            let ask = Ask::Seal { recoveries: view.recoveries };
            let Ok(Reply::Sealed(report)) = self.call(voter, ask, PATIENCE).await else { return None };
            Some((node, report))
        };
        join_all(Vec::from_iter(voters.iter().copied().map(seal))).await.into_iter().flatten().collect()
    }

    async fn recover(self: &Arc<Self>, record: &GroupRecord, view: &GroupView, reached: &BTreeSet<u64>) {
        if self.record().as_deref() != Some(record) {
            return;
        }
        let reports = self.seal_voters(record, view, reached).await;
        let Some(verdict) = recovery::judge(record, view, &reports) else { return };
        // A voter that has not answered is probably down, and would endanger the new generation.
        let mut view = self.view();
        view.present.retain(|node| reports.contains_key(node) || !record.includes(*node));
        let voters = voters::first(&view, &reports.keys().copied().collect());
        if !voters.is_empty() {
            self.amend(
                Some(record),
                Some(record.recovered(self.random_id(), verdict.origin, verdict.is_complete, voters)),
            );
        }
    }

    /// Copies the state that the generation begins with, and drops it once the group has committed it.
    pub(super) async fn inherit(self: &Arc<Self>, record: &GroupRecord, voter: &Voter) {
        if voter.has_state() {
            self.seat.lock().heritage.take_if(|(id, _)| id.generation < record.generation);
            return;
        }
        let Some(id) = record.origin.heritage().filter(|_| record.has_first_voters) else { return };
        // A later state can only come from sealing this generation.
        let is_needed = |held: &Option<(HeritageId, Image)>| {
            held.as_ref().is_none_or(|(held, _)| *held != id && held.generation < record.generation)
        };
        let view = self.view();
        let others = Vec::from_iter(record.voters.iter().map(|voter| voter.incarnation));
        for node in [id.holder].into_iter().chain(others).filter(|node| !view.dead.contains(node)) {
            if !is_needed(&self.seat.lock().heritage) {
                return;
            }
            if let Some(image) = self.fetch_heritage(Target::voter(record.id, node), id).await {
                let mut seat = self.seat.lock();
                if is_needed(&seat.heritage) {
                    seat.heritage = Some((id, image));
                }
            }
        }
    }

    async fn fetch_heritage(self: &Arc<Self>, from: Target, id: HeritageId) -> Option<Image> {
        let mut image = Image::default();
        loop {
            let ask = Ask::Heritage { id, index: image.parts.len() };
            let reply = self.progress.during(self.call_while(from, ask, |_| true)).await;
            let Ok(Reply::Part(part, count)) = reply else { return None };
            self.progress.note();
            image.parts.push(part);
            if image.parts.len() >= count {
                return Some(image);
            }
        }
    }

    /// Ends the group and discards its state.
    pub(crate) async fn reset(self: &Arc<Self>) -> Result<(), LockError> {
        let mut records = self.record.subscribe();
        let attempts = async {
            loop {
                let Some(record) = records.borrow_and_update().clone() else { return };
                let view = self.view();
                let reached = BTreeSet::from_iter(self.probe_voters(&record, &view).await.into_keys());
                let is_settled = self.peers.replica.cluster.lock().is_settled();
                if view.can_amend && is_settled && recovery::suffice(&record, &view, &reached) {
                    let sealed = self.seal_voters(&record, &view, &reached).await.into_keys().collect();
                    if recovery::suffice(&record, &view, &sealed) {
                        self.amend(Some(&record), None);
                    }
                }
                let _ = timeout(TICK, records.changed()).await;
            }
        };
        self.until(Instant::now() + RESET_LIMIT, attempts).await
    }
}
