//! Tests that deleted keys stay deleted and can be reused, and that their tombstones go without an operator.

mod absence;
mod absent_keys;
mod churn;
mod lost_members;
mod reuse;

use std::time::Duration;

use serde_json::Value;

use crate::support::{Client, Node, Reply, wait_for};

const QUORUM: &str = "RUMOUR.CONSISTENCY READ QUORUM WRITE QUORUM";

/// A generous limit for the removal of tombstones in a healthy cluster on a busy machine.
const REMOVAL_LIMIT: Duration = Duration::from_secs(120);

/// A command and the reply that one server would give.
type Step = (String, Reply);

/// Sends the steps in one pipeline, and checks every reply.
#[track_caller]
fn check(client: &mut Client, steps: impl IntoIterator<Item = Step>) {
    let (commands, expected): (Vec<_>, Vec<_>) = steps.into_iter().unzip();
    let replies = commands.iter().zip(client.say_all(&commands)).zip(expected);
    let wrong = Vec::from_iter(replies.filter(|((_, reply), expected)| reply != expected));
    if let Some(((command, reply), expected)) = wrong.first() {
        panic!("{} wrong replies; `{command}` got {reply:?} instead of {expected:?}", wrong.len());
    }
}

/// Returns a number from the node's status. It starts no process, so it can be called every few milliseconds.
#[track_caller]
fn figure(node: &Node, pointer: &str) -> u64 {
    let status = node.fetch_status().expect("the node answers");
    let figure = status.pointer(pointer).and_then(Value::as_u64);
    figure.unwrap_or_else(|| panic!("no {pointer} in {status}"))
}

fn tombstones(nodes: &[Node]) -> Vec<u64> {
    nodes.iter().map(|node| figure(node, "/tombstones")).collect()
}

#[track_caller]
fn wait_no_tombstones(nodes: &[Node], within: Duration) {
    wait_for("all tombstones are gone", within, || match tombstones(nodes) {
        counts if counts.iter().all(|count| *count == 0) => Ok(()),
        counts => Err(format!("{counts:?}")),
    });
}
