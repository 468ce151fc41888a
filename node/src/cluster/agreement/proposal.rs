//! The Paxos proposer role.

use std::collections::BTreeSet;

use super::{Acceptor, Ask, Ballot, Reply, Request};
use crate::cluster::placement::Configuration;

/// One attempt to reach agreement on a configuration. Does no I/O: the caller sends the requests and passes
/// in the replies.
///
/// Send the [`requests`](Self::requests) at the start and after each [`ProposalProgress::Asks`]. A request whose
/// reply was lost may be resent. If too few replies arrive, drop the attempt and start a new one.
#[derive(Debug, Clone)]
pub(crate) struct Proposal {
    base: Configuration,
    ballot: Ballot,
    quorum: Quorum,
    /// The value to propose: the proposer's own, until a promise reports a value that may already be agreed.
    next: Configuration,
    step: Step,
    /// The incarnations that have promised or accepted in the current phase.
    votes: BTreeSet<u64>,
    /// The highest ballot of any accepted value reported in a promise.
    latest: Option<Ballot>,
}

/// The acceptors whose votes are required.
#[derive(Debug, Clone)]
enum Quorum {
    /// More than half of the members.
    Majority,
    /// All of these incarnations, because all others are dead.
    All(BTreeSet<u64>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Promises,
    Acceptances,
    Over,
}

/// The result of handling a reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProposalProgress {
    /// More replies are needed.
    Waits,
    /// The next phase has started, and its requests must be sent.
    Asks,
    /// This configuration is agreed and must be broadcast. It may differ from the one proposed.
    Agreed(Configuration),
    /// A higher ballot has been promised. Pass it to the [acceptor](Acceptor::outbid), and retry after a
    /// random delay.
    Outbid(Ballot),
}

impl Proposal {
    /// Proposes `wish` as the successor of the acceptor's latest configuration. Returns `None` if `wish` does
    /// not [follow](Configuration::precedes) that configuration, which may have changed since `wish` was
    /// built.
    ///
    /// A `wish` that [recovers](Configuration::recovers) needs the votes of all its members and no others.
    /// Propose it only if every other member of the latest configuration is known to be dead.
    #[must_use]
    pub(crate) fn new(acceptor: &mut Acceptor, wish: Configuration) -> Option<Self> {
        let base = acceptor.agreed().filter(|base| base.precedes(&wish))?.clone();
        let ballot = acceptor.next_ballot();
        let quorum = if wish.recovers(&base) {
            Quorum::All(wish.members().iter().map(|member| member.incarnation).collect())
        } else {
            Quorum::Majority
        };
        Some(Self {
            base,
            ballot,
            quorum,
            next: wish,
            step: Step::Promises,
            votes: BTreeSet::new(),
            latest: None,
        })
    }

    /// Returns the current phase's requests for each voter that has not yet agreed, including this
    /// incarnation.
    #[must_use]
    pub(crate) fn requests(&self) -> Vec<Request> {
        let (newcomers, ask) = match self.step {
            Step::Promises => (self.next.members(), Ask::Promise(self.next.clone())),
            Step::Acceptances | Step::Over => (&[][..], Ask::Accept(self.next.clone())),
        };
        let voters = match &self.quorum {
            Quorum::Majority => self.base.members().iter().map(|member| member.incarnation).collect(),
            Quorum::All(survivors) => survivors.clone(),
        };
        let newcomers = newcomers.iter().map(|member| member.incarnation);
        let asked: BTreeSet<u64> =
            voters.into_iter().chain(newcomers).filter(|to| !self.votes.contains(to)).collect();
        let request = |to| Request { to, base: self.base.clone(), ballot: self.ballot, ask: ask.clone() };
        asked.into_iter().map(request).collect()
    }

    /// Handles the reply to one of the requests. Replies from another attempt or phase are ignored.
    pub(crate) fn handle_reply(&mut self, request: &Request, reply: Reply) -> ProposalProgress {
        let is_step = match request.ask {
            Ask::Promise(_) => self.step == Step::Promises,
            Ask::Accept(_) => self.step == Step::Acceptances,
        };
        if !is_step || request.ballot != self.ballot || request.base != self.base {
            return ProposalProgress::Waits;
        }
        match reply {
            Reply::Agreed(agreed) if agreed.is_later_than(&self.base) => {
                self.step = Step::Over;
                ProposalProgress::Agreed(agreed)
            }
            Reply::Refused(ballot) if ballot > self.ballot => {
                self.step = Step::Over;
                ProposalProgress::Outbid(ballot)
            }
            Reply::Promised(accepted) if self.step == Step::Promises => self.promised(request.to, accepted),
            Reply::Accepted if self.step == Step::Acceptances => {
                self.votes.insert(request.to);
                if !self.is_quorum() {
                    return ProposalProgress::Waits;
                }
                self.step = Step::Over;
                ProposalProgress::Agreed(self.next.clone())
            }
            _ => ProposalProgress::Waits,
        }
    }

    fn promised(&mut self, from: u64, accepted: Option<(Ballot, Configuration)>) -> ProposalProgress {
        if let Some((ballot, next)) = accepted {
            if !self.base.precedes(&next) {
                // Ignore this promise, because its accepted value is not a valid successor of `base`.
                return ProposalProgress::Waits;
            }
            // A recovery ignores accepted values: it supersedes any majority decision, and a different
            // recovery has a different epoch.
            let counts = matches!(self.quorum, Quorum::Majority);
            if counts && self.latest.is_none_or(|latest| ballot > latest) {
                // This value may already be agreed, so no other value may be proposed.
                self.latest = Some(ballot);
                self.next = next;
            }
        }
        self.votes.insert(from);
        // A value that may already be agreed does not need promises from a majority of its own members.
        let consent = self.latest.is_some() || self.next.is_majority(&self.votes);
        if !consent || !self.is_quorum() {
            return ProposalProgress::Waits;
        }
        self.step = Step::Acceptances;
        self.votes.clear();
        ProposalProgress::Asks
    }

    fn is_quorum(&self) -> bool {
        match &self.quorum {
            Quorum::Majority => self.base.is_majority(&self.votes),
            Quorum::All(survivors) => survivors.is_subset(&self.votes),
        }
    }
}
