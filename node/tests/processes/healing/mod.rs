//! Tests that the cluster recovers by itself from overlapping failures, and reports what it is waiting for in
//! the meantime.

mod outage;

use std::time::{Duration, Instant};

use crate::admin::{get, wait_readyz};
use crate::operating::{metric, output, wait_overview};
use crate::slots::wait_settled;
use crate::support::{Node, PATIENCE, Reply, Spec, TempDir, is_caught_up, local, wait_for, write_keys};

const KEYS: u32 = 2_000;
/// With default settings, all replicas must be restored within this time after the last failure.
const HEALING_LIMIT: Duration = Duration::from_secs(60);

/// Returns specs with identical settings and seeds, as in a stateful set.
fn specs(count: usize) -> Vec<Spec> {
    let dir = TempDir::new();
    let expect = (count / 2 + 1).max(2).to_string();
    let specs = Vec::from_iter((0..count).map(|number| Spec::keyed(&dir, &format!("n{number}"))));
    let seeded = |spec: &Spec| specs.iter().fold(spec.clone(), |spec, seed| spec.seed(seed.peer()));
    specs.iter().map(|spec| seeded(spec).with("--bootstrap-expect", &expect)).collect()
}

fn filled_cluster(specs: &[Spec]) -> Vec<Node> {
    let nodes: Vec<Node> = specs.iter().map(Spec::start).collect();
    wait_settled(&nodes);
    write_keys(nodes[0].addr(), 0..KEYS, "x");
    wait_copies(&nodes, PATIENCE);
    nodes
}

/// Waits until exactly these nodes are the members, and hold three copies of each key.
#[track_caller]
fn wait_copies(nodes: &[Node], within: Duration) {
    wait_for("all copies are there", within, || {
        let statuses = nodes.iter().map(Node::try_status).collect::<Result<Vec<_>, _>>()?;
        let copies: u64 = statuses.iter().filter_map(|status| status["keys"].as_u64()).sum();
        let are_members = statuses.iter().all(|status| is_caught_up(status, nodes.len()));
        let seen = format!("{copies} copies, {} {}", statuses[0]["configuration"], statuses[0]["membership"]);
        if are_members && copies == 3 * u64::from(KEYS) { Ok(()) } else { Err(seen) }
    });
}

/// Reads every key at this level, and returns the errors. A wrong value fails the test.
fn read_all(node: &Node, level: &str) -> Vec<String> {
    let mut client = node.client_with(&format!("RUMOUR.CONSISTENCY READ {level} WRITE {level}"));
    let read = |number| match client.say(&format!("GET key:{number}")) {
        Reply::Error(error) => Some(error),
        value => {
            assert_eq!(value, Reply::bulk(&format!("value:{number}:x")));
            None
        }
    };
    (0..KEYS).filter_map(read).collect()
}

fn restart(node: &mut Node) {
    node.kill();
    *node = node.spec.start();
}

#[test]
#[ignore = "takes a minute and a half"]
fn release_only_two_of_seven_die_together() {
    let mut nodes = filled_cluster(&specs(7));
    let dead = nodes.split_off(5).into_iter().map(|node| node.spec.clone()).collect::<Vec<_>>();
    wait_copies(&nodes, HEALING_LIMIT);
    assert_eq!(read_all(&nodes[0], "ONE"), [""; 0]);
    let refused = read_all(&nodes[0], "QUORUM");
    let one_slot_in_seven = KEYS as usize / 10..KEYS as usize / 5;
    assert!(one_slot_in_seven.contains(&refused.len()), "{}", refused.len());
    assert!(refused[0].starts_with("NOQUORUM") && refused[0].contains("n5, n6"), "{}", refused[0]);
    let seen =
        wait_overview(&nodes[1], "slots are suspended", |seen| seen["verdict"]["health"] == "degraded");
    let verdict = &seen["verdict"];
    assert!(verdict["cause"].as_str().unwrap().ends_with("waiting for n5 and n6"), "{verdict}");
    assert!(metric(&nodes[1], r#"rumour_suspension_missing{node="n6"}"#) > 0.0);

    restart(&mut nodes[2]);
    wait_readyz(&nodes[2], PATIENCE);
    nodes.push(dead[0].start());
    wait_copies(&nodes, HEALING_LIMIT);
    output(&nodes[0].spec.dir, &format!("forget n6 --admin {}", local(nodes[0].spec.admin())));
    nodes[0].wait_status(PATIENCE, |status| status["membership"]["suspended"].is_null());
    assert!(metric(&nodes[0], "rumour_slots_lost_total") > 0.0);
    wait_copies(&nodes, PATIENCE);
    assert_eq!(read_all(&nodes[0], "QUORUM"), [""; 0]);
}

#[test]
#[ignore = "too slow for the gate"]
fn release_only_two_of_three_restart_together() {
    let mut nodes = filled_cluster(&specs(3));
    let restart_two = |nodes: &mut Vec<Node>, signal: &str| {
        nodes[1..].iter().for_each(|node| node.signal(signal));
        for node in &mut nodes[1..] {
            node.wait_end(PATIENCE);
        }
        let specs = Vec::from_iter(nodes.drain(1..).map(|node| node.spec.clone()));
        nodes.extend(specs.iter().map(Spec::start));
        wait_copies(nodes, PATIENCE);
        nodes[1..].iter().for_each(|node| wait_readyz(node, PATIENCE));
    };

    restart_two(&mut nodes, "KILL");
    let history = nodes[0].ask("config-history").unwrap();
    let sizes = history.as_array().unwrap().iter().map(|change| change["members"].as_array().unwrap().len());
    assert!(
        sizes.skip_while(|size| *size < 3).all(|size| size == 3),
        "ALL never meant fewer copies: {history}"
    );
    let lost = metric(&nodes[0], "rumour_slots_lost_total");
    assert!(lost > 0.0, "both may have had writes that the third lacked");

    restart_two(&mut nodes, "TERM");
    assert_eq!(metric(&nodes[0], "rumour_slots_lost_total"), lost, "both handed over first");
    nodes.remove(0);
    assert_eq!(read_all(&nodes[0], "QUORUM"), [""; 0]);
}

#[test]
#[ignore = "too slow for the gate"]
fn release_only_one_of_three_is_down_and_another_restarts() {
    let mut nodes = filled_cluster(&specs(3));
    nodes.pop();
    restart(&mut nodes[1]);
    wait_readyz(&nodes[1], 2 * PATIENCE);
    assert_eq!(nodes[1].status()["keys"], KEYS);
    assert_eq!(read_all(&nodes[1], "ONE"), [""; 0]);
    assert_eq!(get(&nodes[1], "/readyz?caught-up").unwrap().0, 503);

    let status = nodes[0].wait_status(PATIENCE, |status| {
        status["membership"]["blocked"]["nodes"] == serde_json::json!(["n2"])
    });
    assert_eq!(status["membership"]["blocked"]["reason"], "no_majority");
    assert_eq!(metric(&nodes[0], r#"rumour_membership_blocked{reason="no_majority",node="n2"}"#), 1.0);
    let admin = local(nodes[0].spec.admin());
    for command in ["status", "top"] {
        let text = output(&nodes[0].spec.dir, &format!("{command} --admin {admin}"));
        assert!(text.contains("have been blocked for") && text.contains("no majority without n2"), "{text}");
    }
    output(&nodes[0].spec.dir, &format!("forget n2 --admin {admin}"));
    wait_settled(&nodes);
    assert_eq!(read_all(&nodes[1], "QUORUM"), [""; 0]);
    assert_eq!(metric(&nodes[0], "rumour_copies_missing"), 1.0);
}

#[test]
#[ignore = "takes a minute"]
fn release_only_one_of_five_is_down_and_another_restarts() {
    let mut nodes = filled_cluster(&specs(5));
    nodes.pop();
    restart(&mut nodes[1]);
    let restarted = Instant::now();
    wait_readyz(&nodes[1], PATIENCE);
    assert_eq!(read_all(&nodes[1], "ONE"), [""; 0]);
    wait_copies(&nodes, HEALING_LIMIT.saturating_sub(restarted.elapsed()));
}

#[test]
#[ignore = "takes a minute and a half"]
fn release_only_second_node_dies_when_no_copy_is_missing() {
    let mut nodes = filled_cluster(&specs(7));
    nodes.pop();
    wait_for("the page says that no copy is missing", HEALING_LIMIT, || {
        let (_, overview) = get(&nodes[0], "/api/v1/overview")?;
        if overview.contains("no copy is missing") { Ok(()) } else { Err(overview) }
    });
    nodes.pop();
    wait_copies(&nodes, HEALING_LIMIT);
    assert_eq!(read_all(&nodes[0], "ONE"), [""; 0]);
}

#[test]
#[ignore = "waits for half a minute"]
fn release_only_last_node_of_a_scaled_down_cluster_becomes_ready() {
    let first = specs(1)[0].start();
    wait_readyz(&first, 2 * PATIENCE);
    let mut client = first.client();
    assert_eq!(client.say("SET key value"), Reply::ok());
    assert_eq!(client.say("RUMOUR.CONSISTENCY READ QUORUM WRITE QUORUM"), Reply::ok());
    assert!(client.say("GET key").is_error("NOQUORUM"));
    assert!(first.status()["configuration"].is_null());

    let second = Spec::keyed(&first.spec.dir, "n1").seed(first.spec.peer());
    let nodes = [first, second.with("--bootstrap-expect", "2").start()];
    wait_settled(&nodes);
    assert_eq!(client.say("GET key"), Reply::bulk("value"));
}

#[test]
#[ignore = "starts 25 processes"]
fn release_only_25_nodes_form_a_cluster_in_four_configurations() {
    let dir = TempDir::new();
    let mut nodes = vec![Spec::keyed(&dir, "n0").serve()];
    let seed = nodes[0].spec.peer();
    nodes.extend((1..25).map(|number| Spec::keyed(&dir, &format!("n{number}")).seed(seed).start()));
    wait_settled(&nodes);
    let number = nodes[0].status()["configuration"]["number"].as_u64();
    assert!(number <= Some(4), "{}", nodes[0].ask("config-history").unwrap());
}

#[test]
fn partition_majority_needs_every_key_on_every_node() {
    let spec = Spec::keyed(&TempDir::new(), "a");
    assert!(spec.clone().with("--partition", "majority").fails(2).contains("set replicas to all"));
    assert!(spec.with("--partition", "most").fails(2).contains("`continue` or `majority`"));
}

#[test]
fn accept_loss_after_must_outlast_leases() {
    let spec = Spec::keyed(&TempDir::new(), "a");
    assert!(spec.clone().with("--accept-loss-after", "90s").fails(2).contains("at least 2m"));
    assert!(spec.clone().with("--accept-loss-after", "soon").fails(2).contains("or never"));
    spec.with("--accept-loss-after", "Never").serve();
}
