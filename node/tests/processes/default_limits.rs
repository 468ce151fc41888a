//! Tests that a node stays within its memory without settings, whatever one client sends.

use std::path::PathBuf;
use std::process::Command;

use crate::shared::process::bytes_in_proc;
use crate::support::{Client, Node, PATIENCE, Reply, Spec, TempDir, assert_contains, eventually, run_by};

const MIB: u64 = 1 << 20;

fn max_bytes(node: &Node) -> u64 {
    node.fetch_status().unwrap()["memory"]["max_bytes"].as_u64().unwrap()
}

fn peak_bytes(node: &Node) -> u64 {
    bytes_in_proc(&format!("{}/status", node.process.id()), "VmHWM:")
}

/// Sends a command whose last words are repeated.
fn repeat(client: &mut Client, start: &str, repeated: &str, times: usize) -> Reply {
    let words = start.split(' ').chain((0..times).flat_map(|_| repeated.split(' ')));
    client.call(&Vec::from_iter(words.map(str::as_bytes)))
}

#[test]
fn server_has_a_limit_unless_it_is_set_to_0() {
    let dir = TempDir::new();
    let [default, unlimited, excessive] = [None, Some("0"), Some("100%")].map(|limit| {
        limit.into_iter().fold(Spec::keyed(&dir, "a"), |spec, limit| spec.with("--max-memory", limit)).start()
    });
    for (node, warning) in [(&unlimited, "no memory limit"), (&excessive, "so it may be killed")] {
        node.wait_log(warning);
        node.wait_status(PATIENCE, |status| status["warnings"].to_string().contains(warning));
    }
    let status = default.wait_status(PATIENCE, |_| true);
    assert_eq!(status["memory"]["policy"], "allkeys-lfu");
    assert!(!status["warnings"].to_string().contains("killed"), "{status}");
    assert!((1..=max_bytes(&excessive) / 100 * 60).contains(&max_bytes(&default)));
}

#[test]
fn no_command_takes_much_more_memory_than_the_limit() {
    let node = Spec::keyed(&TempDir::new(), "a")
        .with("--max-memory", "20mb")
        .with("--maxmemory-clients", "16mib")
        .with("--lua-memory-limit", "16mib")
        .serve();
    let mut client = node.client();
    let members = String::from_iter((0..5_000).map(|member| format!(" {member}")));
    client.say(&format!("SADD set{members}"));
    let value = "v".repeat(4_000);
    client.say_all(&[
        format!("HSET hash field {value}"),
        format!("XADD stream 1 field {value}"),
        format!("SET string {value}"),
    ]);
    client.say_all(&["XGROUP CREATE stream group 0", "XREADGROUP GROUP group me STREAMS stream >"]);
    let Reply::Number(id) = client.say("CLIENT ID") else { panic!("no number") };
    let id = id.to_string();
    let streams = format!("XREAD STREAMS{}", " stream".repeat(60_000));
    let allowed = peak_bytes(&node) + 130 * MIB;

    assert_eq!(repeat(&mut client, "SUNIONSTORE union", "set", 1_500), Reply::Number(5_000));
    for (start, repeated, times) in [
        ("COMMAND INFO", "config", 100_000),
        ("COMMAND DOCS", "config", 100_000),
        ("CLIENT LIST ID", &id[..], 400_000),
        ("MGET", "string", 60_000),
        ("HMGET hash", "field", 60_000),
        ("HGETEX hash FIELDS 60000", "field", 60_000),
        (&streams[..], "0", 60_000),
        ("XCLAIM stream group me 0", "1", 60_000),
        ("RPUSH list", "string", 60_000),
        ("SORT list BY nosort", "GET *", 1),
        ("SORT list BY nosort STORE sorted", "GET *", 1),
        ("CLIENT TRACKING ON BCAST", "PREFIX a", 200_000),
    ] {
        repeat(&mut client, start, repeated, times);
        assert!(
            peak_bytes(&node) < allowed,
            "{}: {} MiB",
            &start[..start.len().min(20)],
            peak_bytes(&node) / MIB
        );
    }

    let script =
        "local text = string.rep('x', 1000000) for _ = 1, 300 do redis.call('PUBLISH', 'c', text) end";
    assert_contains(&client.call(&[b"EVAL", script.as_bytes(), b"0"]).error(), &["too much memory"]);
    assert!(peak_bytes(&node) < allowed, "the script: {} MiB", peak_bytes(&node) / MIB);

    client.say_all(&vec![format!("XADD stream * field {value}"); 500]);
    client.say("XREADGROUP GROUP group me STREAMS stream >");
    client
        .say_all(&[&["MULTI"][..], &["XREADGROUP GROUP group me STREAMS stream 0"; 150], &["EXEC"]].concat());
    assert!(peak_bytes(&node) < allowed + 64 * MIB, "the pending entries: {} MiB", peak_bytes(&node) / MIB);

    let writes = (0..40).map(|key| format!("SETRANGE long-{key} 8000000 x"));
    let replies = client
        .say_all(&Vec::from_iter(["MULTI".to_owned()].into_iter().chain(writes).chain(["EXEC".to_owned()])));
    let Some(Reply::Many(results)) = replies.last() else { panic!("{replies:?}") };
    assert!(results[0] == Reply::Number(8_000_001) && results[39].is_error("OOM"));
    assert!(peak_bytes(&node) < allowed + 64 * MIB, "the transaction: {} MiB", peak_bytes(&node) / MIB);
}

#[test]
fn transaction_on_strong_keys_is_stopped_before_it_takes_much_memory() {
    let dir = TempDir::new();
    let file = crate::locks::settings(&dir, "lock").display().to_string();
    let node = Spec::keyed(&dir, "a").with("--config", &file).serve();
    let allowed = peak_bytes(&node) + 130 * MIB;
    let writes = (0..40).map(|key| format!("SETRANGE lock:{key} 8000000 x"));
    let requests = Vec::from_iter(["MULTI".to_owned()].into_iter().chain(writes).chain(["EXEC".to_owned()]));
    assert_contains(&node.client().say_all(&requests).remove(41).error(), &["bytes"]);
    assert!(peak_bytes(&node) < allowed, "{} MiB", peak_bytes(&node) / MIB);
}

/// A memory cgroup below that of the tests. Its processes must end before it is dropped.
struct Container(PathBuf);

impl Container {
    fn new(name: &str, bytes: u64) -> Self {
        let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap();
        let own =
            groups.lines().find_map(|line| line.split_once(":memory:")).expect("version 1 of cgroups").1;
        let container =
            Self(format!("/sys/fs/cgroup/memory{own}/rumour-{}-{name}", std::process::id()).into());
        std::fs::create_dir(&container.0).unwrap();
        container.resize(bytes);
        container
    }

    fn resize(&self, bytes: u64) {
        std::fs::write(self.0.join("memory.limit_in_bytes"), bytes.to_string()).unwrap();
    }

    fn enclose(&self, command: &mut Command) {
        let program = command.get_program().to_owned();
        let script = r#"echo $$ >"$0/cgroup.procs" && exec "$@""#;
        run_by(command, "/bin/sh".as_ref(), &["-c".as_ref(), script.as_ref(), self.0.as_os_str(), &program]);
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        _ = std::fs::remove_dir(&self.0);
    }
}

#[test]
#[ignore = "needs root, and version 1 of the memory cgroup"]
fn release_only_nodes_in_small_containers_survive_a_flood_a_pause_and_a_resize() {
    let dir = TempDir::new();
    let containers = ["a", "b", "c"].map(|name| Container::new(name, 256 * MIB));
    let specs = ["a", "b", "c"].map(|name| Spec::keyed(&dir, name));
    let mut nodes = [0, 1, 2].map(|at| {
        let spec = specs.iter().fold(specs[at].clone(), |spec, seed| spec.seed(seed.peer()));
        spec.start_as(|command| containers[at].enclose(command))
    });
    nodes.iter().for_each(|node| node.wait_member(PATIENCE));
    let limit = max_bytes(&nodes[0]);
    assert!((100 * MIB..=154 * MIB).contains(&limit), "{limit}");

    let mut client = nodes[0].client();
    let value = "v".repeat(10_000);
    for round in 0..600 {
        let replies =
            client.say_all(&Vec::from_iter((0..100).map(|key| format!("SET {round}-{key} {value}"))));
        assert!(replies.iter().all(|reply| *reply == Reply::ok()), "{replies:?}");
        match round {
            300 => nodes[2].signal("STOP"),
            450 => nodes[2].signal("CONT"),
            _ => {}
        }
    }
    containers[0].resize(512 * MIB);
    eventually("the limit rises", || max_bytes(&nodes[0]) > 2 * limit);
    containers[1].resize(230 * MIB);
    nodes[1].wait_status(PATIENCE, |status| status["memory"]["used_bytes"].as_u64() < Some(limit - 15 * MIB));
    assert!(nodes.iter_mut().all(Node::is_running));
}
