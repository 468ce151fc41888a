//! Tests that keys evicted from memory are served from disk.

use crate::shared::effort;
use crate::support::{Node, Reply, Spec, TempDir, with_small_files};

const MEMORY_BYTES: usize = 3_000_000;
const VALUE_BYTES: usize = 4096;

fn spec() -> Spec {
    let spec = Spec::keyed(&TempDir::new(), "a");
    spec.with("--max-memory", &MEMORY_BYTES.to_string()).with("--disk", "evicted").with("--max-disk", "300mb")
}

fn value(key: usize) -> String {
    format!("{key:08}").repeat(VALUE_BYTES / 8)
}

/// Sends a command for each of `keys` keys, in pipelines. Returns the number of expected replies. All other
/// replies must be nil.
fn for_keys(node: &Node, keys: usize, command: fn(usize) -> String, expected: fn(usize) -> Reply) -> usize {
    let (mut client, mut found) = (node.client(), 0);
    for keys in (0..keys).collect::<Vec<_>>().chunks(20) {
        client.send(keys.iter().map(|key| command(*key)).collect::<String>().as_bytes());
        for (key, reply) in
            keys.iter().map(|key| (*key, client.reply())).filter(|(_, reply)| *reply != Reply::Nil)
        {
            assert_eq!(reply, expected(key));
            found += 1;
        }
    }
    found
}

fn write(node: &Node, keys: usize) {
    let set =
        |key: usize| format!("*3\r\n$3\r\nSET\r\n$8\r\n{key:08}\r\n${VALUE_BYTES}\r\n{}\r\n", value(key));
    for_keys(node, keys, set, |_| Reply::ok());
}

fn read(node: &Node, keys: usize) -> usize {
    for_keys(node, keys, |key| format!("GET {key:08}\r\n"), |key| Reply::bulk(&value(key)))
}

/// `RUMOUR_TEST_EFFORT=10` writes fifty times the memory.
#[test]
fn disk_serves_many_times_the_memory_until_restart() {
    let keys = 5 * effort().min(10) as usize * MEMORY_BYTES / VALUE_BYTES;
    let mut node = spec().serve();
    write(&node, keys);
    assert_eq!(read(&node, keys), keys, "{}", node.status());
    node.kill();
    assert_eq!(read(&node.spec.serve(), 100), 0);
}

#[test]
fn snapshot_includes_keys_on_disk() {
    let mut node = spec().with("--snapshots", "saved").serve();
    write(&node, 3_000);
    assert_eq!(node.say("SAVE"), Reply::ok());
    node.kill();
    assert_eq!(read(&node.spec.serve(), 3_000), 3_000);
}

#[test]
fn full_disk_is_counted_and_the_node_keeps_serving() {
    let node = spec().serve_as(with_small_files);
    write(&node, 3_000);
    assert!((1..3_000).contains(&read(&node, 3_000)));
    let disk = &node.status()["disk"];
    assert!(["errors", "dropped", "misses"].iter().all(|count| disk[count].as_u64() > Some(0)), "{disk}");
}

#[test]
fn disk_requires_max_disk_and_max_memory() {
    let spec = Spec::keyed(&TempDir::new(), "a").with("--disk", "evicted");
    assert!(spec.fails(2).contains("--max-disk"));
    assert!(spec.with("--max-disk", "1gb").with("--max-memory", "0").fails(2).contains("--max-memory"));
}
