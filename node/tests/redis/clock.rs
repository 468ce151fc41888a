//! Tests the Redis port of a node with a skewed clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::shared::embedded::{member, new_key};
use crate::support::{Client, Door, bulk, wait_value};
use rumour::Node;
use rumour::internals::{Environment, SystemClock, WallClock};

/// The system clock plus an adjustable offset in milliseconds.
struct Ahead(Arc<AtomicU64>);

impl WallClock for Ahead {
    fn now_ms(&self) -> u64 {
        SystemClock.now_ms() + self.0.load(Ordering::Relaxed)
    }
}

/// Repeats a write until the reply starts with `begins`.
#[track_caller]
fn wait_for_reply(client: &mut Client, begins: &str) {
    wait_value(begins, || client.say("SET k v").line(), |line| line.starts_with(begins));
}

#[test]
fn writes_are_refused_while_the_clock_is_wrong_and_reads_are_not() {
    let key = new_key();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let start = |name, seed| runtime.block_on(member(Node::builder(), name, &key, seed).start()).unwrap();
    let first = start("first", None);
    let second = start("second", Some(&first));
    let ahead_ms = Arc::new(AtomicU64::new(0));
    let wall = Arc::new(Ahead(Arc::clone(&ahead_ms)));
    let settings = |node: rumour::NodeBuilder| {
        let environment = Environment { wall, ..Environment::default() };
        node.cluster_key(key.clone()).seed(first.addr().to_string()).environment(environment)
    };
    let door = Door::open_on(settings, |_| {});
    let mut client = door.client();
    wait_for_reply(&mut client, "+OK");
    ahead_ms.store(5_000, Ordering::Relaxed);
    wait_for_reply(&mut client, "-CLOCKSKEW ");
    assert_eq!(client.say("GET k"), bulk("v"));
    let refused = client.say("SADD set member").line();
    assert!(refused.starts_with("-CLOCKSKEW ") && refused.contains("ahead"), "{refused}");
    assert!(door.node.status().refused["clock_fault_writes"] > 0);
    ahead_ms.store(0, Ordering::Relaxed);
    wait_for_reply(&mut client, "+OK");
    drop(second);
}
