//! Tests of the memory per key and of a node's memory limit.

use std::alloc::System;

use bytes::Bytes;
use rumour::EvictionPolicy;
use rumour::internals::{Engine, SetOptions};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

use crate::ALONE;
use crate::shared::effort;
use crate::shared::embedded::single;

#[global_allocator]
pub(crate) static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// With this many keys, the slot tables have the same load factor as with a million.
const KEYS: usize = 250_000;
const KEY_BYTES: usize = 16;
const VALUE_BYTES: usize = 100;

fn write(engine: &Engine, number: usize) {
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    engine.set(format!("{number:016}").as_bytes(), value, SetOptions::default()).unwrap();
}

#[test]
fn key_overhead_and_memory_limit_are_respected() {
    let _alone = ALONE.lock();
    tokio::runtime::Runtime::new().unwrap().block_on(what_keys_take());
}

async fn what_keys_take() {
    let node = single().start().await.unwrap();
    let engine = node.engine();
    let region = Region::new(ALLOCATOR);
    for number in 0..KEYS {
        write(&engine, number);
    }
    let stats = region.change();
    let requested = stats.bytes_allocated - stats.bytes_deallocated;
    let besides = requested as f64 / KEYS as f64 - (KEY_BYTES + VALUE_BYTES) as f64;
    println!("{KEYS} keys: {besides:.1} bytes each besides key and value");
    println!("the node counts {} bytes of {requested} requested", engine.memory().used_bytes);
    assert!(besides <= 64.0, "{besides}");
    drop(node);

    let limit = 5_000_000;
    let node = single().max_memory(limit).eviction(EvictionPolicy::AllKeysLfu).start().await.unwrap();
    let engine = node.engine();
    let region = Region::new(ALLOCATOR);
    for number in 0..KEYS / 4 * effort() as usize {
        write(&engine, number);
        if number % 10_000 == 0 {
            assert!(engine.memory().used_bytes <= limit, "{:?}", engine.memory());
        }
    }
    let stats = region.change();
    let requested = stats.bytes_allocated.saturating_sub(stats.bytes_deallocated);
    println!("limited to {limit} bytes: {requested} requested, {:?}", engine.memory());
    assert!(requested as u64 <= limit && engine.memory().evicted > 0, "{requested}");
    assert_eq!(node.audit(), Vec::<u16>::new());
}
