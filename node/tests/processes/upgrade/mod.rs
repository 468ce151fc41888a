//! Nodes of the previous release and of this one share a cluster and their snapshots.
//!
//! `.ci/release` builds the previous release and passes the path of its binary in `RUMOUR_RELEASED`.

mod crash;
mod full_cache;
mod locks_and_queues;
mod preset;
mod quorum_writes;
mod removals;
mod removed_increments;
mod reused_keys;
mod size_limits;
mod stored_snapshot;
mod transactions;
mod workers;

use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use crate::shared::StopGuard;
use crate::snapshots::save;
use crate::support::{
    Client, Node, PATIENCE, Reply, Spec, TempDir, check_replies, is_caught_up, local, wait_for, write_keys,
};

const KEYS: u32 = 100_000;
/// The acknowledged writes that precede each restart.
const WRITES_PER_STEP: usize = 250;
const ROUND_PAUSE: Duration = Duration::from_millis(50);
const COLLECTION_LIMIT: Duration = Duration::from_secs(300);

/// One key of each type: the write, the read that checks it, and the expected value.
const TYPED_KEYS: [(&str, &str, &str); 10] = [
    ("SET text value EX 100000", "GET text", "value"),
    ("SET lock token NX EX 100000", "GET lock", "token"),
    ("INCRBY counter 7", "GET counter", "7"),
    ("HSET hash field value", "HGET hash field", "value"),
    ("ZADD sorted 1.5 member", "ZSCORE sorted member", "1.5"),
    ("SADD set member", "SRANDMEMBER set", "member"),
    ("RPUSH list element", "LINDEX list 0", "element"),
    ("XADD stream 1-1 field value", "XLEN stream", "1"),
    ("PFADD visitors ada bob", "PFCOUNT visitors", "2"),
    ("XGROUP CREATE jobs workers 0 MKSTREAM", "XPENDING jobs workers", "0"),
];

/// Starts the previous release. Its log names every message that it refuses.
fn start_released(spec: &Spec) -> Node {
    let binary = PathBuf::from(std::env::var_os("RUMOUR_RELEASED").expect("the path of the released binary"));
    let mut spec = spec.clone().with("--log", "info,rumour::cluster::membership::gossip=debug");
    spec.binary = binary;
    spec.start()
}

/// Starts three nodes of the previous release with one more flag. Returns them, and the specs with which they restart.
fn start_released_cluster(dir: &TempDir, (flag, value): (&str, &str)) -> (Vec<Spec>, Vec<Node>) {
    start_released_nodes(dir, 3, |spec| spec.with(flag, value))
}

fn start_released_nodes(
    dir: &TempDir,
    count: usize,
    settings: impl Fn(Spec) -> Spec,
) -> (Vec<Spec>, Vec<Node>) {
    let spec = |name| settings(Spec::keyed(dir, name));
    let mut specs = vec![spec("a")];
    let seed = specs[0].peer();
    specs.extend(["b", "c", "d"].into_iter().take(count - 1).map(|name| spec(name).seed(seed)));
    let nodes: Vec<Node> = specs.iter().map(start_released).collect();
    // The founder needs a seed from now on, or it would found another cluster.
    specs[0] = specs[0].clone().seed(specs[1].peer());
    wait_settled(&nodes);
    (specs, nodes)
}

fn stop(node: &mut Node) {
    node.signal("TERM");
    node.wait_end(3 * PATIENCE);
}

fn quorum_client(port: u16) -> Client {
    let mut client = Client::connect(local(port));
    assert_eq!(client.say("RUMOUR.CONSISTENCY READ QUORUM WRITE QUORUM"), Reply::ok());
    client
}

fn assert_accepts_messages(node: &Node) {
    assert_eq!(node.refused("messages"), 0, "{} has refused messages", node.spec.name);
}

/// Waits until all nodes are members and hold all keys that they own.
fn wait_settled(nodes: &[Node]) {
    for node in nodes {
        node.wait_status(3 * PATIENCE, |status| is_caught_up(status, nodes.len()));
    }
}

/// Waits until all tombstones are gone. Eviction also removes tombstones, so it also waits until the agreed
/// watermark reaches the current time.
fn wait_collected(nodes: &[Node]) {
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    for node in nodes {
        wait_for(&format!("{} has collected its tombstones", node.spec.name), COLLECTION_LIMIT, || {
            std::thread::sleep(Duration::from_secs(1));
            let status = node.try_status()?;
            let (tombstones, collection) = (&status["tombstones"], &status["collection"]);
            let is_agreed = collection["agreed_ms"].as_u64() >= Some(now_ms);
            if *tombstones == 0 && is_agreed { Ok(()) } else { Err(format!("{tombstones}, {collection}")) }
        });
    }
}

/// Returns the strings and numbers of a reply in order.
fn words(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Status(text) | Reply::Error(text) => vec![text],
        Reply::Number(number) => vec![number.to_string()],
        Reply::Bulk(bytes) => vec![String::from_utf8_lossy(&bytes).into_owned()],
        Reply::Nil => Vec::new(),
        Reply::Many(items) => items.into_iter().flat_map(words).collect(),
    }
}

/// Restarts the nodes in turn with each of `versions`, while every running node has a client. A client
/// repeats `round` with its own state and its node's port. `observe` is called for every mix of versions, and the
/// clients continue until it returns.
fn replace_under_load<T: Send, const N: usize>(
    (specs, nodes): (&[Spec], &mut [Node]),
    versions: &[fn(&Spec) -> Node],
    (clients, round): (&mut [T; N], impl Fn(&mut T, u16) + Sync),
    observe: impl Fn(&[Node]),
) {
    // A node's client holds its lock during a round, and the test holds it during the restart.
    let (turns, is_over) = ([const { Mutex::new(()) }; N], AtomicBool::new(false));
    std::thread::scope(|scope| {
        let (_stop, round, is_over) = (StopGuard(&is_over), &round, &is_over);
        for ((client, turn), port) in clients.iter_mut().zip(&turns).zip(specs.iter().map(Spec::redis)) {
            scope.spawn(move || {
                while !is_over.load(Relaxed) {
                    std::thread::sleep(ROUND_PAUSE);
                    let Ok(_turn) = turn.lock() else { break };
                    round(client, port);
                }
            });
        }
        observe(nodes);
        for start in versions {
            for (at, spec) in specs.iter().enumerate() {
                let turn = turns[at].lock().expect("the node's client has not failed");
                stop(&mut nodes[at]);
                nodes[at] = start(spec);
                nodes[at].wait_ready(3 * PATIENCE);
                drop(turn);
                wait_settled(nodes);
                observe(nodes);
                for node in nodes.iter() {
                    assert_accepts_messages(node);
                }
            }
        }
    });
}

fn write_all_types(node: &Node) {
    write_keys(local(node.spec.redis()), 0..KEYS, "x");
    let mut client = quorum_client(node.spec.redis());
    for (write, ..) in TYPED_KEYS {
        assert!(!matches!(client.say(write), Reply::Error(_)), "{write}");
    }
}

fn assert_all_types(node: &Node) {
    let mut client = quorum_client(node.spec.redis());
    for (_, read, expected) in TYPED_KEYS {
        assert_eq!(words(client.say(read)), [expected], "{read} at {}", node.spec.name);
    }
    let check = |number| (format!("GET key:{number}"), Reply::bulk(&format!("value:{number}:x")));
    let checks = Vec::from_iter((0..KEYS).step_by(97).map(check));
    assert_eq!(check_replies(&mut client, &checks), Ok(()), "at {}", node.spec.name);
}

/// Writes strings and hash fields while `steps` runs, and returns the keys whose writes were acknowledged. `steps`
/// calls its argument to move the writer away from a node, and the call returns once the writer has made progress.
/// Each of the `crashes` may leave a routed write in doubt, which closes its connection.
fn while_writing(crashes: usize, specs: &[Spec], steps: impl FnOnce(&dyn Fn(usize))) -> Vec<String> {
    let ports = Vec::from_iter(specs.iter().map(Spec::redis));
    let (away, is_over, acknowledged) = (AtomicUsize::new(0), AtomicBool::new(false), Mutex::new(Vec::new()));
    let write = || {
        let mut closed = 0;
        for number in (0_u32..).take_while(|_| !is_over.load(Relaxed)) {
            let mut client = quorum_client(ports[(away.load(Relaxed) + 1) % ports.len()]);
            for part in 0..20 {
                let key = format!("upgrade:{number}:{part}");
                let writes = [format!("SET {key} {key}"), format!("HSET hash:{number} {key} {key}")];
                if writes.iter().any(|write| matches!(client.say(write), Reply::Error(_))) {
                    continue;
                }
                let Ok(replies) = client.try_say_all(&[format!("SET lock:{key} token NX EX 100000")]) else {
                    closed += 1;
                    assert!(closed <= crashes, "a connection has closed without a crash");
                    break;
                };
                if !matches!(replies[0], Reply::Error(_)) {
                    acknowledged.lock().unwrap().push(key);
                }
            }
        }
    };
    std::thread::scope(|scope| {
        let _stop = StopGuard(&is_over);
        scope.spawn(write);
        steps(&|at| {
            away.store(at, Relaxed);
            let count = || acknowledged.lock().unwrap().len();
            let wanted = count() + WRITES_PER_STEP;
            wait_for("the writer makes progress", 3 * PATIENCE, || match count() {
                count if count < wanted => Err(format!("{count} of {wanted} writes")),
                _ => Ok(()),
            });
        });
    });
    acknowledged.into_inner().unwrap()
}

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_cluster_is_upgraded_and_downgraded_under_writes() {
    let dir = TempDir::new();
    let (specs, mut nodes) = start_released_cluster(&dir, ("--snapshots", "saved"));
    write_all_types(&nodes[0]);

    let acknowledged = while_writing(0, &specs, |move_away| {
        for start in [Spec::start, start_released] {
            for at in 0..nodes.len() {
                move_away(at);
                stop(&mut nodes[at]);
                nodes[at] = start(&specs[at]);
                wait_settled(&nodes);
                nodes.iter().for_each(assert_all_types);
                // Every mix of versions must be able to take a snapshot.
                save(&nodes[at]);
                for node in &nodes {
                    assert_accepts_messages(node);
                }
            }
        }
    });

    assert_acknowledged(&nodes, &acknowledged);
}

fn assert_acknowledged(nodes: &[Node], acknowledged: &[String]) {
    assert!(acknowledged.len() > 1_000, "{}", acknowledged.len());
    let checks = Vec::from_iter(acknowledged.iter().flat_map(|key| {
        let number = key.split(':').nth(1).expect("the key has a number");
        [format!("GET {key}"), format!("HGET hash:{number} {key}")].map(|read| (read, Reply::bulk(key)))
    }));
    for node in nodes {
        let checked = check_replies(&mut quorum_client(node.spec.redis()), &checks);
        assert_eq!(checked, Ok(()), "at {}", node.spec.name);
    }
}

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_each_version_opens_the_snapshots_of_the_other() {
    let versions: [fn(&Spec) -> Node; 2] = [start_released, Spec::start];
    for (writer, reader) in [(versions[0], versions[1]), (versions[1], versions[0])] {
        let spec = Spec::keyed(&TempDir::new(), "a").with("--snapshots", "saved");
        let mut node = writer(&spec);
        node.wait_ready(PATIENCE);
        write_all_types(&node);
        // The node takes a snapshot before it stops.
        stop(&mut node);

        let node = reader(&spec);
        node.wait_ready(3 * PATIENCE);
        assert_all_types(&node);
        assert_eq!(node.status()["keys"], u64::from(KEYS) + TYPED_KEYS.len() as u64);
    }
}
