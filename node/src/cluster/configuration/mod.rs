//! A node's management of the cluster configuration: it votes on the next configuration, proposes changes,
//! and keeps the history.
//!
//! This module does no I/O: connection events, messages and the time are passed in, and requests are
//! returned. [`crate::cluster::agreement`] implements the agreement protocol, and this module decides what to
//! propose and when.
//!
//! A member is known to be dead if it announced its shutdown, an operator declared it dead, or a later
//! incarnation of the same name was seen. The last is safe because the certificate proves the name, and a
//! node that uses a live node's name is not admitted. An unreachable member is not known to be dead. It is
//! removed after a delay, if a majority agrees.

mod admission;
mod blocker;
mod catch_up;
mod cluster_state;
mod coverage;
mod ended;
mod filling;
mod founding;
mod full_replication;
mod group;
mod history;
mod lease;
mod lite;
mod maintenance;
#[cfg(feature = "admin")]
mod margins;
mod proposals;
mod reachability;
mod readiness;
mod rerouted;
mod slot_state;
mod stop_notices;
mod stopping;
mod suspension;
mod tally;
#[cfg(test)]
mod tests;
mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rumour_transport::NodeId;
use tokio::time::Instant;

use crate::base::lite::is_lite;
use crate::base::timeouts::SILENCE_LIMIT;
use crate::cluster::agreement::{Acceptor, Learned, Proposal, ProposalProgress, Reply, Request};
use crate::cluster::placement::{Configuration, Lineage, Owners, Replicas, Share};
use crate::cluster::slot_set::SlotSet;
use admission::StoppedNames;
pub use blocker::{BlockReason, Blocker, MembershipStatus, SuspensionStatus};
use catch_up::ProgressTable;
pub(crate) use catch_up::{ConfigProgress, OwnerProgress, SlotRelease};
pub(crate) use cluster_state::ClusterState;
pub use coverage::Coverage;
use ended::{End, Ended};
pub(crate) use founding::{Candidacy, Founding, SeedRole};
use group::GroupState;
pub(crate) use group::{Declared, GroupView, LockSettings, TooFewMembers};
pub use history::ConfigurationChange;
use history::History;
use lease::Lease;
pub(crate) use lease::LeaseRequest;
pub(crate) use maintenance::{MAINTENANCE_LIMIT, Maintenance};
#[cfg(feature = "admin")]
pub use margins::Margins;
use readiness::NewNameWait;
pub(crate) use rerouted::ReroutedWrite;
pub(crate) use slot_state::{Common, Routes, SlotState};
use stop_notices::Stops;
pub(crate) use stop_notices::{StopNotice, StopStage};
pub(crate) use stopping::StopStep;
pub(crate) use voters::Voters;

/// The interval at which an attempt resends unanswered requests.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The total time limit of an attempt.
const ATTEMPT_TIMEOUT: Duration = SILENCE_LIMIT;
/// The backoff after the first failed attempt. It doubles with each further failure.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
/// The maximum backoff.
const BACKOFF_MAX: Duration = Duration::from_secs(15);
/// The number of remembered peers above which disconnected non-members are dropped.
const PEERS_LIMIT: usize = 1024;

/// A node's settings for founding and changing the configuration.
#[derive(Debug, Clone)]
pub(crate) struct ClusterConfigSettings {
    pub(crate) founding: Founding,
    /// The number of copies of each slot, used if this node founds the cluster. See also [`full_replication`].
    pub(crate) replicas: Replicas,
    /// How long a member must be unreachable before it is removed.
    pub(crate) rebalance_after: Duration,
    /// How long a newcomer must be connected before it is admitted, so that a short-lived node takes no slots
    /// from stable ones.
    pub(crate) trial: Duration,
    /// How long suspended slots wait for missing nodes. `None` waits forever.
    pub(crate) accept_loss_after: Option<Duration>,
    pub(crate) locks: LockSettings,
}

/// An event to report to operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Notice {
    Blocked(Blocker),
    Unblocked,
    Suspended {
        slots: usize,
        missing: Vec<NodeId>,
    },
    Resumed {
        slots: usize,
    },
    /// These nodes may have had the only copies of acknowledged writes in these slots.
    Lost {
        slots: SlotSet,
        nodes: Vec<NodeId>,
    },
}

/// The result of receiving a configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConfigOutcome {
    /// The configuration is now the latest, and peers must be notified.
    News,
    /// Nothing has changed.
    Nothing,
    /// The peer belongs to a separately founded cluster, and the two clusters do not merge.
    Foreign,
    /// An operator has made the peer's cluster forget this node.
    Forgotten,
}

pub(crate) struct ClusterConfig {
    me: Share,
    settings: ClusterConfigSettings,
    acceptor: Acceptor,
    /// The latest incarnation seen of each node.
    peers: BTreeMap<NodeId, Peer>,
    /// The connected [`lite`] nodes, which are not in `peers`.
    lite_peers: BTreeMap<NodeId, Peer>,
    /// A wall clock time at which all members were still running. Only a [`lite`] node needs it.
    all_running_at_ms: u64,
    ended: Ended,
    /// When each unreachable member or former member became unreachable.
    away: BTreeMap<u64, Instant>,
    /// Since when a majority has been connected, as of the latest tick.
    majority_since: Option<Instant>,
    /// The members in `away` that this node has not met, and has only just learned of, each with how long it has been silent.
    connecting: BTreeMap<u64, Duration>,
    pub(crate) maintenance: Maintenance,
    /// When each connected non-member may be admitted.
    admission_due: BTreeMap<u64, Instant>,
    stopped: StoppedNames,
    /// Whether each member asks for `replicas = all`, as far as this node has enquired.
    ask_for_all: BTreeMap<u64, bool>,
    /// The cluster that has run a [spanning command](full_replication).
    spanned: Option<Lineage>,
    /// Whether a connected node is too old to accept a higher number of replicas.
    pub(crate) has_old_peers: bool,
    /// The `accept_loss_after` that each incarnation has announced.
    announced: BTreeMap<u64, Option<Duration>>,
    /// The configuration that this node wants to propose, and since when.
    wished: Option<(Configuration, Instant)>,
    attempt: Option<Attempt>,
    failures: u32,
    paused_until: Option<Instant>,
    candidacy: founding::Votes,
    history: History,
    /// The slot owners under the latest configuration.
    owners: Option<Arc<Owners>>,
    progress: ProgressTable,
    /// Whether the node has caught up since it was last admitted.
    is_established: bool,
    /// The slots that this node serves although it has not caught up. See [`filling`].
    filled: Option<SlotSet>,
    is_ready_early: bool,
    new_name: NewNameWait,
    lease: Lease,
    group: GroupState,
    /// When this node learned of the latest addition to the suspension.
    suspended_since_ms: Option<u64>,
    /// When the suspension's timeout started, as an instant and as wall clock time.
    loss_timer: Option<(Instant, u64)>,
    /// The missing nodes that have drained under the latest configuration.
    drained: BTreeSet<u64>,
    blocker: Option<Blocker>,
    change_waits_since: Option<Instant>,
    notices: Vec<Notice>,
    slots_lost: u64,
    stops: Stops,
    /// Since when some member has been asking to be removed.
    departures_since: Option<Instant>,
    /// Whether this node has asked to be removed.
    departs: bool,
    /// Whether this node is stopping, and so no longer votes or proposes.
    closed: bool,
}

struct Peer {
    share: Share,
    connected: bool,
    /// Whether the peer knows no configuration and can take part in founding a cluster.
    may_elect: bool,
    /// Whether the peer has asked to be removed.
    departs: bool,
    declared: Declared,
}

struct Attempt {
    proposal: Proposal,
    began: Instant,
    asked: Instant,
}

impl ClusterConfig {
    pub(crate) fn new(me: Share, settings: ClusterConfigSettings) -> Self {
        Self {
            acceptor: Acceptor::new(me.incarnation),
            announced: BTreeMap::from([(me.incarnation, settings.accept_loss_after)]),
            me,
            settings,
            peers: BTreeMap::new(),
            lite_peers: BTreeMap::new(),
            all_running_at_ms: 0,
            ended: Ended::default(),
            away: BTreeMap::new(),
            majority_since: None,
            connecting: BTreeMap::new(),
            maintenance: Maintenance::default(),
            admission_due: BTreeMap::new(),
            stopped: StoppedNames::new(),
            ask_for_all: BTreeMap::new(),
            spanned: None,
            has_old_peers: false,
            wished: None,
            attempt: None,
            failures: 0,
            paused_until: None,
            candidacy: founding::Votes::default(),
            history: History::default(),
            owners: None,
            progress: ProgressTable::default(),
            is_established: false,
            filled: None,
            is_ready_early: false,
            new_name: NewNameWait::default(),
            lease: Lease::default(),
            group: GroupState::default(),
            suspended_since_ms: None,
            loss_timer: None,
            drained: BTreeSet::new(),
            blocker: None,
            change_waits_since: None,
            notices: Vec::new(),
            slots_lost: 0,
            stops: Stops::default(),
            departures_since: None,
            departs: false,
            closed: false,
        }
    }

    /// Returns the latest configuration that this node knows.
    pub(crate) fn configuration(&self) -> Option<&Configuration> {
        self.acceptor.agreed()
    }

    /// Returns the slot owners under the latest configuration.
    pub(crate) fn owners(&self) -> Option<&Arc<Owners>> {
        self.owners.as_ref()
    }

    /// Returns the share (weight and zone) that a node has announced.
    pub(crate) fn share(&self, node: &NodeId) -> Option<&Share> {
        let met = || self.lite_peers.get(node).or_else(|| self.peers.get(node)).map(|peer| &peer.share);
        if *node == self.me.node { Some(&self.me) } else { met() }
    }

    /// Returns whether this incarnation is a member of the latest configuration.
    pub(crate) fn is_member(&self) -> bool {
        self.configuration().is_some_and(|configuration| configuration.names(self.me.incarnation))
    }

    /// Returns the configurations that this node has adopted, oldest first.
    pub(crate) fn history(&self) -> impl Iterator<Item = &ConfigurationChange> {
        self.history.changes()
    }

    /// Returns the latest change of the members or the suspension, unless it has been taken before.
    pub(crate) fn take_change(&mut self) -> Option<ConfigurationChange> {
        self.history.take_latest()
    }

    /// Removes and returns the pending notices.
    pub(crate) fn take_notices(&mut self) -> Vec<Notice> {
        for notice in &self.notices {
            if let Notice::Lost { slots, .. } = notice {
                self.slots_lost += slots.len() as u64;
            }
        }
        std::mem::take(&mut self.notices)
    }

    /// Records that the connection to an incarnation was lost.
    pub(crate) fn lost(&mut self, node: &NodeId, incarnation: u64) {
        self.lite_peers.retain(|_, peer| peer.share.incarnation != incarnation);
        if let Some(peer) = self.peers.get_mut(node).filter(|peer| peer.share.incarnation == incarnation) {
            peer.connected = false;
            let share = peer.share.clone();
            // The last notice is as good as a goodbye, which does not reach a node that has only just connected.
            if self.stop_stage_of(&share) == StopStage::Saved {
                self.left(incarnation, false);
            }
        }
        if self.peers.len() > PEERS_LIMIT {
            let members: BTreeSet<NodeId> = self.members().iter().map(|member| member.node.clone()).collect();
            self.peers.retain(|node, peer| peer.connected || members.contains(node));
        }
    }

    /// Records that an incarnation announced its shutdown.
    pub(crate) fn left(&mut self, incarnation: u64, for_good: bool) {
        if !self.ended.contains(incarnation) {
            self.note_stopped(incarnation);
        }
        self.end(incarnation, if for_good { End::Left } else { End::Stopped });
    }

    /// Requests this node's removal from the configuration. The node keeps running until it has handed over
    /// its slots. Returns whether the request is new.
    pub(crate) fn depart(&mut self) -> bool {
        !std::mem::replace(&mut self.departs, true)
    }

    /// Returns whether data may be moving on behalf of this node's departure: it has been removed, or its removal
    /// waits for an earlier move.
    pub(crate) fn is_handing_over(&self) -> bool {
        !self.is_member() || !self.is_settled() && self.connected_majority().is_some()
    }

    /// Records that an incarnation is known to be dead.
    fn end(&mut self, incarnation: u64, end: End) {
        if incarnation != self.me.incarnation && !is_lite(incarnation) {
            self.ended.insert(incarnation, end);
            self.candidacy.release(incarnation);
        }
    }

    /// Returns whether a peer that is not lite is connected and has sent its cluster state.
    pub(crate) fn is_met(&self, node: &NodeId) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.connected)
    }

    /// Marks these incarnations as dead on an operator's request, even if they reappear.
    pub(crate) fn forget(&mut self, incarnations: &BTreeSet<u64>) {
        incarnations.iter().for_each(|incarnation| self.end(*incarnation, End::Forgotten));
        self.peers.retain(|_, peer| peer.connected || !incarnations.contains(&peer.share.incarnation));
    }

    /// Returns the known incarnations of a node: the current member, any former member or missing node that
    /// may be alive, and the latest one seen.
    pub(crate) fn incarnations_of(&self, node: &NodeId) -> BTreeSet<u64> {
        let is_member =
            |known: &Share| self.configuration().is_some_and(|latest| latest.names(known.incarnation));
        let named = self
            .known_nodes()
            .filter(|known| known.node == *node && (is_member(known) || !self.is_dead(known)));
        let named = named.map(|known| known.incarnation);
        let met = self.peers.get(node).map(|peer| peer.share.incarnation);
        named.chain(met).collect()
    }

    /// Stops voting and proposing, because this node is shutting down.
    pub(crate) fn close(&mut self) {
        self.closed = true;
        self.attempt = None;
    }

    /// Answers a proposer.
    pub(crate) fn answer(&mut self, from: u64, request: &Request, now_ms: u64) -> (Reply, ConfigOutcome) {
        if self.closed || self.ended.contains(from) {
            return (Reply::NoVote, ConfigOutcome::Nothing);
        }
        let before = self.configuration().map(Configuration::position);
        let reply = self.acceptor.answer(from, request);
        let outcome = if self.configuration().map(Configuration::position) == before {
            ConfigOutcome::Nothing
        } else {
            self.adopted(now_ms)
        };
        (reply, outcome)
    }

    /// Handles a reply to one of this node's requests. Returns the requests to send next.
    pub(crate) fn handle_reply(
        &mut self,
        request: &Request,
        reply: Reply,
        now: Instant,
        now_ms: u64,
        rng: &mut impl RngExt,
    ) -> (Vec<Request>, ConfigOutcome) {
        let Some(attempt) = &mut self.attempt else { return (Vec::new(), ConfigOutcome::Nothing) };
        match attempt.proposal.handle_reply(request, reply) {
            ProposalProgress::Waits => (Vec::new(), ConfigOutcome::Nothing),
            ProposalProgress::Asks => self.ask(now, now_ms, rng),
            ProposalProgress::Agreed(configuration) => {
                self.attempt = None;
                (Vec::new(), self.learn(&configuration, now_ms))
            }
            ProposalProgress::Outbid(ballot) => {
                self.acceptor.outbid(ballot);
                self.fail(now, rng);
                (Vec::new(), ConfigOutcome::Nothing)
            }
        }
    }

    /// Advances time and returns the requests to send. `alive` holds the incarnations that this node
    /// considers alive. Call it several times a second.
    pub(crate) fn tick(
        &mut self,
        alive: &BTreeSet<u64>,
        now: Instant,
        now_ms: u64,
        rng: &mut impl RngExt,
    ) -> (Vec<Request>, ConfigOutcome) {
        if self.closed {
            return (Vec::new(), ConfigOutcome::Nothing);
        }
        if self.configuration().is_none() {
            return (Vec::new(), self.found_alone(now_ms));
        }
        self.record_absences(alive, now);
        self.count_quiet_time(now);
        self.note_newcomers(now, now_ms);
        self.note_departures(now);
        self.note_former_owners();
        self.note_blocker(now, now_ms);
        self.note_loss_timer(now, now_ms);
        if let Some(attempt) = &self.attempt {
            if now >= attempt.began + ATTEMPT_TIMEOUT {
                self.fail(now, rng);
            } else if now >= attempt.asked + RETRY_DELAY {
                return self.ask(now, now_ms, rng);
            }
        }
        if self.is_lite() || self.attempt.is_some() || self.paused_until.is_some_and(|until| now < until) {
            return (Vec::new(), ConfigOutcome::Nothing);
        }
        let Some(wish) = self.due_proposal(now, now_ms).or_else(|| self.group_proposal()) else {
            return (Vec::new(), ConfigOutcome::Nothing);
        };
        let Some(proposal) = Proposal::new(&mut self.acceptor, wish) else {
            return (Vec::new(), ConfigOutcome::Nothing);
        };
        self.attempt = Some(Attempt { proposal, began: now, asked: now });
        self.ask(now, now_ms, rng)
    }

    /// Returns the current attempt's requests for other nodes. The request for this node is answered
    /// immediately.
    fn ask(&mut self, now: Instant, now_ms: u64, rng: &mut impl RngExt) -> (Vec<Request>, ConfigOutcome) {
        let Some(attempt) = &mut self.attempt else { return (Vec::new(), ConfigOutcome::Nothing) };
        attempt.asked = now;
        let requests = attempt.proposal.requests();
        let (own, mut others): (Vec<_>, Vec<_>) =
            requests.into_iter().partition(|request| request.to == self.me.incarnation);
        let mut outcome = ConfigOutcome::Nothing;
        for request in own {
            let (reply, _) = self.answer(self.me.incarnation, &request, now_ms);
            let (next, news) = self.handle_reply(&request, reply, now, now_ms, rng);
            others.extend(next);
            outcome = news;
        }
        (others, outcome)
    }

    fn fail(&mut self, now: Instant, rng: &mut impl RngExt) {
        self.attempt = None;
        let pause = BACKOFF_MAX.min(BACKOFF_MIN * 2_u32.saturating_pow(self.failures.min(16)));
        self.failures += 1;
        // Jitter keeps competing proposers from outbidding each other again.
        self.paused_until = Some(now + pause.mul_f64(rng.random_range(0.5..1.5)));
    }

    fn learn(&mut self, configuration: &Configuration, now_ms: u64) -> ConfigOutcome {
        match self.acceptor.learn(configuration) {
            Learned::News => self.adopted(now_ms),
            Learned::Known => ConfigOutcome::Nothing,
            Learned::Foreign => {
                tracing::error!(
                    epoch = %configuration.epoch(),
                    "a peer has a different configuration for the same epoch"
                );
                ConfigOutcome::Nothing
            }
        }
    }

    /// Updates the state after a new configuration has become the latest.
    fn adopted(&mut self, now_ms: u64) -> ConfigOutcome {
        self.attempt = None;
        self.wished = None;
        self.paused_until = None;
        self.failures = 0;
        let before = self.history.latest().cloned();
        let Some(known) = self.acceptor.agreed().cloned() else { return ConfigOutcome::News };
        self.follow_group(before.as_ref().filter(|before| before.precedes(&known)));
        if before.is_some_and(|before| (before.lineage(), before.epoch()) == (known.lineage(), known.epoch()))
        {
            // Only the record of the lock group has changed.
            self.history.amend(known);
            return ConfigOutcome::News;
        }
        self.report_unclaimed_loss();
        self.note_own_name();
        let Some(configuration) = self.acceptor.agreed() else { return ConfigOutcome::News };
        self.history.note(configuration, now_ms);
        self.progress.retain(configuration);
        let before = self.owners.replace(Arc::new(Owners::of(configuration)));
        let before = before.as_ref().map(|owners| owners.configuration());
        self.is_ready_early &= before.is_some();
        // If this node skipped a configuration, other nodes may have held its slots under it, so `filled` is
        // reset.
        let is_next = before.is_some_and(|before| before.precedes_in_placement(configuration));
        self.filled = self.filled.take().filter(|_| is_next);
        // A node that hands over before it stops has all its data, and must not distrust it like a joining one.
        self.is_established &=
            configuration.names(self.me.incarnation) || is_next && self.stops.stage != StopStage::Running;
        self.unfill_given_up();
        // In a skipped configuration, a similar suspension may have ended and started again.
        self.loss_timer = self.loss_timer.filter(|_| is_next);
        self.follow_suspension(before.and_then(Configuration::suspension));
        self.drained.clear();
        self.lease.forget_grants();
        ConfigOutcome::News
    }

    fn record_absences(&mut self, alive: &BTreeSet<u64>, now: Instant) {
        let others = self.current_and_former_members().map(|member| member.incarnation);
        let silent: BTreeSet<u64> =
            others.filter(|member| *member != self.me.incarnation && !alive.contains(member)).collect();
        self.away.retain(|member, _| silent.contains(member));
        for member in silent {
            self.away.entry(member).or_insert(now);
        }
        self.note_connecting(now);
        self.note_majority(now);
    }
}

/// Returns the names of the nodes, sorted and deduplicated.
fn names_of<'a>(nodes: impl IntoIterator<Item = &'a Share>) -> Vec<NodeId> {
    Vec::from_iter(BTreeSet::from_iter(nodes.into_iter().map(|node| node.node.clone())))
}
