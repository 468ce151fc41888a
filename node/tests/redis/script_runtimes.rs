//! Tests scripts on evicted keys. Only a multi-threaded runtime can wait for a key that a script does not declare.

#![cfg(feature = "scripts")]

use std::net::Ipv4Addr;
use std::sync::Arc;

use rumour::disk::DiskSettings;
use rumour::redis::{RedisConfig, RedisDoor};
use rumour::{EvictionPolicy, Node, NodeBuilder};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use crate::shared::embedded::{eventually, is_settled, member, new_key, single};
use crate::support::{Client, Reply, is_error, line};

fn with_little_memory(node: NodeBuilder) -> NodeBuilder {
    node.max_memory(400_000).eviction(EvictionPolicy::AllKeysLru)
}

/// Evicts two values of 1,000 bytes, and appends a byte to each in a script. Checks the reply for the declared key,
/// and returns the reply for the undeclared one.
async fn append_after_eviction(node: &Node, peers: usize) -> Reply {
    let config = RedisConfig { addr: (Ipv4Addr::LOCALHOST, 0).into(), ..RedisConfig::default() };
    let door = RedisDoor::bind(config).await.unwrap();
    let addr = door.local_addr();
    tokio::spawn(door.run(node.engine(), CancellationToken::new(), Arc::default()));

    // The first script starts the election. A peer leads until this node has synced with it.
    spawn_blocking(move || Client::connect(addr).call(&["EVAL", "return 1", "0"])).await.unwrap();
    eventually(async || peers == 0 || node.status().routing.is_some_and(|routing| routing.slots > 0)).await;

    let session = spawn_blocking(move || {
        let mut client = Client::connect(addr);
        let value = "x".repeat(1000);
        client.call(&["MSET", "declared", &value, "undeclared", &value]);
        // Eviction spares a key until the peers have acknowledged it.
        client.say(&format!("WAIT {peers} 0"));
        for number in 0..1500 {
            client.call(&["SET", &format!("filler:{number}"), &value]);
        }

        let declared = client.call(&["EVAL", "return redis.call('append', KEYS[1], '!')", "1", "declared"]);
        assert_eq!(declared, line(":1001"));
        client.call(&["EVAL", "return redis.call('append', 'undeclared', '!')", "0"])
    });
    session.await.unwrap()
}

async fn append_to_key_on_disk() -> Reply {
    let folder = tempfile::tempdir().unwrap();
    let disk = DiskSettings::new(folder.path(), 64_000_000);
    let node = Box::pin(with_little_memory(single()).disk(disk).start()).await.unwrap();
    append_after_eviction(&node, 0).await
}

async fn append_to_key_at_peer() -> Reply {
    let key = new_key();
    let primary = member(with_little_memory(Node::builder()), "n0", &key, None);
    let primary = Box::pin(primary.start()).await.unwrap();
    let peer = member(Node::builder(), "n1", &key, Some(&primary));
    let peer = Box::pin(peer.start()).await.unwrap();
    eventually(async || is_settled(&primary, 2) && is_settled(&peer, 2)).await;
    append_after_eviction(&primary, 1).await
}

#[tokio::test]
async fn single_thread_refuses_an_undeclared_key_on_disk() {
    let reply = append_to_key_on_disk().await;
    assert!(is_error(&reply, "TRYAGAIN"), "{reply:?}");
}

#[tokio::test]
async fn single_thread_overwrites_an_undeclared_evicted_key() {
    assert_eq!(append_to_key_at_peer().await, line(":1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_threads_wait_for_undeclared_keys() {
    assert_eq!(append_to_key_on_disk().await, line(":1001"));
    assert_eq!(append_to_key_at_peer().await, line(":1001"));
}
