//! Tests that a node is repaired after an outage under load, which must not harm the other nodes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use super::{HEALING_LIMIT, restart, specs};
use crate::shared::StopGuard;
use crate::shared::process::bytes_in_proc;
use crate::slots::wait_settled;
use crate::support::{Client, Node, PATIENCE, Reply, Spec, Writer, wait_for};

const OUTAGE: Duration = Duration::from_secs(60);
const ROUND_PAUSE: Duration = Duration::from_millis(10);
/// Keys that are overwritten all the time, so that a backlog grows while the data does not.
const BALLAST_KEYS: usize = 1_000;
const BALLAST_VALUE_BYTES: usize = 900;
const BALLAST_PER_ROUND: usize = 200;
/// A node may keep 64 MiB for each peer. The rest is for the new keys, buffers and gaps.
const GROWTH_LIMIT: u64 = 192 << 20;
/// The outage lasts until this much ballast is written, so that keeping all of it would exceed the limit.
const BALLAST_BYTES_MIN: u64 = GROWTH_LIMIT * 3 / 2;

/// Overwrites some of the ballast, and returns the bytes written.
fn write_ballast(client: &mut Client, round: usize) -> u64 {
    let keys = (round * BALLAST_PER_ROUND..).take(BALLAST_PER_ROUND).map(|key| key % BALLAST_KEYS);
    let commands = Vec::from_iter(keys.map(|key| format!("SET ballast:{key} {round:0BALLAST_VALUE_BYTES$}")));
    for reply in client.say_all(&commands) {
        assert_eq!(reply, Reply::ok());
    }
    (BALLAST_PER_ROUND * BALLAST_VALUE_BYTES) as u64
}

fn peak_resident_bytes(node: &Node) -> u64 {
    bytes_in_proc(&format!("{}/status", node.process.id()), "VmHWM:")
}

/// Takes the last of three nodes down with `signal` while clients write at the others.
fn node_is_repaired_after_an_outage(signal: &str) {
    let mut nodes = Vec::from_iter(specs(3).iter().map(Spec::start));
    wait_settled(&nodes);
    let mut writers: [Writer; 2] = Writer::prepare(&nodes[0]);
    let before = Vec::from_iter(nodes[..2].iter().map(peak_resident_bytes));
    let (is_over, ballast_bytes) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        let (_stop, is_over, ballast_bytes) = (StopGuard(&is_over), &is_over, &ballast_bytes);
        for (at, writer) in writers.iter_mut().enumerate() {
            let mut client = nodes[at].client_with("RUMOUR.CONSISTENCY READ QUORUM WRITE QUORUM");
            let mut ballast = (at == 0).then(|| nodes[at].client());
            scope.spawn(move || {
                while !is_over.load(Relaxed) {
                    // The quorum writes keep the ballast from outrunning the node that is up.
                    writer.round(&mut client);
                    let written = ballast.as_mut().map_or(0, |client| write_ballast(client, writer.rounds()));
                    ballast_bytes.fetch_add(written, Relaxed);
                    std::thread::sleep(ROUND_PAUSE);
                }
            });
        }
        let await_ballast = |bytes: u64, lasting: Duration| {
            let (wanted, began) = (ballast_bytes.load(Relaxed) + bytes, Instant::now());
            wait_for("the clients make progress", 10 * PATIENCE, || match ballast_bytes.load(Relaxed) {
                written if written >= wanted && began.elapsed() >= lasting => Ok(()),
                written => Err(format!("{written} of {wanted} bytes")),
            });
        };
        await_ballast(BALLAST_BYTES_MIN / 100, Duration::ZERO);
        nodes[2].signal(signal);
        await_ballast(BALLAST_BYTES_MIN, OUTAGE);
        match signal {
            "STOP" => nodes[2].signal("CONT"),
            _ => restart(&mut nodes[2]),
        }
        // A member that was removed must stay up for a while before it owns slots again.
        nodes[2].wait_member(2 * HEALING_LIMIT);
        wait_settled(&nodes);
        await_ballast(BALLAST_BYTES_MIN / 100, Duration::ZERO);
    });

    for ((node, writer), before) in nodes.iter().zip(&writers).zip(before) {
        let (name, grown) = (&node.spec.name, peak_resident_bytes(node) - before);
        assert_eq!(writer.failures.first(), None, "{} failures at {name}", writer.failures.len());
        assert!(grown < GROWTH_LIMIT, "{name} has grown by {grown} bytes");
    }
    let read_ballast = String::from_iter((0..BALLAST_KEYS).map(|key| format!(" ballast:{key}")));
    let ballast = |node: &Node| node.say(&format!("MGET{read_ballast}"));
    for node in &nodes {
        wait_for(&format!("{} has every write", node.spec.name), HEALING_LIMIT, || {
            Writer::check_all(&writers, &mut node.client())?;
            if ballast(node) == ballast(&nodes[0]) { Ok(()) } else { Err("the ballast differs".to_owned()) }
        });
    }
}

#[test]
#[ignore = "takes two minutes"]
fn release_only_node_that_was_killed_under_load_is_repaired() {
    node_is_repaired_after_an_outage("KILL");
}

#[test]
#[ignore = "takes two minutes"]
fn release_only_node_that_stood_still_under_load_is_repaired() {
    node_is_repaired_after_an_outage("STOP");
}
