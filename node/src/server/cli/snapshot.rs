//! `rumour snapshot`: takes or restores a snapshot through a running node, and lists or checks snapshots with
//! or without a node.

use std::env;
use std::path::Path;

use reqwest::Method;
use rumour::settings::node_builder::{open_snapshots, snapshot_settings};
use rumour::settings::prefixes::restore_warning;
use rumour::settings::written::{Source, Written};
use rumour::snapshot::{Archive, Listed, Progress, Restored, SnapshotInfo};

use super::admin_client::AdminClient;
use super::args::{ArchiveArgs, QueryArgs, RestoreArgs, RunArgs, SnapshotCommand};
use super::operation::run_operation;
use super::output::{complain, outln, print_json};
use super::status::describe_snapshot;
use super::{Failure, run_nodes};

pub(super) fn snapshot(command: SnapshotCommand, written: &Written) -> Result<(), Failure> {
    match command {
        SnapshotCommand::Create(ask) => {
            let snapshot: SnapshotInfo = run_operation(&ask, Method::PUT, "snapshots")?;
            if ask.json { print_json(&snapshot) } else { outln!("{}", describe_snapshot(&snapshot)) }
        }
        SnapshotCommand::List(ArchiveArgs { ask, .. }) => list(&ask, written),
        SnapshotCommand::Check { number, archive } => check(number, &archive.ask, written),
        SnapshotCommand::Restore(args) => restore(args),
    }
}

/// Returns the configured snapshot folder if it does not exist.
pub(super) fn missing_folder(args: &RunArgs) -> Result<Option<&str>, Failure> {
    let Some(folder) = args.snapshots.as_deref().filter(|place| !place.contains("://")) else {
        return Ok(None);
    };
    match Path::new(folder).try_exists() {
        Ok(exists) => Ok((!exists).then_some(folder)),
        Err(error) => Err(Failure::failed(format!("cannot access the folder {folder:?}: {error}"))),
    }
}

/// Returns the configured location or, if that folder is missing, the folder in which a node would create it.
pub(super) fn existing_location(args: &RunArgs) -> Result<Option<String>, Failure> {
    let Some(folder) = missing_folder(args)? else { return Ok(args.snapshots.clone()) };
    let parent = Path::new(folder).ancestors().find(|parent| parent.exists());
    Ok(Some(parent.unwrap_or(Path::new(".")).display().to_string()))
}

/// Fails unless this user can write to the location.
pub(super) fn probe(location: &str) -> Result<(), Failure> {
    let archive = Archive::new(open_snapshots(location)?);
    run_nodes(async {
        let probed = archive.probe(&format!("check-{}", std::process::id())).await;
        probed.map_err(|error| Failure::failed(format!("the snapshot location is not writable: {error}")))
    })
}

/// Opens the archive for direct reading, or returns `None` if a node should be queried instead. Flags take
/// precedence over a configured location.
fn open(written: &Written) -> Result<Option<Archive>, Failure> {
    let is_flag = |key| written.0.get(key).is_some_and(|(_, source)| *source == Source::Flag);
    match (is_flag("admin"), is_flag("snapshots")) {
        (true, true) => return Err(Failure::usage("give --admin or --snapshots, not both")),
        (true, false) => return Ok(None),
        (false, _) => {}
    }
    let args = written.complete()?.args;
    if args.snapshots.is_none() {
        let is_set = |name| env::var_os(name).is_some_and(|value| !value.is_empty());
        return if ["RUMOUR_ADMIN_URL", "RUMOUR_ADMIN"].into_iter().any(is_set) {
            Ok(None)
        } else {
            Err(Failure::usage(
                "no snapshot location: pass --admin HOST:PORT to ask a node, --snapshots FOLDER, --snapshots \
                 s3://bucket/prefix, or --config FILE",
            ))
        };
    }
    // A node would create a missing folder, but this command must not.
    if let Some(folder) = missing_folder(&args)? {
        return Err(Failure::failed(format!("there is no folder {folder:?}")));
    }
    Ok(snapshot_settings(&args)?.map(Archive::new))
}

fn list(ask: &QueryArgs, written: &Written) -> Result<(), Failure> {
    match open(written)? {
        Some(archive) => {
            run_nodes(async { print_list(&archive.list().await.map_err(Failure::failed)?, ask.json) })
        }
        None => print_list(&AdminClient::new(&ask.door)?.get::<Vec<Listed>>("snapshots")?, ask.json),
    }
}

fn print_list(listed: &[Listed], json: bool) -> Result<(), Failure> {
    if json {
        return print_json(&listed);
    }
    if listed.is_empty() {
        outln!("there are no snapshots")?;
    }
    for one in listed {
        let text = one.snapshot.as_ref().map(describe_snapshot).or_else(|| one.problem.clone());
        outln!(
            "{}  {}{}",
            one.folder,
            text.unwrap_or_default(),
            if one.at_stop { " (at stop)" } else { "" }
        )?;
    }
    Ok(())
}

fn check(number: Option<u64>, ask: &QueryArgs, written: &Written) -> Result<(), Failure> {
    let print = |snapshot: SnapshotInfo| {
        if ask.json { print_json(&snapshot) } else { outln!("whole: {}", describe_snapshot(&snapshot)) }
    };
    let Some(archive) = open(written)? else {
        let query = number.map_or_default(|number| format!("?number={number}"));
        return print(run_operation(ask, Method::PUT, &format!("snapshots/check{query}"))?);
    };
    run_nodes(async {
        let mut reported = tokio::time::Instant::now();
        let report = |progress: Progress| {
            if reported.elapsed().as_secs() > 0 {
                reported = tokio::time::Instant::now();
                complain(&progress.to_string());
            }
        };
        print(archive.check(number, report).await.map_err(Failure::failed)?)
    })
}

fn restore(args: RestoreArgs) -> Result<(), Failure> {
    if let Some(warning) = args.prefix.as_deref().and_then(restore_warning) {
        complain(&format!("warning: {warning}"));
    }
    let mut query =
        vec![("overwrite", args.overwrite.to_string()), ("replay_writes", args.replay_writes.to_string())];
    query.extend(args.number.map(|number| ("number", number.to_string())));
    query.extend(args.prefix.map(|prefix| ("prefix", prefix)));
    let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish();
    let restored: Restored = run_operation(&args.ask, Method::PUT, &format!("snapshots/restore?{query}"))?;
    let Restored { number, written, skipped, withheld_writes, .. } = restored;
    if withheld_writes > 0 {
        complain(&format!(
            "{withheld_writes} queued writes were not sent to their sources again; if all their owners were lost, restore the latest snapshot with --replay-writes"
        ));
    }
    if args.ask.json {
        print_json(&restored)
    } else if restored.founded {
        outln!("the cluster was founded from snapshot {number}, with {written} keys")
    } else {
        outln!("{written} keys written from snapshot {number}, {skipped} left unchanged")
    }
}
