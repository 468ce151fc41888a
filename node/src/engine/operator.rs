//! Cluster-wide operator requests, made through one node.

#[cfg(feature = "admin")]
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::time::Duration;

use rumour_transport::NodeId;

use super::Engine;
use crate::cluster::configuration::Coverage;
use crate::cluster::gossip::MemberState;
use crate::replica::error::MaintenanceError;
#[cfg(feature = "admin")]
use crate::replica::report::status::{Figures, Margins};

/// A member's placement and status in the configuration.
#[cfg(feature = "admin")]
#[derive(Debug, Default)]
pub(crate) struct MemberPlace {
    pub(crate) zone: String,
    pub(crate) slots: u64,
    /// Whether the member is in maintenance.
    pub(crate) is_kept: bool,
    /// Whether the member holds all the data that it owns.
    pub(crate) is_filled: bool,
}

impl Engine {
    /// Puts a member in maintenance for `time`, so that it keeps its slots while it is unreachable. Zero ends
    /// the maintenance. Returns the end time, in milliseconds since the Unix epoch.
    ///
    /// # Errors
    /// See [`MaintenanceError`].
    pub async fn maintain(&self, member: NodeId, time: Duration) -> Result<u64, MaintenanceError> {
        self.control().ok_or(MaintenanceError::Stopped)?.maintain(member, time).await
    }

    /// Returns how many replicas of the slots are reachable, or `None` while no cluster is known.
    #[must_use]
    pub fn coverage(&self) -> Option<Coverage> {
        let up = self.incarnations_up();
        let is_up = |incarnation: u64| up.contains(&incarnation);
        let holders = self.inner.cluster.lock().holders(is_up);
        holders.map(|holders| holders.coverage())
    }

    #[cfg(feature = "admin")]
    pub(crate) fn margins(&self) -> Margins {
        let up = self.incarnations_up();
        self.inner.cluster.lock().margins(&up)
    }

    fn incarnations_up(&self) -> BTreeSet<u64> {
        let mut up = self.members();
        up.retain(|member| !matches!(member.state, MemberState::Suspect | MemberState::Down));
        up.iter().map(|member| member.incarnation).collect()
    }

    #[cfg(feature = "admin")]
    pub(crate) fn place_of(&self, node: &NodeId) -> MemberPlace {
        let now_ms = self.inner.clock.wall_ms();
        let cluster = self.inner.cluster.lock();
        let owners = cluster.owners().cloned();
        let is_kept = cluster.maintenance.until_ms(node, now_ms).is_some();
        let incarnation = cluster.configuration().and_then(|known| known.incarnation_of(node));
        let is_filled = incarnation.is_some_and(|incarnation| cluster.is_caught_up(incarnation));
        drop(cluster);
        let place = owners.and_then(|owners| {
            let share = owners.configuration().members().iter().find(|member| member.node == *node)?;
            Some(MemberPlace {
                zone: share.zone.clone(),
                slots: owners.slots_of(share.incarnation).len() as u64,
                is_kept,
                is_filled,
            })
        });
        place.unwrap_or_default()
    }

    /// Describes why seeds and members are not connected, if attempts have failed.
    #[cfg(feature = "admin")]
    pub(crate) fn dial_failures(&self) -> Option<String> {
        self.control()?.dial_failures()
    }

    /// Returns the figures of this node and of the peers that respond.
    #[cfg(feature = "admin")]
    pub(crate) async fn cluster_figures(&self) -> BTreeMap<NodeId, Figures> {
        let mut figures = match self.control() {
            Some(control) => control.figures().await,
            None => BTreeMap::new(),
        };
        figures.insert(self.inner.node.clone(), self.status().into());
        figures
    }

    pub(crate) fn operations(&self) -> &crate::base::operations::Operations {
        &self.inner.counters.operations
    }
}
