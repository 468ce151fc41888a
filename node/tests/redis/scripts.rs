//! Tests scripts beside a real Redis, under access control, on full nodes and across nodes.

#![cfg(feature = "scripts")]

use std::num::NonZeroU16;
use std::thread;
use std::time::Duration;

use rumour::disk::DiskSettings;
use rumour::placement::Replicas;
use rumour::{NamespaceSettings, Route};

use crate::support::beside::Beside;
use crate::support::cluster::Nodes;
use crate::support::{Client, Door, Reply, encode, eventually, is_error, line};

/// Reads and then writes, so it loses updates unless it is atomic.
const INCREMENT: &str =
    "local n = (redis.call('get', KEYS[1]) or 0) + 1; redis.call('set', KEYS[1], n, 'keepttl'); return n";

fn eval(client: &mut Client, script: &str, keys: &[&str]) -> Reply {
    client.call(&[&["EVAL", script, &keys.len().to_string()], keys].concat())
}

fn check_increments_are_atomic(nodes: &Nodes, key: &str, each: usize) {
    let sha = nodes[nodes.len() - 1].client().call(&["SCRIPT", "LOAD", INCREMENT]).text().to_owned();
    let mut results = thread::scope(|scope| {
        let threads = Vec::from_iter(nodes.iter().map(Door::client).map(|mut client| {
            let request = ["EVALSHA", &sha, "1", key];
            scope.spawn(move || Vec::from_iter((0..each).map(|_| client.call(&request))))
        }));
        Vec::from_iter(threads.into_iter().flat_map(|thread| thread.join().unwrap()))
    });
    results.sort_by_key(Reply::number);
    assert_eq!(results, Vec::from_iter((1..=each * nodes.len()).map(|count| line(&format!(":{count}")))));
}

#[test]
#[ignore = "needs redis-server"]
fn scripts_get_the_replies_of_redis() {
    Beside::open().replay(include_str!("support/scripts.txt"));
}

#[test]
#[ignore = "needs redis-server"]
fn scripts_use_databases_and_transactions_as_in_redis() {
    Beside::open().replay(
        r#"
        SELECT 2
        EVAL "redis.call('set', KEYS[1], 'two'); redis.call('select', 3); redis.call('set', KEYS[1], 'three'); return KEYS" 1 k
        GET k
        SELECT 3
        EVAL "return {redis.call('get', 'k'), redis.call('keys', '*')}" 0
        MULTI
        EVAL "return redis.call('incr', KEYS[1])" 1 n
        EVAL "redis.call('incr', KEYS[1]); return redis.call('lpush', KEYS[1], 1)" 1 n
        EVALSHA ffffffffffffffffffffffffffffffffffffffff 0
        SCRIPT EXISTS ffffffffffffffffffffffffffffffffffffffff
        GET n
        EXEC
        EVAL_RO "return redis.call('del', KEYS[1])" 1 n
        EVAL_RO "return redis.call('publish', 'c', 'm')" 0
        EVAL "return redis.call('multi')" 0
        EVAL "return redis.call('eval', 'return 1', 0)" 0
        EVAL "return redis.call('client', 'bogus')" 0
        EVAL "return 1" 2 k
        EVAL "return 1" -1
        EVAL "return 1" x
        SCRIPT FLUSH x
        SCRIPT FLUSH ASYNC
        COMMAND GETKEYS EVAL "return 1" 2 a b c
        "#,
    );
}

#[test]
fn blocking_commands_in_a_script_do_not_wait() {
    let nodes = Nodes::start(2, |node| node.route(Route::All));
    for mut client in nodes.iter().map(Door::client) {
        let mut call = |request: &str| {
            let script = ["EVAL", "return redis.call(unpack(ARGV))", "0"];
            client.call(&Vec::from_iter(script.into_iter().chain(request.split(' '))))
        };
        for (fill, pops) in [
            ("RPUSH k a", "BLPOP k 0|BRPOP k 0|BLMPOP 0 1 k LEFT|BLMOVE k to LEFT LEFT 0|BRPOPLPUSH k to 0"),
            ("ZADD k 1 a", "BZPOPMIN k 0|BZPOPMAX k 0|BZMPOP 0 1 k MIN"),
        ] {
            for pop in pops.split('|') {
                assert_eq!(call(pop), line("$-1"), "{pop}");
                call(fill);
                assert!(!matches!(call(pop), Reply::Line(_)), "{pop}");
            }
        }
        assert_eq!(call("XREAD BLOCK 0 STREAMS k $"), line("$-1"));
        assert!(call("WAIT 9 0").number().is_some());
        assert_eq!(call("WAITAOF 0 9 0").items(), [line(":0"), line(":0")]);
    }
}

#[test]
fn script_has_the_limits_of_its_clients_node() {
    let nodes = Nodes::start(2, |node| node);
    for mut client in nodes.iter().map(Door::client) {
        for (name, low, high, script) in [
            ("lua-step-limit", "1000", "50000000", "for i = 1, 2000 do end return 1"),
            ("lua-time-limit", "20", "0", "while os.clock() < 0.05 do end for i = 1, 2000 do end return 1"),
            ("lua-memory-limit", "4mb", "268435456", "return #string.rep('x', 2^26) / 2^26"),
        ] {
            assert_eq!(client.call(&["CONFIG", "SET", name, low]), line("+OK"));
            let aborted = eval(&mut client, script, &[]);
            assert!(matches!(&aborted, Reply::Line(error) if error.contains(name)), "{aborted:?}");
            client.call(&["CONFIG", "SET", name, high]);
            assert_eq!(client.call(&["CONFIG", "GET", name]).texts(), [name, high]);
            assert_eq!(eval(&mut client, script, &[]), line(":1"), "{name}");
        }
    }
}

#[test]
fn a_script_is_atomic_and_found_through_every_node() {
    let nodes = Nodes::start(3, |node| node);
    check_increments_are_atomic(&nodes, "n", 50);
    let sha = nodes[1].client().call(&["SCRIPT", "LOAD", "return 7"]).text().to_owned();
    let mut client = nodes[2].client();
    client.say("MULTI");
    client.say(&format!("EVALSHA {} 0", sha.to_uppercase()));
    assert_eq!(client.say("EXEC").items(), [line(":7")]);
    assert_eq!(client.say(&format!("SCRIPT EXISTS {sha} 0")).items(), [line(":1"), line(":0")]);
    assert_eq!(client.say("SCRIPT FLUSH"), line("+OK"));
    assert!(nodes.iter().all(|door| is_error(&door.client().say(&format!("EVALSHA {sha} 0")), "NOSCRIPT")));
}

#[test]
fn the_permissions_of_the_receiving_node_apply_inside_a_script() {
    let nodes = Nodes::start_equipped(
        2,
        |node| node,
        |door, _| {
            crate::support::with_users(
                door,
                "user u on >secret +@all -del ~mine:* resetchannels &own (+get ~shared)",
            )
        },
    );
    for door in nodes.iter() {
        let mut client = door.client();
        client.say("AUTH u secret");
        for call in ["'get', 'other'", "'del', 'mine:a'", "'publish', 'c', 'm'", "'set', 'shared', 1"] {
            let reply = eval(&mut client, &format!("return redis.call({call})"), &[]);
            assert!(is_error(&reply, "ERR ACL failure in script"), "{call}: {reply:?}");
            assert_eq!(eval(&mut client, &format!("return redis.acl_check_cmd({call})"), &[]), line("$-1"));
        }
        assert!(is_error(&eval(&mut client, "return 1", &["other"]), "NOPERM"));
        let allowed = "redis.call('get', 'shared'); return redis.call('set', 'mine:a', 1)";
        assert_eq!(eval(&mut client, allowed, &[]), line("+OK"));
    }
}

#[test]
fn a_script_needs_one_hash_tag_if_nodes_own_different_keys() {
    let nodes = Nodes::start(2, |node| node.replicas(Replicas::Count(NonZeroU16::MIN)));
    let mut client = nodes[0].client();
    let keys = Vec::from_iter((0..20).map(|index| format!("k{index}")));
    let keys = Vec::from_iter(keys.iter().map(String::as_str));
    let script = "for i = 0, 19 do redis.call('incr', 'k' .. i) end return 1";
    assert!(is_error(&eval(&mut client, script, &keys), "CROSSSLOT"));
    assert!(is_error(&eval(&mut client, script, &[]), "CROSSSLOT"));
    for key in keys {
        assert_eq!(
            eval(&mut client, "return redis.call('incr', '{' .. KEYS[1] .. '}:more')", &[key]),
            line(":1")
        );
    }
}

#[test]
fn a_full_cluster_runs_scripts_on_undeclared_keys() {
    let nodes = Nodes::start(2, |node| node.max_memory(4 << 20).eviction("allkeys-lru".parse().unwrap()));
    let (mut client, value) = (nodes[1].client(), "x".repeat(1000));
    for batch in 0..20 {
        let words = (0..500).flat_map(|index| [format!("fill:{batch}:{index}"), value.clone()]);
        client.call(&Vec::from_iter(["MSET".to_owned()].into_iter().chain(words)));
    }
    assert!(!nodes[0].client().say("INFO stats").text().contains("evicted_keys:0\\r"));
    let script = "for i = 1, 200 do redis.call('hincrby', 'job:' .. i, 'tries', 1) end return 1";
    assert_eq!(eval(&mut client, script, &["queue"]), line(":1"));
    assert_eq!(client.say("HGET job:200 tries").text(), "1");
}

#[test]
fn a_stopping_primary_finishes_its_script_before_the_next_one_executes_commands() {
    let mut nodes = Nodes::start(3, |node| node.route(Route::All));
    let (mut first, mut second) = (nodes[0].client(), nodes[1].client());
    eventually("the first node is the primary", || {
        first.say("DEL n") == line(":0") && nodes[0].node.status().routing.is_some_and(|it| it.slots > 0)
    });
    second.say("RUMOUR.ROUTE LOCAL");
    let slow = "local n = redis.call('get', 'n') or 0 redis.call('set', 'started', 1) \
        while os.clock() < 2.5 do string.rep('x', 1e5) end redis.call('set', 'n', n + 1)";
    first.send(&encode(&["EVAL", slow, "0"]));
    eventually("the script runs", || second.say("EXISTS started") == line(":1"));
    second.say("RUMOUR.ROUTE ALL");
    let total = thread::scope(|scope| {
        let incremented = scope.spawn(|| {
            thread::sleep(Duration::from_millis(200));
            second.say("INCR n")
        });
        nodes.stop(0);
        incremented.join().unwrap()
    });
    assert_eq!(total, line(":2"));
}

#[test]
fn a_forwarded_transaction_finds_the_script_that_it_loads() {
    let nodes = Nodes::start(2, |node| node);
    let mut client = nodes[1].client();
    let sha = Door::open().client().call(&["SCRIPT", "LOAD", INCREMENT]).text().to_owned();
    client.say("MULTI");
    client.call(&["SCRIPT", "LOAD", INCREMENT]);
    client.call(&["EVALSHA", &sha, "1", "n"]);
    assert_eq!(client.say("EXEC").items()[1], line(":1"));
}

#[test]
fn a_script_reads_undeclared_keys_from_disk() {
    let folder = tempfile::tempdir().unwrap();
    let disk = DiskSettings::new(folder.path(), 64_000_000);
    let door = Door::open_on(|node| node.max_memory(400_000).disk(disk), |_| {});
    let (mut client, value) = (door.client(), "x".repeat(1000));
    for job in 1..=1000 {
        client.call(&["HSET", &format!("job:{job}"), "data", &value]);
    }
    assert!(!client.say("INFO stats").text().contains("evicted_keys:0\r"));
    let script = "local fields = 0 for i = 1, 100 do redis.call('hincrby', 'job:' .. i, 'tries', 1) \
        fields = fields + redis.call('hlen', 'job:' .. i) end return fields";
    assert_eq!(eval(&mut client, script, &[]), line(":200"));
}

#[test]
fn a_node_without_room_refuses_a_script_only_before_its_first_write() {
    let door = Door::open_on(|node| node.max_memory(2 << 20).eviction("noeviction".parse().unwrap()), |_| {});
    let mut client = door.client();
    let fill = "for i = 1, 100 do redis.call('set', 'k' .. i, string.rep('x', 30000)) end return 1";
    assert_eq!(eval(&mut client, fill, &[]), line(":1"));
    assert!(is_error(&eval(&mut client, "return redis.call('set', 'more', 1)", &[]), "OOM"));
    assert_eq!(
        eval(&mut client, "redis.call('del', 'k1'); return redis.call('incr', 'done')", &[]),
        line(":1")
    );
    let endless = "redis.call('del', 'k2') local value = string.rep('x', 1e6) \
        for i = 1, 300 do redis.call('rpush', 'list:' .. i, value) end";
    assert!(is_error(&eval(&mut client, endless, &[]), "OOM"));
    assert_eq!(client.say("EXISTS list:50 list:100"), line(":1"));
}

#[test]
fn runaway_scripts_get_an_error_and_the_node_goes_on() {
    let door = Door::open();
    let mut client = door.client();
    for script in [
        "redis.call('set', 'before', 1); while true do pcall(function() while true do end end) end",
        "local function f() return 1 + f() end return f()",
        "local s = 'x' while true do s = s .. s end",
        "return loadstring('return 1')()",
        "return io.open('file')",
        "redis.call = nil",
    ] {
        assert!(is_error(&eval(&mut client, script, &[]), "ERR"), "{script}");
        assert_eq!(eval(&mut client, "return redis.call('get', 'before')", &[]).text(), "1");
    }
}

#[test]
fn scripts_run_on_strong_keys() {
    let strong = || NamespaceSettings::new("locks", "lock:").strong();
    let nodes = Nodes::start(3, move |node| node.namespace(strong()));
    let (mut client, mut listener) = (nodes[1].client(), nodes[2].client());
    eventually("the lock group accepts writes", || client.say("SET lock:a me PX 1000") == line("+OK"));
    listener.say("SUBSCRIBE freed");
    let release = "if redis.call('get', KEYS[1]) == 'me' then redis.call('publish', 'freed', KEYS[1]); \
        return redis.call('del', KEYS[1]) end return 0";
    assert_eq!(eval(&mut client, release, &["lock:a"]), line(":1"));
    assert_eq!(listener.reply().items()[2].text(), "lock:a");
    client.say("MULTI");
    eval(&mut client, release, &["lock:a"]);
    assert_eq!(client.say("EXEC").items(), [line(":0")]);
    for (script, keys) in [
        ("return redis.call('get', 'lock:b')", &["lock:a"][..]),
        ("return redis.call('get', 'lock:b')", &[]),
        ("return redis.call('hset', KEYS[1], 'f', 1)", &["lock:a"]),
        ("return 1", &["lock:a", "plain"]),
    ] {
        assert!(is_error(&eval(&mut client, script, keys), "ERR"), "{script} {keys:?}");
    }
    assert!(is_error(&eval(&mut client, "while true do end", &["lock:a"]), "ERR"));
    eventually("a runaway script leaves the key usable", || client.say("SET lock:a next") == line("+OK"));
    let restore = client.say("RESTORE lock:a 0 payload REPLACE");
    assert!(matches!(&restore, Reply::Line(error) if error.contains("strong")), "{restore:?}");
}

#[test]
fn a_forwarded_script_outlives_its_primary() {
    let mut nodes = Nodes::start(3, |node| node);
    let mut client = nodes[2].client();
    let sha = Door::open().client().call(&["SCRIPT", "LOAD", INCREMENT]).text().to_owned();
    assert_eq!(eval(&mut client, INCREMENT, &["n"]), line(":1"));
    nodes.stop(0);
    nodes.add_named("n0");
    client.say("MULTI");
    client.call(&["EVALSHA", &sha, "1", "n"]);
    assert_eq!(client.say("EXEC").items()[0], line(":2"));
}

#[test]
#[ignore = "needs redis-server"]
fn functions_match_redis() {
    Beside::open().replay(include_str!("support/functions.txt"));
}
