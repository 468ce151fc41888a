//! `rumour leave`: makes a node hand over its slots and leave the cluster, then waits for its process to
//! exit.

use std::time::Duration;

use reqwest::Method;
use rumour::admin::LeaveProgress;

use super::Failure;
use super::admin_client::AdminClient;
use super::args::QueryArgs;
use super::output::{complain, outln};

/// How long to wait for the process to exit after the node has left.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

pub(super) fn leave(args: &QueryArgs) -> Result<(), Failure> {
    let client = AdminClient::new(&args.door)?;
    let mut last: Option<LeaveProgress> = None;
    for data in client.events(Method::PUT, "leave")? {
        let progress: LeaveProgress = serde_json::from_str(&data).map_err(Failure::failed)?;
        if args.json {
            outln!("{data}")?;
        } else if !progress.over && last.as_ref() != Some(&progress) {
            let LeaveProgress { node, slots, queued, .. } = &progress;
            outln!("{node} is handing over: {slots} slots remaining, {queued} keys queued")?;
        }
        last = Some(progress);
    }
    let Some(LeaveProgress { node, slots, over: true, error, .. }) = last else {
        return Err(Failure::failed("the connection was lost before the node finished leaving: see its log"));
    };
    wait_for_exit(&client);
    // This is only a warning: the node has left as requested, and scripts rely on the exit code for that.
    if slots > 0 {
        complain(&format!(
            "{node} left with {slots} slots that no node took over, so their keys have one copy fewer. Do \
             not stop another node until `rumour slots` on every node lists neither {node} nor \"a part\""
        ));
    }
    match error {
        Some(error) => Err(Failure::failed(format!("{node} is gone: {error}"))),
        None if args.json => Ok(()),
        None => outln!("{node} has left"),
    }
}

/// Waits until the node stops responding, for at most `EXIT_TIMEOUT`.
#[expect(clippy::disallowed_methods, reason = "a command that asks has no runtime, and nothing else to do")]
fn wait_for_exit(client: &AdminClient) {
    let looks = EXIT_TIMEOUT.as_millis() / RECHECK_INTERVAL.as_millis();
    for _ in 0..looks {
        if client.text("healthz").is_err() {
            return;
        }
        std::thread::sleep(RECHECK_INTERVAL);
    }
}
