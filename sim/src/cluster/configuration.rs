//! Checks of the numbered configuration that nodes agree on.

use std::time::Duration;

use rumour::placement::RingEpoch;

use super::{Cluster, node_name};

/// Maximum time to agree on a few changes, once all nodes are connected and the changes are known.
const AGREEMENT_BOUND: Duration = Duration::from_secs(30);

impl Cluster {
    /// Checks that all nodes have the same configuration for each epoch.
    pub(super) fn inspect_configurations(&self) {
        self.with_running(|name, running| {
            let Some(known) = running.node.configuration() else { return };
            let mut configurations = self.shared.configurations.lock();
            let other = configurations
                .entry((known.lineage(), known.epoch(), known.revision()))
                .or_insert_with(|| known.clone());
            if *other != known {
                let detail = format!("{name} knows {known:?}, another node {other:?}");
                self.violation("each epoch has one configuration", detail);
            }
        });
    }

    /// Splits the running nodes into those that have the latest configuration among them, and the rest.
    pub fn by_knowledge(&self) -> (Vec<usize>, Vec<usize>) {
        let known = |node: &usize| {
            let configuration = self.configuration_at(*node);
            (configuration.map(|configuration| configuration.epoch()), *node)
        };
        let known: Vec<_> = self.running().iter().map(known).collect();
        let latest = known.iter().map(|(epoch, _)| *epoch).max().flatten();
        let (knowing, others): (Vec<_>, Vec<_>) = known.into_iter().partition(|(epoch, _)| *epoch == latest);
        let nodes = |known: Vec<(_, usize)>| known.into_iter().map(|(_, node)| node).collect();
        (nodes(knowing), nodes(others))
    }

    /// Returns whether the configuration of any running node lists `node`.
    pub(crate) fn is_listed(&self, node: usize) -> bool {
        self.running().into_iter().any(|other| self.lists(other, node))
    }

    /// Returns whether the configuration of `node` lists `member`.
    pub(crate) fn lists(&self, node: usize, member: usize) -> bool {
        let name = node_name(member);
        let known = self.configuration_at(node);
        known.is_some_and(|known| known.members().iter().any(|one| one.node.as_str() == name))
    }

    /// Returns the epoch (number and generation) of the latest observed configuration.
    pub fn latest_epoch(&self) -> Option<RingEpoch> {
        self.shared.configurations.lock().keys().map(|(_, epoch, _)| *epoch).max()
    }

    /// Waits until all running nodes share one configuration that lists exactly those nodes. The deadline
    /// allows for the time needed to remove dead nodes.
    pub async fn check_configuration(&self) {
        let tuning = self.tuning();
        let bound = tuning.rebalance_after + tuning.suspicion * 2 + AGREEMENT_BOUND;
        let is_agreed = || {
            let (mut all_named, mut known) = (true, Vec::new());
            self.with_running(|_, running| {
                let status = running.node.status().configuration;
                all_named &= status.is_some_and(|configuration| configuration.is_member);
                known.push(running.node.configuration());
            });
            let same = known.windows(2).all(|pair| pair[0] == pair[1]);
            let members = known.first().and_then(Option::as_ref).map(|known| known.members().len());
            all_named && same && members == Some(known.len())
        };
        if self.wait_until(bound, is_agreed).await.is_none() {
            let mut detail = format!("not within {} s:", bound.as_secs());
            self.with_running(|name, running| {
                let known = running.node.configuration();
                let known = known.map(|known| {
                    let members =
                        known.members().iter().map(|member| (member.node.to_string(), member.incarnation));
                    (known.lineage(), known.epoch().to_string(), members.collect::<Vec<_>>())
                });
                detail += &format!(" {name} knows {known:?};");
            });
            self.violation("the members are exactly the running nodes", detail);
        }
    }
}
