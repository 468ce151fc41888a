//! A primary that is replaced during a pause, in real processes.

use std::time::Duration;

use crate::shared::process::bytes_in_proc;
use crate::support::{Node, Reply, TempDir, cluster_with, wait_for};

const LIMIT_BYTES: u64 = 300_000_000;
const VALUE_BYTES: usize = 20_000;
/// These fill 85 % of the limit.
const KEYS: usize = 12_600;
const PATIENCE: Duration = Duration::from_secs(120);

fn write_all(node: &Node, letter: u8) {
    let mut client = node.client();
    let value = vec![letter; VALUE_BYTES];
    for key in 0..KEYS {
        assert_eq!(client.call(&[b"SET", format!("key-{key}").as_bytes(), &value]), Reply::ok());
    }
}

fn await_reply(node: &Node, commands: &[&str], expected: &Reply) {
    wait_for("the node answers", PATIENCE, || {
        let replies = node.client().try_say_all(commands).map_err(|error| error.to_string())?;
        if replies.last() == Some(expected) { Ok(()) } else { Err(format!("{replies:?}")) }
    });
}

#[test]
#[ignore = "needs a gigabyte of memory"]
fn release_only_rollback_of_every_key_stays_near_the_memory_limit() {
    let dir = TempDir::new();
    let nodes = cluster_with(&dir, 3, |spec| {
        spec.with("--route", "all")
            .with("--partition", "majority")
            .with("--replicas", "all")
            .with("--max-memory", &LIMIT_BYTES.to_string())
    });
    await_reply(&nodes[0], &["SET first 1"], &Reply::ok());
    write_all(&nodes[0], b'a');

    nodes[0].signal("STOP");
    await_reply(&nodes[1], &["SET successor 1"], &Reply::ok());
    write_all(&nodes[1], b'b');
    nodes[0].signal("CONT");
    await_reply(&nodes[0], &["GET successor"], &Reply::bulk("1"));

    nodes[0].wait_log("adopted the new primary's state");
    await_reply(&nodes[0], &["RUMOUR.ROUTE local", "GETRANGE key-0 0 0"], &Reply::bulk("b"));
    let peak_bytes = bytes_in_proc(&format!("{}/status", nodes[0].process.id()), "VmHWM:");
    assert!(peak_bytes < LIMIT_BYTES / 4 * 5 + 70_000_000, "{peak_bytes} bytes");
}
