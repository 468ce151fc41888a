//! Tests that counters and hashes in constant use keep their contents while the members of a full cluster change.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use super::{leave_together, send_sigterm, service, start, wait_complete, wait_success};
use crate::support::{Client, Node, Reply, Spec, eventually};

/// The number of hashes, and of counters.
const KEYS_IN_USE: usize = 100;
/// The first value of each key. A key that was reset does not reach it again.
const START: i64 = 1_000_000;
const FILLER_BYTES: usize = 2_000;
/// Purges follow a move by a few seconds.
const AFTERMATH: Duration = Duration::from_secs(5);

fn limited(spec: Spec) -> Spec {
    spec.with("--max-memory", "4mb")
}

fn increments(amount: i64) -> Vec<String> {
    let of_key =
        |key| [format!("HINCRBY hash:{key} field {amount}"), format!("INCRBY counter:{key} {amount}")];
    (0..KEYS_IN_USE).flat_map(of_key).collect()
}

/// Keeps the cluster full and the keys in use.
struct Load {
    fillers: usize,
}

impl Load {
    /// Creates the keys, and writes until every node evicts.
    fn fill(nodes: &[Node]) -> Self {
        let mut load = Self { fillers: 0 };
        nodes[0].client_with("RUMOUR.CONSISTENCY WRITE ALL").say_all(&increments(START));
        let mut client = nodes[0].client();
        eventually("every node evicts", || {
            load.round(&mut client, 200);
            nodes.iter().all(|node| node.fetch_status().unwrap()["memory"]["evicted"].as_u64() > Some(0))
        });
        load
    }

    /// Increments every key, and writes `fillers` new values. Returns the number of refused increments.
    fn round(&mut self, client: &mut Client, fillers: usize) -> usize {
        let commands = increments(1);
        let mut refused = 0;
        for (command, reply) in commands.iter().zip(client.say_all(&commands)) {
            match reply {
                Reply::Number(total) => {
                    assert!(total > START, "{command} returned {total}: the key was reset");
                }
                // A request to an owner can time out on a busy machine.
                _ => refused += 1,
            }
        }

        let value = "x".repeat(FILLER_BYTES);
        let numbers = self.fillers..self.fillers + fillers;
        self.fillers = numbers.end;
        client.say_all(&Vec::from_iter(numbers.map(|number| format!("SET filler:{number} {value}"))));
        refused
    }

    /// Uses the keys through two of the `staying` nodes while `change` runs.
    fn during(&mut self, nodes: &mut Vec<Node>, staying: [usize; 2], change: impl FnOnce(&mut Vec<Node>)) {
        let mut clients = staying.map(|index| nodes[index].client());
        std::thread::scope(|threads| {
            // A failed change drops the sender too.
            let (_running, ended) = channel::<()>();
            let load = &mut *self;
            threads.spawn(move || {
                while ended.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout) {
                    for client in &mut clients {
                        load.round(client, 10);
                    }
                }
            });
            change(nodes);
            wait_complete(nodes);
            std::thread::sleep(AFTERMATH);
        });
        for node in nodes {
            eventually("every key is answered", || self.round(&mut node.client(), 1) == 0);
        }
    }
}

#[test]
#[ignore = "takes about a minute"]
fn release_only_keys_in_use_survive_leaves_and_joins() {
    let specs = service(7, 5, limited);
    let mut nodes = start(&specs[..5]);
    let mut load = Load::fill(&nodes);
    load.during(&mut nodes, [0, 1], |nodes| {
        let mut leaving = nodes.split_off(3);
        leave_together(&leaving);
        wait_success(&mut leaving);
    });
    load.during(&mut nodes, [0, 1], |nodes| nodes.extend(specs[5..].iter().map(Spec::start)));
}

#[test]
#[ignore = "takes about a minute"]
fn release_only_keys_in_use_survive_joins_beside_a_stopped_member() {
    let specs = service(6, 3, limited);
    let mut nodes = start(&specs[..3]);
    let mut load = Load::fill(&nodes);
    load.during(&mut nodes, [0, 1], |nodes| {
        let mut stopping = nodes.split_off(2);
        send_sigterm(&stopping);
        wait_success(&mut stopping);
        nodes.extend(specs[3..].iter().map(Spec::start));
    });
}

fn replace_all_nodes(settings: fn(Spec) -> Spec) {
    let specs = service(6, 3, settings);
    let mut nodes = start(&specs[..3]);
    let mut load = Load::fill(&nodes);
    load.during(&mut nodes, [0, 1], |nodes| nodes.extend(specs[3..].iter().map(Spec::start)));
    load.during(&mut nodes, [3, 4], |nodes| {
        let mut stopping = Vec::from_iter(nodes.drain(..3));
        send_sigterm(&stopping);
        wait_success(&mut stopping);
    });
}

#[test]
#[ignore = "takes about a minute"]
fn release_only_keys_in_use_survive_the_replacement_of_all_their_owners() {
    replace_all_nodes(limited);
}

#[test]
#[ignore = "takes about a minute"]
fn release_only_keys_in_use_survive_the_replacement_of_all_full_replicas() {
    replace_all_nodes(|spec| limited(spec).with("--replicas", "all"));
}
