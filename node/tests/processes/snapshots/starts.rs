//! Tests of starts with late nodes and with new names.

use std::time::Duration;

use super::{admin, folders, save, snapshot, stop_together, wait_caught_up, with_own_folder};
use crate::support::{
    Node, PATIENCE, Spec, TempDir, assert_contains, cluster_with, wait_all_hold, write_keys, written,
};

/// Stops the nodes in turn, so that only the last one saves the keys. Starts all others again.
fn restart_without_last(dir: &TempDir, count: usize) -> (Vec<Node>, Spec) {
    let mut nodes = cluster_with(dir, count, |spec| with_own_folder(spec).with("--snapshot-keep", "1"));
    wait_caught_up(&nodes);
    let mut last = nodes.remove(count - 1);
    stop_together(&mut nodes);
    write_keys(last.addr(), 0..250, "late");
    assert_eq!(last.terminate(), Some(0));

    nodes.iter_mut().for_each(|node| *node = node.spec.start());
    let advice = format!("start {},", last.spec.name);
    nodes[0].wait_status(PATIENCE, |status| status["snapshots"]["waiting"].to_string().contains(&advice));
    (nodes, last.spec.clone())
}

#[test]
#[ignore = "waits for 30 s"]
fn release_only_start_waits_for_the_node_that_stopped_last() {
    let (mut nodes, last) = restart_without_last(&TempDir::new(), 3);
    std::thread::sleep(Duration::from_secs(30));
    assert!(nodes[0].say("GET key:0").is_error("LOADING"));
    nodes.push(last.serve());
    wait_all_hold(&nodes, &written(0..250, "late"));
    assert!(nodes.iter().all(|node| node.status()["snapshots"]["possible_loss"].is_null()));
}

#[test]
fn start_without_the_last_node_warns_and_keeps_its_snapshot() {
    let dir = TempDir::new();
    let (nodes, last) = restart_without_last(&dir, 2);
    let number = snapshot(&dir, "check --snapshots b")["number"].clone();
    assert_eq!(snapshot(&dir, &format!("restore {}", admin(&nodes[0])))["founded"], true);
    nodes[0].wait_ready(PATIENCE);
    nodes[0].wait_log("loaded without b");
    assert_contains(&nodes[0].status()["snapshots"]["possible_loss"].to_string(), &["without b"]);
    save(&nodes[0]);

    let last = last.serve();
    let restore = format!("restore {number}");
    last.wait_status(PATIENCE, |status| status["snapshots"]["possible_loss"].to_string().contains(&restore));
    (0..2).for_each(|_| save(&last));
    assert_eq!(snapshot(&dir, &format!("{restore} {}", admin(&last)))["written"], 250);
    wait_all_hold(&nodes, &written(0..250, "late"));
}

#[test]
fn nodes_with_new_names_load_the_final_snapshot() {
    let dir = TempDir::new();
    let mut old = cluster_with(&dir, 2, |spec| spec.with("--snapshots", "saved"));
    wait_caught_up(&old);
    write_keys(old[0].addr(), 0..250, "final");
    stop_together(&mut old);
    let is_marked = || folders(&dir).iter().any(|folder| folder.join("final").exists());
    assert!(is_marked());

    let [first, second] = ["x", "y"].map(|name| Spec::keyed(&dir, name).with("--snapshots", "saved"));
    let new = [first.start(), second.seed(first.peer()).start()];
    new.iter().for_each(|node| node.wait_ready(PATIENCE));
    wait_all_hold(&new, &written(0..250, "final"));
    assert!(!is_marked());
}

#[test]
fn nodes_with_new_names_load_the_final_snapshot_from_separate_folders() {
    let dir = TempDir::new();
    let mut old = cluster_with(&dir, 2, with_own_folder);
    wait_caught_up(&old);
    write_keys(old[0].addr(), 0..250, "final");
    stop_together(&mut old);

    let first = Spec::keyed(&dir, "x").with("--snapshots", "a");
    let second = Spec::keyed(&dir, "y").with("--snapshots", "b").seed(first.peer());
    let new = [first.start(), second.start()];
    new.iter().for_each(|node| node.wait_ready(PATIENCE));
    wait_all_hold(&new, &written(0..250, "final"));
    assert!(new.iter().all(|node| node.status()["snapshots"]["possible_loss"].is_null()));
}
