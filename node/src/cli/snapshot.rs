//! `rumour snapshot`: has a running node take or restore one, or looks at them where they lie.

use std::io::{BufRead, BufReader};
use std::path::Path;

use rumour::snapshot::{Archive, Progress, Restored, SnapshotInfo, SnapshotSettings};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::args::{ArchiveArgs, AskArgs, RestoreArgs, RunArgs, SnapshotCommand};
use super::output::{complain, say};
use super::status::{describe_snapshot, failed_call, print_json};
use super::{Failure, config_file, run_nodes, text_file};

pub(super) fn snapshot(command: SnapshotCommand) -> Result<(), Failure> {
    match command {
        SnapshotCommand::Create(ask) => {
            let snapshot: SnapshotInfo = have_done(&ask, "snapshots", Vec::new())?;
            if ask.json { print_json(&snapshot) } else { say!("{}", describe_snapshot(&snapshot)) }
        }
        SnapshotCommand::List(archive) => run_nodes(list(archive)),
        SnapshotCommand::Check { number, archive } => run_nodes(check(archive, number)),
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
    Failure::usage("say where snapshots lie: --snapshots FOLDER, or --snapshots s3://bucket/prefix")
}

fn open(ArchiveArgs { snapshots, snapshot_key_file, config, .. }: ArchiveArgs) -> Result<Archive, Failure> {
    let args = config_file::complete(RunArgs { snapshots, snapshot_key_file, config, ..RunArgs::default() })?;
    // A node would make it.
    if let Some(folder) =
        args.snapshots.as_ref().filter(|place| !place.contains("://") && !Path::new(place).exists())
    {
        return Err(Failure::failed(format!("there is no folder {folder:?}")));
    }
    settings(&args)?.map(Archive::new).ok_or_else(nowhere)
}

async fn list(args: ArchiveArgs) -> Result<(), Failure> {
    let (json, listed) = (args.json, open(args)?.list().await.map_err(Failure::failed)?);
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

async fn check(args: ArchiveArgs, number: Option<u64>) -> Result<(), Failure> {
    let (json, mut told) = (args.json, tokio::time::Instant::now());
    let tell = |progress: Progress| {
        if told.elapsed().as_secs() > 0 {
            told = tokio::time::Instant::now();
            complain(&progress.to_string());
        }
    };
    let snapshot = open(args)?.check(number, tell).await.map_err(Failure::failed)?;
    if json { print_json(&snapshot) } else { say!("whole: {}", describe_snapshot(&snapshot)) }
}

fn restore(args: RestoreArgs) -> Result<(), Failure> {
    let mut query = vec![("overwrite", args.overwrite.to_string())];
    query.extend(args.number.map(|number| ("number", number.to_string())));
    query.extend(args.prefix.map(|prefix| ("prefix", prefix)));
    let restored: Restored = have_done(&args.ask, "snapshots/restore", query)?;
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

fn have_done<T: DeserializeOwned>(
    ask: &AskArgs,
    path: &str,
    query: Vec<(&str, String)>,
) -> Result<T, Failure> {
    let url = format!("{}/api/v1/{path}", ask.admin.trim_end_matches('/'));
    let response = ureq::put(&url)
        .query_pairs(query)
        .send_empty()
        .map_err(|error| failed_call(&ask.admin, &url, &error))?;
    for line in BufReader::new(response.into_body().into_reader()).lines().map_while(Result::ok) {
        let Some(data) = line.strip_prefix("data: ") else { continue };
        match serde_json::from_str(data).map_err(Failure::failed)? {
            Said::Progress(progress) => progress.iter().for_each(|progress| complain(&progress.to_string())),
            Said::Done(done) => return Ok(done),
            Said::Error(error) => return Err(Failure::Failed(error)),
        }
    }
    Err(Failure::failed("the node went away before it was done: its log says why"))
}
