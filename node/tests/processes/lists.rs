//! Tests of lists in a cluster, in snapshots, on disk and under eviction.

use std::ops::Range;

use crate::support::{Client, Node, PATIENCE, Reply, Spec, TempDir, cluster, cluster_with, local, wait_for};

fn job(number: usize) -> String {
    format!("{number:0100}")
}

fn push_jobs(node: &Node, key: &str, numbers: Range<usize>) {
    let mut client = node.client();
    for jobs in Vec::from_iter(numbers.map(job)).chunks(500) {
        let reply = client.say(&format!("RPUSH {key} {}", jobs.join(" ")));
        assert!(matches!(reply, Reply::Number(_)), "{reply:?}");
    }
}

fn jobs(numbers: Range<usize>) -> Reply {
    Reply::Many(numbers.map(|number| Reply::bulk(&job(number))).collect())
}

#[track_caller]
fn wait_jobs(node: &Node, key: &str, numbers: Range<usize>) {
    let (mut client, expected) = (node.client(), jobs(numbers));
    wait_for(&format!("{} has the jobs of {key}", node.spec.name), PATIENCE, || {
        if client.say(&format!("LRANGE {key} 0 -1")) == expected {
            Ok(())
        } else {
            Err(format!("{:?}", client.say(&format!("LLEN {key}"))))
        }
    });
}

#[test]
fn list_survives_a_snapshot_and_a_restart() {
    let mut node = Spec::keyed(&TempDir::new(), "a").with("--snapshots", "saved").serve();
    push_jobs(&node, "queue", 0..5_000);
    let mut client = node.client();
    assert_eq!(client.say("LPOP queue 10"), jobs(0..10));
    assert_eq!(client.say("SAVE"), Reply::ok());
    node.restart();
    push_jobs(&node, "queue", 5_000..5_010);
    wait_jobs(&node, "queue", 10..5_010);
}

#[test]
fn evicted_lists_return_from_disk() {
    let node = Spec::keyed(&TempDir::new(), "a")
        .with("--max-memory", "2mb")
        .with("--disk", "evicted")
        .with("--max-disk", "100mb")
        .serve();
    let keys = || (0..100).map(|number| format!("queue{number}"));
    keys().for_each(|key| push_jobs(&node, &key, 0..400));
    let mut client = node.client();
    for key in keys() {
        assert_eq!(client.say(&format!("LPOP {key} 2")), jobs(0..2));
        push_jobs(&node, &key, 400..401);
    }
    keys().for_each(|key| wait_jobs(&node, &key, 2..401));
}

#[test]
fn lists_are_evicted_whole() {
    let node = Spec::keyed(&TempDir::new(), "a").with("--max-memory", "2mb").serve();
    let keys = || (0..100).map(|number| format!("queue{number}"));
    keys().for_each(|key| push_jobs(&node, &key, 0..400));
    let mut client = node.client();
    let kept = keys().map(|key| client.say(&format!("LRANGE {key} 0 -1"))).filter(|kept| *kept != jobs(0..0));
    assert!((10..40).contains(&kept.inspect(|kept| assert!(*kept == jobs(0..400))).count()));
}

#[test]
fn every_job_is_popped_once_in_a_cluster() {
    let nodes = cluster(&TempDir::new(), 3);
    nodes.iter().for_each(|node| node.wait_ready(PATIENCE));
    for (node, numbers) in nodes.iter().zip([0..200, 200..400, 400..600]) {
        push_jobs(node, "queue", numbers);
    }
    let drain = |port| {
        let mut client = Client::connect(local(port));
        let moved = std::iter::repeat_with(|| client.say("LMOVE queue done LEFT RIGHT"));
        moved.take_while(|moved| *moved != Reply::Nil).map(Reply::bytes).count()
    };
    let workers =
        nodes.iter().map(|node| node.spec.redis()).map(|port| std::thread::spawn(move || drain(port)));
    assert_eq!(Vec::from_iter(workers).into_iter().map(|worker| worker.join().unwrap()).sum::<usize>(), 600);
    for node in &nodes {
        wait_jobs(node, "done", 0..600);
        wait_jobs(node, "queue", 0..0);
    }
}

#[test]
fn scan_finds_the_lists_of_other_nodes_by_type() {
    let nodes = cluster_with(&TempDir::new(), 2, |spec| spec.with("--replicas", "1"));
    nodes.iter().for_each(|node| node.wait_ready(PATIENCE));
    let mut client = nodes[0].client();
    for number in 0..20 {
        push_jobs(&nodes[0], &format!("queue{number}"), 0..1);
        client.say(&format!("SADD set{number} member"));
    }
    let (found, _) = client.scan("TYPE list");
    assert!(found.len() == 20 && found.iter().all(|key| key.starts_with(b"queue")), "{found:?}");
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_long_list_reaches_a_joining_node_in_parts_and_then_only_its_changes_do() {
    const LEN: usize = 80_000;
    let dir = TempDir::new();
    let first = cluster(&dir, 1).remove(0);
    push_jobs(&first, "queue", 0..LEN);
    let late = Spec::keyed(&dir, "b").seed(first.spec.peer()).serve();
    late.wait_status(PATIENCE, |status| status["configuration"]["caught_up"] == true);
    wait_jobs(&late, "queue", 0..LEN);
    let parts_of = |node: &Node| node.status()["replication"]["parts_received"].as_u64().unwrap();
    assert!(parts_of(&late) > 0);
    let (mut client, mut popped) = (first.client(), 0);
    let mut parts_of_a_round = || {
        let before = parts_of(&first) + parts_of(&late);
        for _ in 0..200 {
            push_jobs(&first, "queue", LEN + popped..LEN + popped + 20);
            assert_eq!(client.say("LPOP queue 20"), jobs(popped..popped + 20));
            popped += 20;
        }
        wait_jobs(&late, "queue", popped..LEN + popped);
        parts_of(&first) + parts_of(&late) - before
    };
    // A batch of joined deltas may take a part or two. The whole list takes more than forty. Anti-entropy fetches
    // a busy list in one of about ten sessions, chosen at random, so a round can include that transfer.
    let mut rounds = Vec::new();
    while rounds.last().is_none_or(|parts| *parts >= 10) {
        assert!(rounds.len() < 8, "every round sent the whole list: {rounds:?} parts");
        rounds.push(parts_of_a_round());
    }
}
