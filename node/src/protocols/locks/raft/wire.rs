//! The messages between voters. They have their own types, so that the wire format does not change with the
//! Raft library.

use std::collections::BTreeSet;

use bytes::Bytes;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest, VoteResponse};
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf};
use openraft::{EmptyNode, Entry, EntryPayload, LogId, Membership};
use serde::{Deserialize, Serialize};

use super::Types;
use crate::cluster::lock_group::command::Command;
use crate::cluster::placement::LogPosition;
use crate::protocols::peers::{Rpc, VERSION_6};

/// A message for one incarnation in one generation of the group.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RaftRequest {
    pub(in crate::protocols::locks) group: u64,
    pub(in crate::protocols::locks) to: u64,
    pub(in crate::protocols::locks) message: Message,
}

impl Rpc for RaftRequest {
    const KIND: u8 = 35;
    const SINCE: u16 = VERSION_6;
    // Only nodes of this cluster know the group's number.
    const MEMBERS_ONLY: bool = false;
    type Reply = Response;
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    /// `can_commit` says whether a majority has recently responded to the leader.
    Append {
        append: Append,
        can_commit: bool,
    },
    Vote(Candidacy),
    PreVote(Candidacy),
    Transfer {
        vote: Vote,
        successor: u64,
        last: Option<LogPosition>,
    },
    /// One part of a snapshot. `transfer` is a random number that all its parts share.
    SnapshotPart {
        transfer: u64,
        index: usize,
        part: Bytes,
    },
    /// Installs the `count` parts that were sent before.
    Snapshot {
        transfer: u64,
        count: usize,
        is_partial: bool,
        vote: Vote,
        meta: Meta,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Accepted,
    AcceptedUpTo(Option<LogPosition>),
    Conflict,
    /// The receiver's vote: one that outranks an append, or the one after it has handled a snapshot.
    Vote(Vote),
    Voted {
        vote: Vote,
        is_granted: bool,
        last: Option<LogPosition>,
    },
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Vote {
    term: u64,
    leader: u64,
    is_committed: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Append {
    vote: Vote,
    previous: Option<LogPosition>,
    entries: Vec<(LogPosition, Payload)>,
    committed: Option<LogPosition>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Payload {
    Blank,
    Command(Command),
    Members(Members),
}

#[derive(Debug, Serialize, Deserialize)]
struct Members {
    sets: Vec<BTreeSet<u64>>,
    learners: BTreeSet<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    vote: Vote,
    last: Option<LogPosition>,
    is_transfer: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Meta {
    last: Option<LogPosition>,
    members: (Option<LogPosition>, Members),
}

pub(super) fn position(id: LogIdOf<Types>) -> LogPosition {
    LogPosition { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
}

pub(super) fn log_id(LogPosition { term, leader, index }: LogPosition) -> LogIdOf<Types> {
    LogId::new(LeaderId { term, node_id: leader }, index)
}

impl Vote {
    pub(super) fn of(vote: VoteOf<Types>) -> Self {
        Self { term: vote.leader_id.term, leader: vote.leader_id.node_id, is_committed: vote.committed }
    }

    pub(super) fn into_raft(self) -> VoteOf<Types> {
        openraft::Vote {
            leader_id: LeaderId { term: self.term, node_id: self.leader },
            committed: self.is_committed,
        }
    }
}

impl Members {
    fn of(members: &Membership<u64, EmptyNode>) -> Self {
        Self { sets: members.get_joint_config().clone(), learners: members.non_write_voter_ids().collect() }
    }

    fn into_raft(self) -> Membership<u64, EmptyNode> {
        Membership::new_with_defaults(self.sets, self.learners)
    }
}

impl Append {
    pub(super) fn of(request: AppendEntriesRequest<Types>) -> Self {
        let entry = |entry: EntryOf<Types>| {
            let payload = match entry.payload {
                EntryPayload::Blank => Payload::Blank,
                EntryPayload::Normal(command) => Payload::Command(command),
                EntryPayload::Membership(members) => Payload::Members(Members::of(&members)),
            };
            (position(entry.log_id), payload)
        };
        Self {
            vote: Vote::of(request.vote),
            previous: request.prev_log_id.map(position),
            entries: request.entries.into_iter().map(entry).collect(),
            committed: request.leader_commit.map(position),
        }
    }

    pub(super) fn into_raft(self) -> AppendEntriesRequest<Types> {
        let entry = |(at, payload)| {
            let payload = match payload {
                Payload::Blank => EntryPayload::Blank,
                Payload::Command(command) => EntryPayload::Normal(command),
                Payload::Members(members) => EntryPayload::Membership(members.into_raft()),
            };
            Entry { log_id: log_id(at), payload }
        };
        AppendEntriesRequest {
            vote: self.vote.into_raft(),
            prev_log_id: self.previous.map(log_id),
            entries: self.entries.into_iter().map(entry).collect(),
            leader_commit: self.committed.map(log_id),
        }
    }
}

impl Candidacy {
    pub(super) fn of(request: &VoteRequest<Types>) -> Self {
        Self {
            vote: Vote::of(request.vote),
            last: request.last_log_id.map(position),
            is_transfer: request.leadership_transfer_from.is_some(),
        }
    }

    /// The library overrides a leader's lease only for a transfer by that leader, and the message does not name one.
    /// A transfer therefore counts as coming from the leader in `own_vote`. This is safe, because no read relies on
    /// the lease.
    pub(super) fn into_raft(self, own_vote: VoteOf<Types>) -> VoteRequest<Types> {
        VoteRequest {
            vote: self.vote.into_raft(),
            last_log_id: self.last.map(log_id),
            leadership_transfer_from: self.is_transfer.then_some(own_vote),
        }
    }
}

impl Meta {
    pub(super) fn of(meta: &SnapshotMetaOf<Types>) -> Self {
        let members = &meta.last_membership;
        Self {
            last: meta.last_log_id.map(position),
            members: (members.log_id().map(position), Members::of(members.membership())),
        }
    }

    pub(super) fn into_raft(self) -> SnapshotMetaOf<Types> {
        let (at, members) = self.members;
        let last_membership = StoredMembershipOf::<Types>::new(at.map(log_id), members.into_raft());
        SnapshotMetaOf::<Types> { last_log_id: self.last.map(log_id), last_membership }
    }
}

impl Response {
    /// `last` is the last entry of the request, or the previous one if it has none.
    pub(super) fn of_append(result: &AppendResult<Types>, last: Option<LogIdOf<Types>>) -> Self {
        match result {
            Ok(accepted) if *accepted == last => Self::Accepted,
            Ok(accepted) => Self::AcceptedUpTo(accepted.map(position)),
            // The message has no room for the hint, so the leader searches for the last common entry.
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::Vote(Vote::of(*vote)),
        }
    }

    /// Returns the result of the request with the entries after `previous` up to `last`, or `None` if this cannot be
    /// its response.
    pub(super) fn into_append(
        self,
        previous: Option<LogIdOf<Types>>,
        last: Option<LogIdOf<Types>>,
    ) -> Option<AppendResult<Types>> {
        Some(match self {
            Self::Accepted => Ok(last),
            Self::AcceptedUpTo(accepted) => Ok(accepted.map(log_id)),
            Self::Conflict => Err(AppendError::Conflict { log_id: previous?, hint: None }),
            Self::Vote(vote) => Err(AppendError::HigherVote(vote.into_raft())),
            Self::Voted { .. } => return None,
        })
    }

    pub(super) fn of_vote(response: &VoteResponse<Types>) -> Self {
        Self::Voted {
            vote: Vote::of(response.vote),
            is_granted: response.vote_granted,
            last: response.last_log_id.map(position),
        }
    }

    pub(super) fn into_vote(self) -> Option<VoteResponse<Types>> {
        let Self::Voted { vote, is_granted, last } = self else { return None };
        Some(VoteResponse::new(vote.into_raft(), last.map(log_id), is_granted))
    }
}
