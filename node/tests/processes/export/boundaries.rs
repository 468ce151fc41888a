//! Lengths and numbers at the boundaries of the RDB encodings, in real servers.

use std::collections::BTreeSet;

use super::{printed, run_at};
use crate::shared::server::Server;
use crate::support::{Client, Reply, Spec, TempDir, assert_contains};

/// The last length of an encoding: of a listpack's string (63, 4,095), of the length that follows it (125, 16,378,
/// 2,097,146), and of an RDB string (63, 16,383).
const LENGTHS: [usize; 6] = [63, 125, 4_095, 16_378, 16_383, 2_097_146];
/// The widths at which a number gets a longer encoding.
const NUMBER_BITS: [u32; 9] = [6, 7, 12, 14, 15, 23, 31, 32, 63];
/// The numbers of fields around which an entry's count of items, and a listpack's, get a longer encoding.
const FIELD_COUNTS: [usize; 6] = [124, 125, 127, 128, 32_763, 32_765];

fn writes() -> Vec<String> {
    let mut writes = Vec::new();
    for length in LENGTHS.into_iter().flat_map(|last| last - 1..=last + 1) {
        let text = "x".repeat(length);
        writes.push(format!("XADD stream:{length} 1-1 field {text}"));
        writes.push(format!("XADD stream:{length} 2-1 field after"));
        if length < 1 << 16 {
            writes.push(format!("XADD stream:{length} 3-1 {text} {text}"));
            writes.push(format!("XADD stream:{length} 4-1 {text} shared"));
            writes.push(format!("SET string:{length} {text}"));
            writes.push(format!("RPUSH list:{length} before {text} after"));
            writes.push(format!("HSET hash:{length} {text} {text}"));
            writes.push(format!("SADD set:{length} {text}"));
            writes.push(format!("ZADD zset:{length} 1 {text} 2 after"));
        }
    }
    for number in NUMBER_BITS.into_iter().flat_map(|bits| (1_u64 << bits) - 1..=(1 << bits) + 1) {
        // IDs are stored as differences from the first one, here a positive and a negative one.
        writes.push(format!("XADD stream:id:{number} 0-{number} field {number}"));
        writes.push(format!("XADD stream:id:{number} {number}-0 field -{number}"));
        writes.push(format!("RPUSH list:numbers {number} -{number}"));
    }
    for count in FIELD_COUNTS {
        writes.push(format!("XADD stream:fields:{count} 1-1{}", " f v".repeat(count)));
    }
    writes
}

fn reads_of(key: &str) -> Vec<String> {
    match key.split(':').next() {
        Some("stream") => vec![format!("XRANGE {key} - +"), format!("XREVRANGE {key} + -")],
        Some("list") => vec![format!("LRANGE {key} 0 -1")],
        Some("hash") => vec![format!("HGETALL {key}")],
        Some("set") => vec![format!("SMEMBERS {key}")],
        Some("zset") => vec![format!("ZRANGE {key} 0 -1")],
        _ => vec![format!("GET {key}")],
    }
}

#[track_caller]
fn assert_same(left: &mut Client, right: &mut Client, keys: &BTreeSet<&str>) {
    for read in keys.iter().flat_map(|key| reads_of(key)) {
        // The replies are too long to print.
        let is_same = left.say(&read) == right.say(&read);
        assert!(is_same, "{read}");
    }
}

#[track_caller]
fn assert_restored(from: &mut Client, to: &mut Client, keys: &BTreeSet<&str>) {
    for key in keys {
        let dumped = from.say(&format!("DUMP {key}")).bytes();
        assert_eq!(to.call(&[b"RESTORE", key.as_bytes(), b"0", &dumped, b"REPLACE"]), Reply::ok(), "{key}");
    }
    assert_same(from, to, keys);
}

/// Moves the keys to a server and back, in a file and as payloads. `servers` is what the report must say.
fn assert_boundaries(program: &'static str, target: &str, servers: &str) {
    let dir = TempDir::new();
    let node = Spec::keyed(&dir, "a").serve();
    let mut ours = node.client();
    let writes = writes();
    let mut keys = BTreeSet::from_iter(writes.iter().filter_map(|write| write.split(' ').nth(1)));
    for write in &writes {
        let reply = ours.say(write);
        assert!(!reply.is_error(""), "{write:.40}: {reply:?}");
    }

    let report = printed(run_at(&node, &["export", "out.rdb", "--for", target]));
    let folder = dir.path().display().to_string();
    let server = Server::like_redis(program, &["--dir", &folder, "--dbfilename", "out.rdb"]);
    let mut theirs = Client::connect(server.addr);
    theirs.wait_reply("DBSIZE", &Reply::Number(keys.len() as i64));
    assert_same(&mut ours, &mut theirs, &keys);
    assert_contains(&report, &[servers]);

    // A server keeps the listpacks that it has loaded, so it must make its own, of every type.
    theirs.say("FLUSHALL");
    let limits = "CONFIG SET hash-max-listpack-value 65536 zset-max-listpack-value 65536";
    assert_eq!(theirs.say(limits), Reply::ok());
    theirs.say_all(&writes);
    assert_eq!(theirs.say("SAVE"), Reply::ok());
    ours.say("FLUSHALL");
    printed(run_at(&node, &["import", "out.rdb"]));
    assert_same(&mut ours, &mut theirs, &keys);
    assert_restored(&mut theirs, &mut ours, &keys);

    if servers.ends_with("later") {
        // `DUMP` does not know its reader, and writes the form of Redis 7.
        keys.retain(|key| !["stream:16378", "stream:2097146"].contains(key));
    }
    assert_restored(&mut ours, &mut theirs, &keys);
}

#[test]
#[ignore = "needs redis-server"]
fn release_only_every_boundary_works_in_redis() {
    assert_boundaries("redis-server", "redis", "before Redis 8.8 or Valkey 9.1");
}

#[test]
#[ignore = "needs valkey-server 9.1"]
fn release_only_valkey_reads_every_boundary() {
    assert_boundaries("valkey-server", "valkey", "Redis 8.8, Valkey 9.1 or later");
}

#[test]
#[ignore = "needs valkey-server 9.0 and redis-server 8.8"]
fn release_only_valkey_9_0_and_redis_8_8_read_every_boundary() {
    assert_boundaries("valkey-server", "valkey-9.0", "before Redis 8.8 or Valkey 9.1");
    assert_boundaries("redis-server", "redis-8.8", "Redis 8.8, Valkey 9.1 or later");
}
