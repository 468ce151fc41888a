//! Ranks one candidate before the others, so that the role of the primary moves only for a reason.
//!
//! Every node announces the highest *appointment* that it knows. A node appoints itself when it obtains the lease, or
//! when a majority finds the first candidate slow. An operator appoints the next node. Appointments only order the
//! candidates: safety rests on claims and leases.

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use super::Primaries;

/// An operator's appointment adds only 1, so that one that a partition has delayed loses against a takeover.
const TAKEOVER_STEP: u64 = 2;

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Appointment {
    number: u64,
    /// Without a node, the candidates are ranked by name.
    node: Option<NodeId>,
    incarnation: u64,
    /// Set by the node's next incarnation, because the members that cannot reach it know only its name.
    has_restarted: bool,
}

/// A candidate's place among those of its capability. The lowest is first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Precedence {
    Appointed,
    Ordinary,
    /// The node may be in a crash loop.
    Restarted,
}

impl Appointment {
    pub(super) fn precedence_of(&self, node: &NodeId) -> Precedence {
        if self.node.as_ref() != Some(node) {
            Precedence::Ordinary
        } else if self.has_restarted {
            Precedence::Restarted
        } else {
            Precedence::Appointed
        }
    }
}

impl Primaries {
    /// Adopts an appointment if it is higher than the known one. Returns whether it was.
    pub(super) fn adopt(&mut self, mut appointment: Appointment) -> bool {
        appointment.has_restarted |=
            appointment.node.as_ref() == Some(&self.me) && appointment.incarnation != self.incarnation;
        let is_higher = appointment > self.appointment;
        if is_higher {
            self.appointment = appointment;
            self.has_news = true;
        }
        is_higher
    }

    /// Issues an appointment whose number is higher by `step`. Returns whether it applies.
    pub(super) fn appoint(&mut self, node: NodeId, step: u64) -> bool {
        let member = self.members.get(&node);
        let incarnation = member.map_or(self.incarnation, |member| member.connection.0);
        let number = self.appointment.number.saturating_add(step);
        self.adopt(Appointment { number, node: Some(node), incarnation, has_restarted: false })
    }

    /// Issues an appointment if one is due. Returns whether it has.
    pub(super) fn update_appointment(&mut self) -> bool {
        if !self.needs_majority || self.appointment.precedence_of(&self.me) == Precedence::Appointed {
            return false;
        }
        let is_due = match self.first_candidate(0) {
            Some(first) if *first == self.me => !self.awaits_lease() && !self.expects_earlier_founder(),
            Some(first) => self.should_replace(first),
            None => false,
        };
        is_due && self.appoint(self.me.clone(), TAKEOVER_STEP)
    }

    /// Returns whether a node could take over all keys from `primary`.
    pub(super) fn could_succeed(&self, node: &NodeId, primary: &NodeId) -> bool {
        let needed = self.capability_of(primary);
        node != primary
            && !self.ignores(node)
            && self.offer_of(node).is_some_and(|(capability, offers)| capability >= needed && offers.is_all())
    }

    /// In a new cluster, the first node by name becomes the primary even if another one is ready a moment sooner.
    fn expects_earlier_founder(&self) -> bool {
        self.appointment.number == 0
            && self.members.iter().any(|(node, member)| *node < self.me && !member.is_lite())
    }

    /// Returns whether this node is the first of a quick majority whose members find `first` slow, or cannot reach it.
    /// The slow node has no part in the decision, because its connections may not last for a round trip.
    fn should_replace(&self, first: &NodeId) -> bool {
        let mut is_slow = self.slow.contains(first);
        if !is_slow && self.members.contains_key(first) || !self.could_succeed(&self.me, first) {
            return false;
        }
        let mut supporters = vec![self.incarnation];
        for (node, member) in &self.members {
            let Some(theirs) = member.candidacy.as_ref().filter(|_| node != first) else { continue };
            let is_near = !self.is_late(member.connection.0) && !theirs.extension.slow.contains(&self.me);
            let finds_slow = theirs.extension.slow.contains(first);
            if is_near && (finds_slow || theirs.lacks(first)) {
                if self.could_succeed(node, first) && self.rank(node) < self.rank(&self.me) {
                    return false;
                }
                is_slow |= finds_slow;
                supporters.push(member.connection.0);
            }
        }
        is_slow && self.voters.is_majority(|voter| supporters.contains(&voter))
    }
}
