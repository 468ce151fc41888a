//! Finds the first candidate of a slot, and the connection that leads to it.

use std::cmp::Reverse;

use rumour_transport::NodeId;

use super::Primaries;
use super::appointment::Precedence;
use super::syncing::ISOLATION_MS;
use crate::base::lite::is_lite;
use crate::base::partition::Partition;
use crate::cluster::slot_set::SlotSet;
use crate::protocols::routing::Capability;

/// Where the commands of a slot are executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice<'a> {
    Here,
    /// The primary, or a member that relays to it.
    Other(&'a NodeId),
    /// A handover is in progress.
    Undecided,
}

impl Primaries {
    /// Returns where the commands of a slot are executed.
    pub(crate) fn choose(&self, slot: u16) -> Choice<'_> {
        self.choose_for(slot, Capability::Lists)
    }

    /// Like [`choose`](Self::choose), for commands that need a capability. Without any candidate that has it, the
    /// receiving node executes them.
    pub(crate) fn choose_for(&self, slot: u16, needed: Capability) -> Choice<'_> {
        if self.leads.contains(slot) {
            return Choice::Here;
        }
        match self.first_candidate(slot) {
            Some(node) if *node == self.me => Choice::Undecided,
            Some(node) if self.capability_of(node) >= needed => {
                Choice::Other(self.relay_to(node).unwrap_or(node))
            }
            None if is_lite(self.incarnation) => Choice::Undecided,
            _ if self.expects_candidate() => Choice::Undecided,
            _ => Choice::Here,
        }
    }

    /// Returns the primary of all keys, if there is one.
    pub(crate) fn primary_of_all(&self) -> Option<&NodeId> {
        let first = self.has_one_primary().then(|| self.first_candidate(0)).flatten();
        first.filter(|node| **node != self.me || self.leads.contains(0))
    }

    pub(crate) fn needs_relay(&self, slot: u16) -> bool {
        !self.distant.is_empty()
            && self.first_candidate(slot).is_some_and(|node| self.relay_to(node).is_some())
    }

    /// Returns the member through which this node reaches a candidate to which it is not connected.
    pub(crate) fn relay_to(&self, candidate: &NodeId) -> Option<&NodeId> {
        self.distant.get(candidate).map(|(relay, _)| relay)
    }

    /// Returns the members whose failure this node must notice even without traffic: the way to the primary of all
    /// keys, and the candidates that it reports to others.
    pub(crate) fn watched(&self) -> Vec<&NodeId> {
        let way = self.primary_of_all().map(|primary| self.relay_to(primary).unwrap_or(primary));
        let is_watched = |node: &&NodeId| {
            let theirs = self.candidacy_of(node).filter(|_| self.is_needed);
            theirs.is_some_and(|theirs| {
                way == Some(*node)
                    || (!theirs.offers.is_empty() || !theirs.holds.is_empty()) && self.is_missed(node)
            })
        };
        self.members.keys().filter(is_watched).collect()
    }

    /// Returns whether this node has been without a primary for so long that its clients should try another node.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.leaderless_since_ms.is_some_and(|since_ms| self.now_ms - since_ms >= ISOLATION_MS)
    }

    /// Returns the members that do not ask for `Partition::Majority`, if this node does.
    pub(crate) fn continuing(&self) -> Vec<NodeId> {
        self.continuing
            .keys()
            .filter(|node| self.partition == Partition::Majority && !self.ignores(node))
            .cloned()
            .collect()
    }

    /// Returns the offered slots for which no known candidate precedes this node.
    pub(super) fn first_slots(&self) -> SlotSet {
        if self.has_one_primary() {
            let earlier = self.other_offers().filter(|(node, _)| self.rank(node) < self.rank(&self.me));
            earlier.map(|(_, offers)| offers).fold(self.offers.clone(), super::without)
        } else {
            self.offers.iter().filter(|slot| self.first_candidate(*slot) == Some(&self.me)).collect()
        }
    }

    /// Returns the offers of the connected and the distant candidates.
    pub(super) fn other_offers(&self) -> impl Iterator<Item = (&NodeId, &SlotSet)> {
        let connected =
            self.members.iter().filter_map(|(node, it)| Some((node, &it.candidacy.as_ref()?.offers)));
        connected
            .filter(|(node, _)| !self.ignores(node))
            .chain(self.distant.iter().map(|(node, (_, candidate))| (node, &candidate.offers)))
    }

    pub(super) fn first_candidate(&self, slot: u16) -> Option<&NodeId> {
        let owner = self.owners.as_ref().filter(|_| !self.has_one_primary()).and_then(|owners| {
            let members = owners.configuration().members();
            let in_order = owners.in_order(slot).into_iter().map(|owner| &members[usize::from(owner)].node);
            let offers =
                |node: &&NodeId| self.offer_of(node).is_some_and(|(_, offers)| offers.contains(slot));
            in_order.filter(offers).min_by_key(|node| Reverse(self.capability_of(node)))
        });
        // While a slot moves, only its former owners may serve it.
        owner.or_else(|| {
            let candidates = self.other_offers().chain([(&self.me, &self.offers)]);
            let offering = candidates.filter(|(_, offers)| offers.contains(slot)).map(|(node, _)| node);
            offering.min_by_key(|node| self.rank(node))
        })
    }

    /// Returns a node's place among the candidates where the order of owners does not apply. The lowest is first.
    pub(super) fn rank<'a>(&self, node: &'a NodeId) -> (Reverse<Capability>, Precedence, &'a NodeId) {
        (Reverse(self.capability_of(node)), self.appointment.precedence_of(node), node)
    }

    pub(super) fn capability_of(&self, candidate: &NodeId) -> Capability {
        self.offer_of(candidate).map_or(self.capability, |(capability, _)| capability)
    }

    pub(super) fn offer_of(&self, node: &NodeId) -> Option<(Capability, &SlotSet)> {
        match self.candidacy_of(node) {
            Some(theirs) => Some((theirs.capability, &theirs.offers)),
            None if *node == self.me => Some((self.capability, &self.offers)),
            None => self.distant.get(node).map(|(_, candidate)| (candidate.capability, &candidate.offers)),
        }
    }

    /// Returns whether commands must wait for a candidate, instead of running at the node that received them.
    fn expects_candidate(&self) -> bool {
        let is_ready = |node: &NodeId| self.candidacy_of(node).is_some_and(|theirs| !theirs.is_preparing);
        self.needs_majority || self.was_paused || self.is_preparing() || !self.members.keys().all(is_ready)
    }
}
