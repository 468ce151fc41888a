//! Tests that cluster membership changes only by agreement.

use serde_json::Value;

use crate::support::{
    Node, PATIENCE, Reply, Spec, TempDir, cluster, eventually, one_line, wait_all_list, wait_for,
};

/// Returns the members, number and generation of the latest configuration that a node knows.
fn known(node: &Node) -> Result<(Value, u64, u64), String> {
    let configuration = &node.try_status()?["configuration"];
    let count = |name: &str| configuration[name].as_u64().ok_or_else(|| configuration.to_string());
    Ok((configuration["members"].clone(), count("number")?, count("generation")?))
}

#[track_caller]
fn wait_known(nodes: &[Node], members: &[&str]) {
    for node in nodes {
        wait_for("the members are agreed on", PATIENCE, || match known(node)? {
            (known, ..) if known == serde_json::json!(members) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }
}

#[test]
fn nodes_that_start_together_with_the_same_seeds_form_one_cluster() {
    let dir = TempDir::new();
    let specs = ["a", "b", "c"].map(|name| Spec::keyed(&dir, name).with("--bootstrap-expect", "2"));
    let ports = [0, 1, 2].map(|index: usize| specs[index].peer());
    let with_seeds = |spec: Spec| ports.iter().fold(spec, |spec, port| spec.seed(*port));
    let nodes = specs.map(|spec| with_seeds(spec).start());
    wait_known(&nodes, &["a", "b", "c"]);
    let founded = |node: &Node| node.status()["configuration"]["founded_ms"].clone();
    assert_eq!([founded(&nodes[1]), founded(&nodes[2])], [founded(&nodes[0]), founded(&nodes[0])]);
    let changes = nodes[0].ask("config-history").expect("it answers");
    assert_eq!(changes[0]["number"], 1, "{changes:?}");
    let text = nodes[0].run(&["config-history"]);
    let text = String::from_utf8(text.stdout).expect("text");
    assert!(text.starts_with("number") && text.contains("+a") && text.contains("+b"), "{text}");
}

#[test]
fn separately_founded_clusters_refuse_each_others_nodes() {
    let dir = TempDir::new();
    let alone = ["a", "b"].map(|name| Spec::keyed(&dir, name).serve());
    assert_eq!(alone[1].say("SET only b"), Reply::ok());
    assert_eq!(alone[0].say("FLUSHALL"), Reply::ok());
    let (first, second) = (alone[0].spec.peer(), alone[1].spec.peer());
    // This node joins the cluster that it contacts first, and then contacts the other.
    let between = Spec::keyed(&dir, "c").seed(second).seed(first).start();
    wait_for("its admin port is open", PATIENCE, || between.fetch_status());
    let refuses = |node: &Node| node.refused("clusters") > 0;
    eventually("somebody is turned away", || alone.iter().chain([&between]).any(refuses));
    let trouble = wait_for("the seed is named with the cause", PATIENCE, || {
        let seeds = between.try_status()?["seeds"].clone();
        let errors = seeds.as_array().into_iter().flatten().filter_map(|seed| seed["error"].as_str());
        errors.map(str::to_owned).find(|error| error.contains("separately founded")).ok_or(seeds.to_string())
    });
    assert!(trouble.contains("with seeds"), "{trouble}");
    let members = |node: &Node| known(node).expect("it answers").0;
    assert!(members(&alone[0]) == serde_json::json!(["a"]) || members(&alone[1]) == serde_json::json!(["b"]));
    assert_eq!(alone[0].say("GET only"), Reply::Nil, "nothing of the other's comes over");
    assert_eq!(alone[1].say("GET only"), Reply::bulk("b"), "nor does a flush");
}

#[test]
fn two_nodes_restart_in_turn_without_data_loss() {
    let mut nodes = cluster(&TempDir::new(), 2);
    wait_known(&nodes[..2], &["a", "b"]);
    assert_eq!(nodes[1].say("SET kept yes"), Reply::ok());
    let wait_kept = |node: &Node| node.client().wait_reply("GET kept", &Reply::bulk("yes"));
    wait_kept(&nodes[0]);
    let recovered = |node: &Node| known(node).map_or(0, |(.., generation)| generation);
    nodes[1].kill();
    nodes[1] = nodes[1].spec.start();
    nodes[1].wait_member(PATIENCE);
    wait_known(&nodes[..2], &["a", "b"]);
    assert_eq!(recovered(&nodes[0]), 1, "the survivor went on alone, then took it in");
    nodes[1].wait_ready(PATIENCE);
    assert_eq!(nodes[1].say("GET kept"), Reply::bulk("yes"));
    // The first node has no seeds, and restarts without any.
    nodes[0].kill();
    nodes[0] = nodes[0].spec.start();
    wait_known(&nodes[..2], &["a", "b"]);
    nodes[0].wait_member(PATIENCE);
    wait_kept(&nodes[0]);
}

#[test]
fn operator_can_forget_a_dead_node() {
    let mut nodes = cluster(&TempDir::new(), 2);
    wait_known(&nodes[..2], &["a", "b"]);
    let forget = |node: &Node, name: &str| node.run(&["forget", name]);
    assert!(one_line(&forget(&nodes[0], "b"), 1).contains("b is healthy"));
    assert!(one_line(&forget(&nodes[0], "a"), 1).contains("cannot forget itself"));
    assert!(one_line(&forget(&nodes[0], "z"), 1).contains("z is not a known member"));
    assert!(one_line(&forget(&nodes[0], "Z!"), 2).contains("Z!"));
    nodes[1].kill();
    nodes[0].wait_members(&["a healthy", "b down"], PATIENCE);
    let (members, ..) = known(&nodes[0]).expect("it answers");
    assert_eq!(members, serde_json::json!(["a", "b"]), "one of two decides nothing");
    let output = forget(&nodes[0], "b");
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), "b has been forgotten", "{output:?}");
    wait_known(&nodes[..1], &["a"]);
    nodes[0].wait_members(&["a healthy"], PATIENCE);
    let output = nodes[0].run(&["forget", "b", "--json"]);
    assert!(one_line(&output, 1).contains("b is not a known member"));
    // A new incarnation can reuse the name.
    nodes[1] = nodes[1].spec.start();
    wait_known(&nodes[..2], &["a", "b"]);
}

#[test]
fn wrongly_forgotten_node_stops_and_can_rejoin() {
    let mut nodes = cluster(&TempDir::new(), 3);
    wait_known(&nodes, &["a", "b", "c"]);
    nodes[2].signal("STOP");
    wait_all_list(&nodes[..2], &["a healthy", "b healthy", "c down"]);
    assert!(nodes[0].run(&["forget", "c"]).status.success());
    wait_known(&nodes[..2], &["a", "b"]);
    nodes[2].signal("CONT");
    assert_eq!(nodes[2].wait_end(PATIENCE).code(), Some(1));
    assert!(nodes[2].log().contains("was told to forget this node"), "{}", nodes[2].log());
    nodes[2] = nodes[2].spec.start();
    wait_known(&nodes, &["a", "b", "c"]);
    wait_all_list(&nodes, &["a healthy", "b healthy", "c healthy"]);
}
