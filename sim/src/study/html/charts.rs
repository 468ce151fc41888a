//! The figures over time.

use super::axis::{self, Axis, LEFT, RIGHT, WIDTH, moment};
use super::markup::{Markup, Pixels};
use crate::study::figures::{Topic, Unit};
use crate::study::plan::StudyPlan;
use crate::study::tally::Counted;
use crate::study::timeline::{Interval, Timeline};

const TOP: f64 = 8.0;
const BOTTOM: f64 = 88.0;
/// The colours of a chart's series.
const CLASSES: [&str; 2] = ["first", "second"];

struct Chart {
    title: &'static str,
    topic: Topic,
    unit: Unit,
    series: &'static [Series],
}

type Series = (&'static str, fn(&Interval) -> Option<f64>);

const CHARTS: [Chart; 11] = [
    Chart {
        title: "Availability",
        topic: Topic::General,
        unit: Unit::Share,
        series: &[("requests", |one| one.tally.availability())],
    },
    Chart {
        title: "Latency",
        topic: Topic::General,
        unit: Unit::Milliseconds,
        series: &[
            ("reads, p99", |one| one.tally.reads.percentile(99)),
            ("writes, p99", |one| one.tally.writes.percentile(99)),
        ],
    },
    Chart {
        title: "Staleness",
        topic: Topic::General,
        unit: Unit::Milliseconds,
        series: &[
            ("p99", |one| one.tally.staleness.percentile(99)),
            ("p90", |one| one.tally.staleness.percentile(90)),
        ],
    },
    Chart {
        title: "Hit ratio",
        topic: Topic::General,
        unit: Unit::Share,
        series: &[("reads", |one| one.tally.hit_ratio())],
    },
    Chart {
        title: "Retries",
        topic: Topic::Retries,
        unit: Unit::Count,
        series: &[("per interval", |one| Some(one.tally.count(Counted::Retry)))],
    },
    Chart {
        title: "Locks",
        topic: Topic::Locks,
        unit: Unit::Count,
        series: &[
            ("grants", |one| Some(one.tally.count(Counted::LockGrant))),
            ("double holders", |one| Some(one.tally.count(Counted::DoubleHolder))),
        ],
    },
    Chart {
        title: "Jobs",
        topic: Topic::Queues,
        unit: Unit::Count,
        series: &[
            ("delivered", |one| Some(one.tally.job_delays.count() as f64)),
            ("repeated", |one| Some(one.tally.count(Counted::RepeatedJob))),
        ],
    },
    Chart {
        title: "Delay of jobs",
        topic: Topic::Queues,
        unit: Unit::Milliseconds,
        series: &[("p99", |one| one.tally.job_delays.percentile(99))],
    },
    Chart {
        title: "Database loads",
        topic: Topic::Loads,
        unit: Unit::Count,
        series: &[("per interval", |one| Some(one.tally.loads()))],
    },
    Chart {
        title: "Memory for entries",
        topic: Topic::General,
        unit: Unit::Bytes,
        series: &[("all nodes", |one| Some(one.memory_bytes as f64))],
    },
    Chart {
        title: "Bytes between zones",
        topic: Topic::General,
        unit: Unit::Bytes,
        series: &[("per interval", |one| Some(one.bytes_between_zones as f64))],
    },
];

pub(super) fn draw(markup: &mut Markup, plan: &StudyPlan, timeline: &Timeline) {
    let axis = Axis(plan.duration);
    let interval = Unit::Milliseconds.show(Some(timeline.interval_ms as f64));
    let measured = CHARTS.iter().filter(|chart| plan.measures(chart.topic) && chart.has_values(timeline));
    let (empty, drawn): (Vec<&Chart>, Vec<&Chart>) = measured.partition(|chart| chart.is_empty(timeline));
    if !drawn.is_empty() {
        markup.leaf("p", &[], format_args!("Each step is an interval of {interval}. Faults are shaded."));
    }
    for chart in drawn {
        markup.element("figure", &[], |markup| {
            markup.element("figcaption", &[], |markup| {
                markup.leaf("b", &[], chart.title);
                markup.legend(CLASSES.into_iter().zip(chart.series.iter().map(|(name, _)| *name)));
            });
            chart.draw(markup, axis, timeline);
        });
    }
    if !empty.is_empty() {
        let describe =
            |chart: &Chart| format!("{} at {}", chart.title, chart.unit.show(Some(chart.baseline())));
        let listed = Vec::from_iter(empty.into_iter().map(describe)).join(", ");
        markup.leaf(
            "p",
            &[],
            format_args!("Charts that would show only a flat line are left out: {listed}."),
        );
    }
}

impl Chart {
    /// Returns the value of an interval in which there is nothing to see.
    fn baseline(&self) -> f64 {
        if self.unit == Unit::Share { 1.0 } else { 0.0 }
    }

    fn is_empty(&self, timeline: &Timeline) -> bool {
        let mut values = self.series.iter().flat_map(|(_, of)| timeline.intervals.iter().filter_map(of));
        values.all(|value| value.total_cmp(&self.baseline()).is_eq())
    }

    fn has_values(&self, timeline: &Timeline) -> bool {
        self.series.iter().any(|(_, of)| timeline.intervals.iter().any(|interval| of(interval).is_some()))
    }

    fn draw(&self, markup: &mut Markup, axis: Axis, timeline: &Timeline) {
        let values = self.series.iter().flat_map(|(_, of)| timeline.intervals.iter().filter_map(of));
        let (lowest, highest) = (values.clone().min_by(f64::total_cmp), values.max_by(f64::total_cmp));
        // A share is drawn as its distance from 100 %, so that a small dip is visible.
        let (floor, ceiling) = match self.unit {
            Unit::Share => ((1.0 - round_up(100.0 * (1.0 - lowest.unwrap_or(0.0))) / 100.0).max(0.0), 1.0),
            _ => (0.0, round_up(highest.unwrap_or(0.0))),
        };
        let y = |value: f64| BOTTOM - (BOTTOM - TOP) * (value - floor) / (ceiling - floor);
        let begins_ms = |number: usize| number as u64 * timeline.interval_ms;
        let label = format!("{}: from {} to {}", self.title, self.unit.show(lowest), self.unit.show(highest));
        markup.drawing((WIDTH, BOTTOM + axis::HEIGHT), &label, |markup| {
            for fault in &timeline.faults {
                markup.rectangle(
                    "shade",
                    [axis.x(fault.from_ms), axis.x(fault.until_ms)],
                    [TOP, BOTTOM - TOP],
                    fault.name,
                );
            }
            axis.draw(markup, TOP, BOTTOM);
            for value in [floor, floor.midpoint(ceiling), ceiling] {
                markup.line("grid", (LEFT, y(value)), (RIGHT, y(value)));
                markup.label("end muted", (LEFT - 8.0, y(value) + 4.0), self.unit.show(Some(value)));
            }
            for ((_, of), class) in self.series.iter().zip(CLASSES).rev() {
                let (mut path, mut is_drawing) = (String::new(), false);
                for (number, value) in timeline.intervals.iter().map(of).enumerate() {
                    let [left, right] = [number, number + 1].map(|number| Pixels(axis.x(begins_ms(number))));
                    let command = if std::mem::replace(&mut is_drawing, value.is_some()) { 'L' } else { 'M' };
                    path.extend(value.map(|value| format!("{command}{left} {}H{right}", Pixels(y(value)))));
                }
                markup.leaf("path", &[("class", &class), ("d", &path)], "");
            }
            for (number, interval) in timeline.intervals.iter().enumerate() {
                let values = self
                    .series
                    .iter()
                    .map(|(name, of)| format!("\n{name}: {}", self.unit.show(of(interval))));
                let tip = moment(begins_ms(number)) + &String::from_iter(values);
                markup.rectangle(
                    "hover",
                    [number, number + 1].map(|at| axis.x(begins_ms(at))),
                    [TOP, BOTTOM - TOP],
                    tip,
                );
            }
        });
    }
}

/// Returns the smallest round number that is at least `value`, and at least 2.
fn round_up(value: f64) -> f64 {
    let power = 10_f64.powf(value.max(2.0).log10().floor());
    [1.0, 2.0, 4.0, 6.0, 8.0]
        .into_iter()
        .map(|step| step * power)
        .find(|round| *round >= value.max(2.0))
        .unwrap_or(10.0 * power)
}
