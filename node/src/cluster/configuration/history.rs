//! The history of configurations that a node has adopted.

use std::collections::{BTreeMap, VecDeque};

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use crate::cluster::placement::{Configuration, Share};

/// The maximum number of configurations remembered.
const CHANGES_LIMIT: usize = 256;
/// The maximum number of member names remembered.
const NAMES_LIMIT: usize = 4096;

/// A configuration that a node adopted, and how it differs from the previous one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigurationChange {
    /// The configuration number, which keeps increasing across recoveries.
    pub number: u64,
    /// The number of recoveries from a lost majority up to this configuration.
    pub generation: u64,
    /// When the reporting node learned of it, in milliseconds since the Unix epoch by its own clock.
    pub at_ms: u64,
    /// All members.
    pub members: Vec<NodeId>,
    /// Members that were not in the previous configuration known to the node.
    pub added: Vec<NodeId>,
    /// Members of the previous configuration that are not in this one.
    pub removed: Vec<NodeId>,
    /// Members whose incarnation changed.
    pub restarted: Vec<NodeId>,
}

#[derive(Debug, Default)]
pub(super) struct History {
    changes: VecDeque<ConfigurationChange>,
    latest: Option<Configuration>,
    /// The latest incarnation of each name that has been a member.
    names: BTreeMap<NodeId, u64>,
    is_latest_new: bool,
}

impl History {
    pub(super) fn changes(&self) -> impl Iterator<Item = &ConfigurationChange> {
        self.changes.iter()
    }

    pub(super) fn latest(&self) -> Option<&Configuration> {
        self.latest.as_ref()
    }

    /// Returns the latest change, unless it has been taken before.
    pub(super) fn take_latest(&mut self) -> Option<ConfigurationChange> {
        std::mem::take(&mut self.is_latest_new).then(|| self.changes.back().cloned()).flatten()
    }

    /// Records a configuration that differs from the latest only in its lock group. It is not listed.
    pub(super) fn amend(&mut self, configuration: Configuration) {
        self.latest = Some(configuration);
    }

    /// Returns whether a node of this name is known to have been a member of the current cluster.
    pub(super) fn knows(&self, node: &NodeId) -> bool {
        self.names.contains_key(node)
    }

    /// Returns whether this incarnation, and not merely its name, has been a member of the current cluster.
    pub(super) fn has_listed(&self, node: &Share) -> bool {
        self.names.get(&node.node) == Some(&node.incarnation)
    }

    /// Forgets the member names when this node joins another cluster.
    pub(super) fn clear_names(&mut self) {
        self.names.clear();
    }

    pub(super) fn note(&mut self, configuration: &Configuration, at_ms: u64) {
        let before = self.latest.as_ref().map_or_default(Configuration::members);
        let members = configuration.members();
        let named = |node: &NodeId| before.iter().find(|member| member.node == *node);
        let mut change = ConfigurationChange {
            number: configuration.epoch().number,
            generation: configuration.epoch().generation,
            at_ms,
            members: members.iter().map(|member| member.node.clone()).collect(),
            added: Vec::new(),
            removed: Vec::new(),
            restarted: Vec::new(),
        };
        for member in members {
            match named(&member.node) {
                None => change.added.push(member.node.clone()),
                Some(known) if known.incarnation != member.incarnation => {
                    change.restarted.push(member.node.clone());
                }
                Some(_) => {}
            }
            if self.names.len() < NAMES_LIMIT || self.knows(&member.node) {
                self.names.insert(member.node.clone(), member.incarnation);
            }
        }
        let gone = before.iter().filter(|member| !change.members.contains(&member.node));
        change.removed.extend(gone.map(|member| member.node.clone()));
        self.changes.push_back(change);
        if self.changes.len() > CHANGES_LIMIT {
            self.changes.pop_front();
        }
        self.latest = Some(configuration.clone());
        self.is_latest_new = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::placement::Replicas;
    use crate::cluster::placement::testing::{founded, member, members, name};

    #[test]
    fn change_names_the_added_removed_and_restarted_members_once() {
        let mut history = History::default();
        history.note(&founded(Replicas::All, members(1..=3)), 10);
        history.note(&founded(Replicas::All, vec![member(1, 1), member(2, 9), member(4, 4)]), 20);
        let ConfigurationChange { added, removed, restarted, .. } = history.take_latest().unwrap();
        assert_eq!([added, removed, restarted], [4, 3, 2].map(|node| vec![name(node)]));
        assert_eq!(history.take_latest(), None);
        assert_eq!([3, 5].map(|node| history.knows(&name(node))), [true, false]);
        history.clear_names();
        assert!(!history.knows(&name(3)));
    }

    #[test]
    fn oldest_change_is_dropped_at_the_limit() {
        let (mut history, configuration) = (History::default(), founded(Replicas::All, members([1])));
        (0..=CHANGES_LIMIT as u64).for_each(|at_ms| history.note(&configuration, at_ms));
        assert!(history.changes().map(|change| change.at_ms).eq(1..=CHANGES_LIMIT as u64));
    }
}
