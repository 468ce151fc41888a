//! `[[workloads]]`: the clients.

use std::time::Duration;

use rumour::Consistency;
use serde::Deserialize;
use toml::Spanned;

use super::error::{FileError, Source};
use super::nodes::select;
use super::values::{Count, Label, Names, Number, Parsed, Share, Size};
use super::{expect, limits};
use crate::study::figures::Figure;
use crate::study::plan::{Node, ValueKind, Workload};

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
    preload: Option<bool>,
    fill_misses: Option<bool>,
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
        let workload = Workload {
            prefix: table.prefix.clone().map_or_else(|| format!("{name}:"), |prefix| prefix.0),
            name,
            kind,
            keys: table.keys.map_or(1_000, |keys| keys.0.0),
            fields: table.fields.map_or(if kind == ValueKind::Hash { 8 } else { 1 }, |fields| fields.0.0),
            zipf: table.zipf.map_or(0.0, |zipf| zipf.0.0),
            value_bytes: table.value_size.map_or(100, |size| usize::try_from(size.0.0).unwrap_or(usize::MAX)),
            rate: table.rate.map_or(100.0, |rate| rate.0.0),
            write_share: table.writes.map_or(0.2, |share| share.0.0),
            delete_share: table.deletes.map_or(0.0, |share| share.0.0),
            ttl: table.ttl.map(|ttl| ttl.0),
            read: table.read.map(|level| level.0),
            write: table.write.map(|level| level.0),
            nodes: select(source, table.nodes.as_ref(), nodes)?,
            fails_over: table.failover.unwrap_or(true),
            timeout: table.timeout.map_or(Duration::from_secs(3), |timeout| timeout.0),
            preloads: table.preload.unwrap_or(true),
            fills_misses: table.fill_misses.unwrap_or(false),
            expectations: expect::resolve(source, &table.expect, Figure::is_per_workload)?,
        };
        check(&workload, table, &workloads).map_err(|problem| source.at(place, problem))?;
        workloads.push(workload);
    }
    Ok(workloads)
}

fn check(workload: &Workload, table: &Table, earlier: &[Workload]) -> Result<(), &'static str> {
    let Workload { kind, prefix, .. } = workload;
    let is_counter = *kind == ValueKind::Counter;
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
        (table.fields.is_some() && *kind != ValueKind::Hash, "`fields` needs type = \"hash\""),
        (workload.fields > 1_000, "a hash may have at most 1000 fields"),
        (
            is_counter && (table.value_size.is_some() || table.deletes.is_some()),
            "`value_size` and `deletes` do not apply to counters: remove them",
        ),
        (!(8..=1_000_000).contains(&workload.value_bytes), "value_size must be from 8 bytes to 1mb"),
        (
            workload.write_share + workload.delete_share > 1.0 + 1e-9,
            "writes and deletes add up to more than 100%; writes is 20% unless you set it",
        ),
        (workload.zipf > 5.0, "zipf may be at most 5; about 1 is typical"),
        (workload.ttl.is_some_and(|ttl| ttl < millisecond), "ttl must be at least 1ms"),
        (
            !(millisecond..=Duration::from_secs(60)).contains(&workload.timeout),
            "timeout must be from 1ms to 1m",
        ),
    ];
    mistakes.into_iter().find(|(is_made, _)| *is_made).map_or(Ok(()), |(_, problem)| Err(problem))
}
