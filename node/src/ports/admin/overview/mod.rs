//! One node's overview of the whole cluster, as shown by the admin page and `rumour top`.

mod history;
mod membership;
mod verdict;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::{MissedTickBehavior, interval};

use crate::base::lock_order::Mutex;
use crate::cluster::gossip::MemberState;
use crate::engine::Engine;
use crate::replica::report::status::{Coverage, LinkStatus, LockStatus, RoutingStatus, Status, Warning};
pub(super) use history::History;
pub use history::{MemberFigures, Sample};
pub use verdict::{Health, Verdict};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const EVENTS_LIMIT: usize = 50;

/// The response to `GET /api/v1/overview`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Overview {
    /// The cluster's name.
    pub cluster: String,
    /// The node that produced the overview.
    pub node: NodeId,
    /// The time of the overview, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The cluster's health and the recommended action.
    pub verdict: Verdict,
    /// Further problems that need attention.
    pub warnings: Vec<Warning>,
    /// The members, sorted with the most severe problem first.
    pub members: Vec<MemberOverview>,
    /// The replica coverage of the slots.
    pub slots: Coverage,
    /// The samples of the last 15 minutes, oldest first.
    pub samples: Vec<Sample>,
    /// Recent events, newest first.
    pub events: Vec<serde_json::Value>,
    /// Concurrent writes that lost, by namespace. Several nodes may count the same one.
    pub conflicts: BTreeMap<String, u64>,
    /// This node's view of the lock group, if there is one.
    pub locks: Option<LockStatus>,
    /// This node's view of the primary, once a command has been routed.
    pub routing: Option<RoutingStatus>,
}

/// One member in an [`Overview`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberOverview {
    /// The member's name.
    pub node: NodeId,
    /// The member's state.
    pub state: MemberState,
    /// The member's failure domain; empty if none is set.
    pub zone: String,
    /// The member's peer address; empty if it has stopped.
    pub addr: String,
    /// The number of slots that the member owns.
    pub slots: u64,
    /// How far the member's clock is ahead of the others', in milliseconds.
    pub clock_off_ms: Option<i64>,
    /// A short description of the member's problem, if it has one.
    pub problem: Option<String>,
    /// The member's statistics; `None` if it has not responded.
    pub figures: Option<MemberFigures>,
    /// The connection to the member from the node that produced the overview.
    pub link: Option<LinkStatus>,
}

/// Polls all nodes for their figures continuously, so that the charts have data as soon as the page is
/// opened.
pub(super) async fn sample_loop(engine: Engine, history: Arc<Mutex<History>>) {
    let mut tick = interval(SAMPLE_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        let figures = engine.cluster_figures().await;
        history.lock().add(engine.now_ms(), figures);
    }
}

/// The body of `GET /api/v1/status`.
#[derive(Serialize)]
pub(super) struct StatusWithVerdict {
    #[serde(flatten)]
    status: Status,
    verdict: Verdict,
}

pub(super) fn status(engine: &Engine, history: &Mutex<History>) -> StatusWithVerdict {
    let status = engine.status();
    StatusWithVerdict { verdict: overview_of(status.clone(), engine, history).verdict, status }
}

pub(super) fn overview(engine: &Engine, history: &Mutex<History>) -> Overview {
    overview_of(engine.status(), engine, history)
}

fn overview_of(status: Status, engine: &Engine, history: &Mutex<History>) -> Overview {
    let at_ms = engine.now_ms();
    let slots = engine.coverage().unwrap_or(Coverage::UNKNOWN);
    let margins = engine.margins();
    let history = history.lock().clone();
    let mut members = verdict::members(&status, &history, |node| engine.place_of(node));
    let findings = [membership::suspension(&status, at_ms), membership::blocker(&status, at_ms)];
    let mut findings: Vec<Warning> = findings.into_iter().flatten().collect();
    let not_ready = engine.check_ready().err();
    let latest = history.samples.back();
    let verdict = verdict::judge(&status, not_ready, findings.first(), &members, slots, margins, latest);
    findings.retain(|finding| verdict.cause.as_ref() != Some(&finding.cause));
    members.sort_by_key(|(ailment, _)| *ailment);
    let events = engine.recent_events();
    Overview {
        verdict,
        warnings: findings
            .into_iter()
            .chain(verdict::shrunk(&status, &engine.configuration_history()))
            .chain(verdict::warnings(&status, &history))
            .collect(),
        members: members.into_iter().map(|(_, member)| member).collect(),
        conflicts: history.conflicts(),
        samples: history.samples.into(),
        events: events
            .iter()
            .rev()
            .take(EVENTS_LIMIT)
            .filter_map(|event| serde_json::to_value(event).ok())
            .collect(),
        locks: status.locks,
        routing: status.routing,
        cluster: status.cluster,
        node: status.node,
        at_ms,
        slots,
    }
}
