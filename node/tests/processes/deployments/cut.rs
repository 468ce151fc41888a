//! Tests that a snapshot holds each transaction, script and move whole.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread;
use std::time::Duration;

use super::own_folder;
use crate::shared::StopGuard;
use crate::snapshots::save;
use crate::support::{
    Client, Node, PATIENCE, Reply, TempDir, cluster_with, eventually, is_caught_up, write_keys,
};

const JOBS: usize = 200;
const QUEUES: usize = 8;

/// Creates the keys of one worker. Their slots are scattered, so a snapshot reaches them at different times.
fn create_keys(client: &mut Client, worker: usize) {
    let jobs = Vec::from_iter((0..JOBS).map(|job| job.to_string())).join(" ");
    client.say(&format!("RPUSH queue:{worker}:0 {jobs}"));
    client.say(&format!("SADD set:{worker}:0 member"));
    client.say(&format!("SET name:{worker}:0 value"));
}

fn run_units(client: &mut Client, worker: usize, step: usize) {
    let from = format!("{worker}:{}", step % QUEUES);
    let to = format!("{worker}:{}", (step + 1) % QUEUES);
    let script = "redis.call('DECR',KEYS[1]);redis.call('INCR',KEYS[2])";
    let commands = [
        format!("LMOVE queue:{from} queue:{to} LEFT RIGHT"),
        format!("SMOVE set:{from} set:{to} member"),
        format!("RENAME name:{from} name:{to}"),
        format!("MSET left:{worker} {step} right:{worker} {step}"),
        "MULTI".to_owned(),
        format!("DECRBY account:{from} {step}"),
        format!("INCRBY account:{to} {step}"),
        "EXEC".to_owned(),
    ];
    for command in commands {
        let reply = client.say(&command);
        assert!(!reply.is_error(""), "{command}: {reply:?}");
    }
    if cfg!(feature = "scripts") {
        let [from, to] = [from, to].map(|account| format!("account:{account}"));
        assert_eq!(
            client.call(&[b"EVAL", script.as_bytes(), b"2", from.as_bytes(), to.as_bytes()]),
            Reply::Nil
        );
    }
}

fn check_keys(client: &mut Client, worker: usize) {
    let mut jobs = Vec::new();
    for queue in 0..QUEUES {
        let Reply::Many(listed) = client.say(&format!("LRANGE queue:{worker}:{queue} 0 -1")) else {
            panic!("it is a list")
        };
        jobs.extend(
            listed.into_iter().map(|job| String::from_utf8(job.bytes()).unwrap().parse::<usize>().unwrap()),
        );
    }
    jobs.sort_unstable();
    assert_eq!(jobs, Vec::from_iter(0..JOBS));

    for (command, rest, expected) in
        [("SCARD set", "", 1), ("EXISTS name", "", 1), ("INCRBY account", " 0", 0)]
    {
        let number = |index| match client.say(&format!("{command}:{worker}:{index}{rest}")) {
            Reply::Number(number) => number,
            other => panic!("{command}: {other:?}"),
        };
        assert_eq!((0..QUEUES).map(number).sum::<i64>(), expected, "{command}");
    }
    let left = client.say(&format!("GET left:{worker}"));
    assert_ne!(left, Reply::Nil);
    assert_eq!(left, client.say(&format!("GET right:{worker}")));
}

fn crash_and_restart(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(Node::kill);
    nodes.iter_mut().for_each(|node| *node = node.spec.start());
    nodes.iter().for_each(|node| node.wait_ready(PATIENCE));
}

/// Takes a snapshot beside three workers, kills all nodes, and checks what they load.
fn check_snapshot_beside_units(mut nodes: Vec<Node>) {
    // These keys make the snapshot last for many units.
    write_keys(nodes[0].addr(), 0..5_000, "filler");
    let is_stopped = &AtomicBool::new(false);
    let steps = [0; 3].map(AtomicUsize::new);
    thread::scope(|scope| {
        let _stop = StopGuard(is_stopped);
        for (worker, step) in steps.iter().enumerate() {
            let mut client = nodes[worker % nodes.len()].client();
            scope.spawn(move || {
                create_keys(&mut client, worker);
                while !is_stopped.load(Relaxed) {
                    run_units(&mut client, worker, step.fetch_add(1, Relaxed));
                }
            });
        }
        eventually("all workers run", || steps.iter().all(|step| step.load(Relaxed) > QUEUES));
        save(&nodes[0]);
    });

    crash_and_restart(&mut nodes);
    for node in &nodes {
        (0..steps.len()).for_each(|worker| check_keys(&mut node.client(), worker));
    }
}

#[test]
fn snapshot_of_one_node_holds_units_whole() {
    let dir = TempDir::new();
    check_snapshot_beside_units(cluster_with(&dir, 1, |spec| spec.with("--snapshots", "saved")));
}

#[test]
fn snapshot_of_three_nodes_holds_units_whole() {
    let dir = TempDir::new();
    let nodes = cluster_with(&dir, 3, |spec| spec.with("--snapshots", "saved"));
    eventually("all have caught up", || nodes.iter().all(|node| is_caught_up(&node.status(), 3)));
    check_snapshot_beside_units(nodes);
}

#[test]
fn snapshot_holds_a_database_flush_with_its_transaction() {
    let dir = TempDir::new();
    let mut nodes = cluster_with(&dir, 3, own_folder);
    eventually("all have caught up", || nodes.iter().all(|node| is_caught_up(&node.status(), 3)));
    save(&nodes[0]);

    let is_stopped = &AtomicBool::new(false);
    let steps = [0; 3].map(AtomicUsize::new);
    thread::scope(|scope| {
        let _stop = StopGuard(is_stopped);
        for (worker, step) in steps.iter().enumerate() {
            let mut client = nodes[worker].client_with(&format!("SELECT {}", worker + 1));
            scope.spawn(move || {
                while !is_stopped.load(Relaxed) {
                    let set = format!("SET key:{} value", step.fetch_add(1, Relaxed));
                    let replies = client.say_all(&["MULTI", "FLUSHDB", set.as_str(), "EXEC"]);
                    assert!(!replies.iter().any(|reply| reply.is_error("")), "{replies:?}");
                }
            });
        }
        eventually("all workers run", || steps.iter().all(|step| step.load(Relaxed) > 1));
        scope.spawn(|| save(&nodes[0]));
        // The rounds are repeated until the flushes end.
        thread::sleep(Duration::from_secs(1));
    });

    crash_and_restart(&mut nodes);
    for database in 1..=steps.len() {
        let keys = nodes[0].client_with(&format!("SELECT {database}")).say("KEYS *");
        assert!(matches!(&keys, Reply::Many(keys) if keys.len() == 1), "database {database}: {keys:?}");
    }
}
