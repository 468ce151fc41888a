//! A lane for each node: its faults, its own state, and its state as its peers see it.

use rumour::MemberState;

use super::axis::{self, Axis, LEFT, WIDTH, moment};
use super::markup::Markup;
use crate::study::plan::StudyPlan;
use crate::study::timeline::{NodeStatus, Process, Timeline};

const LANE_HEIGHT: f64 = 40.0;
/// The width that one character of a fault's name needs.
const CHARACTER_WIDTH: f64 = 6.5;

/// A colour, given as a class, and its meaning.
type Look = (&'static str, &'static str);

pub(super) fn draw(markup: &mut Markup, plan: &StudyPlan, timeline: &Timeline) {
    let (axis, bottom) = (Axis(plan.duration), LANE_HEIGHT * plan.nodes.len() as f64);
    markup.leaf(
        "p",
        &[],
        "The wide bar is a node's own state. The thin bar below it is how most of its peers list it.",
    );
    markup.legend([
        ("fault", "fault"),
        ("good", "ready, healthy"),
        ("busy", "joining, stopping, leaving"),
        ("doubtful", "suspect"),
        ("bad", "down"),
        ("absent", "not running, not listed"),
    ]);
    markup.drawing(
        (WIDTH, bottom + axis::HEIGHT),
        "The faults and the state of each node over time",
        |markup| {
            axis.draw(markup, 0.0, bottom);
            for (number, (node, lane)) in plan.nodes.iter().zip(&timeline.lanes).enumerate() {
                let top = LANE_HEIGHT * number as f64;
                markup.element("g", &[("class", &"lane")], |markup| {
                    markup.element("g", &[], |markup| {
                        markup.leaf("title", &[], format_args!("{} {}", node.name, node.zone));
                        markup.label("end", (LEFT - 8.0, top + 28.0), &node.name);
                    });
                    bar(markup, axis, lane, own_state, [top + 17.0, 13.0]);
                    bar(markup, axis, lane, listed_state, [top + 31.0, 5.0]);
                    for fault in timeline.faults.iter().filter(|fault| fault.nodes.contains(&number)) {
                        let [left, right] = [fault.from_ms, fault.until_ms].map(|ms| axis.x(ms));
                        let tip = format!(
                            "{} from {} to {}",
                            fault.name,
                            moment(fault.from_ms),
                            moment(fault.until_ms)
                        );
                        markup.rectangle("fault", [left, right], [top + 3.0, 13.0], tip);
                        if right - left > CHARACTER_WIDTH * fault.name.len() as f64 {
                            markup.label("inverse", (left + 3.0, top + 13.5), fault.name);
                        } else {
                            markup.label("small", (right + 3.0, top + 13.5), fault.name);
                        }
                    }
                });
            }
        },
    );
}

fn bar(
    markup: &mut Markup,
    axis: Axis,
    lane: &[(u64, NodeStatus)],
    look: fn(NodeStatus) -> Look,
    rows: [f64; 2],
) {
    let mut changes = Vec::from_iter(lane.iter().map(|(at_ms, status)| (*at_ms, look(*status))));
    changes.dedup_by_key(|(_, look)| *look);
    let ends = changes.iter().skip(1).map(|(at_ms, _)| *at_ms).chain([axis.0.as_millis() as u64]);
    for (&(from_ms, (class, meaning)), until_ms) in changes.iter().zip(ends) {
        let tip = format!("{meaning} from {} to {}", moment(from_ms), moment(until_ms));
        markup.rectangle(class, [axis.x(from_ms), axis.x(until_ms)], rows, tip);
    }
}

fn own_state(status: NodeStatus) -> Look {
    match status.process {
        Process::Off => ("absent", "not running"),
        Process::NotReady => ("busy", "not ready"),
        Process::Ready => ("good", "ready"),
        Process::Stopping => ("busy", "stopping"),
    }
}

fn listed_state(status: NodeStatus) -> Look {
    match status.seen_as {
        None => ("absent", "not listed"),
        Some(MemberState::Joining) => ("busy", "listed as joining"),
        Some(MemberState::Healthy) => ("good", "listed as healthy"),
        Some(MemberState::Suspect) => ("doubtful", "listed as suspect"),
        Some(MemberState::Down) => ("bad", "listed as down"),
        Some(MemberState::Leaving) => ("busy", "listed as leaving"),
    }
}
