//! The Paxos acceptor role, which every member has.

use super::{Ask, Ballot, ROUNDS_AHEAD_LIMIT, Reply, Request};
use crate::cluster::placement::Configuration;

/// One incarnation's promise and accepted value for the successor of its latest known configuration. Does no
/// I/O.
#[derive(Debug, Clone)]
pub(crate) struct Acceptor {
    incarnation: u64,
    agreed: Option<Configuration>,
    promised: Ballot,
    accepted: Option<(Ballot, Configuration)>,
    /// The highest round used or seen, across all configuration numbers.
    round: u64,
}

/// The result of learning an agreed configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Learned {
    /// The configuration is now the latest.
    News,
    /// The same or a later configuration was already known.
    Known,
    /// The configuration has another lineage, or contradicts the known one of the same epoch. It was ignored.
    Foreign,
}

impl Acceptor {
    /// Creates an acceptor that knows no configuration yet.
    #[must_use]
    pub(crate) fn new(incarnation: u64) -> Self {
        Self { incarnation, agreed: None, promised: Ballot::default(), accepted: None, round: 0 }
    }

    /// Returns the latest agreed configuration that this acceptor knows.
    #[must_use]
    pub(crate) fn agreed(&self) -> Option<&Configuration> {
        self.agreed.as_ref()
    }

    /// The successor that this incarnation has accepted, which may or may not be agreed on.
    pub(crate) fn accepted(&self) -> Option<&Configuration> {
        self.accepted.as_ref().map(|(_, next)| next)
    }

    /// Returns a ballot higher than any used or seen here.
    pub(crate) fn next_ballot(&mut self) -> Ballot {
        self.round += 1;
        Ballot { round: self.round, proposer: self.incarnation }
    }

    /// Records a competing ballot, so that the [next ballot](Self::next_ballot) is higher. An implausibly
    /// high ballot is ignored.
    pub(crate) fn outbid(&mut self, by: Ballot) {
        if self.is_near(by) {
            self.round = self.round.max(by.round);
        }
    }

    /// Records an agreed configuration. If it is new, the promise and accepted value are cleared, because its
    /// number and all earlier ones are decided.
    pub(crate) fn learn(&mut self, agreed: &Configuration) -> Learned {
        if let Some(known) = &self.agreed {
            let contradicts = known.position() == agreed.position() && known != agreed;
            if known.lineage() != agreed.lineage() || contradicts {
                return Learned::Foreign;
            }
            if known.position() >= agreed.position() {
                return Learned::Known;
            }
        }
        self.agreed = Some(agreed.clone());
        self.promised = Ballot::default();
        self.accepted = None;
        Learned::News
    }

    /// Switches to a separately founded cluster. This incarnation no longer votes in its former cluster.
    pub(crate) fn convert(&mut self, agreed: &Configuration) {
        self.agreed = Some(agreed.clone());
        self.promised = Ballot::default();
        self.accepted = None;
    }

    /// Answers a request from the proposer with incarnation `from`.
    pub(crate) fn answer(&mut self, from: u64, request: &Request) -> Reply {
        let Request { to, base, ballot, ask } = request;
        let (Ask::Promise(next) | Ask::Accept(next)) = ask;
        let makes_sense = *to == self.incarnation
            && ballot.proposer == from
            && self.is_near(*ballot)
            && base.precedes(next);
        if !makes_sense || self.learn(base) == Learned::Foreign {
            return Reply::NoVote;
        }
        if let Some(agreed) = self.agreed.as_ref().filter(|agreed| agreed.position() > base.position()) {
            return Reply::Agreed(agreed.clone());
        }
        let may_be_new = matches!(ask, Ask::Promise(_)) || next.recovers(base);
        let is_newcomer = may_be_new && next.names(self.incarnation);
        if !base.names(self.incarnation) && !is_newcomer {
            return Reply::NoVote;
        }
        if *ballot < self.promised {
            return Reply::Refused(self.promised);
        }
        self.promised = *ballot;
        self.round = self.round.max(ballot.round);
        match ask {
            Ask::Promise(_) => Reply::Promised(self.accepted.clone()),
            Ask::Accept(next) => {
                self.accepted = Some((*ballot, next.clone()));
                Reply::Accepted
            }
        }
    }

    fn is_near(&self, ballot: Ballot) -> bool {
        ballot.round > 0 && ballot.round <= self.round.saturating_add(ROUNDS_AHEAD_LIMIT)
    }
}
