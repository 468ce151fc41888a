//! A key's history as a space-time diagram: a line for each node, and an arrow for each write that reaches another node.

use std::collections::BTreeSet;

use super::axis::{LEFT, RIGHT, WIDTH};
use super::markup::{Markup, Pixels};
use crate::study::plan::{StudyPlan, ValueKind};
use crate::study::timeline::{Event, EventKind, FaultSpan, KeyTimeline, Value};

const ROW_HEIGHT: f64 = 48.0;
/// The height of the times below the diagram.
const TIMES_HEIGHT: f64 = 56.0;

pub(super) fn draw(markup: &mut Markup, plan: &StudyPlan, history: &KeyTimeline, faults: &[FaultSpan]) {
    let KeyTimeline { key, reason, events, gaps } = history;
    let kind = plan.find_key(key).map_or(ValueKind::String, |key| plan.workloads[key.workload].kind);
    let nodes = Vec::from_iter(BTreeSet::from_iter(events.iter().map(|event| event.node)));
    let (step, bottom) = ((RIGHT - LEFT) / events.len() as f64, ROW_HEIGHT * nodes.len() as f64);
    let edge = |column: usize| LEFT + step * column as f64;
    let y = |node: usize| ROW_HEIGHT * (nodes.partition_point(|other| *other < node) as f64 + 0.6);
    let place = |column: usize| (edge(column) + step / 2.0, y(events[column].node));
    markup.element("h3", &[], |markup| {
        markup.leaf("code", &[], key);
        markup.text(format_args!(" {reason}"));
    });
    markup.legend([
        ("first", "write"),
        ("second", "arrival from a peer"),
        ("good", "read"),
        ("bad", "stale read"),
        ("doubtful", "failed request"),
        ("absent", "evicted, expired"),
        ("fault", "fault"),
    ]);
    markup.drawing((WIDTH, bottom + TIMES_HEIGHT), &format!("The history of the key {key}"), |markup| {
        for node in &nodes {
            markup.label("end", (LEFT - 8.0, y(*node) + 4.0), &plan.nodes[*node].name);
            markup.line("grid", (LEFT, y(*node)), (RIGHT, y(*node)));
            for fault in faults.iter().filter(|fault| fault.nodes.contains(node)) {
                let column = |ms: u64| events.partition_point(|event| event.at_ms < ms.cast_signed());
                let [first, last] = [fault.from_ms, fault.until_ms].map(column);
                if last > 0 {
                    markup.rectangle(
                        "fault",
                        [edge(first) - 2.0, edge(last) + 2.0],
                        [y(*node) + 8.0, 3.0],
                        fault.name,
                    );
                }
            }
        }
        gaps.iter().for_each(|gap| markup.line("gap", (edge(*gap), 0.0), (edge(*gap), bottom)));
        for (column, event) in events.iter().enumerate() {
            let EventKind::Arrived(stamp, _) = event.kind else { continue };
            let is_origin =
                |other: &Event| matches!(other.kind, EventKind::Written(written, _) if written == stamp);
            if let Some(origin) = events[..column].iter().position(is_origin) {
                markup.line("message", place(origin), place(column));
            }
        }
        for (column, event) in events.iter().enumerate() {
            let ((x, y), (class, label, what)) = (place(column), describe(event.kind, kind));
            let time = format!("{:.3} s", event.at_ms as f64 / 1000.0);
            markup.element(
                "circle",
                &[("class", &class), ("cx", &Pixels(x)), ("cy", &Pixels(y)), ("r", &5)],
                |markup| {
                    markup.leaf("title", &[], format_args!("{time}: {} {what}", plan.nodes[event.node].name));
                },
            );
            markup.label("middle small", (x, y - 10.0), label);
            markup.element(
                "g",
                &[("transform", &format!("translate({} {bottom}) rotate(-60)", Pixels(x + 4.0)))],
                |markup| {
                    markup.label("end small muted", (0.0, 0.0), time);
                },
            );
        }
    });
}

/// Returns an event's colour, its label and its description.
fn describe(event: EventKind, kind: ValueKind) -> (&'static str, String, String) {
    let shown = |class, value: Value, verb: &str, note: &str| {
        let number = match (value.number, kind) {
            (None, _) => "none".to_owned(),
            (Some(total), ValueKind::Counter) => total.to_string(),
            (Some(version), _) => format!("v{version}"),
        };
        let label = if kind == ValueKind::Hash { format!("{}:{number}", value.field) } else { number };
        let what = format!("{verb} {label}{note}");
        (class, label, what)
    };
    match event {
        EventKind::Written(_, value) => shown("first", value, "writes", ""),
        EventKind::Arrived(_, value) => shown("second", value, "receives", ""),
        EventKind::Read { value, stale_ms: 0 } => shown("good", value, "reads", ""),
        EventKind::Read { value, stale_ms } => {
            shown("bad", value, "reads", &format!(", stale by {stale_ms} ms"))
        }
        EventKind::Failed => ("doubtful", "!".to_owned(), "fails a request".to_owned()),
        EventKind::Evicted => ("absent", "x".to_owned(), "evicts the key".to_owned()),
        EventKind::Expired => ("absent", "x".to_owned(), "expires the key".to_owned()),
    }
}
