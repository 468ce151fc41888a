//! `rumour snapshot`: has a running node take or restore one, or looks at them where they lie.

use std::path::Path;

use rumour::snapshot::{Archive, Progress, Restored, SnapshotInfo, SnapshotSettings};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use ureq::http::Method;

use super::admin_client::AdminClient;
use super::args::{AskArgs, RestoreArgs, RunArgs, SnapshotCommand};
use super::output::{complain, print_json, say};
use super::settings::Written;
use super::status::describe_snapshot;
use super::{Failure, run_nodes, text_file};

pub(super) fn snapshot(command: SnapshotCommand, written: &Written) -> Result<(), Failure> {
    match command {
        SnapshotCommand::Create(ask) => {
            let snapshot: SnapshotInfo = have_done(&ask, "snapshots")?;
            if ask.json { print_json(&snapshot) } else { say!("{}", describe_snapshot(&snapshot)) }
        }
        SnapshotCommand::List(archive) => run_nodes(list(written, archive.json)),
        SnapshotCommand::Check { number, archive } => run_nodes(check(written, number, archive.json)),
        SnapshotCommand::Restore(args) => restore(args),
    }
}

/// What the flags of a node say about snapshots.
pub(super) fn settings(args: &RunArgs) -> Result<Option<SnapshotSettings>, Failure> {
    let Some(location) = &args.snapshots else {
        let is_meant =
            args.snapshot_every.is_some() || args.snapshot_keep.is_some() || args.snapshot_key_file.is_some();
        return if is_meant { Err(nowhere()) } else { Ok(None) };
    };
    let mut settings = SnapshotSettings::new(location).map_err(Failure::failed)?;
    if let Some(every) = args.snapshot_every {
        settings = settings.every(every.into());
    }
    if let Some(keep) = args.snapshot_keep {
        settings = settings.keep(keep);
    }
    if let Some(path) = &args.snapshot_key_file {
        settings = settings.encrypted(text_file::read_key(path, "the key of the snapshots")?);
    }
    Ok(Some(settings.at_stop(args.snapshot_at_stop.unwrap_or(true))))
}

fn nowhere() -> Failure {
    Failure::usage(
        "say where snapshots lie: --snapshots FOLDER, --snapshots s3://bucket/prefix, or --config FILE",
    )
}

/// The folder for snapshots, if one is named and is not there.
pub(super) fn missing_folder(args: &RunArgs) -> Result<Option<&str>, Failure> {
    let Some(folder) = args.snapshots.as_deref().filter(|place| !place.contains("://")) else {
        return Ok(None);
    };
    match Path::new(folder).try_exists() {
        Ok(exists) => Ok((!exists).then_some(folder)),
        Err(error) => Err(Failure::failed(format!("cannot reach the folder {folder:?}: {error}"))),
    }
}

fn open(written: &Written) -> Result<Archive, Failure> {
    let args = written.complete()?.args;
    // A node would make it.
    if let Some(folder) = missing_folder(&args)? {
        return Err(Failure::failed(format!("there is no folder {folder:?}")));
    }
    settings(&args)?.map(Archive::new).ok_or_else(nowhere)
}

async fn list(written: &Written, json: bool) -> Result<(), Failure> {
    let listed = open(written)?.list().await.map_err(Failure::failed)?;
    if json {
        return print_json(&listed);
    }
    if listed.is_empty() {
        say!("there are no snapshots")?;
    }
    for one in listed {
        say!(
            "{}  {}",
            one.folder,
            one.snapshot.as_ref().map(describe_snapshot).or(one.problem).unwrap_or_default()
        )?;
    }
    Ok(())
}

async fn check(written: &Written, number: Option<u64>, json: bool) -> Result<(), Failure> {
    let mut told = tokio::time::Instant::now();
    let tell = |progress: Progress| {
        if told.elapsed().as_secs() > 0 {
            told = tokio::time::Instant::now();
            complain(&progress.to_string());
        }
    };
    let snapshot = open(written)?.check(number, tell).await.map_err(Failure::failed)?;
    if json { print_json(&snapshot) } else { say!("whole: {}", describe_snapshot(&snapshot)) }
}

fn restore(args: RestoreArgs) -> Result<(), Failure> {
    let mut query = vec![("overwrite", args.overwrite.to_string())];
    query.extend(args.number.map(|number| ("number", number.to_string())));
    query.extend(args.prefix.map(|prefix| ("prefix", prefix)));
    let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish();
    let restored: Restored = have_done(&args.ask, &format!("snapshots/restore?{query}"))?;
    let Restored { number, written, skipped, .. } = restored;
    match restored.founded {
        _ if args.ask.json => print_json(&restored),
        true => say!("the cluster is founded from snapshot {number}, with {written} keys"),
        false => say!("{written} keys written from snapshot {number}, {skipped} left as they are"),
    }
}

/// What a node says of long work.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Said<T> {
    Progress(Option<Progress>),
    Done(T),
    Error(String),
}

fn have_done<T: DeserializeOwned>(ask: &AskArgs, path: &str) -> Result<T, Failure> {
    for data in AdminClient::new(&ask.door)?.events(Method::PUT, path)? {
        match serde_json::from_str(&data).map_err(Failure::failed)? {
            Said::Progress(progress) => progress.iter().for_each(|progress| complain(&progress.to_string())),
            Said::Done(done) => return Ok(done),
            Said::Error(error) => return Err(Failure::Failed(error)),
        }
    }
    Err(Failure::failed("the node went away before it was done: its log says why"))
}
