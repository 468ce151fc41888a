//! The record of the Raft group that keeps locks and strong keys. It is a part of the configuration, so that
//! all members agree on which nodes may vote.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Share;

/// The maximum number of voters.
pub(crate) const VOTERS_LIMIT: usize = 5;

/// The current generation of the group, with every voter set that can be in effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupRecord {
    /// Increases by one with each amendment of the record.
    pub(crate) revision: u64,
    /// A random number that all generations since the group's founding share.
    pub(crate) series: u64,
    /// Starts at one, and increases with each recovery.
    pub(crate) generation: u64,
    /// A random number that identifies this generation in messages, even among different clusters.
    pub(crate) id: u64,
    pub(crate) origin: Origin,
    /// The number of incomplete recoveries since the founding.
    pub(crate) losses: u64,
    pub(crate) voters: Vec<Share>,
    /// The voter set that the group is changing to.
    pub(crate) next: Option<Vec<Share>>,
    /// Whether `voters` is still the set that this generation began with.
    pub(crate) has_first_voters: bool,
    pub(crate) doubt: Doubt,
}

/// The source of the state with which a generation begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Origin {
    /// The group is new and empty.
    Founded(Quiet),
    /// The state has everything that the previous generation committed.
    Inherited(HeritageId),
    /// Committed changes may be missing. The keys come from the best state that was found, if any.
    Lost(Option<HeritageId>),
}

/// Identifies the state that one voter obtained by replaying its log. Later states compare as greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct HeritageId {
    pub(crate) series: u64,
    pub(crate) generation: u64,
    pub(crate) last: Option<LogPosition>,
    pub(crate) holder: u64,
}

/// The position of a log entry. It is ordered as Raft compares logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogPosition {
    pub(crate) term: u64,
    pub(crate) leader: u64,
    pub(crate) index: u64,
}

/// Evidence that leases of an earlier group have ended. The default is no evidence.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Quiet {
    /// How long no group can have granted a lease, at least.
    pub(crate) ms: u64,
    /// Whether no incarnation in this cluster has held a guard.
    pub(crate) has_no_guards: bool,
}

/// How far a recovery of the cluster configuration has put the record in doubt. The members that died may
/// have amended it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Doubt {
    None,
    /// Half of the members survived, so at most one amendment is missing.
    Half,
    /// Any number of amendments may be missing.
    Minority,
}

impl Origin {
    pub(crate) fn heritage(self) -> Option<HeritageId> {
        match self {
            Self::Founded(_) => None,
            Self::Inherited(heritage) => Some(heritage),
            Self::Lost(heritage) => heritage,
        }
    }
}

impl GroupRecord {
    /// Returns the record of a new group. `id` is random.
    pub(crate) fn founded(id: u64, quiet: Quiet, voters: Vec<Share>) -> Self {
        Self {
            revision: 1,
            series: id,
            generation: 1,
            id,
            origin: Origin::Founded(quiet),
            losses: 0,
            voters,
            next: None,
            has_first_voters: true,
            doubt: Doubt::None,
        }
    }

    /// Returns the amendment that begins the next generation. `id` is random.
    pub(crate) fn recovered(&self, id: u64, origin: Origin, is_complete: bool, voters: Vec<Share>) -> Self {
        Self {
            revision: self.revision + 1,
            series: self.series,
            generation: self.generation + 1,
            origin,
            losses: self.losses + u64::from(!is_complete),
            ..Self::founded(id, Quiet::default(), voters)
        }
    }

    /// Returns the amendment that announces a change of the voters, or records its result.
    pub(crate) fn with_voters(&self, voters: Vec<Share>, next: Option<Vec<Share>>) -> Self {
        Self { revision: self.revision + 1, voters, next, has_first_voters: false, ..self.clone() }
    }

    /// Returns the record that a recovery of the cluster configuration inherits.
    pub(super) fn doubted(&self, survivors: usize, members: usize) -> Self {
        let is_half = 2 * survivors >= members && self.doubt == Doubt::None;
        Self { doubt: if is_half { Doubt::Half } else { Doubt::Minority }, ..self.clone() }
    }

    /// Returns the voter sets that can be in effect.
    pub(crate) fn sets(&self) -> impl Iterator<Item = BTreeSet<u64>> {
        [&self.voters].into_iter().chain(&self.next).map(|set| incarnations(set))
    }

    /// Returns the voters of all sets, each once.
    pub(crate) fn all_voters(&self) -> impl Iterator<Item = &Share> {
        let added = self.next.iter().flatten().filter(|voter| !self.voters.contains(voter));
        self.voters.iter().chain(added)
    }

    pub(crate) fn includes(&self, incarnation: u64) -> bool {
        self.all_voters().any(|voter| voter.incarnation == incarnation)
    }

    pub(super) fn is_valid(&self) -> bool {
        self.sets().all(|set| (1..=VOTERS_LIMIT).contains(&set.len())) && self.revision < u64::MAX >> 1
    }
}

pub(crate) fn incarnations(nodes: &[Share]) -> BTreeSet<u64> {
    nodes.iter().map(|node| node.incarnation).collect()
}
