//! Decides where a starting node gets its data: from the cluster if it is running, otherwise from the latest
//! snapshot.
//!
//! Until then, the node accepts no configuration and exchanges no entries. A configuration alone does not
//! prove that the cluster is running, because nodes that restart together would pass it to each other without
//! the data.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rumour_transport::NodeId;
use tokio::time::{Instant, sleep, timeout};

use super::load::Loading;
use super::survivors::Merging;
use super::{Outcome, Party, Snapshots, ask};
use crate::base::timeouts::SILENCE_LIMIT;
use crate::cluster::gossip::{MemberState, SilentNode};
use crate::cluster::placement::{Configuration, Lineage};
use crate::replica::snapshot::plan::{Next, RestoreBarrier};
use crate::replica::snapshot::protocol::{Predecessor, Reply, Request, State};
use crate::replica::snapshot::{Manifest, RestoreOptions, Restored, SnapshotError, plan};

const TICK: Duration = Duration::from_millis(100);
/// Time between two scans of the storage while waiting for members.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Start {
    /// `None` until the node has scanned its storage.
    survey: Option<Survey>,
    pub(super) writer: Option<Predecessor>,
    /// Set once loading starts. From then on the store holds data that must not reach another cluster.
    pub(super) loading: Option<Loading>,
    pub(super) merging: Option<Merging>,
    /// The members of the latest snapshot that any waiting node has.
    pub(super) members: Vec<(NodeId, Option<SocketAddr>)>,
    /// The incarnations that hold the data, while a running cluster fills this node.
    pub(super) follows: Option<BTreeSet<u64>>,
    pub(super) barrier: RestoreBarrier,
    /// Whether this node leads a load. Nodes that arrive meanwhile must not lead another one.
    leads: bool,
}

impl Start {
    /// Makes a waiting node scan its storage again before it reports its latest snapshot.
    pub(super) fn discard_survey(&mut self) {
        self.survey = None;
    }
}

/// The result of scanning this node's snapshot storage.
struct Survey {
    at: Instant,
    latest: Option<Box<Manifest>>,
    /// The folder of a later, unfinished snapshot.
    unfinished: Option<String>,
}

impl Snapshots {
    /// Returns whether the source of this node's data is still undecided.
    pub(in crate::runtime) fn awaits_snapshot(&self) -> bool {
        !self.decided.is_cancelled() && self.start.lock().follows.is_none()
    }

    pub(in crate::runtime) fn is_start_decided(&self) -> bool {
        self.decided.is_cancelled()
    }

    /// Waits until the source of this node's data is decided.
    pub(in crate::runtime) async fn start_decided(&self) {
        self.decided.cancelled().await;
    }

    /// Whether this node has loaded a snapshot, and some member cannot answer for its keys yet.
    pub(in crate::runtime) fn awaits_founders(&self) -> bool {
        if self.start.lock().loading.is_none() {
            return false;
        }
        let cluster = self.replica.cluster.lock();
        let members = cluster.configuration().map_or_default(Configuration::members);
        !members.iter().all(|member| cluster.is_caught_up(member.incarnation))
    }

    /// Returns the addresses of the latest snapshot's members, as long as this node is looking for them.
    pub(in crate::runtime) fn former_members(&self) -> Vec<SocketAddr> {
        if !self.awaits_snapshot() {
            return Vec::new();
        }
        let start = self.start.lock();
        let members =
            start.survey.iter().flat_map(|survey| &survey.latest).flat_map(|latest| &latest.members);
        members.filter(|(node, _)| *node != self.peers.me.node).filter_map(|(_, addr)| *addr).collect()
    }

    /// Returns whether the snapshot to start from has the last data of its cluster, or is being loaded already.
    pub(in crate::runtime) fn is_snapshot_settled(&self) -> bool {
        let start = self.start.lock();
        start.barrier.has_all_data || start.loading.is_some()
    }

    /// Returns the members of the snapshot to start from, except those that a new name has replaced.
    pub(in crate::runtime) fn snapshot_members(&self) -> Vec<(NodeId, Option<SocketAddr>)> {
        let start = self.start.lock();
        start.members.iter().filter(|(node, _)| !start.barrier.replaced.contains(node)).cloned().collect()
    }

    /// Lets the start continue without `node`. Returns whether the start was waiting for it.
    pub(in crate::runtime) fn stop_awaiting(&self, node: &NodeId) -> bool {
        self.awaits_snapshot() && self.start.lock().barrier.forget(node)
    }

    pub(super) fn start_state(&self) -> State {
        {
            let start = self.start.lock();
            if start.follows.is_some() || start.leads {
                return State::Undecided;
            }
            if !self.decided.is_cancelled() {
                return start
                    .survey
                    .as_ref()
                    .map_or(State::Undecided, |survey| State::Waits(survey.latest.clone()));
            }
        }
        let cluster = self.replica.cluster.lock();
        match cluster.configuration().map(Configuration::lineage) {
            _ if cluster.turns_newcomers_away() => State::Undecided,
            _ if self.replica.phase.state() == MemberState::Leaving => State::Undecided,
            Some(lineage) => State::Lives { lineage, origin: self.origin.get().copied() },
            None => State::Apart,
        }
    }

    pub(super) async fn start_task(self: Arc<Self>) {
        self.probe_location().await;
        let accept_loss_after = self.replica.cluster.lock().accept_loss_after();
        self.start.lock().barrier.accept_loss_after = accept_loss_after;
        let expected_founders = self.replica.cluster.lock().expected_founders();
        self.start.lock().barrier.expected_founders = expected_founders;
        while !self.decided.is_cancelled() || self.start.lock().follows.is_some() {
            match self.start_step().await {
                Ok(()) => {}
                Err(SnapshotError::Unavailable(reason)) => {
                    if self.status.lock().waiting.replace(reason.clone()).as_ref() != Some(&reason) {
                        tracing::info!("{reason}");
                    }
                }
                Err(error) => return self.fail(error),
            }
            sleep(TICK).await;
        }
        self.status.lock().waiting = None;
        self.start.lock().merging = None;
        self.record_latest_snapshot().await;
    }

    async fn start_step(self: &Arc<Self>) -> Outcome<()> {
        let runtime = self.runtime()?;
        // Check this before requesting the states, so that every peer reached by now is among the parties.
        let has_tried_all = runtime.has_tried_seeds();
        let awaited_seeds = runtime.poll_seed_wait();
        let (parties, mut states) = self.start_states().await;
        if self.must_check_survivors(&states) && !self.prepare_to_follow(&mut states).await? {
            return Ok(());
        }
        for party in parties.iter().filter(|party| party.peer.is_some()) {
            if let Some(State::Lives { lineage, origin }) = states.get(&party.node) {
                self.follow(party, *lineage).await?;
                // The peer may exit as soon as this node has caught up.
                if let Some(origin) = origin.filter(|_| self.decided.is_cancelled()) {
                    self.origin.get_or_init(|| origin);
                }
            }
        }
        let undecided =
            parties.iter().filter(|party| self.awaits_snapshot() && states[&party.node] == State::Undecided);
        join_all(undecided.map(|party| self.record_latest_of(party))).await;
        if !self.awaits_snapshot() || !has_tried_all {
            return Ok(());
        }
        let asked = parties.iter().map(|party| self.predecessor_of(party, &states[&party.node]));
        let predecessors = join_all(asked).await;
        self.start.lock().barrier.predecessors = predecessors.into_iter().flatten().collect();
        let may_go_on = !matches!(
            self.start.lock().barrier.next(&self.peers.me.node, &states, Instant::now()),
            Next::Wait(_)
        );
        if self.is_survey_due() || may_go_on && !awaited_seeds {
            // Scan again before continuing, because a stopping member may have left a later snapshot.
            self.survey().await?;
            self.update_own_state(&parties, &mut states).await;
        }
        let next = self.start.lock().barrier.next(&self.peers.me.node, &states, Instant::now());
        self.start.lock().members = plan::latest(&states).map_or_default(|latest| latest.members.clone());
        let awaits_seeds = runtime.poll_seed_wait();
        match next {
            Next::Wait(reason) => Err(SnapshotError::Unavailable(reason)),
            _ if awaited_seeds || awaits_seeds => Ok(()),
            Next::Lead(manifest) => {
                let parties = waiting(parties, &states);
                let located = self.locate_whole(manifest, &parties).await?;
                // A node that has connected meanwhile may have later data, or be about to lead.
                if self.parties().iter().any(|party| !states.contains_key(&party.node)) {
                    return Ok(());
                }
                self.start.lock().leads = true;
                let loaded = self.lead_load(located, parties).await;
                self.start.lock().leads = false;
                loaded
            }
            Next::StartEmpty => {
                if let Some(folder) = self.unfinished() {
                    return Err(explain_unfinished(folder, &runtime.find_silent_nodes()));
                }
                let location = self.archive()?.path("");
                tracing::info!(location, "there is no snapshot: starting without data");
                self.decide()
            }
        }
    }

    /// Returns whether this node is about to join a running cluster, which may lack the data of its snapshot.
    fn must_check_survivors(&self, states: &BTreeMap<NodeId, State>) -> bool {
        let is_founding = self.start.lock().loading.is_some();
        // The survivors are disconnected while this node loads a snapshot of a later reign than theirs.
        let is_loading = self.start.lock().merging.as_ref().is_some_and(|merging| !merging.is_loaded);
        let has_survivors = is_loading || states.values().any(|state| matches!(state, State::Lives { .. }));
        self.replica.needs_latest_data() && self.awaits_snapshot() && has_survivors && !is_founding
    }

    /// Founds the cluster from a snapshot with the nodes that are present, at an operator's request, even if
    /// members are missing.
    pub(super) async fn bootstrap_from(self: &Arc<Self>, options: &RestoreOptions) -> Outcome<Restored> {
        if !options.prefix.is_empty() {
            return Err(SnapshotError::unavailable(
                "there is no cluster yet, and founding one requires a whole snapshot: omit the prefix",
            ));
        }
        self.survey().await?;
        let has_tried_all = self.runtime()?.has_tried_seeds();
        let (parties, states) = self.start_states().await;
        let is_led =
            self.start.lock().loading.is_some() && states.values().any(|state| *state == State::Undecided);
        if !has_tried_all || is_led || states.values().any(|state| matches!(state, State::Lives { .. })) {
            return Err(SnapshotError::unavailable(
                "this node may be about to join a running cluster: try again in a moment",
            ));
        }
        let manifest = match plan::latest(&states).filter(|_| options.number.is_none()) {
            Some(latest) => latest.clone(),
            None => self.archive()?.find(options.number).await?,
        };
        let parties = waiting(parties, &states);
        let located = self.locate_whole(&manifest, &parties).await?;
        self.lead_load(located, parties).await?;
        Ok(Restored {
            number: manifest.id.number,
            founded: true,
            written: manifest.info().keys,
            skipped: 0,
            withheld_writes: 0,
        })
    }

    pub(super) async fn start_states(self: &Arc<Self>) -> (Vec<Party>, BTreeMap<NodeId, State>) {
        let parties = self.parties();
        let states = join_all(parties.iter().map(|party| self.state_of(party))).await;
        let mut states = parties.iter().map(|party| party.node.clone()).zip(states).collect();
        self.hide_superseded(&parties, &mut states).await;
        (parties, states)
    }

    /// Updates `states` after this node has scanned its location.
    pub(super) async fn update_own_state(&self, parties: &[Party], states: &mut BTreeMap<NodeId, State>) {
        states.insert(self.peers.me.node.clone(), self.start_state());
        self.hide_superseded(parties, states).await;
    }

    /// Returns the [origin](Manifest::origin) of a cluster that was founded from a snapshot. Members that
    /// joined later fetch it from the others.
    pub(super) async fn origin(self: &Arc<Self>) -> Option<u64> {
        if self.origin.get().is_none() {
            for state in self.start_states().await.1.into_values() {
                if let State::Lives { origin: Some(origin), .. } = state {
                    self.origin.get_or_init(|| origin);
                }
            }
        }
        self.origin.get().copied()
    }

    /// Whether this cluster took the snapshot, or descends from the one that did. Call [`Self::origin`] first.
    pub(super) fn shares_origin(&self, manifest: &Manifest) -> bool {
        let founder = self.replica.cluster.lock().configuration().map(|known| known.lineage().founder);
        self.origin.get().copied().or(founder) == Some(manifest.origin)
    }

    async fn state_of(self: &Arc<Self>, party: &Party) -> State {
        match timeout(SILENCE_LIMIT, self.call_participant(party, Request::State)).await {
            Ok(Ok(Reply::State(state))) => state,
            _ => State::Undecided,
        }
    }

    /// Returns whose location a party has, if it waits under a new name.
    async fn predecessor_of(self: &Arc<Self>, party: &Party, state: &State) -> Option<Predecessor> {
        let State::Waits(Some(latest)) = state else { return None };
        // The snapshot of a lone node counts as shared, even if no other node has its location.
        let has_shared_location = latest.is_shared && latest.portions.len() > 1;
        if has_shared_location || latest.awaited().contains(&party.node) {
            return None;
        }
        match timeout(SILENCE_LIMIT, self.call_participant(party, Request::Predecessor)).await {
            Ok(Ok(Reply::Predecessor(predecessor))) => predecessor,
            _ => None,
        }
    }

    pub(super) async fn survey(&self) -> Outcome<()> {
        let mut latest = None;
        let mut unfinished = None;
        let mut final_snapshot = None;
        let archive = self.archive()?;
        let folders = archive.folders().await?;
        self.start.lock().writer = plan::predecessor(&folders);
        for (id, folder) in folders.into_iter().rev() {
            if folder.has_manifest {
                final_snapshot = folder.is_final.then_some(id);
                latest = Some(Box::new(archive.manifest(id).await?));
                break;
            }
            unfinished = unfinished.or_else(|| (!folder.writers.is_empty()).then(|| archive.path(id)));
        }
        if let Some(latest) = latest.as_ref().filter(|latest| latest.cluster != self.cluster) {
            let problem = format!(
                "belongs to the cluster {:?}: start with that name, or give each cluster its own snapshot \
                 location",
                latest.cluster
            );
            return Err(SnapshotError::Unreadable { file: archive.path(latest.id), problem });
        }
        self.start.lock().barrier.final_snapshot = final_snapshot;
        self.start.lock().survey = Some(Survey { at: Instant::now(), latest, unfinished });
        self.runtime()?.progress.notify_one();
        Ok(())
    }

    /// Handles a peer that belongs to a running cluster.
    async fn follow(self: &Arc<Self>, party: &Party, lineage: Lineage) -> Outcome<()> {
        let has_loaded = {
            let mut start = self.start.lock();
            if start.loading.is_none() && !self.decided.is_cancelled() {
                start.follows.get_or_insert_default();
            }
            start.follows.iter_mut().for_each(|living| _ = living.insert(party.incarnation));
            start.loading.is_some()
        };
        if self.decided.is_cancelled() {
            return Ok(());
        }
        if has_loaded {
            return self.finish_snapshot_start(lineage);
        }
        // Fetch the configuration first, or a node without seeds would found its own cluster.
        if let Some(peer) = &party.peer
            && self.runtime()?.meet(peer).await.is_ok()
        {
            self.decide()
        } else if self.replica.cluster.lock().configuration().is_some() {
            self.decide()
        } else {
            self.start.lock().follows = None;
            Ok(())
        }
    }

    /// Lets the node join, and restarts its join deadline.
    pub(super) fn decide(&self) -> Outcome<()> {
        let runtime = self.runtime()?;
        let peers = self.parties().into_iter().filter_map(|party| Some(party.peer?.info().addr));
        runtime.joining.lock().resume(peers, Instant::now() + runtime.tuning.join_patience);
        self.status.lock().waiting = None;
        self.replica.phase.set_start_open(false);
        self.decided.cancel();
        runtime.broadcast_cluster_state();
        Ok(())
    }

    /// Stops this node if its cluster ended before the fill finished. Its partial data must not be mistaken
    /// for the complete data.
    pub(in crate::runtime) fn check_cluster_survived(&self, has_caught_up: bool) {
        let Some(mut living) = self.start.lock().follows.clone() else { return };
        // The known holders may have exited after handing their data over.
        let peers = self.peers.met().into_iter().map(|peer| peer.info().incarnation);
        living.extend(peers.filter(|peer| self.replica.cluster.lock().is_caught_up(*peer)));
        let is_connecting =
            !self.decided.is_cancelled() || !self.runtime().is_ok_and(|runtime| runtime.has_tried_seeds());
        if is_connecting && !has_caught_up {
            // Members that this node has not reached yet may have the data too.
            let met = BTreeSet::from_iter(self.parties().into_iter().map(|party| party.node));
            let Some(known) = self.replica.cluster.lock().configuration().cloned() else { return };
            let unmet = known.members().iter().filter(|member| !met.contains(&member.node));
            living.extend(unmet.map(|member| member.incarnation));
        }
        let has_ended = if has_caught_up {
            !self.parties().iter().any(|party| living.contains(&party.incarnation))
        } else {
            living.iter().all(|peer| self.replica.cluster.lock().has_ended(*peer))
        };
        if has_ended {
            self.start_again("the cluster stopped before this node had received its data");
        } else if has_caught_up {
            self.start.lock().follows = None;
        }
    }

    /// Stops this node because it holds data that it must not serve.
    pub(super) fn start_again(&self, reason: &str) {
        self.fail(SnapshotError::Unavailable(format!("{reason}: start it again")));
    }

    /// Looks up the latest snapshot of a cluster that was joined, for the status.
    async fn record_latest_snapshot(self: &Arc<Self>) {
        // Fetch the origin now, because the members that know it may be replaced before the next snapshot.
        self.origin().await;
        if self.status.lock().latest.is_some() {
            return;
        }
        let Some(archive) = &self.archive else { return };
        match archive.find(None).await {
            Ok(latest) => {
                if self.shares_origin(&latest) {
                    self.status.lock().latest.get_or_insert(latest.info());
                } else {
                    self.report_possible_loss(format!(
                        "this node joined a cluster that started without its latest snapshot: `rumour \
                         snapshot restore {}` restores its keys",
                        latest.id.number
                    ));
                }
            }
            Err(SnapshotError::NotFound { .. }) => {}
            Err(error) => tracing::warn!(%error, "the latest snapshot cannot be read"),
        }
    }

    pub(super) fn is_survey_due(&self) -> bool {
        self.start.lock().survey.as_ref().is_none_or(|survey| survey.at.elapsed() > SURVEY_INTERVAL)
    }

    /// Records the latest snapshot of a party that may be stopping, because its location may vanish with it.
    async fn record_latest_of(&self, party: &Party) {
        let Some(peer) = &party.peer else { return };
        if let Ok(Ok(Reply::Latest(Some(began_ms)))) =
            timeout(SILENCE_LIMIT, ask(peer, &Request::Latest)).await
        {
            self.start.lock().barrier.handle_report(&party.node, began_ms);
        }
    }

    /// The folder of a snapshot that was begun after the latest one, and not finished.
    pub(super) fn unfinished(&self) -> Option<String> {
        self.start.lock().survey.as_ref()?.unfinished.clone()
    }
}

fn waiting(mut parties: Vec<Party>, states: &BTreeMap<NodeId, State>) -> Vec<Party> {
    parties.retain(|party| matches!(states.get(&party.node), Some(State::Waits(_))));
    parties
}

/// Returns why the node cannot start from a location whose only snapshot is unfinished. The node waits while a
/// seed is silent, because a running cluster may be writing that snapshot.
fn explain_unfinished(folder: String, silent: &[SilentNode]) -> SnapshotError {
    let problem = "was not finished, and there is no earlier snapshot: move it away to start without data";
    match silent.first() {
        Some(seed) => SnapshotError::Unavailable(format!("waiting for {}. {folder} {problem}", seed.label)),
        None => SnapshotError::Unreadable { file: folder, problem: problem.to_owned() },
    }
}
