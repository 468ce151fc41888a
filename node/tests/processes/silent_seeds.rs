//! Tests that two of three nodes with the preset can restart beside a paused third without losing data.

use std::time::Duration;

use crate::admin::{get, wait_readyz};
use crate::snapshots::save;
use crate::support::{Client, Node, Reply, Spec, TempDir, assert_contains, is_caught_up, local, wait_for};

const STEP_LIMIT: Duration = Duration::from_secs(120);
const JOBS: i64 = 79;

fn specs(dir: &TempDir) -> [Spec; 3] {
    let specs = ["a", "b", "c"].map(|name| Spec::keyed(dir, name));
    specs.clone().map(|spec| {
        let seeded = specs.iter().fold(spec, |spec, seed| spec.seed(seed.peer()));
        seeded.with("--bootstrap-expect", "2").with("--preset", "one-redis").with("--sentinel", "off")
    })
}

fn start(specs: [Spec; 3]) -> [Node; 3] {
    let nodes = specs.map(|spec| spec.start());
    for node in &nodes {
        node.wait_status(STEP_LIMIT, |status| is_caught_up(status, 3));
    }
    nodes
}

/// Repeats an idempotent command until it gets a reply that is no error.
#[track_caller]
fn first_answer(node: &Node, command: &str) -> Reply {
    let words = Vec::from_iter(command.split(' '));
    wait_for(command, STEP_LIMIT, || {
        let mut client: Client = Client::try_connect(node.addr()).map_err(|error| error.to_string())?;
        match client.try_call(&words).map_err(|error| error.to_string())? {
            Reply::Error(error) => Err(error),
            reply => Ok(reply),
        }
    })
}

/// Asserts that a node founds no cluster, and names `command` wherever an operator may look.
#[track_caller]
fn assert_waits(node: &Node, command: &str) {
    let status = node.wait_status(STEP_LIMIT, |status| {
        status["warnings"].to_string().contains(command) || !status["configuration"].is_null()
    });
    assert!(status["configuration"].is_null(), "{} has founded an empty cluster", node.spec.name);
    assert_contains(&node.say("SET lock second NX").error(), &["LOADING", command]);
    assert_contains(&get(node, "/readyz").unwrap().1, &[command]);
    node.wait_log(command);
}

#[test]
fn first_start_without_a_seed_continues_at_the_printed_command() {
    let [first, second, absent] = specs(&TempDir::new());
    let nodes = [first.start(), second.start()];
    let seed = local(absent.peer()).to_string();
    nodes.iter().for_each(|node| assert_waits(node, &format!("`rumour forget {seed}`")));

    assert_eq!(nodes[1].run(&["forget", &local(first.peer()).to_string()]).status.code(), Some(1));
    assert!(nodes[1].run(&["forget", &seed]).status.success());
    nodes.iter().for_each(|node| wait_readyz(node, STEP_LIMIT));
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_restarted_majority_founds_no_empty_cluster() {
    let mut nodes = start(specs(&TempDir::new()));
    first_answer(&nodes[0], "SET lock first");
    first_answer(&nodes[0], "SET count 100");
    nodes[2].wait_status(STEP_LIMIT, |status| status["keys"] == 2);

    nodes[2].signal("STOP");
    nodes[..2].iter_mut().for_each(Node::kill);
    nodes[..2].iter_mut().for_each(|node| *node = node.spec.start());
    let command = format!("`rumour forget {}`", local(nodes[2].spec.peer()));
    nodes[..2].iter().for_each(|node| assert_waits(node, &command));

    nodes[2].signal("CONT");
    assert_eq!(first_answer(&nodes[0], "SET lock second NX"), Reply::Nil);
    assert_eq!(first_answer(&nodes[1], "GET count"), Reply::bulk("100"));
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_restarted_majority_keeps_the_snapshot_that_the_survivor_has_missed() {
    let mut nodes = start(specs(&TempDir::new()).map(|spec| spec.clone().with("--snapshots", &spec.name)));
    first_answer(&nodes[0], "SET session open");
    nodes[2].wait_status(STEP_LIMIT, |status| status["keys"] == 1);

    // Writes that were sent over an open connection would wait in the paused node's socket.
    nodes[2].signal("STOP");
    for node in &nodes[..2] {
        node.wait_status(STEP_LIMIT, |status| {
            let members = status["members"].as_array().unwrap();
            members.iter().all(|member| member["node"] != "c" || member["link"].is_null())
        });
    }
    first_answer(&nodes[0], "DEL session");
    let push = format!("RPUSH jobs{}", " job".repeat(JOBS as usize));
    assert_eq!(nodes[0].say(&push), Reply::Number(JOBS));
    save(&nodes[0]);

    nodes[..2].iter_mut().for_each(Node::kill);
    nodes[2].signal("CONT");
    nodes[..2].iter_mut().for_each(|node| *node = node.spec.start());
    for node in &nodes {
        assert_eq!(first_answer(node, "LLEN jobs"), Reply::Number(JOBS));
        assert_eq!(first_answer(node, "GET session"), Reply::Nil);
    }
}
