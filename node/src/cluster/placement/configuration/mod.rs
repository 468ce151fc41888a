//! The configuration: the numbered member list from which placement is computed.

mod encoding;

use std::collections::BTreeSet;
use std::num::NonZeroU16;

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::suspension::{Suspended, Suspension};
use super::{GroupRecord, Replicas};

/// The maximum number of members in a configuration.
pub const MEMBERS_LIMIT: usize = 256;
/// The maximum configuration number.
const NUMBER_LIMIT: u64 = u64::MAX >> 1;
/// The maximum length of a zone name, in bytes.
pub(crate) const ZONE_BYTES_LIMIT: usize = 64;

/// One member of a configuration.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Share {
    /// The node's name. A node that restarts under the same name owns the same slots.
    pub node: NodeId,
    /// The incarnation, which identifies one start of the node. It does not affect placement.
    pub incarnation: u64,
    /// The member's share of the slots, relative to the weights of the other members.
    pub weight: NonZeroU16,
    /// The member's failure domain. The replicas of a slot go to different zones if there are enough zones.
    pub zone: String,
}

impl Share {
    /// Returns whether this is a valid member of a configuration.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.zone.len() <= ZONE_BYTES_LIMIT
    }
}

/// The identity of a cluster, fixed when it is founded. An older lineage compares as less.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Lineage {
    /// The founder's wall-clock time at the founding, in milliseconds since the Unix epoch.
    pub founded_ms: u64,
    /// The incarnation that founded the cluster.
    pub founder: u64,
    /// Whether the cluster was founded by a node without seeds, and so without a vote.
    pub alone: bool,
}

/// The position of a configuration within its lineage. Later epochs compare as greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RingEpoch {
    /// The number of times that the survivors have recovered the cluster after a majority died.
    pub generation: u64,
    /// A hash of the last recovery's survivors and base configuration, or zero in generation zero. If two
    /// sides recover the same generation independently, their epochs still differ, and the side with the
    /// lesser epoch yields.
    pub branch: u64,
    /// The sequence number, which increases by one with each configuration.
    pub number: u64,
}

impl RingEpoch {
    /// The epoch of the first configuration.
    pub const FIRST: Self = Self { generation: 0, branch: 0, number: 1 };

    fn next(self) -> Self {
        Self { number: self.number + 1, ..self }
    }

    fn recovered(self, branch: u64) -> Self {
        Self { generation: self.generation + 1, branch, ..self.next() }
    }
}

impl std::fmt::Display for RingEpoch {
    /// Writes the number, followed by a dot and the generation unless that is zero.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.generation {
            0 => write!(f, "{}", self.number),
            generation => write!(f, "{}.{generation}", self.number),
        }
    }
}

/// The members that own the slots, as agreed by a majority. Decoding rejects invalid configurations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Configuration {
    lineage: Lineage,
    epoch: RingEpoch,
    replicas: Replicas,
    members: Vec<Share>,
    former: Option<Former>,
    /// The number of replicas among the former members, if `replicas` would give them other slots.
    former_replicas: Option<Replicas>,
    suspended: Option<Suspended>,
    group: Option<Box<GroupRecord>>,
}

/// The predecessor of a configuration. The previous owners are needed while slots move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Former {
    /// The epoch that introduced these members.
    pub epoch: RingEpoch,
    /// The members, sorted by name.
    pub members: Vec<Share>,
}

/// The reason why a configuration is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidConfiguration {
    /// The epoch cannot be reached by counting up from the first one.
    #[error("{0} is not a valid configuration epoch")]
    Epoch(RingEpoch),
    /// The configuration has no members.
    #[error("a configuration needs a member")]
    Empty,
    /// The configuration has too many members.
    #[error("{members} members exceed the limit of {MEMBERS_LIMIT}")]
    TooMany {
        /// The number of members.
        members: usize,
    },
    /// Two members have the same name or the same incarnation.
    #[error("{0} is listed twice")]
    Twice(NodeId),
    /// A zone's name is too long.
    #[error("the zone name of {0} is longer than {ZONE_BYTES_LIMIT} bytes")]
    ZoneTooLong(NodeId),
}

impl Configuration {
    /// Creates a configuration without a predecessor. The order of `members` does not matter.
    ///
    /// # Errors
    /// See [`InvalidConfiguration`].
    pub fn new(
        lineage: Lineage,
        epoch: RingEpoch,
        replicas: Replicas,
        mut members: Vec<Share>,
    ) -> Result<Self, InvalidConfiguration> {
        members.sort_unstable();
        if epoch.number > NUMBER_LIMIT || epoch.generation > epoch.number {
            return Err(InvalidConfiguration::Epoch(epoch));
        }
        if members.is_empty() {
            return Err(InvalidConfiguration::Empty);
        }
        if members.len() > MEMBERS_LIMIT {
            return Err(InvalidConfiguration::TooMany { members: members.len() });
        }
        let mut nodes = BTreeSet::new();
        let mut incarnations = BTreeSet::new();
        let mut is_first =
            |member: &Share| nodes.insert(member.node.clone()) && incarnations.insert(member.incarnation);
        if let Some(twice) = members.iter().find(|member| !is_first(member)) {
            return Err(InvalidConfiguration::Twice(twice.node.clone()));
        }
        if let Some(long) = members.iter().find(|member| !member.is_valid()) {
            return Err(InvalidConfiguration::ZoneTooLong(long.node.clone()));
        }
        Ok(Self {
            lineage,
            epoch,
            replicas,
            members,
            former: None,
            former_replicas: None,
            suspended: None,
            group: None,
        })
    }

    fn into_former(self) -> Former {
        Former { epoch: self.placed(), members: self.members }
    }

    /// Returns a successor of this configuration with the given epoch and members.
    fn before(&self, epoch: RingEpoch, members: Vec<Share>) -> Result<Self, InvalidConfiguration> {
        let next = Self::new(self.lineage, epoch, self.replicas, members)?;
        let suspended =
            self.suspension().map(|suspension| Suspended { placed: epoch, suspension: suspension.clone() });
        let group = self.group_of_successor(epoch, &next.members);
        Ok(Self { former: Some(self.clone().into_former()), suspended, group, ..next })
    }

    fn group_of_successor(&self, epoch: RingEpoch, members: &[Share]) -> Option<Box<GroupRecord>> {
        let survivors = members.iter().filter(|member| self.names(member.incarnation)).count();
        match &self.group {
            Some(group) if epoch.generation > self.epoch.generation => {
                Some(Box::new(group.doubted(survivors, self.members.len())))
            }
            group => group.clone(),
        }
    }

    pub(crate) fn group(&self) -> Option<&GroupRecord> {
        self.group.as_deref()
    }

    /// Returns the amendment that replaces the record of the lock group. It keeps the epoch, so that it
    /// affects no slot, lease or drain.
    pub(crate) fn with_group(&self, record: GroupRecord) -> Self {
        Self { group: Some(Box::new(record)), ..self.clone() }
    }

    /// Returns the successor that has the same members and no lock group. It skips a number, so that a node
    /// which missed the whole life of the group notices that it has missed something.
    pub(crate) fn ending_group(&self) -> Self {
        let epoch = self.epoch.next().next();
        Self {
            epoch,
            former: Some(self.clone().into_former()),
            former_replicas: None,
            suspended: self.suspended.clone().map(|suspended| Suspended { placed: epoch, ..suspended }),
            group: None,
            ..self.clone()
        }
    }

    /// Returns the successor that has the same members and `replicas = all`.
    pub(crate) fn fully_replicated(&self) -> Self {
        let former = Some(self.clone().into_former());
        let next =
            Self { epoch: self.epoch.next(), former, former_replicas: None, suspended: None, ..self.clone() };
        next.with_replicas(Replicas::All)
    }

    /// Raises the number of replicas of a new [successor](Self::followed_by), so that every member owns every slot.
    pub(crate) fn owned_by_all(self) -> Self {
        let replicas = self.replicas.at_least(self.members.len());
        self.with_replicas(replicas)
    }

    /// Changes the number of replicas. The former owners stay.
    fn with_replicas(self, replicas: Replicas) -> Self {
        let former = self.former.as_ref().map_or(0, |former| former.members.len());
        let former_replicas = Some(self.replicas).filter(|old| old.among(former) != replicas.among(former));
        Self { replicas, former_replicas, ..self }
    }

    /// Returns the number of replicas among the former members.
    pub(crate) fn former_replicas(&self) -> Replicas {
        self.former_replicas.unwrap_or(self.replicas)
    }

    /// Returns whether every member owns every slot.
    pub(crate) fn is_owned_by_all(&self) -> bool {
        self.owners_per_slot() == self.members.len()
    }

    /// Returns how often the record of the lock group has been amended, or zero if there is no such group.
    /// Amendments share their [epoch](Self::epoch).
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.group.as_ref().map_or(0, |group| group.revision)
    }

    /// Returns the position in the sequence of agreements.
    pub(crate) fn position(&self) -> (RingEpoch, u64) {
        (self.epoch, self.revision())
    }

    /// Returns the next configuration, with the same members and former members and the given suspension.
    pub(crate) fn amended(&self, suspension: Suspension) -> Self {
        let suspended = Some(Suspended { placed: self.placed(), suspension });
        Self { epoch: self.epoch.next(), suspended, ..self.clone() }
    }

    /// Clears the suspension that a [successor](Self::followed_by) has inherited.
    pub(crate) fn without_suspension(self) -> Self {
        Self { suspended: None, ..self }
    }

    pub(crate) fn suspension(&self) -> Option<&Suspension> {
        self.suspended.as_ref().map(|suspended| &suspended.suspension)
    }

    /// Returns whether a slot refuses quorum operations, because nodes that may hold the only copies of its
    /// acknowledged writes are missing.
    #[must_use]
    pub fn is_suspended(&self, slot: u16) -> bool {
        self.suspension().is_some_and(|suspension| suspension.slots.contains(slot))
    }

    /// Returns the epoch that introduced the current members. Progress in moving slots is measured against
    /// this epoch, so that amendments do not reset it.
    pub(crate) fn placed(&self) -> RingEpoch {
        self.suspended.as_ref().map_or(self.epoch, |suspended| suspended.placed)
    }

    /// Returns the next configuration, with the given members.
    ///
    /// # Errors
    /// See [`InvalidConfiguration`].
    pub fn followed_by(&self, members: Vec<Share>) -> Result<Self, InvalidConfiguration> {
        self.before(self.epoch.next(), members)
    }

    /// Returns the configuration that the surviving `incarnations` agree on once all other members are dead.
    ///
    /// # Errors
    /// See [`InvalidConfiguration`].
    pub fn survived_by(&self, incarnations: &BTreeSet<u64>) -> Result<Self, InvalidConfiguration> {
        let survivors = self.members.iter().filter(|member| incarnations.contains(&member.incarnation));
        self.succeeded_by(survivors.cloned().collect())
    }

    /// Returns the configuration that `successors` agree on without a majority. They are the survivors and
    /// the new incarnations of dead members.
    ///
    /// # Errors
    /// See [`InvalidConfiguration`].
    pub fn succeeded_by(&self, mut successors: Vec<Share>) -> Result<Self, InvalidConfiguration> {
        successors.sort_unstable();
        let epoch = self.epoch.recovered(self.branch_of(&successors));
        self.before(epoch, successors)
    }

    /// Returns the branch that a recovery by `survivors` starts: a hash of their incarnations and of this
    /// configuration's epoch and members.
    fn branch_of(&self, survivors: &[Share]) -> u64 {
        let epoch = [self.epoch.generation, self.epoch.branch, self.epoch.number];
        let members = self.members.iter().chain(survivors).map(|member| member.incarnation);
        let mut hasher = Xxh3::new();
        for part in epoch.into_iter().chain([self.members.len() as u64]).chain(members) {
            hasher.update(&part.to_le_bytes());
        }
        hasher.digest()
    }

    /// Returns the lineage, which identifies the cluster.
    #[must_use]
    pub fn lineage(&self) -> Lineage {
        self.lineage
    }

    /// Returns the position of this configuration within its lineage.
    #[must_use]
    pub fn epoch(&self) -> RingEpoch {
        self.epoch
    }

    /// Returns the configured number of owners per slot.
    #[must_use]
    pub fn replicas(&self) -> Replicas {
        self.replicas
    }

    /// Returns whether this configuration has the same lineage as `other`, and a later epoch or revision.
    #[must_use]
    pub fn is_later_than(&self, other: &Self) -> bool {
        self.lineage == other.lineage && self.position() > other.position()
    }

    /// Returns the members, sorted by name.
    #[must_use]
    pub fn members(&self) -> &[Share] {
        &self.members
    }

    /// Returns the predecessor, or `None` for the first configuration.
    #[must_use]
    pub fn former(&self) -> Option<&Former> {
        self.former.as_ref()
    }

    /// Returns whether `incarnation` is a member.
    #[must_use]
    pub fn names(&self, incarnation: u64) -> bool {
        self.members.iter().any(|member| member.incarnation == incarnation)
    }

    /// Returns the incarnation of the member named `node`.
    #[must_use]
    pub fn incarnation_of(&self, node: &NodeId) -> Option<u64> {
        self.members.iter().find(|member| member.node == *node).map(|member| member.incarnation)
    }

    /// Returns whether `incarnations` includes more than half of the members. Non-members are ignored.
    #[must_use]
    pub fn is_majority(&self, incarnations: &BTreeSet<u64>) -> bool {
        let members = self.members.iter().filter(|member| incarnations.contains(&member.incarnation));
        2 * members.count() > self.members.len()
    }

    /// Returns whether `next` is a valid direct successor. It must have either the next number, with any
    /// members or only a wider suspension, or the next [generation](RingEpoch::generation), with members only
    /// removed or replaced by incarnations of the same name, or with new names only. A successor may instead
    /// change only the record of the lock group.
    #[must_use]
    pub fn precedes(&self, next: &Self) -> bool {
        match &next.group {
            Some(record) if next.epoch == self.epoch => {
                record.revision == self.revision() + 1 && *next == self.with_group((**record).clone())
            }
            None if self.group.is_some() => *next == self.ending_group(),
            group => {
                *group == self.group_of_successor(next.epoch, &next.members)
                    && self.precedes_in_placement(next)
            }
        }
    }

    /// Like `precedes`, but ignores the record of the lock group.
    pub(crate) fn precedes_in_placement(&self, next: &Self) -> bool {
        if let Some(suspension) = next.suspension().filter(|_| next.placed() != next.epoch) {
            return *next == Self { group: next.group.clone(), ..self.amended(suspension.clone()) }
                && self.suspension().is_none_or(|before| suspension.covers(before));
        }
        let fits = match next.epoch {
            epoch if epoch == self.epoch.next() => {
                next.suspension().is_none_or(|kept| Some(kept) == self.suspension())
            }
            epoch if epoch == self.epoch.recovered(self.branch_of(&next.members)) => {
                let succeeds = |member: &Share| self.incarnation_of(&member.node).is_some();
                (next.members.iter().all(succeeds) || !next.members.iter().any(succeeds))
                    && next.suspension() == self.suspension()
            }
            _ => false,
        };
        let follows = |former: &Former| former.epoch == self.placed() && former.members == self.members;
        let keeps_former_owners = next.former_replicas().among(self.members.len()) == self.owners_per_slot();
        let may_change_replicas = match (self.replicas, next.replicas) {
            (Replicas::All, _) => false,
            (_, Replicas::All) => self.is_owned_by_all(),
            _ => next.is_owned_by_all(),
        };
        fits && keeps_former_owners
            && (next.replicas == self.replicas || may_change_replicas)
            && self.lineage == next.lineage
            && next.former.as_ref().is_some_and(follows)
    }

    /// Returns whether this configuration followed `base` through a recovery by
    /// [survivors](Self::survived_by) or [successors](Self::succeeded_by).
    #[must_use]
    pub fn recovers(&self, base: &Self) -> bool {
        self.epoch.generation > base.epoch.generation
    }

    /// Returns the actual number of owners per slot.
    #[must_use]
    pub fn owners_per_slot(&self) -> usize {
        self.replicas.among(self.members.len())
    }
}
