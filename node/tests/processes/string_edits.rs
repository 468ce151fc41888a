//! Tests the warning about concurrent edits of a string, and the remedy that it names.

use crate::slots::settled_cluster;
use crate::support::{Node, Reply, TempDir, eventually};

const ROUNDS: usize = 40;

/// Sends commands to all nodes at once. Each `#` in `command` becomes a number that no other command has.
fn race(nodes: &[Node], command: &str) {
    let mut clients = Vec::from_iter(nodes.iter().map(Node::client));
    for round in 0..ROUNDS {
        for (index, client) in clients.iter_mut().enumerate() {
            let number = round * nodes.len() + index;
            client.send(format!("{}\r\n", command.replace('#', &number.to_string())).as_bytes());
        }
        for client in &mut clients {
            let reply = client.reply();
            assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply:?}");
        }
    }
}

/// Returns whether any node has a warning that names `--route decisions` and contains `part`.
fn warns(nodes: &[Node], part: &str) -> bool {
    let mut warnings = nodes.iter().map(|node| node.status()["warnings"].to_string());
    warnings.any(|warnings| warnings.contains("--route decisions") && warnings.contains(part))
}

#[test]
fn status_warns_about_every_kind_of_lost_edit_but_not_about_sets() {
    let nodes = settled_cluster(&TempDir::new(), 3, |spec| spec);
    nodes[0].say("APPEND plain x");
    nodes.iter().for_each(|node| node.client().wait_reply("GET plain", &Reply::bulk("x")));
    eventually("sets conflict", || {
        race(&nodes, "SET plain #");
        race(&nodes, "BITOP NOT inverse plain");
        nodes[0].status()["conflicts"].as_u64() > Some(0)
    });
    assert!(!warns(&nodes, ""));

    for (key, command) in [
        ("appended", "APPEND appended #"),
        ("ranges", "SETRANGE ranges # x"),
        ("bits", "SETBIT bits # 1"),
        ("fields", "BITFIELD fields INCRBY u16 0 1"),
        ("combined", "BITOP XOR combined combined plain"),
    ] {
        for node in &nodes {
            assert_eq!(node.say(&format!("RUMOUR.NAMESPACE SET {key} {key}")), Reply::ok());
        }
        eventually(command, || {
            nodes[0].say(&format!("DEL {key}"));
            race(&nodes, command);
            warns(&nodes, &format!("namespace {key}"))
        });
    }
}

#[test]
fn routed_decisions_lose_no_edit() {
    for replicas in ["3", "2"] {
        let nodes = settled_cluster(&TempDir::new(), 3, |spec| {
            spec.with("--route", "decisions").with("--replicas", replicas)
        });
        let edits = Reply::Number(3 * ROUNDS as i64);
        for (command, check, expected) in [
            ("APPEND appended x", "STRLEN appended", edits.clone()),
            // The byte `@` has one bit.
            ("SETRANGE ranges # @", "BITCOUNT ranges", edits.clone()),
            ("SETBIT bits # 1", "BITCOUNT bits", edits.clone()),
            ("BITFIELD fields INCRBY u16 0 1", "BITFIELD fields GET u16 0", Reply::Many(vec![edits.clone()])),
            ("BITOP NOT bits bits", "BITCOUNT bits", edits.clone()),
        ] {
            race(&nodes, command);
            nodes.iter().for_each(|node| node.client().wait_reply(check, &expected));
        }
        assert!(!warns(&nodes, ""));
    }
}
