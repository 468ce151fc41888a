//! A service that loads missing values from a database, and invalidates them when it changes the database.

use std::convert::Infallible;

use rumour::{CacheError, Levels, Loaded};
use tokio::time::sleep;

use super::Run;
use super::clients::Request;
use super::request;
use crate::study::plan::{KeyId, Workload};
use crate::study::tally::Sample;

/// Reads a key with `get_with`. The read is a hit unless this caller queries the database.
pub(super) async fn read(run: &Run, request: &mut Request, began_ms: u64) -> Result<Sample, String> {
    let workload = request.workload(run);
    let key = request.key;
    let (node, port) = request.connect(run)?;
    let cache = port.cache.with(levels(workload));
    let limit = request.timeout(workload);

    let mut is_hit = true;
    let load = || {
        is_hit = false;
        let version = run.record.lock().key(key).version();
        query(run, key, request::value(workload, version, &mut request.rng))
    };
    let value = port.serve(limit, cache.get_with(run.plan.key_name(key), load)).await?;
    let value = value.map_err(|error| reason(&error))?;

    let seen = value.and_then(|value| request::number_in(workload, &value));
    let stale_ms = request.judge(run, node, seen, began_ms);
    Ok(Sample::Read { took_ms: run.now_ms() - began_ms, is_hit, stale_ms })
}

/// Returns the value that the database had when the query began, so a change can overtake it.
async fn query(run: &Run, key: KeyId, value: Vec<u8>) -> Result<Loaded, Infallible> {
    let workload = &run.plan.workloads[key.workload];
    let now_ms = run.now_ms();
    run.record.lock().count(key.workload, now_ms, &Sample::Load { at_ms: now_ms });
    sleep(workload.work).await;
    let loaded = Loaded::from(value).tags(tag(workload, key));
    Ok(workload.ttl.into_iter().fold(loaded, Loaded::ttl))
}

/// Changes a row of the database, and invalidates its cached value. The row stays changed if that fails.
pub(super) async fn change(run: &Run, request: &mut Request) -> Result<(), String> {
    let workload = request.workload(run);
    let key = request.key;
    let (_, port) = request.connect(run)?;
    let cache = port.cache.with(levels(workload));

    let version = run.record.lock().key(key).begin(0, false, run.now_ms());
    let invalidate = async {
        match tag(workload, key) {
            Some(tag) => cache.invalidate_tag(tag).await,
            None => cache.delete(run.plan.key_name(key)).await.map(drop),
        }
    };
    let outcome = port.serve(workload.timeout, invalidate).await;
    run.record.lock().key(key).end(0, version, true, run.now_ms());
    outcome?.map_err(|error| reason(&error))
}

fn tag(workload: &Workload, key: KeyId) -> Option<String> {
    workload.tags.map(|tags| format!("tag-{}-{}", key.workload, key.number % tags))
}

fn levels(workload: &Workload) -> Levels {
    Levels { read: workload.read, write: workload.write }
}

/// Returns an error's message without its advice.
fn reason(error: &CacheError) -> String {
    error.to_string().split(';').take(1).collect()
}
