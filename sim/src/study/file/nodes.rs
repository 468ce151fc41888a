//! `[[nodes]]`, and the settings of the nodes.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use rumour::ClusterKey;
use rumour::settings::args::RunArgs;
use rumour::settings::node_builder::self_contained;
use rumour::settings::written::{self, Merged, Written};
use rumour::snapshot::SnapshotSettings;
use serde::Deserialize;
use serde::de::IgnoredAny;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::error::{FileError, Source, unknown_word};
use super::limits;
use super::values::{Count, Label, Names, Parsed};
use crate::disk::SimDisk;
use crate::net::node_address;
use crate::study::plan::Node;

/// The settings that have an effect in a simulation, apart from the namespaces.
const SIMULATED: [&str; 21] = [
    "accept_loss_after",
    "cluster",
    "disk",
    "disk_write_rate",
    "eviction",
    "lease_limit",
    "max_memory",
    "max_nodes",
    "near_memory",
    "partition",
    "preset",
    "rebalance_after",
    "replicas",
    "route",
    "snapshot_at_stop",
    "snapshot_every",
    "snapshot_keep",
    "snapshot_keep_for",
    "snapshots",
    "sync_rate",
    "weight",
];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Table {
    count: Option<Parsed<Count>>,
    zone: Option<Label>,
    joins_at: Option<Spanned<Parsed<Duration>>>,
    /// The node's own parser reads this table.
    #[serde(rename = "settings")]
    _settings: Option<IgnoredAny>,
}

/// Returns the nodes, and the names of their settings that have no effect. `config` is the path and the text of the
/// configuration file.
pub(super) fn resolve(
    source: Source<'_>,
    tables: &[Spanned<Table>],
    root: &DeTable<'_>,
    config: Option<&(PathBuf, String)>,
    duration: Duration,
) -> Result<(Vec<Node>, BTreeSet<String>), FileError> {
    let (mut nodes, mut ignored) = (Vec::<Node>::new(), BTreeSet::new());
    let groups = root.get("nodes").and_then(|groups| groups.get_ref().as_array());
    for (place, group) in tables.iter().zip(groups.into_iter().flatten()) {
        let Table { count, zone, joins_at, .. } = place.get_ref();
        let count = count.map_or(1, |count| count.0.0);
        if nodes.len() + count > limits::NODES {
            return Err(source.at(place, format!("a scenario may have at most {} nodes", limits::NODES)));
        }
        if let Some(late) = joins_at.as_ref().filter(|time| time.get_ref().0 >= duration) {
            return Err(
                source.at(late, "the node joins after the end: use an earlier time, or a longer duration")
            );
        }
        let zone = zone.as_ref().map_or("", |zone| zone.0.trim());
        let layers = [group.get_ref().get("settings"), root.get("settings")];
        let Merged { args, written } = merge(source, layers, config)?;
        check(&args, &written, zone)
            .map_err(|problem| source.at(layers.into_iter().flatten().next().unwrap_or(group), problem))?;
        let given = written.0.into_iter().filter(|(_, (_, origin))| *origin != written::Source::Preset);
        ignored.extend(given.map(|(key, _)| key).filter(|key| !SIMULATED.contains(&key.as_str())));
        ignored.extend(args.sources.first().map(|_| "sources".to_owned()));
        let settings = Arc::new(args);
        for _ in 0..count {
            nodes.push(Node {
                name: next_name(&nodes, zone),
                zone: zone.to_owned(),
                joins_at: joins_at.as_ref().map(|time| time.get_ref().0),
                replaces: None,
                settings: settings.clone(),
            });
        }
    }
    if !nodes.iter().any(Node::is_founder) {
        let problem =
            "no node that owns keys runs from the start: add a [[nodes]] table, for example with count = 3";
        return Err(source.at_line((1, problem)));
    }
    Ok((nodes, ignored))
}

/// Merges tables of settings and the configuration file. The first that sets a key, or that has namespaces, wins.
fn merge(
    source: Source<'_>,
    layers: [Option<&Spanned<DeValue<'_>>>; 2],
    config: Option<&(PathBuf, String)>,
) -> Result<Merged, FileError> {
    let mut merged = Merged { args: RunArgs::default(), written: Written::default() };
    let over = |earlier: Merged, mut next: Merged| {
        if !earlier.args.namespaces.is_empty() {
            next.args.namespaces = earlier.args.namespaces;
        }
        next.args.sources.extend(earlier.args.sources);
        next
    };
    for layer in layers.into_iter().flatten() {
        let problem = "expected a table of settings; to use a file, write config = \"rumour.toml\"";
        let table = layer.get_ref().as_table().ok_or_else(|| source.at(layer, problem))?;
        let next = merged.written.with_table(&Spanned::new(layer.span(), table.clone()), source.text);
        merged = over(merged, next.map_err(|error| source.at_line(error))?);
    }
    if let Some((path, text)) = config {
        let next = merged.written.with_file(text, path).map_err(|error| FileError(error.into_text()))?;
        merged = over(merged, next);
    }
    Ok(merged)
}

/// Checks the settings as a starting node would.
fn check(args: &RunArgs, written: &Written, zone: &str) -> Result<(), String> {
    let mut limits = written.0.get("max_memory").into_iter().flat_map(|(values, _)| values);
    if limits.any(|limit| limit.to_string_lossy().ends_with('%')) {
        return Err(
            "a simulated node has no machine to take a share of: set max_memory to a size in [settings]"
                .to_owned(),
        );
    }
    let mut node = self_contained(args).name("node").zone(zone).cluster_key(ClusterKey::from_bytes([0; 32]));
    // A run adds the seeds and the snapshot location, so stand-ins take their place here.
    node = node.seed(node_address(0).to_string());
    if args.snapshots.is_some() {
        let disk = SimDisk::new(SmallRng::seed_from_u64(0), 0);
        node = node.snapshots(SnapshotSettings::in_storage(Arc::new(disk)));
    }
    node.check().map_err(|error| error.to_string())
}

/// Adds the nodes with which a rollout replaces `old`.
pub(super) fn add_successors(nodes: &mut Vec<Node>, old: &[usize], at: Duration) -> Result<(), String> {
    if nodes.len() + old.len() > limits::NODES {
        return Err(format!("a scenario may have at most {} nodes, counting new names", limits::NODES));
    }
    for &number in old {
        let Node { zone, settings, .. } = &nodes[number];
        let successor = Node {
            name: next_name(nodes, zone),
            zone: zone.clone(),
            joins_at: Some(at),
            replaces: Some(number),
            settings: settings.clone(),
        };
        nodes.push(successor);
    }
    Ok(())
}

fn next_name(nodes: &[Node], zone: &str) -> String {
    let stem = name_stem(zone);
    let earlier = nodes.iter().filter(|node| name_stem(&node.zone) == stem).count();
    format!("{stem}-{}", earlier + 1)
}

/// Returns the first part of the names of a zone's nodes: the zone's name, if a node's name may begin with it.
fn name_stem(zone: &str) -> String {
    let is_plain = zone.starts_with(|c: char| c.is_ascii_alphabetic())
        && zone.len() <= 40
        && zone.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    if is_plain { zone.to_ascii_lowercase() } else { "node".to_owned() }
}

/// Returns the nodes that have one of these names or are in one of these zones, or all nodes without names.
pub(super) fn select(
    source: Source<'_>,
    names: Option<&Spanned<Names>>,
    nodes: &[Node],
) -> Result<Vec<usize>, FileError> {
    let Some(names) = names else { return Ok((0..nodes.len()).collect()) };
    let mut selected = BTreeSet::new();
    for name in names.get_ref().as_slice() {
        let wanted = name.trim().to_lowercase();
        let having = |text: fn(&Node) -> &str| {
            Vec::from_iter((0..nodes.len()).filter(|node| text(&nodes[*node]).to_lowercase() == wanted))
        };
        // A zone such as "eu-1" may be named like a node of the zone "eu".
        let found = [having(|node| &node.zone), having(|node| &node.name)]
            .into_iter()
            .find(|found| !found.is_empty());
        selected.extend(found.filter(|_| !wanted.is_empty()).ok_or_else(|| {
            let known = nodes
                .iter()
                .flat_map(|node| [node.zone.as_str(), &node.name])
                .filter(|name| !name.is_empty());
            source.at(names, unknown_word("node or zone", name, BTreeSet::from_iter(known).iter().copied()))
        })?);
    }
    if selected.is_empty() {
        Err(source.at(names, "the list is empty: name a node or a zone"))
    } else {
        Ok(selected.into_iter().collect())
    }
}

/// Like [`select`], and adds the nodes with which rollouts replace the selected ones.
pub(super) fn select_with_successors(
    source: Source<'_>,
    names: Option<&Spanned<Names>>,
    nodes: &[Node],
) -> Result<Vec<usize>, FileError> {
    let mut selected = select(source, names, nodes)?;
    for (number, node) in nodes.iter().enumerate() {
        if node.replaces.is_some_and(|old| selected.contains(&old)) && !selected.contains(&number) {
            selected.push(number);
        }
    }
    Ok(selected)
}
