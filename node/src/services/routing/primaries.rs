//! Decides which node is the primary of each slot. This is plain state, driven by the election task.
//!
//! A node *offers* the slots that it could be the primary of. Where it is the first candidate, it *claims* them
//! from all connected members, and *leads* those that no member has kept. Two connected nodes therefore never
//! lead the same slot, even while they know different configurations.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Capability;
use crate::cluster::placement::Owners;
use crate::cluster::slot_set::SlotSet;
use crate::report::status::routing::outgrown;

/// How long a node that has to sync leaves slots without any candidate.
const SYNC_PATIENCE: Duration = Duration::from_secs(3);

/// What a node announces about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    /// Orders the candidacies of one incarnation, because requests and replies overtake each other.
    sequence: u64,
    capability: Capability,
    pub(super) offers: SlotSet,
    /// The slots that the node leads or is claiming.
    pub(super) keeps: SlotSet,
    /// Whether the node is about to offer slots, so that commands should wait for it.
    is_preparing: bool,
    /// The node's side while it was disconnected from the recipient.
    side: Side,
}

/// The size and activity of one side of a partition. The smaller side has probably missed more writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Side {
    members: u32,
    writes: u64,
}

/// An incarnation, and the time at which its connection was established.
pub(super) type Connection = (u64, Instant);

/// What the choice of primaries depends on, besides the members' candidacies.
pub(super) struct Surroundings {
    pub(super) connected: BTreeMap<NodeId, Connection>,
    pub(super) owners: Option<Arc<Owners>>,
    /// The slots for which this node could execute commands.
    pub(super) eligible: SlotSet,
    /// The number of batches of routed writes that this node has executed.
    pub(super) writes: u64,
}

/// Where the commands of a slot are executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Choice<'a> {
    Here,
    Other(&'a NodeId),
    /// A handover is in progress.
    Undecided,
}

struct Member {
    connection: Connection,
    candidacy: Option<Candidacy>,
    /// This node's side while it was disconnected from the member.
    own_side: Side,
    /// Whether this node must complete a sync session with the member before it offers slots.
    needs_sync: bool,
}

/// A member that was connected before.
struct Absent {
    incarnation: u64,
    /// The lowest number of connected nodes since then.
    members: u32,
    writes_before: u64,
}

pub(super) struct Primaries {
    me: NodeId,
    capability: Capability,
    sequence: u64,
    owners: Option<Arc<Owners>>,
    members: BTreeMap<NodeId, Member>,
    absent: BTreeMap<NodeId, Absent>,
    eligible: SlotSet,
    offers: SlotSet,
    has_offered: bool,
    /// The offered slots for which no connected candidate precedes this node.
    first: SlotSet,
    claiming: SlotSet,
    leads: SlotSet,
    /// When this node withdrew its offers in order to sync.
    syncs_since: Option<Instant>,
    /// Whether the members lack this node's latest offers.
    has_news: bool,
    /// When the cluster ceased to have one primary for all keys.
    outgrown_at: Option<Instant>,
}

impl Primaries {
    pub(super) fn new(me: NodeId, capability: Capability) -> Self {
        Self {
            me,
            capability,
            sequence: 0,
            owners: None,
            members: BTreeMap::new(),
            absent: BTreeMap::new(),
            eligible: SlotSet::none(),
            offers: SlotSet::none(),
            has_offered: false,
            first: SlotSet::none(),
            claiming: SlotSet::none(),
            leads: SlotSet::none(),
            syncs_since: None,
            has_news: false,
            outgrown_at: None,
        }
    }

    /// Applies the current surroundings. Returns whether any primary may have changed.
    pub(super) fn handle_surroundings(&mut self, surroundings: Surroundings, now: Instant) -> bool {
        let Surroundings { connected, owners, eligible, writes } = surroundings;
        let mut has_changed = self.owners.as_ref().map(Arc::as_ptr) != owners.as_ref().map(Arc::as_ptr);
        if has_one_primary(owners.as_deref()) {
            self.outgrown_at = None;
        } else if self.has_one_primary() && self.has_offered {
            let warning = outgrown();
            tracing::warn!("{}. {}", warning.cause, warning.action);
            self.outgrown_at = Some(now);
        }
        self.has_news |= self.eligible != eligible;
        (self.owners, self.eligible) = (owners, eligible);
        has_changed |= self.update_members(connected, writes);
        has_changed |= self.update_offers(now);
        if has_changed {
            self.update_first();
        }
        has_changed
    }

    fn update_members(&mut self, connected: BTreeMap<NodeId, Connection>, writes: u64) -> bool {
        let before = self.members.len();
        self.members.retain(|node, member| {
            let stays = connected.get(node) == Some(&member.connection);
            if !stays {
                let incarnation = member.connection.0;
                self.absent
                    .insert(node.clone(), Absent { incarnation, members: u32::MAX, writes_before: writes });
            }
            stays
        });
        let (mut has_changed, members) = (self.members.len() != before, self.members.len() as u32 + 1);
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
            let needs_sync = self.syncs_since.is_some();
            self.members.insert(node, Member { connection, candidacy: None, own_side, needs_sync });
            // The member may have led the same slots meanwhile, so they must be claimed again.
            (self.leads, self.claiming) = (SlotSet::none(), SlotSet::none());
            has_changed = true;
        }
        has_changed
    }

    fn update_offers(&mut self, now: Instant) -> bool {
        if let Some(since) = self.syncs_since {
            let is_uncovered = || !self.candidacies().fold(self.eligible.clone(), without_offers).is_empty();
            if !self.members.values().any(|member| member.needs_sync)
                || now - since >= SYNC_PATIENCE && is_uncovered()
            {
                self.syncs_since = None;
                self.members.values_mut().for_each(|member| member.needs_sync = false);
            }
        }
        let may_offer = self.syncs_since.is_none() && (self.has_offered || self.knows_all());
        let offers = if may_offer { self.eligible.clone() } else { SlotSet::none() };
        let has_changed = offers != self.offers;
        self.has_offered |= !offers.is_empty();
        self.has_news |= has_changed;
        self.offers = offers;
        has_changed
    }

    fn update_first(&mut self) {
        self.first = if self.has_one_primary() {
            let earlier = self.members.iter().filter(|(node, _)| self.rank(node) < self.rank(&self.me));
            earlier.filter_map(|(_, it)| it.candidacy.as_ref()).fold(self.offers.clone(), without_offers)
        } else {
            self.offers.iter().filter(|slot| self.first_candidate(*slot) == Some(&self.me)).collect()
        };
        self.leads = &self.leads & &self.first;
        self.claiming = &self.claiming & &self.first;
    }

    /// Records a member's candidacy, and stops leading wherever the member precedes this node.
    pub(super) fn handle_candidacy(
        &mut self,
        from: &NodeId,
        on: Connection,
        theirs: Candidacy,
        now: Instant,
    ) {
        let Some(member) = self.members.get_mut(from).filter(|member| member.connection == on) else {
            return;
        };
        if member.candidacy.as_ref().is_some_and(|known| known.sequence > theirs.sequence) {
            return;
        }
        let has_returned = member.candidacy.is_none()
            && !theirs.offers.is_empty()
            && (member.own_side, &self.me) < (theirs.side, from);
        let has_changed = member.candidacy.as_ref().is_none_or(|known| known.offers != theirs.offers);
        member.candidacy = Some(theirs);
        if has_returned {
            self.syncs_since.get_or_insert(now);
            self.members.values_mut().for_each(|member| member.needs_sync = true);
        }
        if self.update_offers(now) || has_changed {
            self.update_first();
        }
    }

    /// Records a successful sync session.
    pub(super) fn handle_synced(&mut self, with: &NodeId) {
        self.members.get_mut(with).into_iter().for_each(|member| member.needs_sync = false);
    }

    /// Returns the members with which this node must sync before it offers slots.
    pub(super) fn unsynced(&self) -> Vec<(NodeId, u64)> {
        let unsynced =
            self.members.iter().filter(|(_, member)| member.needs_sync && !self.eligible.is_empty());
        unsynced.map(|(node, member)| (node.clone(), member.connection.0)).collect()
    }

    /// Starts a round of announcements if one is due. Returns whether that round is a claim.
    pub(super) fn poll_round(&mut self) -> Option<bool> {
        self.claiming = if self.knows_all() { &self.first & &!&self.leads } else { SlotSet::none() };
        let is_claim = !self.claiming.is_empty();
        (std::mem::take(&mut self.has_news) || is_claim || !self.knows_all()).then_some(is_claim)
    }

    /// Ends a round. `kept` has the slots that the members keep, or is `None` if one of them did not answer.
    pub(super) fn finish_round(&mut self, kept: Option<SlotSet>) {
        let claimed = std::mem::replace(&mut self.claiming, SlotSet::none());
        match kept {
            Some(kept) => self.leads = &self.leads | &(&claimed & &!&kept),
            None => self.has_news = true,
        }
    }

    /// Returns this node's candidacy, for one member.
    pub(super) fn candidacy_for(&mut self, member: &NodeId) -> Candidacy {
        self.sequence += 1;
        Candidacy {
            sequence: self.sequence,
            capability: self.capability,
            offers: self.offers.clone(),
            keeps: &self.leads | &self.claiming,
            is_preparing: self.is_preparing(),
            side: self.members.get(member).map(|member| member.own_side).unwrap_or_default(),
        }
    }

    /// Returns where the commands of a slot are executed. Without any candidate, that is the receiving node.
    pub(super) fn choose(&self, slot: u16) -> Choice<'_> {
        if self.leads.contains(slot) {
            return Choice::Here;
        }
        match self.first_candidate(slot) {
            Some(node) if *node != self.me => Choice::Other(node),
            None if !self.expects_candidate() => Choice::Here,
            _ => Choice::Undecided,
        }
    }

    /// Like [`choose`](Self::choose), but the receiving node also executes what the primary is unable to.
    pub(super) fn choose_for(&self, slot: u16, needed: Capability) -> Choice<'_> {
        match self.choose(slot) {
            Choice::Other(node) if self.capability_of(node) < needed => {
                if self.expects_candidate() {
                    Choice::Undecided
                } else {
                    Choice::Here
                }
            }
            choice => choice,
        }
    }

    /// Returns the primary of all keys, if there is one.
    pub(super) fn primary_of_all(&self) -> Option<&NodeId> {
        match self.choose(0) {
            _ if !self.has_one_primary() => None,
            // Without any candidate, each node executes its own commands.
            Choice::Here => self.leads.contains(0).then_some(&self.me),
            Choice::Other(node) => Some(node),
            Choice::Undecided => None,
        }
    }

    pub(super) fn led_slots(&self) -> usize {
        self.leads.len()
    }

    pub(super) fn outgrown_at(&self) -> Option<Instant> {
        self.outgrown_at
    }

    fn first_candidate(&self, slot: u16) -> Option<&NodeId> {
        let offers = |node: &&NodeId| match self.members.get(*node) {
            Some(member) => member.candidacy.as_ref().is_some_and(|theirs| theirs.offers.contains(slot)),
            None => **node == self.me && self.offers.contains(slot),
        };
        let owner = self.owners.as_ref().filter(|_| !self.has_one_primary()).and_then(|owners| {
            let members = owners.configuration().members();
            let in_order = owners.in_order(slot).into_iter().map(|owner| &members[usize::from(owner)].node);
            in_order.filter(offers).min_by_key(|node| Reverse(self.capability_of(node)))
        });
        // While a slot moves, only its former owners may serve it.
        owner.or_else(|| {
            self.members.keys().chain([&self.me]).filter(offers).min_by_key(|node| self.rank(node))
        })
    }

    /// Returns a node's place among the candidates where the order of owners does not apply. The lowest is first.
    fn rank<'a>(&self, node: &'a NodeId) -> (Reverse<Capability>, &'a NodeId) {
        (Reverse(self.capability_of(node)), node)
    }

    /// Returns the capability of a candidate, which is a member or this node.
    fn capability_of(&self, node: &NodeId) -> Capability {
        let candidacy = self.members.get(node).and_then(|member| member.candidacy.as_ref());
        candidacy.map_or(self.capability, |theirs| theirs.capability)
    }

    /// Returns whether a node may be about to offer slots.
    fn expects_candidate(&self) -> bool {
        !self.knows_all() || self.is_preparing() || self.candidacies().any(|theirs| theirs.is_preparing)
    }

    fn candidacies(&self) -> impl Iterator<Item = &Candidacy> {
        self.members.values().filter_map(|member| member.candidacy.as_ref())
    }

    fn knows_all(&self) -> bool {
        self.members.values().all(|member| member.candidacy.is_some())
    }

    fn is_preparing(&self) -> bool {
        self.offers != self.eligible
    }

    pub(super) fn has_one_primary(&self) -> bool {
        has_one_primary(self.owners.as_deref())
    }
}

/// Returns whether every member owns every slot, so that one node is the primary of all keys.
fn has_one_primary(owners: Option<&Owners>) -> bool {
    owners.is_none_or(|owners| owners.now(0).len() == owners.configuration().members().len())
}

#[expect(clippy::needless_pass_by_value, reason = "it is the step of a fold")]
fn without_offers(slots: SlotSet, candidacy: &Candidacy) -> SlotSet {
    &slots & &!&candidacy.offers
}
