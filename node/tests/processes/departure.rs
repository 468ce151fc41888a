//! Tests that a leaving node hands over its slots, and that a restarting node keeps them.

use std::process::Stdio;
use std::time::Duration;

use crate::shared::effort;
use crate::shared::http::request;
use crate::slots::{settled_cluster, wait_settled};
use crate::support::{Node, PATIENCE, Reply, TempDir, write_keys};

fn key_count() -> u32 {
    1_000 * effort()
}

/// Checks every key through one node, regardless of which node owns it.
#[track_caller]
fn check_keys(node: &Node) {
    let reads = Vec::from_iter((0..key_count()).map(|number| format!("GET key:{number}")));
    for (number, value) in node.client().say_all(&reads).into_iter().enumerate() {
        assert_eq!(value, Reply::bulk(&format!("value:{number}:x")), "at {}", node.spec.name);
    }
}

fn number(node: &Node) -> u64 {
    node.status()["configuration"]["number"].as_u64().expect("a number")
}

#[test]
fn leaving_node_hands_over_its_slots_without_key_loss() {
    let mut nodes = settled_cluster(&TempDir::new(), 4, |spec| spec.with("--replicas", "1"));
    write_keys(nodes[0].addr(), 0..key_count(), "x");
    let mut leaver = nodes.remove(3);
    let output = leaver.run(&["leave"]);
    let text = String::from_utf8(output.stdout.clone()).expect("text");
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    assert!(text.contains("slots remaining") && text.trim_end().ends_with("d has left"), "{text}");
    assert_eq!(leaver.wait_end(PATIENCE).code(), Some(0));
    wait_settled(&nodes);
    nodes.iter().for_each(check_keys);
    let events = nodes[0].ask("events").expect("it answers");
    let told = |what: &str| events.as_array().into_iter().flatten().any(|event| event["event"] == what);
    assert!(told("slots_gained") && told("caught_up") && told("member_left"), "{events}");
}

#[test]
fn a_restart_moves_no_slots() {
    let dir = TempDir::new();
    // Delay rebalancing, because reading all keys may take long on a busy machine.
    let mut nodes = settled_cluster(&dir, 4, |spec| spec.with("--rebalance-after", "10m"));
    write_keys(nodes[0].addr(), 0..key_count(), "x");
    let before = number(&nodes[0]);
    assert_eq!(nodes[2].terminate(), Some(0));
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(number(&nodes[0]), before, "its place is kept");
    check_keys(&nodes[0]);
    nodes[2] = nodes[2].spec.serve();
    wait_settled(&nodes);
    assert_eq!(number(&nodes[0]), before + 1, "it took its own place");
    nodes.iter().for_each(check_keys);
}

#[test]
fn leave_rejects_browser_requests_and_ends_on_sigterm() {
    let mut nodes = settled_cluster(&TempDir::new(), 2, |spec| {
        spec.with("--replicas", "1").with("--handover-timeout", "5s")
    });
    for (method, origin, code) in [("POST", "", 405), ("PUT", "\r\nOrigin: http://x", 403)] {
        let headers = format!("Host: localhost{origin}\r\nContent-Length: 0");
        let answer = request(nodes[1].spec.admin(), &format!("{method} /api/v1/leave"), &headers);
        assert_eq!(answer.expect("it answers").0, code, "{method}");
    }

    // Pause the only node that could take over the slots.
    nodes[0].signal("STOP");
    let mut leave = nodes[1].admin_command(&["leave", "--json"]);
    let leave = leave.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    nodes[1].wait_log("handing over");
    std::thread::sleep(Duration::from_secs(1));
    assert!(nodes[1].is_running());
    assert_eq!(nodes[1].terminate(), Some(0), "it had no keys");
    let output = leave.wait_with_output().expect("it ends");
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("slots that no node took over"), "{output:?}");
    let text = String::from_utf8(output.stdout).expect("text");
    assert!(text.lines().last().is_some_and(|last| last.contains("\"over\":true")), "{text}");
}
