//! `rumour leave`: has a node hand over what it owns and go, and watches until its process is gone.

use std::io::{BufRead, BufReader};
use std::time::Duration;

use rumour::admin::LeaveProgress;

use super::Failure;
use super::args::AskArgs;
use super::output::{complain, say};
use super::status::{agent, failed_call};

/// How long the process may take to end after the node has left.
const END_LIMIT: Duration = Duration::from_secs(10);
const LOOK_AGAIN: Duration = Duration::from_millis(50);

pub(super) fn leave(args: &AskArgs) -> Result<(), Failure> {
    let admin = args.admin.trim_end_matches('/');
    let url = format!("{admin}/api/v1/leave");
    // It takes as long as it takes.
    let endless: ureq::Agent = ureq::Agent::config_builder().build().into();
    let response = endless.put(&url).send_empty().map_err(|error| failed_call(&args.admin, &url, &error))?;
    let mut last: Option<LeaveProgress> = None;
    for line in BufReader::new(response.into_body().into_reader()).lines() {
        // What broke off did so because the process has ended.
        let Ok(line) = line else { break };
        let Some(data) = line.strip_prefix("data: ") else { continue };
        let progress: LeaveProgress = serde_json::from_str(data).map_err(Failure::failed)?;
        if args.json {
            say!("{data}")?;
        } else if !progress.over && last.as_ref() != Some(&progress) {
            let LeaveProgress { node, slots, queued, .. } = &progress;
            say!("{node} hands over: {slots} slots to go, {queued} keys on their way")?;
        }
        last = Some(progress);
    }
    let Some(LeaveProgress { node, slots, over: true, error, .. }) = last else {
        return Err(Failure::failed("the node went away before it had left: its log says why"));
    };
    wait_for_end(admin);
    // No failure: the node is gone as it was asked to be, and scripts go by that.
    if slots > 0 {
        complain(&format!(
            "{node} left with {slots} slots that nobody took over, so their keys have one copy less. \
             Stop no other node before `rumour slots` at each lists neither {node} nor \"a part\""
        ));
    }
    match error {
        Some(error) => Err(Failure::failed(format!("{node} is gone: {error}"))),
        None => {
            if !args.json {
                say!("{node} has left")?;
            }
            Ok(())
        }
    }
}

/// Waits until nobody answers any more.
#[expect(clippy::disallowed_methods, reason = "a command that asks has no runtime, and nothing else to do")]
fn wait_for_end(admin: &str) {
    let looks = END_LIMIT.as_millis() / LOOK_AGAIN.as_millis();
    for _ in 0..looks {
        if agent().get(&format!("{admin}/healthz")).call().is_err() {
            return;
        }
        std::thread::sleep(LOOK_AGAIN);
    }
}
