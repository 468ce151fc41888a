//! `rumour export`, with a real server that loads the file.

use std::process::{Command, Output};

use crate::shared::server::Server;
use crate::support::{
    Client, Node, Reply, Spec, TempDir, assert_contains, cluster, local, one_line, printed_by, run,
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

fn run_at(node: &Node, words: &[&str]) -> Output {
    run(node.spec.dir.path(), &[words, &["--redis", &local(node.spec.redis()).to_string()]].concat())
}

#[track_caller]
fn printed(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

fn contents(client: &mut Client) -> Vec<Reply> {
    let many = Vec::from_iter((0..MANY).map(|number| format!("GET key:{number}")));
    let mut replies = client.say_all(READS);
    replies.extend(client.say_all(&many));
    replies
}

fn drafts(dir: &TempDir) -> usize {
    let files = std::fs::read_dir(dir.path()).expect("a directory").flatten();
    files.filter(|file| file.path().extension().is_some_and(|end| end == "partial")).count()
}

#[test]
#[ignore = "needs redis-server"]
fn all_types_survive_an_export_to_redis_and_an_import_from_there() {
    let dir = TempDir::new();
    // No node owns all keys.
    let nodes = cluster(&dir, 4);
    let mut client = nodes[0].client_with("RUMOUR.CONSISTENCY READ ALL WRITE ALL");
    client.say_all(WRITES);
    client.say_all(&Vec::from_iter((0..MANY).map(|number| format!("SET key:{number} {number}"))));
    assert_eq!(client.call(&[b"FUNCTION", b"LOAD", LIBRARY]), Reply::bulk("library"));
    let expected = contents(&mut client);
    assert!(!expected.iter().any(|reply| matches!(reply, Reply::Error(_) | Reply::Nil)), "{expected:?}");

    let report = printed(run_at(&nodes[1], &["export", "out.rdb"]));
    assert_contains(&report, &["exported 611 keys (RDB 10", "exported function libraries: 1"]);
    assert!(!report.contains("left out"), "{report}");

    let folder = dir.path().display().to_string();
    let server =
        Server::redis(&["--dir", &folder, "--dbfilename", "out.rdb", "--repl-diskless-sync-delay", "0"]);
    let mut redis = Client::connect(server.addr);
    redis.wait_reply("EXISTS text", &Reply::Number(1));
    assert_eq!(contents(&mut redis), expected);

    let other = TempDir::new();
    let (port, path) = (server.addr.port().to_string(), other.path().join("back.rdb"));
    printed_by(Command::new("redis-cli").args(["-p", &port, "--rdb"]).arg(&path));
    let node = Spec::keyed(&other, "back").serve();
    printed(run_at(&node, &["import", "back.rdb"]));
    assert_eq!(contents(&mut node.client()), expected);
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

#[test]
fn report_warns_once_keys_were_evicted() {
    let node = Spec::keyed(&TempDir::new(), "a").with("--max-memory", "4mb").serve();
    let value = "x".repeat(10_000);
    node.client().say_all(&Vec::from_iter((0..1_000).map(|number| format!("SET key:{number} {value}"))));
    assert_contains(&printed(run_at(&node, &["export", "out.rdb"])), &["nodes have evicted keys"]);
}

#[test]
fn failed_export_leaves_no_file_and_keeps_an_earlier_one() {
    let dir = TempDir::new();
    dir.write("users.acl", "user default on nopass ~open:* +@all\nuser app on >sesame ~* +@all\n");
    let node = Spec::keyed(&dir, "a").with("--redis-users-file", "users.acl").serve();
    node.client().say_all(&["AUTH app sesame", "SET open:1 a", "SET secret b"]);
    let fails = |words: &[&str], why: &str| assert_contains(&one_line(&run_at(&node, words), 1), &[why]);

    fails(&["export", "out.rdb"], r#"cannot read "secret""#);
    assert!(!dir.path().join("out.rdb").exists());
    let earlier = dir.write("out.rdb", "earlier");
    fails(&["export", "out.rdb"], "replace it with --overwrite");
    fails(&["export", "out.rdb", "--overwrite"], "NOPERM");
    fails(&["export", ".", "--overwrite"], "is a directory");
    assert_eq!((std::fs::read_to_string(earlier).unwrap().as_str(), drafts(&dir)), ("earlier", 0));
}

#[test]
fn node_that_lists_only_its_own_keys_is_refused() {
    let node = Spec::keyed(&TempDir::new(), "a").with("--redis-keys", "node").serve();
    assert_contains(&one_line(&run_at(&node, &["export", "out.rdb"]), 1), &["lists only its own keys"]);
}
