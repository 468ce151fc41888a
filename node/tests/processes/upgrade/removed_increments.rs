//! Removed increments free their memory with every mix of versions, and snapshots do not bring it back.

use std::time::Duration;

use super::{COLLECTION_LIMIT, start_released, start_released_cluster, stop, wait_settled, words};
use crate::snapshots::save;
use crate::support::{Node, Spec, TempDir, wait_for};

const ITEMS: usize = 1_000;
/// More than a top 10 takes, and less than the removed items of one round.
const SMALL_BYTES: usize = 5_000;

fn keep_top(node: &Node, key: &str, round: usize) {
    let mut client = node.client();
    for item in round * ITEMS..(round + 1) * ITEMS {
        client.say(&format!("ZINCRBY {key} {item} {item}"));
        client.say(&format!("ZREMRANGEBYRANK {key} 0 -11"));
    }
}

fn bytes(node: &Node, key: &str) -> usize {
    words(node.say(&format!("MEMORY USAGE {key}")))[0].parse().unwrap()
}

fn wait_small(node: &Node, key: &str, rounds: usize) {
    wait_for("the removed items are freed", COLLECTION_LIMIT, || {
        std::thread::sleep(Duration::from_millis(200));
        let bytes = bytes(node, key);
        if bytes < SMALL_BYTES { Ok(()) } else { Err(format!("{key} takes {bytes} bytes")) }
    });
    let top = (rounds * ITEMS - 10..rounds * ITEMS).flat_map(|item| [item.to_string(), item.to_string()]);
    assert_eq!(words(node.say(&format!("ZRANGE {key} 0 -1 WITHSCORES"))), Vec::from_iter(top));
}

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_removed_increments_go_with_every_mix_of_versions() {
    let dir = TempDir::new();
    let (specs, mut nodes) = start_released_cluster(&dir, ("--replicas", "3"));
    keep_top(&nodes[0], "top", 0);
    for at in 0..2 {
        stop(&mut nodes[at]);
        nodes[at] = specs[at].start();
        wait_settled(&nodes);
        keep_top(&nodes[at], "top", at + 1);
        for node in &nodes {
            wait_small(node, "top", at + 2);
        }
    }

    // The last node of the previous release misses the removals, and drops its shares when it returns.
    nodes[2].signal("STOP");
    std::thread::sleep(Duration::from_secs(20));
    keep_top(&nodes[0], "absent", 0);
    nodes[2].signal("CONT");
    wait_settled(&nodes);
    wait_small(&nodes[2], "absent", 1);

    stop(&mut nodes[2]);
    nodes[2] = specs[2].start();
    wait_settled(&nodes);
    for node in &nodes {
        wait_small(node, "top", 3);
        wait_small(node, "absent", 1);
    }

    // A node that is rolled back reads the keys from which shares were dropped.
    stop(&mut nodes[2]);
    nodes[2] = start_released(&specs[2]);
    wait_settled(&nodes);
    wait_small(&nodes[2], "top", 3);
}

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_removed_increments_stay_removed_in_the_snapshots_of_both_versions() {
    let dir = TempDir::new();
    let spec = Spec::keyed(&dir, "a").with("--snapshots", "saved");
    let mut nodes = [start_released(&spec)];
    wait_settled(&nodes);
    keep_top(&nodes[0], "top", 0);
    for start in [Spec::start, start_released] {
        save(&nodes[0]);
        stop(&mut nodes[0]);
        nodes[0] = start(&spec);
        wait_settled(&nodes);
        wait_small(&nodes[0], "top", 1);
    }
}
