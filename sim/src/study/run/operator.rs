//! The commands `rumour maintenance` and `rumour forget`.

use std::time::Duration;

use rumour::NodeId;
use rumour::error::ForgetError;
use tokio::time::{Instant, sleep};

use super::Run;
use crate::study::plan::{Command, Effect};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(10);

/// Sends a command about `member` to one running owner after another, until one accepts it or `until` has come.
/// The nodes that are not among the command's `subjects` are asked, if any of them runs.
pub(super) async fn issue(run: &Run, command: Command, member: usize, subjects: &[usize], until: Instant) {
    let name = &run.plan.nodes[member].name;
    let verb = Effect::Command(command).name();
    let mut attempt = 0;
    loop {
        let mut nodes = run.fleet.each_owner(|node, _| node);
        if nodes.iter().any(|node| !subjects.contains(node)) {
            nodes.retain(|node| !subjects.contains(node));
        }
        let asked = nodes.iter().copied().cycle().nth(attempt);
        let Err(reason) = send(run, asked, command, name, until).await else {
            return run.world.trace().note(format_args!("{verb} {name}"));
        };
        if Instant::now() + RETRY_INTERVAL >= until {
            return run.remark(format!("`rumour {verb}` failed for {name}: {reason}."));
        }
        attempt += 1;
        sleep(RETRY_INTERVAL).await;
    }
}

async fn send(
    run: &Run,
    asked: Option<usize>,
    command: Command,
    member: &str,
    until: Instant,
) -> Result<(), String> {
    let port = asked.and_then(|node| run.fleet.port(node)).ok_or("no node that owns keys is running")?;
    let member = member.parse::<NodeId>().map_err(|error| error.to_string())?;
    let engine = port.cache.engine();
    let execute = async move {
        match command {
            Command::Maintenance => {
                let outcome = engine.maintain(member, until - Instant::now()).await;
                outcome.map(drop).map_err(|error| error.to_string())
            }
            Command::Forget => match engine.forget(&member) {
                // The cluster may have removed the member by itself.
                Ok(()) | Err(ForgetError::Unknown(_)) => Ok(()),
                Err(error) => Err(error.to_string()),
            },
        }
    };
    port.serve(TIMEOUT, execute).await?
}
