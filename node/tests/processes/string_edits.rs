//! Tests that concurrent edits of a string at several nodes all take effect.

use crate::slots::settled_cluster;
use crate::support::{Node, Reply, TempDir};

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

#[test]
fn default_settings_lose_no_edit() {
    for replicas in ["3", "2"] {
        let nodes = settled_cluster(&TempDir::new(), 3, |spec| spec.with("--replicas", replicas));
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
    }
}
