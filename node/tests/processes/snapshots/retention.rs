//! Tests of snapshot retention.

use super::{admin, alone, save, snapshot};
use crate::support::{PATIENCE, Reply, TempDir, wait_for};

fn numbers(dir: &TempDir) -> Vec<u64> {
    let listed = snapshot(dir, "list --snapshots saved");
    listed.as_array().into_iter().flatten().filter_map(|one| one["snapshot"]["number"].as_u64()).collect()
}

#[test]
fn snapshots_at_stop_displace_only_each_other() {
    let dir = TempDir::new();
    let mut node = alone(&dir).with("--snapshot-keep", "2").serve();
    node.say("SET key good");
    save(&node);
    node.say("FLUSHALL");
    for _ in 0..3 {
        node.shut_down();
        node = node.spec.serve();
    }
    assert_eq!(numbers(&dir), [1, 3, 4]);
    let listed = snapshot(&dir, "list --snapshots saved");
    assert_eq!([&listed[0]["at_stop"], &listed[1]["at_stop"]], [false, true]);
    snapshot(&dir, &format!("restore 1 {}", admin(&node)));
    assert_eq!(node.say("GET key"), Reply::bulk("good"));
    save(&node);
    assert_eq!(numbers(&dir), [1, 4, 5]);
    save(&node);
    assert_eq!(numbers(&dir), [5, 6]);
}

#[test]
fn snapshots_are_kept_until_they_reach_the_given_age() {
    let dir = TempDir::new();
    let spec = alone(&dir).with("--snapshot-keep", "1");
    let node = spec.clone().with("--snapshot-keep-for", "24h").serve();
    (0..3).for_each(|_| save(&node));
    drop(node);
    let node = spec.serve_as(|command| _ = command.env("RUMOUR_SNAPSHOT_KEEP_FOR", "24h"));
    save(&node);
    assert_eq!(numbers(&dir), [1, 2, 3, 4]);
    drop(node);
    dir.write("rumour.toml", "snapshot_keep_for = '300ms'");
    let node = spec.serve();
    wait_for("the old snapshots are removed", PATIENCE, || {
        save(&node);
        let numbers = numbers(&dir);
        if numbers[0] > 4 { Ok(()) } else { Err(format!("{numbers:?}")) }
    });
}
