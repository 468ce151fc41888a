//! Tests that time stands still in scripts and transactions.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::shared::StopGuard;
use crate::slots::wait_settled;
use crate::support::{Client, Node, PATIENCE, Reply, TempDir, cluster, wait_for};

/// A run of this length outlasts the expiries of the tests and several passes of background expiry.
const LONG: Duration = Duration::from_millis(600);

/// Takes a time proportional to its argument. A script has no clock to wait for.
const SPIN: &str = "for i = 1, ARGV[1] do redis.sha1hex('x') end";

/// Creates a counter and a hash field that expire soon, and increments them much later.
fn late_increments() -> String {
    format!(
        "redis.call('set', KEYS[1], 1, 'px', 50)
        redis.call('del', KEYS[2])
        redis.call('hset', KEYS[2], 'hits', 1, 'other', 1)
        redis.call('hpexpire', KEYS[2], 50, 'fields', 1, 'hits')
        local began = table.concat(redis.call('time'))
        {SPIN}
        return {{
            redis.call('incr', KEYS[1]), redis.call('pttl', KEYS[1]),
            redis.call('hincrby', KEYS[2], 'hits', 1), redis.call('hpttl', KEYS[2], 'fields', 1, 'hits')[1],
            began == table.concat(redis.call('time'))
        }}"
    )
}

/// Calls `run` with ever more spins until it takes long.
fn until_long(mut run: impl FnMut(&str)) {
    for doublings in 10.. {
        let began = Instant::now();
        run(&(1_u64 << doublings).to_string());
        if began.elapsed() > LONG {
            break;
        }
    }
}

fn check_script(client: &mut Client) {
    let script = late_increments();
    until_long(|spins| {
        let reply = client.call(&["EVAL", &script, "2", "{a}count", "{a}hash", spins].map(str::as_bytes));
        assert_eq!(reply, Reply::Many([2, 50, 2, 50, 1].map(Reply::Number).into()));
    });
}

fn check_transaction(client: &mut Client) {
    until_long(|spins| {
        for command in ["MULTI", "TIME", "SET {a}count 1 PX 50"] {
            client.say(command);
        }
        client.call(&["EVAL", SPIN, "1", "{a}count", spins].map(str::as_bytes));
        for command in ["INCR {a}count", "PTTL {a}count", "TIME"] {
            client.say(command);
        }
        let replies = client.say("EXEC").items();
        assert_eq!(replies[3..], [Reply::Number(2), Reply::Number(50), replies[0].clone()]);
    });
}

#[track_caller]
fn wait_expired(node: &Node) {
    let mut client = node.client();
    wait_for("the counter and the field have expired", PATIENCE, || {
        // A write drops the expired fields, and must leave nothing of their increments.
        client.say("HSET {a}hash other 1");
        match [client.say("GET {a}count"), client.say("HGET {a}hash hits")] {
            [Reply::Nil, Reply::Nil] => Ok(()),
            shown => Err(format!("{shown:?}")),
        }
    });
}

#[test]
fn nothing_expires_during_a_script() {
    let node = cluster(&TempDir::new(), 1).remove(0);
    check_script(&mut node.client());
    wait_expired(&node);
    assert_eq!(node.say("INCR {a}count"), Reply::Number(1));
}

#[test]
fn nothing_expires_during_a_transaction() {
    let node = cluster(&TempDir::new(), 1).remove(0);
    check_transaction(&mut node.client());
    wait_expired(&node);
}

#[test]
fn peers_expire_nothing_during_a_routed_script_or_transaction() {
    let nodes = cluster(&TempDir::new(), 3);
    wait_settled(&nodes);
    let mut client = nodes[1].client_with("RUMOUR.ROUTE ALL");
    let mut reader = nodes[2].client_with("RUMOUR.CONSISTENCY READ ALL WRITE ONE");
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        // The reader's node drops what has expired, and its read repair sends the result to the primary.
        scope.spawn(|| {
            while !is_done.load(Relaxed) {
                for command in ["GET {a}count", "HDEL {a}hash other", "HGETALL {a}hash"] {
                    reader.say(command);
                }
            }
        });
        let _stop = StopGuard(&is_done);
        check_script(&mut client);
        check_transaction(&mut client);
    });
    nodes.iter().for_each(wait_expired);
}
