//! The members whose majority a primary needs, in a cluster where every member owns every key.
//!
//! The rules are those of [quorums](super::tally). They are copied out of the configuration, so that routing can
//! apply them without its lock.

use super::ClusterConfig;
use crate::cluster::placement::{RingEpoch, Share};

/// The incarnations that count towards a majority. Without a configuration there is no majority.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Voters {
    /// The epoch that introduced the members.
    pub(crate) placed: Option<RingEpoch>,
    pub(crate) members: Vec<u64>,
    /// The members of the previous configuration that may be alive.
    pub(crate) former: Vec<u64>,
    /// Whether writes still need a majority of the former members.
    pub(crate) needs_former: bool,
    /// Lists of incarnations that have caught up, each with how many of them have all answered writes together.
    pub(crate) sources: Vec<(Vec<u64>, usize)>,
}

impl Voters {
    /// Returns whether a write that these incarnations hold survives every takeover.
    pub(crate) fn is_majority(&self, includes: impl Fn(u64) -> bool) -> bool {
        let suffices = |voters: &[u64]| voters.iter().filter(|it| includes(**it)).count() > voters.len() / 2;
        suffices(&self.members) && (!self.needs_former || suffices(&self.former))
    }

    /// Returns whether these incarnations together have every write that a majority has held.
    pub(crate) fn have_all_writes(&self, includes: impl Fn(u64) -> bool) -> bool {
        self.sources
            .iter()
            .any(|(sources, needed)| sources.iter().filter(|it| includes(**it)).count() >= *needed)
    }
}

impl ClusterConfig {
    pub(crate) fn voters(&self) -> Voters {
        let Some(owners) = &self.owners else { return Voters::default() };
        let members = owners.configuration().members();
        let former = owners.former_members();
        let placed = Some(owners.placed());
        let select = |list: &[Share], test: &dyn Fn(&Share) -> bool| {
            Vec::from_iter(list.iter().filter(|member| test(member)).map(|member| member.incarnation))
        };
        let sources = if owners.configuration().is_suspended(0) {
            Vec::new()
        } else {
            vec![
                (select(members, &|member| self.counts(member, 0)), members.len() / 2 + 1),
                (select(former, &|member| self.still_serves(owners, member)), former.len() / 2 + 1),
            ]
        };
        Voters {
            placed,
            members: select(members, &|_| true),
            former: select(former, &|member| !self.is_dead(member)),
            needs_former: !former.is_empty() && !self.are_former_owners_done(owners, 0),
            sources,
        }
    }
}
