//! Tests that a read counts as a use at the key's owners, whichever node serves it.

use std::time::Duration;

use rumour::{EvictionPolicy, NodeBuilder, Route};
use tokio::time::sleep;

use crate::kept_state::{LIMIT, assert_all_owners_have, exchange, simulation, write_values};
use crate::output_of;

const SECOND: Duration = Duration::from_secs(1);
const SERVERS: usize = 4;
const WORKER: usize = SERVERS;
const KEYS_PER_KIND: usize = 5;
/// The Redis requests that write the key `@`, and those that read it. The Rust API reads a key without the latter.
const KINDS: [(&str, &str); 10] = [
    ("SET @ value", ""),
    ("SET @ value", "GET @"),
    ("SET @ value", "GETEX @"),
    ("SET @ value", "MGET @ absent"),
    ("SET @ value", "MULTI\r\nGET @\r\nEXEC"),
    ("SET @ value", "EVAL \"return redis.call('get', KEYS[1])\" 1 @"),
    ("SET @ value", "EVAL_RO \"return redis.call('get', KEYS[1])\" 1 @"),
    ("SET @ value", "RUMOUR.CONSISTENCY READ QUORUM\r\nGET @"),
    ("HSET @ field value", "HGET @ field"),
    ("SADD @ member", "SMEMBERS @"),
];

/// Reads keys at `reader` four times a second, while the servers receive four times their limit in new values.
fn assert_read_keys_survive(
    reader: usize,
    change: impl Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
) {
    output_of(simulation(SERVERS, change).run(move |cluster| async move {
        sleep(5 * SECOND).await;
        let kinds = KINDS.iter().enumerate().cycle().take(KEYS_PER_KIND * KINDS.len());
        let (keys, kinds): (Vec<_>, Vec<(&str, &str)>) = kinds
            .enumerate()
            .map(|(number, (kind, requests))| (format!("read:{kind}:{number}"), *requests))
            .unzip();
        for (key, (write, _)) in keys.iter().zip(&kinds) {
            exchange(&cluster, 0, &(write.replace('@', key) + "\r\n")).await;
        }
        sleep(SECOND).await;
        let cache = cluster.cache(reader).unwrap();
        for round in 0..40 {
            let reads = keys.iter().zip(&kinds).map(async |(key, (_, read))| {
                if read.is_empty() {
                    cache.get(key).await.unwrap();
                } else {
                    let replies = exchange(&cluster, reader, &(read.replace('@', key) + "\r\n")).await;
                    assert!(!replies.lines().any(|reply| reply.starts_with('-')), "{read}: {replies}");
                }
            });
            futures_util::future::join_all(reads).await;
            write_values(&cluster, SERVERS, round).await;
            sleep(SECOND / 4).await;
        }
        // The last server may have room.
        assert_all_owners_have(&cluster, SERVERS - 1, &keys);
    }));
}

#[test]
fn keys_that_a_worker_reads_from_near_copies_stay() {
    assert_read_keys_survive(WORKER, |_, builder| builder);
}

#[test]
fn keys_that_a_worker_fetches_stay_under_lru() {
    assert_read_keys_survive(WORKER, |node, builder| {
        if node == WORKER { builder.near_memory(0) } else { builder.eviction(EvictionPolicy::AllKeysLru) }
    });
}

#[test]
fn keys_that_a_worker_reads_at_a_primary_stay() {
    assert_read_keys_survive(WORKER, |_, builder| builder.route(Route::All));
}

#[test]
fn keys_that_a_server_with_near_copies_reads_stay() {
    assert_read_keys_survive(1, |_, builder| builder.near_memory(LIMIT).eviction(EvictionPolicy::AllKeysLru));
}

#[test]
fn keys_that_a_server_with_room_reads_stay_at_the_full_ones() {
    assert_read_keys_survive(SERVERS - 1, |node, builder| {
        if node == SERVERS - 1 { builder.max_memory(100 * LIMIT) } else { builder }
    });
}
