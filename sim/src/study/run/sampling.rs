//! Samples the nodes and the network during the measurement.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use rumour::MemberState;
use tokio::time::{Instant, sleep_until};

use super::Run;
use crate::net::node_address;
use crate::study::Progress;
use crate::study::plan::links_between;
use crate::study::timeline::{Interval, NodeStatus};

/// How often the status of the nodes is sampled in each interval.
const SAMPLES: u32 = 5;

/// Returns the changes of each node's status, and the intervals without their tallies.
pub(super) async fn watch(
    run: &Run,
    start: Instant,
    interval: Duration,
    progress: &Progress,
) -> (Vec<Vec<(u64, NodeStatus)>>, Vec<Interval>) {
    let (mut lanes, mut intervals) =
        (vec![Vec::<(u64, NodeStatus)>::new(); run.plan.nodes.len()], Vec::new());
    let (end, mut reported) = (start + run.plan.duration, Instant::now());
    let mut wait_until = async |time: Instant| {
        while reported < time {
            let next = time.min(reported + interval);
            sleep_until(next).await;
            progress((next - reported).div_duration_f64(run.plan.warmup + run.plan.duration));
            reported = next;
        }
    };
    wait_until(start).await;
    let (mut from, mut bytes_before) = (start, bytes_between_zones(run));
    while from < end {
        for at in (0..SAMPLES).map(|sample| from + interval * sample / SAMPLES).filter(|at| *at < end) {
            wait_until(at).await;
            for (lane, status) in lanes.iter_mut().zip(statuses(run)) {
                if lane.last().is_none_or(|(_, last)| *last != status) {
                    lane.push(((at - start).as_millis() as u64, status));
                }
            }
        }
        from = end.min(from + interval);
        wait_until(from).await;
        let bytes = bytes_between_zones(run);
        intervals.push(Interval {
            bytes_between_zones: bytes - std::mem::replace(&mut bytes_before, bytes),
            memory_bytes: run.fleet.each(|_, node| node.engine().memory().used_bytes).iter().sum(),
            ..Interval::default()
        });
    }
    run.fleet.each(|number, node| {
        if let Some(error) = pin!(node.failed()).now_or_never() {
            run.world.violation("a node keeps running", format!("{}: {error}", run.plan.nodes[number].name));
        }
    });
    (lanes, intervals)
}

fn statuses(run: &Run) -> Vec<NodeStatus> {
    let views = run.fleet.each(|number, node| (number, node.members()));
    let status = |(number, node): (usize, &crate::study::plan::Node)| {
        let others = views.iter().filter(|(viewer, _)| *viewer != number);
        let seen = Vec::from_iter(others.map(|(_, members)| {
            let at = members.binary_search_by(|member| member.node.as_str().cmp(&node.name));
            at.ok().map(|at| members[at].state)
        }));
        NodeStatus { process: run.fleet.process(number), seen_as: prevailing_state(&seen) }
    };
    run.plan.nodes.iter().enumerate().map(status).collect()
}

/// Returns the most frequent state. In a tie, the peers that reach the node prevail, because they form a majority
/// together with it.
fn prevailing_state(seen: &[Option<MemberState>]) -> Option<MemberState> {
    let rank = |state: &Option<MemberState>| {
        let votes = seen.iter().filter(|other| *other == state).count();
        let is_reached = !matches!(state, None | Some(MemberState::Suspect | MemberState::Down));
        (votes, is_reached)
    };
    seen.iter().copied().max_by_key(rank).flatten()
}

fn bytes_between_zones(run: &Run) -> u64 {
    let (nodes, all) = (&run.plan.nodes, Vec::from_iter(0..run.plan.nodes.len()));
    let links =
        links_between(&all, &all, true).into_iter().filter(|(from, to)| nodes[*from].zone != nodes[*to].zone);
    links.map(|(from, to)| run.world.network().link_bytes(node_address(from), node_address(to))).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn isolated_node_does_not_make_the_majority_look_suspect() {
        let healthy = Some(MemberState::Healthy);
        for lost in [Some(MemberState::Suspect), Some(MemberState::Down), None] {
            assert_eq!(prevailing_state(&[healthy, lost]), healthy);
            assert_eq!(prevailing_state(&[lost, healthy]), healthy);
            assert_eq!(prevailing_state(&[lost, lost, healthy]), lost);
        }
    }
}
