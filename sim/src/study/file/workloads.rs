//! `[[workloads]]`: the clients.

use std::time::Duration;

use rumour::Consistency;
use serde::Deserialize;
use toml::Spanned;

use super::error::{FileError, Source};
use super::nodes::select_with_successors;
use super::values::{Count, Label, Names, Number, Parsed, Share, Size};
use super::{expect, limits};
use crate::study::figures::{Figure, Topic};
use crate::study::plan::{BACKOFF_LIMIT, Node, ValueKind, Workload};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Table {
    name: Option<Label>,
    #[serde(rename = "type")]
    kind: Option<Parsed<ValueKind>>,
    prefix: Option<Label>,
    keys: Option<Parsed<Count>>,
    fields: Option<Parsed<Count>>,
    zipf: Option<Parsed<Number>>,
    value_size: Option<Parsed<Size>>,
    rate: Option<Parsed<Number>>,
    writes: Option<Parsed<Share>>,
    deletes: Option<Parsed<Share>>,
    ttl: Option<Parsed<Duration>>,
    read: Option<Parsed<Consistency>>,
    write: Option<Parsed<Consistency>>,
    nodes: Option<Spanned<Names>>,
    failover: Option<bool>,
    timeout: Option<Parsed<Duration>>,
    retries: Option<Parsed<u32>>,
    backoff: Option<Parsed<Duration>>,
    preload: Option<bool>,
    fill_misses: Option<bool>,
    lease: Option<Parsed<Duration>>,
    hold: Option<Parsed<Duration>>,
    workers: Option<Parsed<Count>>,
    job_time: Option<Parsed<Duration>>,
    redeliver_after: Option<Parsed<Duration>>,
    load_time: Option<Parsed<Duration>>,
    tags: Option<Parsed<Count>>,
    #[serde(default)]
    expect: expect::Table,
}

pub(super) fn resolve(
    source: Source<'_>,
    tables: &[Spanned<Table>],
    nodes: &[Node],
) -> Result<Vec<Workload>, FileError> {
    let mut workloads: Vec<Workload> = Vec::new();
    for (number, place) in tables.iter().enumerate() {
        let table = place.get_ref();
        let kind = table.kind.map_or(ValueKind::String, |kind| kind.0);
        let name = table.name.clone().map_or_else(|| format!("workload-{}", number + 1), |name| name.0);
        let lease = (kind == ValueKind::Lock).then_some(Duration::from_secs(10));
        let work = if kind.topic() == Topic::Values { Duration::ZERO } else { Duration::from_millis(20) };
        let mut workload = Workload {
            prefix: table.prefix.clone().map_or_else(|| format!("{name}:"), |prefix| prefix.0),
            name,
            kind,
            keys: table.keys.map_or(if kind.is_read() { 1_000 } else { 1 }, |keys| keys.0.0),
            fields: table.fields.map_or(if kind == ValueKind::Hash { 8 } else { 1 }, |fields| fields.0.0),
            zipf: table.zipf.map_or(0.0, |zipf| zipf.0.0),
            value_bytes: table.value_size.map_or(100, |size| usize::try_from(size.0.0).unwrap_or(usize::MAX)),
            rate: table.rate.map_or(100.0, |rate| rate.0.0),
            write_share: table.writes.map_or(if kind.is_read() { 0.2 } else { 1.0 }, |share| share.0.0),
            delete_share: table.deletes.map_or(0.0, |share| share.0.0),
            ttl: table.ttl.or(table.lease).map(|ttl| ttl.0).or(lease),
            read: table.read.map(|level| level.0),
            write: table.write.map(|level| level.0),
            nodes: select_with_successors(source, table.nodes.as_ref(), nodes)?,
            fails_over: table.failover.unwrap_or(true),
            timeout: table.timeout.map_or(Duration::from_secs(3), |timeout| timeout.0),
            retries: table.retries.map_or(0, |retries| retries.0),
            backoff: table.backoff.map_or(Duration::from_millis(100), |backoff| backoff.0),
            work: table.hold.or(table.job_time).or(table.load_time).map_or(work, |time| time.0),
            workers: table.workers.map_or(if kind == ValueKind::Queue { 4 } else { 0 }, |count| count.0.0),
            redeliver_after: table.redeliver_after.map(|time| time.0),
            tags: table.tags.map(|tags| tags.0.0),
            preloads: table.preload.unwrap_or(kind.is_read()),
            fills_misses: table.fill_misses.unwrap_or(false),
            expectations: Vec::new(),
        };
        check_keys(table, kind).map_err(|problem| source.at(place, problem))?;
        check(&workload, table, &workloads).map_err(|problem| source.at(place, problem))?;
        check_nodes(&workload, nodes).map_err(|problem| source.at(place, problem))?;
        workload.expectations = expect::resolve(source, &table.expect, Figure::is_per_workload, |topic| {
            workload.measures(topic)
        })?;
        workloads.push(workload);
    }
    Ok(workloads)
}

/// Refuses the keys that belong to other types of workload.
fn check_keys(table: &Table, kind: ValueKind) -> Result<(), String> {
    use ValueKind::{Counter, Hash, Load, Lock, Queue};
    let keys: &[(&str, bool, &[ValueKind])] = &[
        ("fields", table.fields.is_some(), &[Hash]),
        ("value_size", table.value_size.is_some(), &[ValueKind::String, Hash, Queue, Load]),
        ("writes", table.writes.is_some(), &[ValueKind::String, Counter, Hash, Load]),
        ("deletes", table.deletes.is_some(), &[ValueKind::String, Hash]),
        ("ttl", table.ttl.is_some(), &[ValueKind::String, Counter, Hash, Load]),
        ("preload", table.preload.is_some(), &[ValueKind::String, Counter, Hash, Load]),
        ("fill_misses", table.fill_misses.is_some(), &[ValueKind::String, Counter, Hash]),
        ("lease", table.lease.is_some(), &[Lock]),
        ("hold", table.hold.is_some(), &[Lock]),
        ("workers", table.workers.is_some(), &[Queue]),
        ("job_time", table.job_time.is_some(), &[Queue]),
        ("redeliver_after", table.redeliver_after.is_some(), &[Queue]),
        ("load_time", table.load_time.is_some(), &[Load]),
        ("tags", table.tags.is_some(), &[Load]),
    ];
    let misplaced = keys.iter().find(|(_, is_given, kinds)| *is_given && !kinds.contains(&kind));
    let Some((key, _, kinds)) = misplaced else { return Ok(()) };
    let names = Vec::from_iter(kinds.iter().map(|kind| format!("\"{kind:?}\"").to_lowercase()));
    Err(format!("`{key}` needs type = {}", names.join(" or ")))
}

/// Checks that the nodes can serve the workload.
fn check_nodes(workload: &Workload, nodes: &[Node]) -> Result<(), String> {
    let prefix = &workload.prefix;
    let can_load = |node: &Node| {
        let matching = node.settings.namespaces.iter().filter(|one| prefix.starts_with(one.prefix()));
        let namespace = matching.max_by_key(|one| one.prefix().len());
        namespace.is_some_and(|one| one.rules().iter().any(|(rule, _)| *rule == "load_within"))
    };
    if workload.kind == ValueKind::Load && !nodes.iter().all(can_load) {
        return Err(format!(
            "loading needs [[settings.namespaces]] with prefix = {prefix:?} and load_within"
        ));
    }
    if !workload.fails_over && workload.nodes.iter().any(|node| nodes[*node].replaces.is_some()) {
        return Err("a rollout replaces the nodes of these clients: remove failover = false".to_owned());
    }
    Ok(())
}

fn check(workload: &Workload, table: &Table, earlier: &[Workload]) -> Result<(), &'static str> {
    let prefix = &workload.prefix;
    let extends = |long: &str, short: &str| {
        long.strip_prefix(short).is_some_and(|rest| rest.bytes().all(|byte| byte.is_ascii_digit()))
    };
    let millisecond = Duration::from_millis(1);
    let mistakes = [
        (earlier.len() >= limits::WORKLOADS, "a scenario may have at most 20 workloads"),
        (earlier.iter().any(|other| other.name == workload.name), "two workloads have this name: rename one"),
        (
            earlier.iter().any(|other| extends(&other.prefix, prefix) || extends(prefix, &other.prefix)),
            "this workload would share keys with an earlier one: give it another prefix",
        ),
        (workload.fields > 1_000, "a hash may have at most 1000 fields"),
        (!(8..=1_000_000).contains(&workload.value_bytes), "value_size must be from 8 bytes to 1mb"),
        (
            workload.write_share + workload.delete_share > 1.0 + 1e-9,
            "writes and deletes add up to more than 100%; writes is 20% unless you set it",
        ),
        (workload.zipf > 5.0, "zipf may be at most 5; about 1 is typical"),
        (workload.ttl.is_some_and(|ttl| ttl < millisecond), "ttl and lease must be at least 1ms"),
        (workload.retries > 100, "retries may be at most 100"),
        (
            table.backoff.is_some() && table.retries.is_none(),
            "`backoff` applies only together with `retries`",
        ),
        (workload.backoff > BACKOFF_LIMIT, "backoff may be at most 10s"),
        (workload.work > Duration::from_secs(60), "hold, job_time and load_time may be at most 1m"),
        (
            workload.workers.saturating_mul(workload.keys) > 1_000,
            "`workers` times `keys` may be at most 1000",
        ),
        (
            workload.redeliver_after.is_some_and(|time| time < Duration::from_secs(1)),
            "redeliver_after must be at least 1s",
        ),
        (
            !(millisecond..=Duration::from_secs(60)).contains(&workload.timeout),
            "timeout must be from 1ms to 1m",
        ),
    ];
    mistakes.into_iter().find(|(is_made, _)| *is_made).map_or(Ok(()), |(_, problem)| Err(problem))
}
