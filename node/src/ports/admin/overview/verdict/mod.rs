//! Assesses the cluster's health and recommends an action to the operator.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use super::{History, MemberOverview, Sample};
use crate::base::advice::{self, ROLLING_RESTART, command_for_each};
use crate::cluster::configuration::ConfigurationChange;
use crate::cluster::gossip::MemberState;
use crate::engine::MemberPlace;
use crate::replica::error::NotReady;
use crate::replica::report::status::warnings::{REFUSAL, broken_link, lock_outage};
use crate::replica::report::status::{Coverage, Margins, RoutingStatus, Status, Warning};

/// Thresholds for lag and failure rate. They match those of the alert rules.
const LAG_S: f64 = 10.0;
const FAILED_SHARE: f64 = 0.01;
/// The number of nodes that a message lists by name when it abbreviates a longer list.
const NAMES_LIMIT: usize = 3;

/// The overall health of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// No action is needed.
    Healthy,
    /// All keys are served, but with reduced redundancy or degraded service.
    Degraded,
    /// The reporting node cannot serve some keys or some operations.
    Unavailable,
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        })
    }
}

/// An assessment of whether an operator needs to act.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Verdict {
    /// The overall health.
    pub health: Health,
    /// How many more nodes may fail before some key has no copy left, or before the majority is lost if
    /// routed commands need one.
    pub may_fail: u64,
    /// How many more failures quorums and locks survive. A node always reports it.
    pub margins: Option<Margins>,
    /// The most severe problem.
    pub cause: Option<String>,
    /// The recommended action for that problem.
    pub action: Option<String>,
}

/// A member's problem, in order of decreasing severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MemberProblem {
    Away,
    Clock,
    Refusing,
    BrokenLink,
    Lag,
    Maintenance,
    Joining,
    Leaving,
    None,
}

/// Returns every node that is in the member list or in the configuration. A stopped node is only in the
/// configuration.
pub(super) fn members(
    status: &Status,
    history: &History,
    place_of: impl Fn(&NodeId) -> MemberPlace,
) -> Vec<(MemberProblem, MemberOverview)> {
    let placed = status.configuration.iter().flat_map(|known| &known.members);
    let names: BTreeSet<&NodeId> = status.members.iter().map(|member| &member.node).chain(placed).collect();
    let member = |node: &NodeId| {
        let listed = status.members.iter().find(|member| member.node == *node);
        let place = place_of(node);
        let state = listed.map_or(MemberState::Down, |member| member.state);
        let is_away = matches!(state, MemberState::Down | MemberState::Suspect);
        let figures = history.of(node).filter(|_| !is_away);
        let has_broken_link = !is_away && warnings_of(node, status, history).contains(&broken_link());
        let refuses = !is_away && warnings_of(node, status, history).iter().any(|it| it.cause == REFUSAL);
        // Nodes of weight 0 come and go, and have no data to lag with.
        let is_worker = listed.is_some_and(|member| member.weight == Some(0) && !member.clock_fault);
        let (ailment, problem) = match state {
            _ if is_worker && !has_broken_link && !refuses => (MemberProblem::None, ""),
            _ if is_away && place.is_kept => (MemberProblem::Maintenance, "away for maintenance"),
            _ if listed.is_none() => (MemberProblem::Away, "stopped, or not seen yet"),
            _ if is_away && place.slots == 0 => {
                (MemberProblem::Away, "unreachable; other nodes own its slots")
            }
            _ if is_away => (MemberProblem::Away, "unreachable"),
            _ if listed.is_some_and(|member| member.clock_fault) => {
                (MemberProblem::Clock, "refusing writes: its clock is wrong")
            }
            _ if refuses => (MemberProblem::Refusing, "refusing ordinary commands"),
            _ if has_broken_link => (MemberProblem::BrokenLink, "not connected to some running nodes"),
            _ if figures.as_ref().is_some_and(|figures| figures.lag_s > LAG_S) => {
                (MemberProblem::Lag, "replication is lagging")
            }
            MemberState::Joining => (MemberProblem::Joining, "starting"),
            MemberState::Leaving => (MemberProblem::Leaving, "stopping"),
            _ if place.slots == 0 => (MemberProblem::Joining, "waiting to be admitted"),
            _ if !place.is_filled => (MemberProblem::Joining, "catching up"),
            _ => (MemberProblem::None, ""),
        };
        let overview = MemberOverview {
            node: node.clone(),
            state,
            zone: listed.map_or(place.zone, |member| member.zone.clone()),
            addr: listed.map_or_default(|member| member.addr.clone()),
            slots: listed.map_or(place.slots, |member| member.slots),
            link: listed.and_then(|member| member.link),
            clock_off_ms: listed.and_then(|member| member.clock_off_ms).filter(|_| !is_away),
            problem: (ailment != MemberProblem::None).then(|| problem.to_owned()),
            figures,
        };
        (ailment, overview)
    };
    names.into_iter().map(member).collect()
}

fn warnings_of<'a>(node: &NodeId, status: &'a Status, history: &'a History) -> &'a [Warning] {
    if *node == status.node {
        return &status.warnings;
    }
    history.latest.get(node).map_or(&[], |(figures, _)| &figures.warnings)
}

pub(super) fn judge(
    status: &Status,
    not_ready: Option<NotReady>,
    membership: Option<&Warning>,
    members: &[(MemberProblem, MemberOverview)],
    slots: Coverage,
    margins: Margins,
    latest: Option<&Sample>,
) -> Verdict {
    let ailing = |wanted: &[MemberProblem]| -> Vec<&NodeId> {
        members
            .iter()
            .filter(|(ailment, _)| wanted.contains(ailment))
            .map(|(_, member)| &member.node)
            .collect()
    };
    let some = |ailment| Some(ailing(&[ailment])).filter(|nodes| !nodes.is_empty());
    let me = &status.node;
    let gone = ailing(&[MemberProblem::Away, MemberProblem::Maintenance]);
    let placed = status.configuration.as_ref().map_or_default(|known| &known.members[..]);
    let reachable = placed.iter().filter(|node| !gone.contains(node)).count();
    let spare = reachable.checked_sub(placed.len() / 2 + 1);
    let bring_back = advice::bring_back(&gone);
    let failing = latest.filter(|sample| sample.errors_per_s > FAILED_SHARE * sample.ops_per_s);
    let mut may_fail = slots.copies_min.saturating_sub(1);
    if status.routing.as_ref().is_some_and(|routing| routing.needs_majority) {
        may_fail = may_fail.min(spare.unwrap_or(0) as u64);
    }
    let verdict = |health, cause: String, action: &str| Verdict {
        health,
        may_fail,
        margins: Some(margins),
        cause: Some(cause),
        action: Some(action.to_owned()),
    };
    let degraded = |cause, action: &str| verdict(Health::Degraded, cause, action);
    let is_joining = matches!(
        not_ready,
        Some(NotReady::NoMember | NotReady::CatchingUp | NotReady::NoVoter | NotReady::MembersDown { .. })
    );
    let outage = status.routing.as_ref().and_then(|routing| routing.outage(&status.members));
    if let Some(NotReady::SilentSeeds { seeds }) = &not_ready {
        let cause = format!("{me} waits for silent seeds that may have the data: {}", seeds.join(", "));
        verdict(Health::Unavailable, cause, &advice::bring_back(seeds))
    } else if slots.ownerless > 0 && !gone.is_empty() && status.state != MemberState::Leaving {
        let cause = format!("{} unreachable, and {} slots have no other owner", are(&gone), slots.ownerless);
        verdict(Health::Unavailable, cause, &bring_back)
    } else if is_joining && gone.is_empty() && outage.is_none() {
        let action = "Wait: the node is admitted within 30 seconds, and then receives its data.";
        degraded(format!("{me} is joining"), action)
    } else if matches!(not_ready, Some(NotReady::MembersDown { .. })) && outage.is_none() {
        degraded(format!("{me} is new, and not ready while {} unreachable", are(&gone)), &bring_back)
    } else if matches!(not_ready, Some(NotReady::NoMajority)) && !gone.is_empty() {
        let cause = format!("{} unreachable, so {me} has no majority", are(&gone));
        verdict(Health::Unavailable, cause, &bring_back)
    } else if let Some(Warning { cause, action }) = outage {
        verdict(Health::Unavailable, format!("At {me}, {cause}"), &action)
    } else if let Some(why) =
        not_ready.filter(|_| status.clock.fault.is_none() || status.state != MemberState::Healthy)
    {
        let Warning { cause, action } = explain_not_ready(status, &why);
        verdict(Health::Unavailable, format!("{me} is not ready: {cause}"), &action)
    } else if let Some(Warning { cause, action }) = membership {
        degraded(cause.clone(), action)
    } else if spare.is_none() {
        let effect = "without a majority, quorums may fail and no slots move";
        degraded(format!("{} unreachable: {effect}", are(&gone)), &bring_back)
    } else if let Some(away) = some(MemberProblem::Away) {
        // With fewer members than replicas, a slot can have all its owners and still lack a copy.
        let has_room = replicas(status).is_some_and(|replicas| replicas <= placed.len());
        let restored = if slots.short == 0 && has_room { ", and no copy is missing" } else { "" };
        let is_any_listed = status.members.iter().any(|member| away.contains(&&member.node));
        let state = if is_any_listed { "unreachable" } else { "stopped or unreachable" };
        degraded(format!("{} {state}{restored}", are(&away)), &bring_back)
    } else if let Some(wrong) = some(MemberProblem::Clock) {
        let cause = format!("{} refusing writes because of a wrong clock", are(&wrong));
        degraded(cause, "Correct the clock there with NTP. Do not restart the node.")
    } else if let Some(refusing) = some(MemberProblem::Refusing) {
        let action = "The warnings show the error that the clients get there, and what to do about it.";
        degraded(format!("{} refusing ordinary commands", are(&refusing)), action)
    } else if let Some(Warning { cause, action }) = status.locks.as_ref().and_then(lock_outage) {
        degraded(format!("At {me}, {cause}"), &action)
    } else if let Some(Warning { cause, action }) = status.routing.as_ref().and_then(RoutingStatus::slowness)
    {
        degraded(cause, &action)
    } else if let Some(unlinked) = some(MemberProblem::BrokenLink) {
        degraded(format!("{} not connected to some running nodes", are(&unlinked)), &broken_link().action)
    } else if let Some(sample) = failing {
        let action = "Run `INFO errorstats` on the nodes to see the errors, then check memory, sources or \
                      owners accordingly.";
        degraded(format!("{:.0} operations per second are failing", sample.errors_per_s.ceil()), action)
    } else if let Some(late) = some(MemberProblem::Lag) {
        let action = "Look for an overloaded peer or a slow network: `rumour status` on a lagging node shows \
                      its queues.";
        degraded(format!("{} over {LAG_S} s behind with replication", are(&late)), action)
    } else if let Some(away) = some(MemberProblem::Maintenance) {
        let commands = command_for_each("rumour maintenance off --node", &away);
        let action = format!("Nothing, if this is planned. To move the slots to other nodes: {commands}.");
        degraded(format!("{} away for maintenance", are(&away)), &action)
    } else if slots.short + slots.ownerless > 0 {
        let health = if slots.ownerless > 0 { Health::Unavailable } else { Health::Degraded };
        let cause = format!("{} slots are being copied to their owners", slots.short + slots.ownerless);
        verdict(health, cause, "Wait, and do not stop any node until this finishes.")
    } else if !status.membership.awaiting_admission.is_empty() {
        let waiting = Vec::from_iter(&status.membership.awaiting_admission);
        let action = "Wait: a new node is admitted after 30 seconds, and then receives its data.";
        degraded(format!("{} waiting to be admitted", are(&waiting)), action)
    } else {
        Verdict { health: Health::Healthy, may_fail, margins: Some(margins), cause: None, action: None }
    }
}

/// Explains why the node is not ready. The error of a seed, such as a wrong cluster key, says more than its effect.
fn explain_not_ready(status: &Status, why: &NotReady) -> Warning {
    let waiting = status.snapshots.as_ref().and_then(|snapshots| snapshots.waiting.clone());
    let mut unreached = status.seeds.iter().filter(|seed| !seed.reached);
    let failure = unreached.find_map(|seed| Some((&seed.seed, seed.error.as_ref()?)));
    match failure {
        Some((seed, error)) if status.configuration.is_none() && waiting.is_none() => Warning::new(
            format!("it has not joined a cluster, and cannot connect to the seed {seed}: {error}"),
            "Check that the seeds are running and reachable over UDP, and that this node has their cluster key \
             and cluster name.",
        ),
        _ => Warning::new(
            waiting.unwrap_or_else(|| why.to_string()),
            "If this persists, read the log of this node, and check the cluster's health on another one.",
        ),
    }
}

/// Returns the configured number of replicas, or `None` if every member holds every key.
fn replicas(status: &Status) -> Option<usize> {
    status.configuration.as_ref()?.replicas.parse().ok()
}

/// Returns a warning if the cluster has shrunk and now holds fewer replicas of each key than before.
pub(super) fn shrunk(status: &Status, changes: &[ConfigurationChange]) -> Option<Warning> {
    let known = status.configuration.as_ref()?;
    let members = known.members.len();
    let replicas = replicas(status)?;
    let before = changes.iter().map(|change| change.members.len()).max()?.min(replicas);
    let cause = format!("The cluster has shrunk: it can hold only {members} of {before} copies of each key");
    (members < before).then(|| {
        Warning::new(
            cause,
            "`rumour config-history` lists the missing nodes. If they are running, fix the network and restart \
             nothing. Otherwise start them with seeds, or add new ones.",
        )
    })
}

/// Returns the deduplicated warnings of all nodes, plus a warning if the nodes run different releases.
pub(super) fn warnings(status: &Status, history: &History) -> Vec<Warning> {
    let others = history.latest.iter().filter(|(node, _)| **node != status.node);
    let all = others
        .map(|(node, (figures, _))| (node, &figures.warnings))
        .chain([(&status.node, &status.warnings)]);
    let mut by_cause: BTreeMap<(&str, &str), BTreeSet<&NodeId>> = BTreeMap::new();
    for (node, warning) in
        all.flat_map(|(node, warnings)| warnings.iter().map(move |warning| (node, warning)))
    {
        by_cause.entry((&warning.cause, &warning.action)).or_default().insert(node);
    }
    let at = |((cause, action), nodes): ((&str, &str), BTreeSet<_>)| {
        Warning::new(format!("At {}: {cause}", names(&Vec::from_iter(nodes))), action)
    };
    let mut warnings: Vec<Warning> = by_cause.into_iter().map(at).collect();
    let differ: Vec<&NodeId> = history
        .latest
        .iter()
        .filter(|(_, (figures, _))| figures.version != status.version)
        .map(|(node, _)| node)
        .collect();
    if !differ.is_empty() {
        let cause = format!("{} on a different release than {}", are(&differ), status.node);
        warnings.push(Warning::new(cause, format!("Finish the upgrade, or roll it back. {ROLLING_RESTART}")));
    }
    warnings
}

fn are(nodes: &[&NodeId]) -> String {
    format!("{} {}", names(nodes), if nodes.len() == 1 { "is" } else { "are" })
}

pub(super) fn names(nodes: &[&NodeId]) -> String {
    let mut names: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    if names.len() > NAMES_LIMIT + 1 {
        names.truncate(NAMES_LIMIT);
        names.push(format!("{} more", nodes.len() - NAMES_LIMIT));
    }
    match names.split_last() {
        Some((last, others @ [_, ..])) => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
}
