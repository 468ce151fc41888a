//! Decides which node is the primary of each slot. This is plain state, driven by the election task.
//!
//! A node *offers* the slots that it could be the primary of. Where it is the first candidate, it *claims* them
//! from all connected members, and *leads* those that no member has kept. Two connected nodes therefore never
//! lead the same slot, even while they know different configurations. Neither do two nodes that are connected to
//! the same member, which reports each to the other.
//!
//! A node that ceases to be first *releases* its slots, once its last writes are replicated. If it disappears
//! instead, the successor *catches up* with all members between two claims.
//!
//! If the cluster needs a majority, the lease excludes a second primary. Claims and catch-ups then skip the members
//! that are [late](round_trips).

mod appointment;
mod candidacy;
mod choice;
mod grants;
mod holding;
mod moving;
mod round_trips;
mod syncing;
mod tenure;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rumour_transport::NodeId;
use tokio::time::Instant;

use super::Capability;
use crate::base::lite::is_lite;
use crate::base::partition::Partition;
use crate::cluster::configuration::Voters;
use crate::cluster::placement::Owners;
use crate::cluster::slot_set::SlotSet;
use crate::replica::clock::SteadyTime;
use crate::replica::report::status::routing::outgrown;
use appointment::Appointment;
pub(super) use candidacy::{CandidacyExtension, PrimaryCandidacy};
use candidacy::{Distant, Side};
pub(super) use choice::Choice;
use grants::Grant;
pub(crate) use grants::Heartbeat;
pub(crate) use moving::MoveError;
use round_trips::RoundTrips;
use syncing::CatchUp;
pub(crate) use tenure::Mandate;
use tenure::Tenure;

/// How long a primary may take to claim its own slots again before that counts as a handover.
const RECLAIM_LIMIT_MS: u64 = 1_000;

/// An incarnation, and the time at which its connection was established.
pub(super) type Connection = (u64, Instant);

/// What the choice of primaries depends on, besides the members' candidacies.
pub(super) struct Surroundings {
    pub(super) connected: BTreeMap<NodeId, Connection>,
    pub(super) owners: Option<Arc<Owners>>,
    pub(super) voters: Voters,
    /// The slots for which this node could execute commands.
    pub(super) servable: SlotSet,
    pub(super) is_serving: bool,
    pub(super) evicts: bool,
    /// The number of batches of routed writes that this node has executed.
    pub(super) writes: u64,
}

struct Member {
    connection: Connection,
    candidacy: Option<PrimaryCandidacy>,
    /// This node's side while it was disconnected from the member.
    own_side: Side,
    /// Whether this node must complete a sync session with the member before it offers slots.
    needs_sync: bool,
    /// When a claim of the member last waited in vain for this node's log.
    missed_drain_ms: Option<u64>,
}

impl Member {
    /// Returns whether the member has no data, and never leads.
    fn is_lite(&self) -> bool {
        is_lite(self.connection.0)
    }
}

/// A member that was connected before.
struct Absent {
    incarnation: u64,
    /// The lowest number of connected nodes since then.
    members: u32,
    writes_before: u64,
}

/// One node's part in the election. Call [`handle_time`](Self::handle_time) several times a second, and before every
/// other `handle_*`, `poll_*` and `finish_*` method.
pub(super) struct Primaries {
    me: NodeId,
    incarnation: u64,
    capability: Capability,
    partition: Partition,
    /// The steady time.
    now_ms: u64,
    sequence: u64,
    /// Whether any node has needed a primary. Until then, no node does anything for a quick or safe failover.
    is_needed: bool,
    owners: Option<Arc<Owners>>,
    voters: Voters,
    is_serving: bool,
    evicts: bool,
    members: BTreeMap<NodeId, Member>,
    absent: BTreeMap<NodeId, Absent>,
    round_trips: RoundTrips,
    /// The connected members that have been late for a while.
    slow: BTreeSet<NodeId>,
    appointment: Appointment,
    /// The candidates that are not connected, each with a member that reaches it.
    distant: BTreeMap<NodeId, (NodeId, Distant)>,
    /// When a connected or a distant candidate last became unreachable.
    candidate_lost_ms: Option<u64>,
    /// The incarnations that do not ask for `Partition::Majority`.
    continuing: BTreeMap<NodeId, u64>,
    needs_majority: bool,
    servable: SlotSet,
    /// The servable slots, unless this node lacks a majority that it needs.
    eligible: SlotSet,
    offers: SlotSet,
    has_offered: bool,
    /// The offered slots for which no known candidate precedes this node.
    first: SlotSet,
    claiming: SlotSet,
    /// When the latest round of announcements began.
    round_began_ms: u64,
    leads: SlotSet,
    /// The slots that this node led when a member connected, and for which it has been first ever since.
    reclaimed: SlotSet,
    reclaimed_at_ms: u64,
    releasing: SlotSet,
    /// When this node last lost a slot that it may have led.
    gave_up_ms: Option<u64>,
    /// The slots that this node must not lead before it has caught up.
    behind: SlotSet,
    /// The running catch-ups. No slot is in two of them.
    catch_ups: Vec<CatchUp>,
    /// The slots that no node can have led since this node began to catch up with them.
    idle_since_catch_up: SlotSet,
    /// Whether a member could not deliver all its writes for this claim.
    is_undrained: bool,
    /// When this node withdrew its offers in order to sync.
    syncs_since_ms: Option<u64>,
    /// Increases with each pause and each new catch-up. Sessions that began earlier do not count for that one.
    sync_round: u64,
    /// Whether this node has not synced with any member since a pause.
    was_paused: bool,
    pub(super) tenure: Tenure,
    grant: Grant,
    /// Whether the members lack this node's latest candidacy.
    has_news: bool,
    /// Since when this node has needed a majority, and has had no primary.
    leaderless_since_ms: Option<u64>,
    /// When the cluster ceased to have one primary for all keys.
    outgrown_at_ms: Option<u64>,
}

impl Primaries {
    pub(super) fn new(
        me: NodeId,
        incarnation: u64,
        capability: Capability,
        partition: Partition,
        now_ms: u64,
    ) -> Self {
        Self {
            me,
            incarnation,
            capability,
            partition,
            now_ms,
            sequence: 0,
            is_needed: partition == Partition::Majority,
            owners: None,
            voters: Voters::default(),
            is_serving: false,
            evicts: false,
            members: BTreeMap::new(),
            absent: BTreeMap::new(),
            round_trips: RoundTrips::default(),
            slow: BTreeSet::new(),
            appointment: Appointment::default(),
            distant: BTreeMap::new(),
            candidate_lost_ms: None,
            continuing: BTreeMap::new(),
            needs_majority: partition == Partition::Majority,
            servable: SlotSet::none(),
            eligible: SlotSet::none(),
            offers: SlotSet::none(),
            has_offered: false,
            first: SlotSet::none(),
            claiming: SlotSet::none(),
            round_began_ms: now_ms,
            leads: SlotSet::none(),
            reclaimed: SlotSet::none(),
            reclaimed_at_ms: 0,
            releasing: SlotSet::none(),
            gave_up_ms: None,
            behind: SlotSet::none(),
            catch_ups: Vec::new(),
            idle_since_catch_up: SlotSet::none(),
            is_undrained: false,
            syncs_since_ms: None,
            sync_round: 0,
            was_paused: false,
            tenure: Tenure::default(),
            grant: Grant::new(now_ms),
            has_news: false,
            leaderless_since_ms: None,
            outgrown_at_ms: None,
        }
    }

    /// Advances the steady time. Returns whether any primary may have changed.
    pub(super) fn handle_time(&mut self, time: SteadyTime) -> bool {
        self.now_ms = self.now_ms.max(time.now_ms);
        if self.tenure.handle_time(time) && self.is_needed {
            tracing::warn!("this node was paused: it executes no routed command before it has synced");
            self.handle_pause();
        }
        if self.tenure.detect_expiry(self.now_ms) {
            tracing::warn!("this node is no longer the primary, because a majority has not answered it");
            self.releasing = SlotSet::all();
        }
        self.decide(false)
    }

    /// Records that a node needs a primary.
    pub(super) fn handle_need(&mut self) {
        if !std::mem::replace(&mut self.is_needed, true) {
            // The members have not reported distant candidates yet.
            self.leads = SlotSet::none();
            self.claiming = SlotSet::none();
            self.has_news = true;
        }
    }

    /// Records that a lite or late node may lack this node's candidacy, so that another round is due.
    pub(super) fn handle_missed_announcement(&mut self) {
        self.has_news = true;
    }

    /// Applies the current surroundings. Returns whether any primary may have changed.
    pub(super) fn handle_surroundings(&mut self, surroundings: Surroundings) -> bool {
        let Surroundings { connected, owners, voters, servable, is_serving, evicts, writes } = surroundings;
        let has_new_owners = self.owners.as_ref().map(Arc::as_ptr) != owners.as_ref().map(Arc::as_ptr);
        if has_one_primary(owners.as_deref()) {
            self.outgrown_at_ms = None;
        } else if self.has_one_primary() && self.has_offered {
            let warning = outgrown();
            tracing::warn!("{}. {}", warning.cause, warning.action);
            self.outgrown_at_ms = Some(self.now_ms);
        }
        self.tenure.handle_voters(&voters, self.now_ms);
        self.continuing
            .retain(|node, incarnation| connected.contains_key(node) || voters.members.contains(incarnation));
        self.owners = owners;
        self.voters = voters;
        self.servable = servable;
        self.is_serving = is_serving;
        self.evicts = evicts;
        let has_new_members = self.update_members(connected, writes);
        let has_new_slow = self.update_round_trips();
        if has_new_members || has_new_slow {
            self.has_news |= self.is_needed;
            self.update_distant();
        }
        self.decide(has_new_owners || has_new_members || has_new_slow)
    }

    fn update_members(&mut self, connected: BTreeMap<NodeId, Connection>, writes: u64) -> bool {
        let is_gone = |node: &NodeId, member: &mut Member| connected.get(node) != Some(&member.connection);
        let gone = Vec::from_iter(self.members.extract_if(.., is_gone));
        let mut has_changed = !gone.is_empty();
        let members = self.members.values().filter(|member| !member.is_lite()).count() as u32 + 1;
        for (node, Member { connection: (incarnation, _), candidacy, .. }) in gone {
            self.absent.insert(node, Absent { incarnation, members, writes_before: writes });
            candidacy.iter().for_each(|theirs| self.fall_behind(&theirs.holds));
            // A member that has handed its slots over is no candidate.
            if candidacy.is_some_and(|theirs| !theirs.offers.is_empty() || !theirs.holds.is_empty()) {
                self.candidate_lost_ms = Some(self.now_ms);
            }
        }
        let configuration = self.owners.as_deref().map(Owners::configuration);
        self.absent.retain(|node, absent| {
            absent.members = absent.members.min(members);
            configuration.is_some_and(|known| known.incarnation_of(node).is_some())
        });
        for (node, connection) in connected {
            if self.members.contains_key(&node) {
                continue;
            }
            let own_side = match self.absent.remove(&node).filter(|absent| absent.incarnation == connection.0)
            {
                Some(absent) => Side { members: absent.members, writes: writes - absent.writes_before },
                None if self.has_offered => Side { members, writes: 0 },
                None => Side::default(),
            };
            let needs_sync = self.syncs_since_ms.is_some() && !is_lite(connection.0);
            let member = Member { connection, candidacy: None, own_side, needs_sync, missed_drain_ms: None };
            self.members.insert(node, member);
            if is_lite(connection.0) {
                self.has_news = true;
                continue;
            }
            if !self.excludes_rivals() {
                // The member may have led the same slots meanwhile, so they must be claimed again.
                if !self.leads.is_empty() {
                    self.reclaimed = std::mem::replace(&mut self.leads, SlotSet::none());
                    self.reclaimed_at_ms = self.now_ms;
                }
                self.claiming = SlotSet::none();
            }
            has_changed = true;
        }
        has_changed
    }

    /// Draws the consequences of an input. `has_changed` says whether the input has changed the candidates. Returns
    /// whether it or this node's own offers have.
    fn decide(&mut self, has_changed: bool) -> bool {
        let is_unanimous =
            !self.continuing.values().any(|incarnation| self.voters.members.contains(incarnation));
        let needs_majority = self.partition == Partition::Majority && self.has_one_primary() && is_unanimous;
        let has_new_mode = std::mem::replace(&mut self.needs_majority, needs_majority) != needs_majority;
        if has_new_mode && !needs_majority {
            self.tenure.release(self.sequence, true);
            self.gave_up_ms = Some(self.now_ms);
            // Without the lease, only a claim from every member excludes a second primary.
            self.leads = SlotSet::none();
            self.claiming = SlotSet::none();
        }
        let has_new_offers = self.update_offers();
        let has_new_appointment = self.update_appointment();
        let has_changed = has_changed || has_new_mode || has_new_offers || has_new_appointment;
        if has_changed {
            let first = self.first_slots();
            if self.is_needed {
                self.releasing = &self.releasing | &without(self.first.clone(), &first);
            }
            if !without(&self.leads | &self.reclaimed, &first).is_empty() {
                self.gave_up_ms = Some(self.now_ms);
            }
            self.leads = &self.leads & &first;
            self.reclaimed = &self.reclaimed & &first;
            self.claiming = &self.claiming & &first;
            self.idle_since_catch_up = &self.idle_since_catch_up & &first;
            self.first = first;
        }
        if self.awaits_lease() {
            self.leads = SlotSet::none();
            self.claiming = SlotSet::none();
            self.fall_behind(&SlotSet::all());
        }
        self.update_catch_ups();
        let is_leaderless = needs_majority && self.is_serving && self.primary_of_all().is_none();
        self.leaderless_since_ms = is_leaderless.then_some(self.leaderless_since_ms.unwrap_or(self.now_ms));
        has_changed
    }

    fn update_offers(&mut self) -> bool {
        // A candidate that cannot obtain the lease would only keep the others from it.
        let is_eligible =
            !self.needs_majority || self.servable.is_all() && self.voters.is_majority(|it| self.reaches(it));
        let eligible = if is_eligible { self.servable.clone() } else { SlotSet::none() };
        self.has_news |= self.eligible != eligible;
        self.eligible = eligible;
        self.update_withdrawal();
        let may_offer = self.syncs_since_ms.is_none() && (self.has_offered || self.knows_all());
        let offers = if may_offer { self.eligible.clone() } else { SlotSet::none() };
        let has_changed = offers != self.offers;
        self.has_offered |= !offers.is_empty();
        self.has_news |= has_changed;
        self.offers = offers;
        has_changed
    }

    /// Starts a round of announcements if one is due. Returns whether that round is a claim.
    pub(super) fn poll_round(&mut self) -> Option<bool> {
        let may_claim = self.knows_all() && !self.awaits_lease();
        let unclaimed = if may_claim { without(self.first.clone(), &self.leads) } else { SlotSet::none() };
        self.claiming = self.catch_ups.iter().map(|catch_up| &catch_up.slots).fold(unclaimed, without);
        self.round_began_ms = self.now_ms;
        let is_claim = !self.claiming.is_empty();
        (std::mem::take(&mut self.has_news) || is_claim || !self.knows_all()).then_some(is_claim)
    }

    /// Ends a round. `kept` has the slots that the members keep, or is `None` if one of them did not answer.
    /// Returns the slots that this node begins to lead.
    pub(super) fn finish_round(&mut self, kept: Option<SlotSet>) -> SlotSet {
        let claimed = std::mem::replace(&mut self.claiming, SlotSet::none());
        let Some(kept) = kept else {
            self.has_news = true;
            return SlotSet::none();
        };
        let held =
            self.distant.values().filter(|_| !self.excludes_rivals()).map(|(_, candidate)| &candidate.holds);
        let won = held.fold(without(claimed, &kept), without);
        self.note_drain(&won);
        let taken = without(won.clone(), &self.behind);
        self.leads = &self.leads | &taken;
        self.note_led(&taken);
        self.begin_catch_up(&won & &self.behind);
        self.decide(false);
        taken
    }

    /// Returns the slots that this node has ceased to lead. Once their commands have ended and their writes were
    /// awaited, pass them to [`finish_release`](Self::finish_release).
    pub(super) fn releasing(&self) -> &SlotSet {
        &self.releasing
    }

    pub(super) fn finish_release(&mut self, slots: &SlotSet, is_replicated: bool) {
        self.releasing = &self.releasing & &!slots;
        self.tenure.release(self.sequence, is_replicated);
        self.grant.handle_release(self.incarnation, self.sequence);
        self.has_news = true;
        self.decide(false);
    }

    /// Returns whether a write may be answered, if it was executed under `mandate` and `holders` have acknowledged it.
    pub(super) fn may_answer(&self, mandate: Mandate, holders: &[u64], time: SteadyTime) -> bool {
        let holds = |voter| voter == self.incarnation || holders.contains(&voter);
        self.tenure.honours(mandate, time) && (!self.needs_majority || self.voters.is_majority(holds))
    }

    pub(super) fn is_needed(&self) -> bool {
        self.is_needed
    }

    pub(super) fn needs_majority(&self) -> bool {
        self.needs_majority
    }

    pub(super) fn leads(&self) -> &SlotSet {
        &self.leads
    }

    /// Returns whether this node has just had to claim its own slot again, because a member has connected.
    pub(super) fn has_just_reclaimed(&self, slot: u16) -> bool {
        self.reclaimed.contains(slot) && self.now_ms < self.reclaimed_at_ms + RECLAIM_LIMIT_MS
    }

    /// Returns how long ago the cluster ceased to have one primary for all keys.
    pub(super) fn outgrown_ms(&self) -> Option<u64> {
        self.outgrown_at_ms.map(|at_ms| self.now_ms - at_ms)
    }

    pub(super) fn has_one_primary(&self) -> bool {
        has_one_primary(self.owners.as_deref())
    }

    fn awaits_lease(&self) -> bool {
        self.needs_majority && (!self.tenure.has_lease() || !self.releasing.is_empty())
    }

    /// Returns whether this node's lease proves that no other node leads. A lease from a cluster of one proves nothing
    /// about the cluster that this node joins.
    fn excludes_rivals(&self) -> bool {
        let members = &self.voters.members;
        self.needs_majority
            && self.tenure.has_lease()
            && members.len() > 1
            && members.contains(&self.incarnation)
    }

    fn reaches(&self, incarnation: u64) -> bool {
        incarnation == self.incarnation || self.members.values().any(|it| it.connection.0 == incarnation)
    }

    fn knows_all(&self) -> bool {
        self.members
            .values()
            .all(|member| member.candidacy.is_some() || member.is_lite() || self.is_late(member.connection.0))
    }

    fn is_preparing(&self) -> bool {
        self.offers != self.eligible
    }
}

/// Returns whether every member owns every slot, so that one node is the primary of all keys.
fn has_one_primary(owners: Option<&Owners>) -> bool {
    owners.is_none_or(|owners| owners.now(0).len() == owners.configuration().members().len())
}

#[expect(clippy::needless_pass_by_value, reason = "it is the step of a fold")]
fn without(slots: SlotSet, others: &SlotSet) -> SlotSet {
    &slots & &!others
}
