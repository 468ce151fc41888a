//! Clients that take a lock with `SET NX PX`, hold it, and release it.

use std::sync::Arc;

use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::Run;
use super::clients::Request;
use super::request::{self, Action};
use crate::check::locks::{Grant, Validity};
use crate::harness::Reply;
use crate::study::tally::{Counted, Sample};

/// Tries to take the request's lock. Finding it taken is a success too.
pub(super) async fn take(run: &Run, request: &mut Request, began_ms: u64) -> Result<Sample, String> {
    let workload = request.workload(run);
    let name = run.plan.key_name(request.key);
    let token: [u8; 16] = request.rng.random();
    let acquire = request::encode(workload, Action::Write, (&name, 0), &token);

    // A client counts its lease from before it sends the command.
    let lease_end = Arc::new(Instant::now() + workload.ttl.unwrap_or_default());
    let reply = request.call(run, &acquire).await?;
    let sample = Sample::Write { took_ms: run.now_ms() - began_ms };
    if reply != Reply::Status {
        return Ok(sample);
    }

    run.count(request.key, Counted::LockGrant);
    let validity = Validity::Until(Arc::downgrade(&lease_end));
    let grant = Grant { owner: request.number, is_shared: false, token: None, validity };
    let has_other_holder = run.record.lock().locks.grant(&name.clone().into(), grant).is_err();
    if has_other_holder {
        run.count(request.key, Counted::DoubleHolder);
    }

    sleep(workload.work).await;
    if Instant::now() > *lease_end {
        run.count(request.key, Counted::ExpiredLease);
    }
    drop(lease_end);
    let release = request::encode(workload, Action::Delete, (&name, 0), &token);
    request.follow_up(run, &release).await;
    Ok(sample)
}
