//! `rumour export`, with a real server that loads the file.

mod boundaries;

use std::process::Output;

use crate::shared::server::Server;
use crate::support::{
    Client, Node, PATIENCE, Reply, Spec, TempDir, assert_contains, cluster, cluster_with, local, one_line,
    run, wait_value,
};

const LIBRARY: &[u8] = b"#!lua name=library\nredis.register_function('one', function() return 1 end)";
const MANY: usize = 600;

const WRITES: &[&str] = &[
    "SET text hello PXAT 4102444800000",
    "INCRBY counter 7",
    "SETBIT bits 77 1",
    "HSET hash a 1 b 2",
    "SADD set a b",
    "ZADD zset -inf a 1.5 b",
    "RPUSH list a 1 b",
    "PEXPIREAT list 4102444800001",
    "XADD stream 1-1 a b",
    "XADD stream 2-1 c d",
    "XDEL stream 2-1",
    "PFADD visitors a b c",
    "GEOADD places 13.36 38.11 Palermo",
    "SELECT 15",
    "SET text fifteen",
    "SELECT 0",
];

const READS: &[&str] = &[
    "MGET text counter bits",
    "PEXPIRETIME text",
    "PEXPIRETIME counter",
    "HMGET hash a b",
    "SMISMEMBER set a b c",
    "ZRANGE zset 0 -1 WITHSCORES",
    "LRANGE list 0 -1",
    "PEXPIRETIME list",
    "XRANGE stream - +",
    "PFCOUNT visitors",
    "GEOHASH places Palermo",
    "FCALL one 0",
    "SELECT 15",
    "GET text",
    "SELECT 0",
];

/// The data that Redis 7.0 cannot load.
const NEWER_WRITES: &[&str] = &[
    "HSET expiring a 1 b 2",
    "HPEXPIREAT expiring 4102444800002 FIELDS 1 a",
    "XADD jobs 1-1 a 1",
    "XADD jobs 2-1 b 2",
    "XADD jobs 3-1 c 3",
    "XADD jobs 4-1 d 4",
    "XGROUP CREATE jobs workers 0",
    "XGROUP CREATE jobs idle 4-1 ENTRIESREAD 4",
    "XGROUP CREATECONSUMER jobs idle nobody",
    "XREADGROUP GROUP workers ada COUNT 3 STREAMS jobs >",
    "XACK jobs workers 1-1",
    "XCLAIM jobs workers bob 0 3-1 RETRYCOUNT 5",
];

const NEWER_READS: &[&str] = &[
    "HMGET expiring a b",
    "HPEXPIRETIME expiring FIELDS 2 a b",
    "XRANGE jobs - +",
    "XINFO GROUPS jobs",
    "XPENDING jobs workers",
];

fn run_at(node: &Node, words: &[&str]) -> Output {
    run(node.spec.dir.path(), &[words, &["--redis", &local(node.spec.redis()).to_string()]].concat())
}

#[track_caller]
fn printed(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

fn contents(client: &mut Client, reads: &[&str]) -> Vec<Reply> {
    let many = Vec::from_iter((0..MANY).map(|number| format!("GET key:{number}")));
    let mut replies = client.say_all(reads);
    replies.extend(client.say_all(&many));
    replies
}

fn drafts(dir: &TempDir) -> usize {
    let files = std::fs::read_dir(dir.path()).expect("a directory").flatten();
    files.filter(|file| file.path().extension().is_some_and(|end| end == "partial")).count()
}

/// Exports a cluster for the server `program`, which loads the file and saves it again, and imports that file.
fn assert_round_trip(program: &'static str, writes: &[&str], reads: &[&str], summary: &str) {
    let dir = TempDir::new();
    // No node owns all keys.
    let nodes = cluster(&dir, 4);
    let mut client = nodes[0].client_with("RUMOUR.CONSISTENCY READ ALL WRITE ALL");
    client.say_all(writes);
    client.say_all(&Vec::from_iter((0..MANY).map(|number| format!("SET key:{number} {number}"))));
    assert_eq!(client.call(&[b"FUNCTION", b"LOAD", LIBRARY]), Reply::bulk("library"));
    let expected = contents(&mut client, reads);
    assert!(!expected.iter().any(|reply| matches!(reply, Reply::Error(_) | Reply::Nil)), "{expected:?}");

    let target = program.trim_end_matches("-server");
    let report = printed(run_at(&nodes[1], &["export", "out.rdb", "--for", target]));
    assert_contains(&report, &[summary, "exported function libraries: 1"]);
    assert!(!report.contains("left out"), "{report}");

    let (folder, path) = (dir.path().display().to_string(), dir.path().join("out.rdb"));
    let server = Server::like_redis(program, &["--dir", &folder, "--dbfilename", "out.rdb"]);
    let mut real = Client::connect(server.addr);
    real.wait_reply("EXISTS text", &Reply::Number(1));
    assert_eq!(contents(&mut real, reads), expected);

    std::fs::remove_file(&path).expect("the export");
    assert_eq!(real.say("SAVE"), Reply::ok());
    let node = Spec::keyed(&TempDir::new(), "back").serve();
    printed(run_at(&node, &["import", &path.display().to_string()]));
    assert_eq!(contents(&mut node.client(), reads), expected);
    // This shows the times and counts of deliveries. A real server adds figures about its own memory.
    assert_eq!(node.say("XINFO STREAM jobs FULL"), client.say("XINFO STREAM jobs FULL"));
}

#[test]
#[ignore = "needs redis-server"]
fn all_types_survive_an_export_to_redis_and_an_import_from_there() {
    assert_round_trip("redis-server", WRITES, READS, "exported 611 keys (RDB 10");
}

#[test]
#[ignore = "needs valkey-server, and redis-server 7.4 or later"]
fn release_only_valkey_and_newer_redis_return_groups_and_field_expiries() {
    let (writes, reads) = ([WRITES, NEWER_WRITES].concat(), [READS, NEWER_READS].concat());
    assert_round_trip("redis-server", &writes, &reads, "exported 613 keys (RDB 12");
    assert_round_trip("valkey-server", &writes, &reads, "exported 613 keys (RDB 80");
}

#[test]
fn field_expiries_are_exported_for_either_server() {
    let dir = TempDir::new();
    let node = Spec::keyed(&dir, "a").serve();
    let mut client = node.client();
    client.say_all(&["HSET hash a 1 b 2", "HPEXPIREAT hash 4102444800000 FIELDS 1 a"]);
    for (server, magic) in [("redis", b"REDIS0012"), ("valkey", b"VALKEY080")] {
        printed(run_at(&node, &["export", "out.rdb", "--for", server, "--overwrite"]));
        assert!(std::fs::read(dir.path().join("out.rdb")).unwrap().starts_with(magic));
        client.say("DEL hash");
        printed(run_at(&node, &["import", "out.rdb"]));
        let ends = Reply::Many([4_102_444_800_000, -1].map(Reply::Number).into());
        assert_eq!(client.say("HPEXPIRETIME hash FIELDS 2 a b"), ends);
    }
}

#[test]
fn report_names_strong_namespaces() {
    let dir = TempDir::new();
    let settings = crate::locks::settings(&dir, "lock").display().to_string();
    let node = Spec::keyed(&dir, "a").with("--config", &settings).serve();
    let report = printed(run_at(&node, &["export", "out.rdb"]));
    assert_contains(&report, &["exported 0 keys", r#"strong keys that begin with "lock:""#]);
}

/// Writes far more than 4 MB through `writer`, and checks that an export through `node` has all of it.
fn assert_exports_evicted_keys(writer: &Node, node: &Node) {
    let value = "x".repeat(10_000);
    let mut client = writer.client_with("RUMOUR.CONSISTENCY WRITE ALL");
    client.say_all(&Vec::from_iter((0..MANY).map(|number| format!("SET key:{number} {value}"))));
    client.say("DEL key:0");
    wait_value(
        "evictions",
        || node.say("DBSIZE"),
        |held| matches!(held, Reply::Number(held) if *held < MANY as i64 - 100),
    );
    assert_contains(&printed(run_at(node, &["export", "out.rdb"])), &["exported 599 keys"]);
}

#[test]
fn keys_that_only_another_owner_holds_are_exported() {
    let limit = |spec: Spec| if spec.name == "a" { spec.with("--max-memory", "4mb") } else { spec };
    let mut nodes = cluster_with(&TempDir::new(), 2, limit);
    assert_exports_evicted_keys(&nodes[1], &nodes[0]);
    nodes[1].kill();
    nodes[0].wait_members(&["a healthy", "b down"], PATIENCE);
    let report = printed(run_at(&nodes[0], &["export", "out.rdb", "--overwrite"]));
    assert_contains(&report, &["left out any keys that only b holds"]);
}

#[test]
fn keys_on_disk_are_exported() {
    let spec = Spec::keyed(&TempDir::new(), "a").with("--max-memory", "4mb");
    let node = spec.with("--disk", "evicted").with("--max-disk", "100mb").serve();
    assert_exports_evicted_keys(&node, &node);
}

#[test]
fn failed_export_leaves_no_file_and_keeps_an_earlier_one() {
    let dir = TempDir::new();
    dir.write("users.acl", "user default on nopass ~open:* +@all\nuser app on >sesame ~* +@all\n");
    let node = Spec::keyed(&dir, "a").with("--redis-users-file", "users.acl").serve();
    node.client().say_all(&["AUTH app sesame", "SET open:1 a", "SET secret b"]);
    let fails = |words: &[&str], why: &str| assert_contains(&one_line(&run_at(&node, words), 1), &[why]);

    fails(&["export", "out.rdb"], "NOPERM");
    assert!(!dir.path().join("out.rdb").exists());
    let earlier = dir.write("out.rdb", "earlier");
    fails(&["export", "out.rdb"], "replace it with --overwrite");
    fails(&["export", "out.rdb", "--overwrite"], "NOPERM");
    fails(&["export", ".", "--overwrite"], "is a directory");
    assert_eq!((std::fs::read_to_string(earlier).unwrap().as_str(), drafts(&dir)), ("earlier", 0));
}

#[test]
fn user_who_may_read_all_keys_gets_pages_and_a_bad_cursor_is_refused() {
    let dir = TempDir::new();
    dir.write("users.acl", "user default on nopass %R~* +@all\n");
    let node = Spec::keyed(&dir, "a").with("--redis-users-file", "users.acl").serve();
    assert_contains(&printed(run_at(&node, &["export", "out.rdb"])), &["exported 0 keys"]);
    for cursor in ["x", "-1", "302231454903657293676544"] {
        assert!(node.say(&format!("RUMOUR.EXPORT {cursor}")).is_error("ERR invalid cursor"), "{cursor}");
    }
}
