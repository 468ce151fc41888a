//! `rumour top`: a live view of the cluster in a terminal.

use std::io::IsTerminal;
use std::time::Duration;

use bytesize::ByteSize;
use rumour::admin::{MemberOverview, Overview, Sample, Verdict};

use super::admin_client::AdminClient;
use super::args::QueryArgs;
use super::output::{outln, print_json, time_text};
use super::{Failure, events, status};

const REFRESH: Duration = Duration::from_secs(2);
/// The number of samples in a chart, which cover four minutes.
const CHART_WIDTH: usize = 48;
const MEMBERS_SHOWN: usize = 20;
const EVENTS_SHOWN: usize = 5;
/// The escape sequence that moves the cursor to the top left and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[J";

#[expect(clippy::disallowed_methods, reason = "a command that asks has no runtime, and nothing else to do")]
pub(super) fn top(args: &QueryArgs) -> Result<(), Failure> {
    let client = AdminClient::new(&args.door)?;
    let overview: Overview = client.get("overview")?;
    if args.json {
        return print_json(&overview);
    }
    if !std::io::stdout().is_terminal() {
        return outln!("{}", screen(&overview, usize::MAX));
    }
    let mut shown = overview;
    let mut trouble = String::new();
    loop {
        outln!("{CLEAR}{trouble}{}", screen(&shown, MEMBERS_SHOWN))?;
        std::thread::sleep(REFRESH);
        match client.get("overview") {
            Ok(overview) => {
                shown = overview;
                trouble = String::new();
            }
            Err(why) => trouble = format!("WHAT FOLLOWS IS OLD: {}\n\n", why.into_text()),
        }
    }
}

fn screen(overview: &Overview, members_shown: usize) -> String {
    let Overview { cluster, node, verdict, slots, members, samples, .. } = overview;
    let mut lines =
        vec![format!("{cluster}, seen from {node} at {}", time_text(overview.at_ms / 1000 * 1000))];
    lines.extend(verdict_lines(verdict));
    lines.extend(overview.warnings.iter().map(|warning| format!("! {}. {}", warning.cause, warning.action)));
    lines.push(format!(
        "slots: {} complete, {} short, {} without an owner",
        slots.complete, slots.short, slots.ownerless
    ));
    lines.extend(overview.routing.iter().map(status::describe_primary));
    lines.push(String::new());
    let recent = &samples[samples.len().saturating_sub(CHART_WIDTH)..];
    type Read = fn(&Sample) -> Option<f64>;
    let charts: [(&str, Read); 6] = [
        ("ops/s", |sample| Some(sample.ops_per_s)),
        ("errors/s", |sample| Some(sample.errors_per_s)),
        ("hits %", |sample| Some(100.0 * sample.hit_ratio?)),
        ("p50 ms", |sample| Some(1e3 * sample.p50_s?)),
        ("p99 ms", |sample| Some(1e3 * sample.p99_s?)),
        ("lag s", |sample| Some(sample.lag_s)),
    ];
    lines.extend(charts.map(|(name, read)| chart(name, &recent.iter().map(read).collect::<Vec<_>>())));
    lines.push(String::new());
    lines.push(row(
        ["node", "state", "zone", "keys", "memory", "ops/s", "lag s", "clock ms", ""].map(str::to_owned)
    ));
    lines.extend(members.iter().take(members_shown).map(member));
    lines.extend(
        members
            .len()
            .checked_sub(members_shown)
            .filter(|more| *more > 0)
            .map(|more| format!("and {more} more")),
    );
    lines.push(String::new());
    lines.extend(overview.events.iter().take(EVENTS_SHOWN).map(events::describe));
    // Names are user input, so replace control characters that the terminal would interpret.
    lines.iter().map(|line| line.trim_end().replace(char::is_control, " ")).collect::<Vec<_>>().join("\n")
}

/// Returns the health verdict and the recommended action, as `top` and `status` print them.
pub(super) fn verdict_lines(verdict: &Verdict) -> impl Iterator<Item = String> {
    let Verdict { health, may_fail, cause, action, .. } = verdict;
    let cause = cause.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default();
    let summary = format!("{}, {may_fail} more may fail{cause}", health.to_string().to_uppercase());
    [summary].into_iter().chain(action.clone()).map(|line| line.replace(char::is_control, " "))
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

fn member(member: &MemberOverview) -> String {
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
    row([
        member.node.to_string(),
        member.state.to_string(),
        member.zone.clone(),
        keys,
        memory,
        ops,
        lag,
        clock,
        problem,
    ])
}

fn row([node, state, zone, keys, memory, ops, lag, clock, problem]: [String; 9]) -> String {
    format!("{node:<16} {state:<8} {zone:<10} {keys:>9} {memory:>9} {ops:>7} {lag:>6} {clock:>8} {problem}")
}
