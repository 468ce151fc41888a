//! Agreement on the next configuration: one instance of single-decree Paxos per configuration number, among
//! the members of the previous configuration (Lamport, "Paxos Made Simple", 2001).
//!
//! A majority of those members decides, so a partition without a majority changes nothing. Before the accept
//! phase, the proposer also needs promises from a majority of the proposed configuration, so that it never
//! starts a change that leaves too few members to continue. Waiting for them later would be worse: once a
//! value is accepted, every later proposer must propose it, even if the new member has died since.
//!
//! If so many members have died that no majority remains, no further agreement would be possible. The
//! survivors may then recover: all of them, together with the connected restarted nodes, agree on a
//! configuration of the next generation in the same two phases. It supersedes any decision of the previous
//! generation that only the dead majority knew. If no member survives, the new incarnations of the members do
//! the same, provided that some member lived long enough to send them the configuration. Recovery is safe
//! only if the other members are known to be dead. Being unreachable is not enough.
//!
//! Members keep their state only in memory. A restarted node has lost its promises, so it is a new
//! incarnation and votes only once a configuration includes it. Every request names the incarnation that it
//! is for.

mod acceptor;
mod proposal;

use serde::{Deserialize, Serialize};

use crate::cluster::placement::Configuration;

pub(crate) use acceptor::{Acceptor, Learned};
pub(crate) use proposal::{Proposal, ProposalProgress};

/// The maximum number of rounds by which a ballot may exceed the highest round seen. No correct proposer gets
/// that far ahead.
const ROUNDS_AHEAD_LIMIT: u64 = 1 << 32;

/// A Paxos ballot number. Later ballots are greater. [`Acceptor::next_ballot`] creates them and never repeats
/// one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Ballot {
    round: u64,
    /// The incarnation of the proposer.
    proposer: u64,
}

/// A proposer's request to one acceptor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Request {
    /// The target incarnation. Other incarnations of the same node must not vote on the request.
    pub(crate) to: u64,
    /// The latest agreed configuration that the proposer knows.
    pub(crate) base: Configuration,
    /// The proposer's ballot.
    pub(crate) ballot: Ballot,
    /// The phase and the proposed configuration.
    pub(crate) ask: Ask,
}

/// The Paxos phase of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Ask {
    /// Phase 1: promise to reject lower ballots, and return any accepted value. Carries the configuration
    /// that the proposer wants.
    Promise(Configuration),
    /// Phase 2: accept this as the next configuration.
    Accept(Configuration),
}

/// An answer to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The acceptor will reject lower ballots. Carries the ballot and value that it last accepted, if any.
    Promised(Option<(Ballot, Configuration)>),
    /// The acceptor has accepted the value.
    Accepted,
    /// The acceptor has promised this higher ballot.
    Refused(Ballot),
    /// The configuration number is already decided. Carries the latest configuration that the acceptor knows.
    Agreed(Configuration),
    /// This incarnation has no vote on the request, or the request is invalid.
    NoVote,
}

#[cfg(test)]
mod tests;
