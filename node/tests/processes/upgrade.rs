//! A cluster of released nodes that are replaced by today's one by one, while clients write.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use crate::support::{
    Client, Node, PATIENCE, Reply, Spec, TempDir, keygen, local, run_by, wait_for, write_keys,
};

const KEYS: u32 = 100_000;

/// Connects with a door at which reads and writes take a quorum.
fn quorum_client(node: u16) -> Client {
    let mut client = Client::connect(local(node));
    assert_eq!(client.say("RUMOUR.CONSISTENCY READ QUORUM WRITE QUORUM"), Reply::ok());
    client
}

/// Until all three are members and hold all that they own.
fn wait_settled(nodes: &[Node]) {
    for node in nodes {
        wait_for(&format!("{} counts", node.spec.name), 3 * PATIENCE, || {
            let known = node.try_status()?["configuration"].clone();
            let members = known["members"].as_array().map_or(0, Vec::len);
            if members == nodes.len() && known["caught_up"] == true { Ok(()) } else { Err(known.to_string()) }
        });
    }
}

#[test]
#[ignore = "needs the binary of the release: `.ci/release` builds it and says where it is in RUMOUR_RELEASED"]
fn a_cluster_of_released_nodes_is_upgraded_under_writes() {
    let released =
        PathBuf::from(std::env::var_os("RUMOUR_RELEASED").expect("the path of the released binary"));
    let dir = TempDir::new();
    let key = keygen(&dir, "cluster.key");
    let first = Spec::new(&dir, "a", &key);
    let mut specs = vec![first.clone()];
    specs.extend(["b", "c"].map(|name| Spec::new(&dir, name, &key).seed(first.peer())));
    let start_released = |spec: &Spec| spec.start_as(|command| run_by(command, &released, &[]));
    let mut nodes: Vec<Node> = specs.iter().map(start_released).collect();
    wait_settled(&nodes);
    write_keys(local(first.redis()), 0..KEYS, "x");

    // The one that is being replaced takes no writes.
    let (away, is_over) = (AtomicU32::new(0), AtomicBool::new(false));
    let doors: Vec<u16> = specs.iter().map(Spec::redis).collect();
    let acknowledged = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut acknowledged = Vec::new();
            for number in 0_u32.. {
                if is_over.load(Relaxed) {
                    break;
                }
                let mut client = quorum_client(doors[(away.load(Relaxed) as usize + 1) % doors.len()]);
                for part in 0..100 {
                    let key = format!("upgrade:{number}:{part}");
                    if client.say(&format!("SET {key} {key}")) == Reply::ok() {
                        acknowledged.push(key);
                    }
                }
            }
            acknowledged
        });
        for at in 0..nodes.len() {
            away.store(u32::try_from(at).expect("a few"), Relaxed);
            // Until the writer has moved on.
            std::thread::sleep(Duration::from_secs(1));
            nodes[at].signal("TERM");
            nodes[at].wait_end(PATIENCE);
            let mut spec = specs[at].clone();
            if at == 0 {
                // It founded the cluster: without seeds it would found another one.
                spec = spec.seed(specs[1].peer());
            }
            nodes[at] = spec.start();
            wait_settled(&nodes);
            // Released nodes get it expanded, and give it back so.
            let (mut client, long) = (quorum_client(spec.redis()), format!("{at}").repeat(5_000));
            assert_eq!(client.say("RUMOUR.NAMESPACE SET long long: compress true"), Reply::ok());
            assert_eq!(client.say(&format!("SET long:{at} {long}")), Reply::ok());
            for node in &nodes {
                assert_eq!(
                    quorum_client(node.spec.redis()).say(&format!("GET long:{at}")),
                    Reply::bulk(&long)
                );
            }
        }
        is_over.store(true, Relaxed);
        writer.join().expect("it writes to the end")
    });

    assert!(acknowledged.len() > 1_000, "{}", acknowledged.len());
    for node in &nodes {
        let mut client = quorum_client(node.spec.redis());
        for key in &acknowledged {
            assert_eq!(client.say(&format!("GET {key}")), Reply::bulk(key), "{}", node.spec.name);
        }
        for number in (0..KEYS).step_by(97) {
            let value = Reply::bulk(&format!("value:{number}:x"));
            assert_eq!(client.say(&format!("GET key:{number}")), value, "{}", node.spec.name);
        }
        assert_eq!(node.refused("messages"), 0, "{}", node.status()["refused"]);
    }
}
