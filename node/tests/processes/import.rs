//! `rumour import` with files that real servers wrote.

use std::process::{Command, Output};

use serde_json::{Value, json};

use crate::shared::server::Server;
use crate::support::{
    Client, Reply, Spec, TempDir, assert_contains, cluster, local, one_line, printed_by, run,
};

/// An RDB file. `make.py` in its directory describes the contents.
const DUMP: &[u8] = include_bytes!("../files/rdb/redis-7.4.7.rdb");
const LATE_MS: i64 = 4_102_444_800_000;

fn import(dir: &TempDir, spec: &Spec, file: &[u8], flags: &[&str]) -> Output {
    std::fs::write(dir.path().join("dump.rdb"), file).expect("the directory takes files");
    let addr = local(spec.redis()).to_string();
    run(dir.path(), &[&["import", "dump.rdb", "--redis", &addr], flags].concat())
}

#[track_caller]
fn printed(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn import_keeps_expiries_and_overwrites_only_on_request() {
    let dir = TempDir::new();
    let node = Spec::keyed(&dir, "a").serve();
    let mut door = node.client();
    door.say("SET text mine");
    door.say("SADD set:16 mine");

    let report = printed(import(&dir, &node.spec, DUMP, &["--json"]));
    let report: Value = serde_json::from_str(&report).expect("JSON");
    let counts = json!({
        "strings": 5, "hashes": 5, "sets": 4, "sorted_sets": 2, "lists": 1, "streams": 1, "hyperloglogs": 0,
    });
    assert_eq!(report["imported"], counts);
    assert_eq!(door.say("XACK stream group 1-1 2-1 3-1"), Reply::Number(2));
    assert_eq!(report["left_out"]["exists"]["count"], 2);
    assert_eq!([door.say("GET text"), door.say("SCARD set:16")], [Reply::bulk("mine"), Reply::Number(1)]);
    assert_eq!(door.say("FCALL one 0"), Reply::Number(1));
    assert_eq!(door.say("HGET long c"), Reply::bulk("end"));
    assert_eq!(door.say("ZMSCORE zset:plain a c"), Reply::bulks(&["-inf", "3"]));
    assert_eq!(door.say("PEXPIRETIME expiring"), Reply::Number(LATE_MS));
    assert_eq!(door.say("PEXPIRETIME set:packed"), Reply::Number(LATE_MS));
    let ends = Reply::Many([LATE_MS, LATE_MS + 5, -1].map(Reply::Number).into());
    assert_eq!(door.say("HPEXPIRETIME fields:plain FIELDS 3 a b c"), ends);

    let text = printed(import(&dir, &node.spec, DUMP, &["--overwrite"]));
    assert_contains(&text, &["imported 20 keys"]);
    assert_eq!(door.say("LRANGE list 0 -1"), Reply::bulks(&["a", "1", "b"]));
    assert_eq!(door.say("XLEN stream"), Reply::Number(3));
    assert_eq!([door.say("GET text"), door.say("SCARD set:16")], [Reply::bulk("hello"), Reply::Number(2)]);
    door.say("SELECT 15");
    assert_eq!(door.say("GET text"), Reply::bulk("fifteen"));

    let reserved = b"REDIS0009\x00\x04\xffdb\xff\x01v\xff\0\0\0\0\0\0\0\0";
    let text = printed(import(&dir, &node.spec, reserved, &[]));
    assert!(text.contains(r#"reserved key name): "\xffdb\xff""#), "{text}");
}

#[test]
fn failed_or_dry_run_import_writes_nothing() {
    let dir = TempDir::new();
    dir.write("right", "sesame\n");
    dir.write("wrong", "barley\n");
    let spec = Spec::keyed(&dir, "a").with("--redis-password-file", "right");
    let mut node = spec.serve();
    let fails = |file: &[u8], flags: &[&str], words: &str| {
        let line = one_line(&import(&dir, &spec, file, flags), 1);
        assert!(line.contains(words), "{line}");
    };
    let password = ["--redis-password-file", "right"];
    let all_but_checksum = &DUMP[..DUMP.len() - 8];
    fails(DUMP, &[], "asks for a password");
    fails(DUMP, &["--redis-password-file", "wrong"], "rejected the password");
    fails(all_but_checksum, &password, "is truncated");
    fails(&[all_but_checksum, &[1; 8]].concat(), &password, "checksum is wrong");
    assert!(printed(import(&dir, &spec, DUMP, &["--dry-run"])).contains("would import 20 keys"));
    let mut door = node.client();
    assert_eq!([door.say("AUTH sesame"), door.say("DBSIZE")], [Reply::ok(), Reply::Number(0)]);

    printed(import(&dir, &spec, DUMP, &password));
    assert_eq!(door.say("DBSIZE"), Reply::Number(19));
    node.kill();
    fails(DUMP, &password, "no node answers");
}

/// Fills Redis with lists and streams that fit into one request, with others that do not, and with a HyperLogLog.
fn fill(redis: &mut Client) {
    let long = "x".repeat(100_000);
    for (size, elements, padding) in [("small", 3, ""), ("large", 90, long.as_str())] {
        for number in 1..=elements {
            redis.say(&format!("LPUSH list:{size} {number}{padding}"));
            redis.say(&format!("XADD stream:{size} {number}-7 field {number}{padding} other {number}"));
        }
        redis.say(&format!("XDEL stream:{size} 2-7 {elements}-7"));
        redis.say(&format!("PEXPIREAT list:{size} {LATE_MS}"));
        redis.say(&format!("PEXPIREAT stream:{size} {LATE_MS}"));
    }
    redis.say("XADD stream:empty MAXLEN 0 5-5 field value");
    redis.say("PFADD visitors a b c");
}

#[test]
#[ignore = "needs redis-server"]
fn lists_streams_and_hyperloglogs_of_a_running_redis_are_imported_once() {
    let (dir, server) = (TempDir::new(), Server::redis(&["--repl-diskless-sync-delay", "0"]));
    let mut redis = Client::connect(server.addr);
    fill(&mut redis);
    let (port, path) = (server.addr.port().to_string(), dir.path().join("live.rdb"));
    printed_by(Command::new("redis-cli").args(["-p", &port, "--rdb"]).arg(&path));
    let file = std::fs::read(path).unwrap();

    let nodes = cluster(&dir, 2);
    let mut door = nodes[1].client();
    let runs: [(&[&str], &str); 3] = [
        (&[], "lists 2, streams 3, HyperLogLogs 1"),
        (&[], "6 keys (already exists"),
        (&["--overwrite"], "lists 2, streams 3, HyperLogLogs 1"),
    ];
    for (flags, outcome) in runs {
        let text = printed(import(&dir, &nodes[1].spec, &file, flags));
        assert!(text.contains(outcome), "{text}");
        for size in ["small", "large"] {
            for request in
                ["LRANGE list:? 0 -1", "XRANGE stream:? - +", "PEXPIRETIME list:?", "PEXPIRETIME stream:?"]
            {
                let request = request.replace('?', size);
                assert!(door.say(&request) == redis.say(&request), "{request} differs after {flags:?}");
            }
        }
    }
    // The IDs continue after the last ones, which were deleted.
    for request in ["XADD stream:small 3-* a b", "XADD stream:large 90-* a b", "XADD stream:empty 5-* a b"] {
        assert_eq!(door.say(request), redis.say(request));
    }

    // Both additions are in flight at once, and neither may replace the other.
    let mut clients = [nodes[0].client(), door];
    clients[0].send(b"PFADD visitors d\r\n");
    clients[1].send(b"PFADD visitors e\r\n");
    for client in &mut clients {
        assert_eq!(client.reply(), Reply::Number(1));
        client.wait_reply("PFCOUNT visitors", &Reply::Number(5));
    }
}
