//! The status of routing, and its warnings.

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use super::{MemberStatus, Warning};
use crate::base::advice::{ROLLING_RESTART, bring_back};
use crate::cluster::gossip::MemberState;

/// How long a warning lasts after its cause.
const WARNING_S: f64 = 3_600.0;

/// The state of routing on one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RoutingStatus {
    /// The node's route, which namespaces and connections may override: `local`, `decisions` or `all`.
    pub route: String,
    /// Whether every member owns every key, so that one node is the primary of all keys.
    pub has_one_primary: bool,
    /// The primary of all keys; `None` if each slot has its own, during a handover, and while a member that
    /// cannot route is connected.
    pub primary: Option<NodeId>,
    /// The number of slots whose primary is this node.
    pub slots: u64,
    /// Requests of this node's clients that another node executed. A transaction counts as one.
    pub forwarded: u64,
    /// Batches of forwarded requests whose primary did not reply. The next primary may have had their replies.
    pub unanswered: u64,
    /// Requests that this node executed as a primary, although some of their keys have another primary.
    pub spanning: u64,
    /// Seconds since the latest of those requests; `None` before the first.
    pub spanning_last_s: Option<f64>,
    /// Seconds since the cluster outgrew having one primary; `None` unless this node saw that happen.
    pub outgrown_s: Option<f64>,
    /// The connected members that may lack answered writes, because routed commands do not wait for them.
    pub lagging: Vec<NodeId>,
    /// The members that respond much more slowly than a majority does. This node may be among them.
    pub slow: Vec<NodeId>,
    /// Empty while this node can answer routed commands. Otherwise the members that are slow or unreachable, or else
    /// the one that should lead.
    pub waiting_for: Vec<NodeId>,
    /// The node's setting for partitions: `continue` or `majority`.
    pub partition: String,
    /// Whether `majority` is in force.
    pub needs_majority: bool,
    /// The members that keep `majority` from being in force, because they lack that setting.
    pub continuing: Vec<NodeId>,
    /// Whether the node refuses routed commands, because no majority has had a primary for 5 s.
    pub is_cut_off: bool,
    /// The member through which this node reaches the primary of all keys, if it is not connected to it.
    pub relay: Option<NodeId>,
    /// How often this node was paused or lost the primary's lease, so that it left running writes unanswered.
    pub interruptions: u64,
}

/// Returns the warning for a cluster that no longer has one primary for all keys.
pub(crate) fn outgrown() -> Warning {
    Warning::new(
        "the cluster has grown beyond its number of replicas, so routed keys now have different primaries",
        format!(
            "Give the keys of a script, transaction or move one hash tag, or set --replicas all on every member. \
             {ROLLING_RESTART}"
        ),
    )
}

pub(super) fn listed(nodes: &[NodeId]) -> String {
    Vec::from_iter(nodes.iter().map(NodeId::as_str)).join(", ")
}

impl RoutingStatus {
    /// Returns a warning if the node cannot answer routed commands.
    pub(crate) fn outage(&self, members: &[MemberStatus]) -> Option<Warning> {
        if self.waiting_for.is_empty() {
            return None;
        }
        let names = listed(&self.waiting_for);
        let is_down = |node: &&NodeId| {
            members.iter().all(|member| member.node != **node || member.state == MemberState::Down)
        };
        let down = Vec::from_iter(self.waiting_for.iter().filter(is_down));
        let check = format!("Check the load and the network of {names}.");
        let action = if self.needs_majority && !down.is_empty() {
            format!("{check} {}", bring_back(&down))
        } else {
            check
        };
        Some(Warning::new(
            format!("routed commands fail without a working primary, waiting for {names}"),
            action,
        ))
    }

    /// Returns a warning if some members are slow.
    pub(crate) fn slowness(&self) -> Option<Warning> {
        let names = listed(&self.slow);
        (!self.slow.is_empty()).then(|| {
            Warning::new(
                format!("routed commands are slow at {names}"),
                format!("Check the load and the network of {names}, or send the clients to other nodes."),
            )
        })
    }

    pub(super) fn warnings(&self, members: &[MemberStatus]) -> Vec<Warning> {
        let is_recent = |since_s: Option<f64>| since_s.is_some_and(|since_s| since_s < WARNING_S);
        let mut warnings = Vec::from_iter(self.outage(members));
        warnings.extend(self.slowness());
        warnings.extend(is_recent(self.outgrown_s).then(outgrown));
        if is_recent(self.spanning_last_s) {
            warnings.push(Warning::new(
                "routed commands have used keys with different primaries, and were not atomic for all of them",
                "Give those keys one hash tag, as in {jobs}:waiting, or use --replicas all.",
            ));
        }
        warnings.extend(self.lagging.iter().map(|node| {
            Warning::new(
                format!("routed commands do not wait for {node}, which lags and may lack answered writes"),
                "Check that node's load and network. Commands wait for it again once it keeps up.",
            )
        }));
        if let Some((primary, relay)) = self.primary.as_ref().zip(self.relay.as_ref()) {
            warnings.push(Warning::new(
                format!(
                    "this node reaches the primary {primary} only through {relay}, and its own copies lag"
                ),
                "Check the network between this node and the primary.",
            ));
        }
        if !self.continuing.is_empty() {
            let names = listed(&self.continuing);
            warnings.push(Warning::new(
                format!("both sides of a partition would continue, because --partition majority is not set on {names}"),
                format!("Set --partition majority on {names}. {ROLLING_RESTART}"),
            ));
        } else if self.partition == "majority" && !self.needs_majority {
            warnings.push(Warning::new(
                "both sides of a partition would continue, because the members own different keys",
                "--partition majority applies only to a cluster that has adopted --replicas all.",
            ));
        }
        warnings
    }
}
