//! Lays out an overview for a screen of any size.

use bytesize::ByteSize;
use rumour::admin::{Health, MemberOverview, Overview, Sample, Verdict};

use super::text::{columns, shorten, wrap};
use crate::cli::output::time_text;
use crate::cli::{events, status};

/// The most samples in a chart, which cover four minutes.
const CHART_WIDTH: usize = 48;
const CHART_LABEL_WIDTH: usize = 20;
const EVENTS_SHOWN: usize = 5;
/// The lines that the members keep before warnings and charts get any.
const TABLE_LINES_MIN: usize = 8;
const HEADINGS: [&str; 9] = ["node", "state", "zone", "keys", "memory", "ops/s", "lag s", "clock ms", ""];
/// The columns that a narrow table omits, in that order.
const OPTIONAL: [&str; 6] = ["clock ms", "zone", "lag s", "ops/s", "memory", "keys"];

/// Returns at most `height` lines of at most `width` columns. `failure` says why the overview is outdated.
pub(super) fn render(overview: &Overview, failure: Option<&str>, width: usize, height: usize) -> Vec<String> {
    let Overview { cluster, node, verdict, slots, members, samples, .. } = overview;
    let wrapped = |line: String| wrap(&line, width);
    let hint = if height == usize::MAX { "" } else { " (q quits)" };
    let title = format!("{cluster}, seen from {node} at {}{hint}", time_text(overview.at_ms / 1000 * 1000));
    let mut lines = vec![shorten(&title, width, width / 2)];
    let outdated = failure.map(|why| format!("WHAT FOLLOWS IS OLD: {why}"));
    lines.extend(outdated.into_iter().chain(verdict_lines(verdict)).flat_map(wrapped));

    let table = table(members, width);
    let above_table = height.saturating_sub(table.len().min(TABLE_LINES_MIN));
    let warnings = overview.warnings.iter().map(|warning| format!("! {}. {}", warning.cause, warning.action));
    let mut notes = Vec::from_iter(warnings);
    notes.push(format!(
        "slots: {} complete, {} short, {} without an owner",
        slots.complete, slots.short, slots.ownerless
    ));
    notes.extend(overview.routing.iter().map(status::describe_primary));
    append(&mut lines, notes.into_iter().flat_map(wrapped).collect(), above_table, "status");
    let room = above_table.saturating_sub(lines.len());
    lines.extend(charts(samples, width).take(room));
    append(&mut lines, table, height, "members");

    lines.push(String::new());
    lines.extend(overview.events.iter().take(EVENTS_SHOWN).map(events::describe));
    lines.truncate(height);
    // Names are user input, so replace control characters that the terminal would interpret.
    lines.iter().map(|line| shorten(&line.trim_end().replace(char::is_control, " "), width, 0)).collect()
}

/// Appends as much of `section` as fits into `height` lines, or else just the command that shows the rest.
fn append(lines: &mut Vec<String>, mut section: Vec<String>, height: usize, command: &str) {
    let room = height.saturating_sub(lines.len()).max(1);
    if section.len() > room {
        let hidden = section.split_off(room - 1).len();
        section.push(format!("and {hidden} more lines: see `rumour {command}`"));
    }
    lines.extend(section);
}

/// Returns the health verdict and the recommended action, as `top` and `status` print them.
pub(in crate::cli) fn verdict_lines(verdict: &Verdict) -> impl Iterator<Item = String> {
    lines_with(verdict, &format!(", {} more may fail", verdict.may_fail), "")
}

/// Like [`verdict_lines`], but says what each margin protects. Scripts may parse the other form.
pub(in crate::cli) fn explained_verdict_lines(verdict: &Verdict) -> impl Iterator<Item = String> {
    let keys = match verdict.health {
        Health::Unavailable => String::new(),
        Health::Healthy | Health::Degraded => format!("Keys {}. ", survive(verdict.may_fail)),
    };
    lines_with(verdict, "", &keys)
}

fn lines_with(
    verdict: &Verdict,
    after_health: &str,
    before_margins: &str,
) -> impl Iterator<Item = String> + use<> {
    let Verdict { health, margins, cause, action, .. } = verdict;
    let cause = cause.as_ref().map_or_default(|cause| format!(": {cause}"));
    let summary = format!("{}{after_health}{cause}", health.to_string().to_uppercase());
    let margins = margins.map(|margins| {
        let quorums =
            margins.quorums.map_or_else(|| "are unavailable for some or all keys".to_owned(), survive);
        let locks = margins.locks.map_or_else(|| "are unavailable".to_owned(), survive);
        format!("{before_margins}Quorums {quorums}. Locks {locks}.")
    });
    [summary].into_iter().chain(margins).chain(action.clone()).map(|line| line.replace(char::is_control, " "))
}

fn survive(failures: u64) -> String {
    format!("survive {failures} {}", if failures == 1 { "failure" } else { "failures" })
}

fn charts(samples: &[Sample], width: usize) -> impl Iterator<Item = String> {
    let count = width.saturating_sub(CHART_LABEL_WIDTH).clamp(1, CHART_WIDTH);
    let recent = &samples[samples.len().saturating_sub(count)..];
    type Read = fn(&Sample) -> Option<f64>;
    let charts: [(&str, Read); 6] = [
        ("ops/s", |sample| Some(sample.ops_per_s)),
        ("errors/s", |sample| Some(sample.errors_per_s)),
        ("hits %", |sample| Some(100.0 * sample.hit_ratio?)),
        ("p50 ms", |sample| Some(1e3 * sample.p50_s?)),
        ("p99 ms", |sample| Some(1e3 * sample.p99_s?)),
        ("lag s", |sample| Some(sample.lag_s)),
    ];
    let lines = charts.map(|(name, read)| chart(name, &recent.iter().map(read).collect::<Vec<_>>()));
    [String::new()].into_iter().chain(lines)
}

fn chart(name: &str, values: &[Option<f64>]) -> String {
    const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let highest = values.iter().flatten().fold(f64::MIN_POSITIVE, |highest, value| value.max(highest));
    let bars: String = values
        .iter()
        .map(|value| value.map_or(' ', |value| BARS[((value / highest * 7.0).round() as usize).min(7)]))
        .collect();
    let now =
        values.last().copied().flatten().map_or("-".to_owned(), |now| {
            format!("{now:.digits$}", digits = if now < 100.0 { 2 } else { 0 })
        });
    format!("{name:<9} {now:>9} {bars}")
}

fn cells(member: &MemberOverview, width: usize) -> [String; 9] {
    let [keys, memory, ops, lag] = match &member.figures {
        Some(figures) => [
            figures.keys.to_string(),
            ByteSize(figures.memory_bytes).display().si().to_string(),
            format!("{:.0}", figures.ops_per_s),
            format!("{:.1}", figures.lag_s),
        ],
        None => ["-"; 4].map(str::to_owned),
    };
    let clock = member.clock_off_ms.map_or("-".to_owned(), |off_ms| format!("{off_ms:+}"));
    let problem = member.problem.clone().unwrap_or_default();
    // Generated names differ at their ends.
    let node = shorten(member.node.as_str(), width / 3, width / 6);
    let zone = shorten(&member.zone, width / 6, width / 12);
    [node, status::state_text(member.state), zone, keys, memory, ops, lag, clock, problem]
}

fn table(members: &[MemberOverview], width: usize) -> Vec<String> {
    let mut rows = vec![HEADINGS.map(str::to_owned)];
    rows.extend(members.iter().map(|member| cells(member, width)));
    let widths: [usize; 9] =
        std::array::from_fn(|at| rows.iter().map(|row| columns(&row[at])).max().unwrap_or(0));

    let mut shown = Vec::from_iter(0..HEADINGS.len());
    for heading in OPTIONAL {
        // A long problem is cut off, so that it does not displace all figures.
        let needed: usize = shown.iter().map(|at| widths[*at].min(width / 3) + 1).sum();
        if needed > width {
            shown.retain(|at| HEADINGS[*at] != heading);
        }
    }

    let pad = |cell: &str, at: usize| {
        let padding = " ".repeat(widths[at] - columns(cell));
        match HEADINGS[at] {
            "node" | "state" | "zone" | "" => format!("{cell}{padding} "),
            _ => format!("{padding}{cell} "),
        }
    };
    let lines = rows.iter().map(|row| shown.iter().map(|at| pad(&row[*at], *at)).collect::<String>());
    [String::new()].into_iter().chain(lines).collect()
}
