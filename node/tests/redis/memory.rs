//! A node that can evict does not reply `-OOM`.

use std::thread::ScopedJoinHandle;

use bytes::Bytes;
use rumour::EvictionPolicy;
use rumour::disk::DiskSettings;
use rumour::internals::{Access, SetExpiry, SetOptions};
use tempfile::TempDir;

use crate::support::{Client, Door, Reply, encode, line};

const MEMORY_BYTES: usize = 400_000;

fn small_node(policy: EvictionPolicy, disk: Option<&TempDir>) -> Door {
    let settings = |node: rumour::NodeBuilder| {
        let node = node.max_memory(MEMORY_BYTES as u64).eviction(policy);
        disk.iter().fold(node, |node, dir| node.disk(DiskSettings::new(dir.path(), 64_000_000)))
    };
    Door::open_on(settings, |_| {})
}

/// Sends the requests in pipelines and returns how many were refused.
fn refused(client: &mut Client, requests: impl Iterator<Item = Vec<u8>>) -> usize {
    let mut refused = 0;
    for batch in requests.collect::<Vec<_>>().chunks(50) {
        client.send(&batch.concat());
        let is_error = |reply: &Reply| matches!(reply, Reply::Line(line) if line.starts_with('-'));
        refused += batch.iter().map(|_| client.reply()).filter(is_error).count();
    }
    refused
}

#[test]
fn concurrent_writers_are_not_refused_under_any_evicting_policy() {
    // Each write exceeds the limit and leaves few keys to choose from.
    let value = Bytes::from(vec![b'v'; MEMORY_BYTES * 2 / 3]);
    for policy in [EvictionPolicy::AllKeysLru, EvictionPolicy::AllKeysLfu, EvictionPolicy::VolatileTtl] {
        for disk in [None, Some(TempDir::new().unwrap())] {
            let door = small_node(policy, disk.as_ref());
            let engine = door.node.engine();
            let expiry = SetExpiry::At(engine.now_ms() + 1_000_000);
            let options = SetOptions { expiry, ..SetOptions::default() };
            // Threads call the engine directly, because the window between eviction and admission is short.
            let write = |writer: usize| {
                let set = |n| engine.set(format!("{writer}:{n}").as_bytes(), value.clone(), options);
                (0..150).map(set).filter(Result::is_err).count()
            };
            std::thread::scope(|scope| {
                let writers = [0, 1, 2].map(|writer| scope.spawn(move || write(writer)));
                while !writers.iter().all(ScopedJoinHandle::is_finished) {
                    assert_eq!(engine.check_memory(), Ok(()), "{policy}, disk: {}", disk.is_some());
                }
                assert_eq!(writers.map(|writer| writer.join().unwrap()), [0; 3], "{policy}");
            });
        }
    }
}

#[test]
fn keys_that_a_reader_has_pinned_do_not_block_writes() {
    let (dir, value) = (TempDir::new().unwrap(), "v".repeat(MEMORY_BYTES / 10));
    let door = small_node(EvictionPolicy::AllKeysLru, Some(&dir));
    let (mut client, engine) = (door.client(), door.node.engine());
    let keys: Vec<String> = (0..40).map(|n| format!("k{n}")).collect();
    assert_eq!(refused(&mut client, keys.iter().map(|key| encode(&["SET", key, &value]))), 0);
    let pins = door.runtime.block_on(engine.recall(keys.iter().map(String::as_bytes), Access::Read));
    assert!(engine.memory().used_bytes > MEMORY_BYTES as u64);
    assert_eq!(client.say("SET new value"), line("+OK"));
    drop(pins);
    assert_eq!(client.say("GET new").text(), "value");
    assert!(engine.memory().used_bytes <= MEMORY_BYTES as u64);
    assert_eq!(engine.memory().stubs_dropped, 0, "no key on disk was given up");
}

#[test]
fn burst_of_deletes_does_not_block_writes() {
    for disk in [None, Some(TempDir::new().unwrap())] {
        let door = small_node(EvictionPolicy::AllKeysLru, disk.as_ref());
        let keys = (0..1_000).map(|n| format!("{n:04000}"));
        let requests = keys.flat_map(|key| [encode(&["SET", &key, "v"]), encode(&["DEL", &key])]);
        assert_eq!(refused(&mut door.client(), requests), 0, "disk: {}", disk.is_some());
    }
}

#[test]
fn volatile_ttl_refuses_only_when_no_expiring_key_is_left_on_disk() {
    let (dir, value) = (TempDir::new().unwrap(), "v".repeat(2_000));
    let door = small_node(EvictionPolicy::VolatileTtl, Some(&dir));
    let (mut client, engine) = (door.client(), door.node.engine());
    let expiring = (0..1_000).map(|n| encode(&["SET", &format!("expiring:{n}"), &value, "EX", "1000"]));
    assert_eq!(refused(&mut client, expiring), 0);
    let persistent = (0..250).map(|n| encode(&["SET", &format!("persistent:{n}"), &value]));
    assert!(refused(&mut client, persistent) > 0);
    assert_eq!(engine.memory().stubs, 0);
    assert_eq!(client.say("GET persistent:0").text(), value);
}
