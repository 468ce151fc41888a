//! What nodes announce about themselves, and about the members that the recipient cannot reach.

use std::collections::{BTreeMap, BTreeSet};

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use super::appointment::Appointment;
use super::{Connection, Primaries};
use crate::base::partition::Partition;
use crate::cluster::slot_set::SlotSet;
use crate::protocols::routing::Capability;

/// What a node announces about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PrimaryCandidacy {
    /// Orders the candidacies of one incarnation, because requests and replies overtake each other.
    pub(super) sequence: u64,
    pub(super) capability: Capability,
    pub(crate) offers: SlotSet,
    /// The slots that the node leads or is claiming.
    pub(crate) keeps: SlotSet,
    /// Whether the node is about to offer slots, so that commands should wait for it.
    pub(super) is_preparing: bool,
    /// The node's side while it was disconnected from the recipient.
    side: Side,
    /// Whether the node claims slots. The recipient then delivers its queued writes before it replies.
    pub(crate) is_claim: bool,
    /// Always 1. The encoding of wire version 6 has this byte.
    option_tag: u8,
    partition: Partition,
    /// Whether any node has needed a primary.
    is_needed: bool,
    pub(super) is_serving: bool,
    /// The slots for which the node is the first candidate, or whose last writes it is still replicating.
    pub(super) holds: SlotSet,
    /// In the answer to a claim, whether the node may have routed writes that its log has not delivered.
    pub(crate) is_undrained: bool,
    connected: BTreeSet<NodeId>,
    /// The candidates that the node reaches, and the recipient does not.
    distant: BTreeMap<NodeId, Distant>,
    #[serde(skip)]
    pub(crate) extension: CandidacyExtension,
}

/// The fields of a candidacy that are encoded after the rest of its announcement.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CandidacyExtension {
    appointment: Appointment,
    /// The connected members that the node finds slow.
    pub(super) slow: BTreeSet<NodeId>,
    /// Always empty. The encoding of wire version 6 has this set.
    unused: BTreeSet<NodeId>,
}

/// A candidate that is known only through another member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Distant {
    pub(super) capability: Capability,
    pub(super) offers: SlotSet,
    pub(super) holds: SlotSet,
}

/// The size and activity of one side of a partition. The smaller side has probably missed more writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Side {
    pub(super) members: u32,
    pub(super) writes: u64,
}

impl PrimaryCandidacy {
    pub(super) fn lacks(&self, node: &NodeId) -> bool {
        !self.connected.contains(node)
    }
}

impl Primaries {
    /// Returns this node's candidacy, for one member.
    pub(crate) fn candidacy_for(&mut self, recipient: &NodeId) -> PrimaryCandidacy {
        self.sequence += 1;
        let theirs = self.candidacy_of(recipient);
        let distant = self.members.keys().filter(|node| {
            *node != recipient && self.is_needed && theirs.is_some_and(|theirs| theirs.lacks(node))
        });
        PrimaryCandidacy {
            sequence: self.sequence,
            capability: self.capability,
            offers: self.offers.clone(),
            keeps: if self.ignores(recipient) { SlotSet::all() } else { &self.leads | &self.claiming },
            is_preparing: self.is_preparing(),
            side: self.members.get(recipient).map_or_default(|member| member.own_side),
            is_claim: false,
            option_tag: 1,
            partition: self.partition,
            is_needed: self.is_needed,
            is_serving: self.is_serving,
            holds: &self.first | &self.releasing,
            is_undrained: false,
            connected: self.members.keys().cloned().collect(),
            distant: distant.filter_map(|node| Some((node.clone(), self.describe(node)?))).collect(),
            extension: CandidacyExtension {
                appointment: self.appointment.clone(),
                slow: self.slow.clone(),
                unused: BTreeSet::new(),
            },
        }
    }

    /// Records a member's candidacy, and stops leading wherever another candidate precedes this node. Returns whether
    /// a round may now achieve more than the last one.
    pub(crate) fn handle_candidacy(
        &mut self,
        from: &NodeId,
        on: Connection,
        theirs: PrimaryCandidacy,
    ) -> bool {
        let Some(member) = self.members.get_mut(from).filter(|member| member.connection == on) else {
            return false;
        };
        self.is_undrained |= theirs.is_undrained;
        let known = member.candidacy.as_ref();
        if known.is_some_and(|known| known.sequence > theirs.sequence) {
            return false;
        }
        let has_returned =
            known.is_none() && !theirs.offers.is_empty() && (member.own_side, &self.me) < (theirs.side, from);
        let had_majority = member.own_side.members as usize > self.voters.members.len() / 2;
        let has_new_offers = known.is_none_or(|known| known.offers != theirs.offers);
        let is_news = has_new_offers || known.is_some_and(|known| known.holds != theirs.holds);
        let may_have_released = !theirs.is_claim || is_news;
        let lost = known.map_or_default(|known| &known.connected - &theirs.connected);
        if theirs.holds.is_empty() {
            self.grant.handle_release(on.0, theirs.sequence);
        }
        let has_new_setting = match theirs.partition {
            Partition::Majority => self.continuing.remove(from).is_some(),
            Partition::Continue => self.continuing.insert(from.clone(), on.0).is_none(),
        };
        let is_needed = theirs.is_needed;
        let appointment = theirs.extension.appointment.clone();
        let keeps = member.candidacy.insert(theirs).keeps.clone();
        if !self.ignores(from) {
            self.note_led(&keeps);
        }
        if is_needed {
            self.handle_need();
        }
        // A member that reconnects again and again must not keep the majority's candidates from offering.
        let has_stayed = self.excludes_rivals() || self.needs_majority && had_majority;
        if has_returned && !has_stayed {
            self.withdraw_to_sync();
        }
        self.has_news |= is_news && self.is_missed(from) || self.suspects_partition(&lost);
        let has_new_distant = self.update_distant();
        let has_new_appointment = self.adopt(appointment);
        let has_changed = has_new_offers || has_new_distant || has_new_setting || has_new_appointment;
        self.decide(has_changed) || may_have_released || self.has_news
    }

    /// Returns whether a member has `lost` a node that still seems connected here. Other nodes may be cut off
    /// too, and a round finds them all at once. Under the majority rule, the election does not wait for silent nodes.
    fn suspects_partition(&self, lost: &BTreeSet<NodeId>) -> bool {
        let seems_connected = |node| self.members.get(node).is_some_and(|member| !member.is_lite());
        self.is_needed && !self.needs_majority && lost.iter().any(seems_connected)
    }

    /// Returns whether this node reports a candidate to a member that cannot reach it.
    pub(super) fn is_missed(&self, node: &NodeId) -> bool {
        let mut others = self.members.iter().filter(|(other, _)| *other != node);
        self.is_needed && others.any(|(_, other)| other.candidacy.as_ref().is_some_and(|it| it.lacks(node)))
    }

    /// Returns whether this node may pass a member's commands on to `primary`. If only some nodes own each key, that
    /// member may be forwarding updates of the same keys here, and relies on its commands running here too. It must
    /// then choose the primary itself, unless it cannot reach it.
    pub(crate) fn may_relay(&self, member: &NodeId, primary: &NodeId) -> bool {
        self.has_one_primary() || self.candidacy_of(member).is_some_and(|theirs| theirs.lacks(primary))
    }

    /// Collects the candidates that only other members reach. Returns whether they have changed.
    pub(super) fn update_distant(&mut self) -> bool {
        let mut distant = BTreeMap::new();
        // The reports of a slow member are old, and the quick majority reaches every candidate that could get a lease.
        for (relay, member) in self.members.iter().filter(|(relay, _)| !self.slow.contains(*relay)) {
            for (node, candidate) in member.candidacy.iter().flat_map(|theirs| &theirs.distant) {
                if *node != self.me && !self.members.contains_key(node) {
                    distant.entry(node.clone()).or_insert_with(|| (relay.clone(), candidate.clone()));
                }
            }
        }
        if !self.excludes_rivals() {
            // Their writes do not reach this node by replication.
            distant.values().for_each(|(_, candidate)| self.fall_behind(&candidate.holds));
        }
        if self.distant.keys().any(|node| !distant.contains_key(node) && !self.members.contains_key(node)) {
            self.candidate_lost_ms = Some(self.now_ms);
        }
        std::mem::replace(&mut self.distant, distant) != self.distant
    }

    /// Returns whether a node must not lead, because it would do so without the lease that the members need. It
    /// changes their mode only once a majority has admitted it.
    pub(crate) fn ignores(&self, node: &NodeId) -> bool {
        self.needs_majority && self.continuing.contains_key(node)
    }

    pub(super) fn candidacy_of(&self, node: &NodeId) -> Option<&PrimaryCandidacy> {
        self.members.get(node)?.candidacy.as_ref()
    }

    /// Describes a member for those that cannot reach it.
    fn describe(&self, node: &NodeId) -> Option<Distant> {
        let theirs = self.candidacy_of(node).filter(|_| !self.ignores(node))?;
        let PrimaryCandidacy { capability, offers, .. } = theirs;
        (!offers.is_empty() || !theirs.holds.is_empty()).then(|| Distant {
            capability: *capability,
            offers: offers.clone(),
            holds: theirs.holds.clone(),
        })
    }
}
