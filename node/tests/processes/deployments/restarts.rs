//! Some nodes stop or restart, while the others keep serving.

use super::{Model, PROMPT_STOP, send_sigterm, service, shared_folder, start, wait_complete};
use crate::admin::wait_readyz;
use crate::support::{Node, PATIENCE, Reply, Spec};

#[test]
#[ignore = "too slow for the gate"]
fn release_only_three_of_five_restart_together_with_snapshots() {
    let specs = service(5, 5, shared_folder);
    let mut nodes = start(&specs);
    let mut model = Model::fill(&nodes[0]);
    assert_eq!(nodes[0].say("SAVE"), Reply::ok());

    let mut stopping = nodes.split_off(2);
    send_sigterm(&stopping);
    model.change_until_exit(&nodes[0], &mut stopping);
    nodes.extend(specs[2..].iter().map(Spec::start));
    wait_complete(&nodes);
    model.check(&nodes);
}

/// Restarts the nodes in turn, waiting only for readiness as an orchestrator does. Calls `while_down` with a
/// running node after each exit.
fn roll(nodes: &mut Vec<Node>, while_down: impl Fn(&Node)) {
    let mut model = Model::fill(&nodes[0]);
    for _ in 0..nodes.len() {
        let mut stopping = [nodes.remove(0)];
        send_sigterm(&stopping);
        model.change_until_exit(&nodes[0], &mut stopping);
        while_down(&nodes[0]);
        model.check(&nodes[..1]);

        let restarted = stopping[0].spec.start();
        wait_readyz(&restarted, PATIENCE);
        nodes.push(restarted);
    }
    wait_complete(nodes);
    model.check(nodes);
}

#[test]
#[ignore = "too slow for the gate"]
fn release_only_rolling_restart_moves_no_slots() {
    let mut nodes = start(&service(4, 4, |spec| spec.with("--rebalance-after", "10m")));
    let number = |node: &Node| node.status()["configuration"]["number"].as_u64().unwrap();
    let before = number(&nodes[0]);
    roll(&mut nodes, |running| {
        let configuration = &running.status()["configuration"];
        assert_eq!(configuration["members"].as_array().unwrap().len(), 4, "{configuration}");
    });
    assert_eq!(number(&nodes[0]), before + 4, "each node only took its own place");
}

#[test]
#[ignore = "too slow for the gate"]
fn release_only_rolling_restart_with_two_replicas_keeps_quorums() {
    roll(&mut start(&service(3, 3, |spec| spec.with("--replicas", "2"))), |_| ());
}

/// A Kubernetes rollout does this if a pod with a lower ordinal is down.
#[test]
#[ignore = "may wait for the removal of a dead member"]
fn release_only_node_stops_while_another_is_down() {
    let mut nodes = start(&service(3, 3, |spec| spec.with("--handover-timeout", "5m")));
    let mut model = Model::fill(&nodes[0]);
    nodes.remove(0).kill();
    nodes[0].wait_members(&["n0 down", "n1 healthy", "n2 healthy"], PATIENCE);

    let mut stopping = nodes.split_off(1);
    send_sigterm(&stopping);
    model.change_until_exit(&nodes[0], &mut stopping);
    model.check(&nodes);
}

#[test]
fn handover_that_times_out_exits_with_1() {
    let specs = service(2, 2, |spec| spec.with("--replicas", "1"));
    let hurried = specs[0].start_as(|command| _ = command.env("RUMOUR_HANDOVER_TIMEOUT", "1s"));
    let mut nodes = [hurried, specs[1].start()];
    wait_complete(&nodes);
    Model::fill(&nodes[1]);

    nodes[1].signal("STOP");
    nodes[0].signal("TERM");
    assert_eq!(nodes[0].wait_end(PROMPT_STOP).code(), Some(1), "it had the only copy of its keys");
}
