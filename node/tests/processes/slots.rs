//! Tests that each key is owned by a subset of the nodes, and that clients can find the owners.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use serde_json::Value;

use crate::support::{
    Node, PATIENCE, Reply, Spec, TempDir, cluster_with, is_caught_up, printed_by, wait_for,
};

/// Waits until all nodes are members, have caught up on the slots that they own, and have no slots moving.
#[track_caller]
pub(crate) fn wait_settled(nodes: &[Node]) {
    for node in nodes {
        node.wait_status(PATIENCE, |status| {
            is_caught_up(status, nodes.len()) && status["slots"]["moving"] == false
        });
    }
}

/// Starts a cluster like [`cluster_with`], and waits until it has settled.
#[track_caller]
pub(crate) fn settled_cluster(dir: &TempDir, count: usize, settings: impl Fn(Spec) -> Spec) -> Vec<Node> {
    let nodes = cluster_with(dir, count, settings);
    wait_settled(&nodes);
    nodes
}

/// Waits until the owners have acknowledged all writes through `node`, which keeps a copy until then.
#[track_caller]
fn wait_handed_over(node: &Node) {
    node.wait_status(PATIENCE, |status| status["slots"]["strays"] == 0);
}

/// Waits until no node has a write that another owner lacks.
#[track_caller]
fn wait_replicated(nodes: &[Node]) {
    for node in nodes {
        node.wait_status(PATIENCE, |status| status["replication"]["queued"] == 0);
        wait_handed_over(node);
    }
}

/// Waits until gossip has told `node` the Redis address of every member. Returns the members.
#[track_caller]
fn wait_addresses(node: &Node) -> Value {
    wait_for("all Redis addresses are known", PATIENCE, || {
        let members = node.ask("members")?;
        let are_known = members.as_array().into_iter().flatten().all(|member| member["redis"].is_string());
        if are_known { Ok(members) } else { Err(members.to_string()) }
    })
}

/// Returns the number of slots per owner and the total number of slots, as `node` reports them. Asserts that
/// each slot has `replicas` owners.
fn owned(node: &Node, replicas: usize) -> (BTreeMap<String, u64>, u64) {
    let slots = node.ask("slots").expect("it answers");
    let (mut owned, mut next) = (BTreeMap::new(), 0);
    for range in slots.as_array().expect("a list") {
        let end = |name: &str| range[name].as_u64().expect("a slot");
        assert_eq!(end("first"), next, "{range}");
        next = end("last") + 1;
        let owners: Vec<&str> =
            range["owners"].as_array().expect("a list").iter().filter_map(Value::as_str).collect();
        assert_eq!(owners.len(), replicas, "{range}");
        let is_here = owners.contains(&node.spec.name.as_str());
        assert_eq!((&range["held"], &range["served"]), (&is_here.into(), &is_here.into()), "{range}");
        for owner in owners {
            *owned.entry(owner.to_owned()).or_insert(0) += next - end("first");
        }
    }
    (owned, next)
}

#[test]
#[ignore = "needs redis-cli, redis-benchmark and redis-py"]
fn release_only_long_cluster_clients_find_owners_and_plain_clients_use_any_node() {
    let nodes = settled_cluster(&TempDir::new(), 5, |spec| spec.with("--replicas", "3"));
    let told: Vec<_> = nodes.iter().map(|node| owned(node, 3)).collect();
    assert!(told.iter().all(|(owned, slots)| *slots == 16_384 && *owned == told[0].0), "{told:?}");
    assert_eq!(told[0].0.values().sum::<u64>(), 3 * 16_384);
    // A cluster client may ask any node for the addresses.
    let members = Vec::from_iter(nodes.iter().map(wait_addresses)).remove(1);
    for (node, member) in nodes.iter().zip(members.as_array().expect("a list")) {
        assert_eq!(member["slots"], told[0].0[&node.spec.name], "{member}");
        assert_eq!(member["redis"], node.addr().to_string(), "{member}");
    }

    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/cluster_client.py");
    let port = |node: &Node| node.spec.redis().to_string();
    printed_by(Command::new("python3").args([script, &port(&nodes[2])]));
    wait_replicated(&nodes);
    let reads = Vec::from_iter((0..1_000).map(|number| format!("GET key:{number}")));
    // Single commands are slow, so only the node whose fetches are counted below gets them.
    for (node, pipeline) in nodes.iter().zip([1, 250, 250, 250, 250]) {
        let mut client = node.client();
        for (number, value) in reads.chunks(pipeline).flat_map(|reads| client.say_all(reads)).enumerate() {
            assert_eq!(value, Reply::bulk(&number.to_string()), "{}", node.spec.name);
        }
    }
    // Within a pipeline, a write is visible to later commands and not to earlier ones.
    let mut client = nodes[0].client();
    let reads = (0..200).map(|number| format!("GET key:{number}\r\n")).collect::<String>();
    let writes = (0..200)
        .map(|number| format!("GET key:{number}\r\nSET key:{number} {number}!\r\nGET key:{number}\r\n"));
    client.send((reads + &writes.collect::<String>()).as_bytes());
    let before = |number: u32| Reply::bulk(&number.to_string());
    (0..200).for_each(|number| assert_eq!(client.reply(), before(number)));
    for number in 0..200 {
        let replies = [client.reply(), client.reply(), client.reply()];
        assert_eq!(replies, [before(number), Reply::ok(), Reply::bulk(&format!("{number}!"))]);
    }
    let fetched = nodes[0].status()["slots"]["fetched"].as_u64().expect("a number");
    assert!((400..=1_000).contains(&fetched), "two of five keys are not its own: {fetched}");

    let args =
        ["-p", &port(&nodes[0]), "--cluster", "-t", "set,get", "-n", "5000", "-r", "1000", "-P", "8", "-q"];
    let text = printed_by(Command::new("redis-benchmark").args(args));
    assert!(text.contains("5 master nodes") && text.contains("requests per second"), "{text}");
    assert!(!text.to_lowercase().contains("error") && !text.contains("WARN"), "{text}");
    wait_replicated(&nodes);
    let args = ["-c", "-p", &port(&nodes[4]), "MGET", "key:1", "key:2", "key:3"];
    assert_eq!(
        printed_by(Command::new("redis-cli").args(args)),
        "1!\n2!\n3!\n",
        "no node sends a client to another one"
    );
}

#[test]
fn placement_settings_are_applied_and_visible_to_all() {
    let dir = TempDir::new();
    dir.write(
        "rumour.toml",
        "replicas = 2\nweight = 3\nzone = 'from-the-file'\nredis_advertise = 'cache.example:7000'\n",
    );
    let nodes = settled_cluster(&dir, 2, |spec| match spec.name.as_str() {
        "a" => spec,
        _ => spec.with("--weight", "1").with("--zone", "rack-2").with("--replicas", "3"),
    });
    let members = wait_addresses(&nodes[1]);
    let of = |at: usize| ["zone", "weight", "slots", "redis"].map(|name| members[at][name].clone());
    assert_eq!(of(0), ["from-the-file".into(), 3.into(), 16_384.into(), Value::from("cache.example:7000")]);
    assert_eq!(of(1)[..2], ["rack-2".into(), Value::from(1)]);
    assert_eq!(nodes[1].status()["configuration"]["replicas"], "2", "who founds the cluster decides");
    nodes[1].wait_log("different number of replicas");
    for (command, words) in [("members", ["rack-2", "cache.example:7000"]), ("slots", ["a, b", "all of it"])]
    {
        let text = String::from_utf8(nodes[0].run(&[command]).stdout).expect("text");
        assert!(words.iter().all(|word| text.contains(word)), "{text}");
    }
    let mut client = nodes[0].client();
    assert_eq!(client.say("CLUSTER KEYSLOT foo"), Reply::Number(12_182));
}

#[test]
fn node_of_weight_0_serves_without_becoming_a_member() {
    let dir = TempDir::new();
    let servers = settled_cluster(&dir, 1, |spec| spec);
    let worker = Spec::keyed(&dir, "worker").with("--weight", "0").seed(servers[0].spec.peer()).start();
    worker.wait_members(&["a healthy", "worker healthy"], PATIENCE);
    assert_eq!(worker.client().say("INCR hits"), Reply::Number(1));
    assert_eq!(servers[0].client().say("INCR hits"), Reply::Number(2));

    let status = servers[0].status();
    assert_eq!(status["members"][1]["weight"], 0);
    assert_eq!(status["configuration"]["members"], serde_json::json!(["a"]));
    assert_eq!(status["membership"]["awaiting_admission"], serde_json::json!([]));
    assert_eq!(worker.status()["slots"]["held"], 0);
}

/// Runs a full `SCAN` through one node. Returns the keys and the largest cursor.
fn walk(node: &Node) -> (BTreeSet<Vec<u8>>, u64) {
    let (keys, greatest) = node.client().scan("MATCH key:* COUNT 50");
    (BTreeSet::from_iter(keys), greatest)
}

#[test]
#[ignore = "too slow for the gate"]
fn release_only_long_scan_returns_all_keys_unless_limited_to_the_node() {
    let mut nodes = settled_cluster(&TempDir::new(), 5, |spec| match spec.name.as_str() {
        "e" => spec.with("--replicas", "2").with("--redis-keys", "node"),
        _ => spec.with("--replicas", "2"),
    });
    let mut client = nodes[0].client();
    for number in 0..500 {
        assert_eq!(client.say(&format!("SET key:{number} v")), Reply::ok());
    }
    client.say("SADD other a");
    let all: BTreeSet<Vec<u8>> = (0..500).map(|number| format!("key:{number}").into_bytes()).collect();
    for node in &nodes[..4] {
        let (keys, greatest) = walk(node);
        assert_eq!(keys, all, "{}", node.spec.name);
        assert!(greatest < 1 << 53);
        let mut client = node.client();
        let Reply::Many(keys) = client.say("KEYS key:*") else { panic!("keys") };
        assert_eq!(keys.len(), 500);
        assert!(matches!(client.say("RANDOMKEY"), Reply::Bulk(_)));
        let typed = client.say("SCAN 0 TYPE set COUNT 10000");
        assert!(
            matches!(&typed, Reply::Many(page) if page[1] == Reply::Many(vec![Reply::bulk("other")])),
            "{typed:?}"
        );
        client.say("MULTI");
        client.say("KEYS key:*");
        assert_eq!(client.say("EXEC"), Reply::Many(vec![Reply::Many(keys)]));
    }
    let own = walk(&nodes[4]).0;
    assert!(own.len() > 50 && own.len() < 400 && own.is_subset(&all), "{}", own.len());
    nodes[3].kill();
    assert_eq!(walk(&nodes[0]).0, all, "the other owners tell of them");
}

#[test]
fn reads_through_any_node_are_answered_in_order_and_counted_once() {
    let nodes = settled_cluster(&TempDir::new(), 3, |spec| spec.with("--replicas", "2"));
    let (mut client, long) = (nodes[0].client(), "x".repeat(70_000));
    let (mut pipeline, mut expected) = (String::new(), Vec::new());
    for key in 0..30 {
        // Each read follows its write at once, while the owners may still lack the write.
        client.send(format!("HSET hash:{key} f {key}\r\nHGET hash:{key} f\r\n").as_bytes());
        assert_eq!([client.reply(), client.reply()], [Reply::Number(1), Reply::bulk(&key.to_string())]);
        client.call(&[b"SET", format!("long:{key}").as_bytes(), long.as_bytes()]);
        pipeline += &format!("HGET hash:{key} f\r\nGET none:{key}\r\nGET long:{key}\r\nSCARD hash:{key}\r\n");
        let wrong_type = client.say(&format!("SCARD hash:{key}"));
        expected.extend([Reply::bulk(&key.to_string()), Reply::Nil, Reply::bulk(&long), wrong_type]);
    }
    wait_handed_over(&nodes[0]);
    client.say("CONFIG RESETSTAT");
    client.send(pipeline.as_bytes());
    assert!(expected.iter().all(|expected| client.reply() == *expected));
    let stats = String::from_utf8(client.say("INFO stats").bytes()).expect("text");
    assert!(stats.contains("keyspace_hits:90\r") && stats.contains("keyspace_misses:30\r"), "{stats}");
    let mut other = nodes[0].client();
    other.say("SELECT 1");
    (0..30).for_each(|key| assert_eq!(other.say(&format!("RUMOUR.SET {key} v TAGS 1 t")), Reply::ok()));
    wait_handed_over(&nodes[0]);
    let tags = other.say("RUMOUR.TAGS 0 t");
    assert!((1..30).all(|key| other.say(&format!("RUMOUR.TAGS {key} t")) == tags), "{tags:?}");
    // The other owner answers for one that does not respond.
    nodes[1].signal("STOP");
    client.send(pipeline.as_bytes());
    assert!(expected.iter().all(|expected| client.reply() == *expected));
}

#[test]
fn key_without_a_reachable_owner_fails_instead_of_missing() {
    let mut nodes = settled_cluster(&TempDir::new(), 2, |spec| spec.with("--replicas", "1"));
    let mut client = nodes[0].client();
    let keys: Vec<String> = (0..40).map(|number| format!("key:{number}")).collect();
    keys.iter().for_each(|key| assert_eq!(client.say(&format!("SET {key} v")), Reply::ok()));
    wait_handed_over(&nodes[0]);
    nodes[1].kill();
    let (shown, refused): (Vec<_>, Vec<_>) = keys.iter().partition(|key| {
        let reply = client.say(&format!("GET {key}"));
        assert!(reply == Reply::bulk("v") || reply.is_error("TRYAGAIN"), "{key}: {reply:?}");
        reply == Reply::bulk("v")
    });
    assert!(shown.len() > 5 && refused.len() > 5, "each owns a half: {shown:?}");
    for command in ["EXISTS", "STRLEN", "TTL", "TYPE", "SMEMBERS", "OBJECT ENCODING", "MGET x", "INCR"] {
        let reply = client.say(&format!("{command} {}", refused[0]));
        assert!(reply.is_error("TRYAGAIN"), "{command}: {reply:?}");
    }
    client.send(format!("GET {}\r\nGET {}\r\n", shown[0], refused[1]).as_bytes());
    let replies = [client.reply(), client.reply()];
    assert!(replies[0] == Reply::bulk("v") && replies[1].is_error("TRYAGAIN"), "{replies:?}");
    for command in ["MULTI", &format!("GET {}", refused[1])] {
        client.say(command);
    }
    let reply = client.say("EXEC");
    assert!(matches!(&reply, Reply::Error(text) if text.contains("no owner")), "{reply:?}");
    assert_eq!(client.say(&format!("SET {} new", refused[0])), Reply::ok(), "it stands in for the owner");
    assert_eq!(client.say(&format!("GET {}", refused[0])), Reply::bulk("new"));
}
