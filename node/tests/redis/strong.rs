//! Tests the commands on strong keys, and the conditional writes that locks use.

use rumour::{EvictionPolicy, NamespaceSettings};

use crate::support::beside::Beside;
use crate::support::{Client, Door, Reply, eventually, line};

fn door() -> Door {
    Door::open_on(|node| node.namespace(NamespaceSettings::new("strong", "s:").strong()), |_| {})
}

/// Sends each command, and asserts that its reply begins as given.
#[track_caller]
fn check(client: &mut Client, script: &[(&str, &str)]) {
    for (command, expected) in script {
        let reply = match client.say(command) {
            Reply::Line(line) => line,
            other => format!("{other:?}"),
        };
        assert!(reply.starts_with(expected), "{command}: {reply}");
    }
}

#[test]
fn strings_behave_as_in_redis() {
    let mut beside = Beside::of(door());
    for protocol in ["2", "3"] {
        beside.restart(protocol);
        beside.ours.say("DEL s:a s:b s:c s:n");
        beside.script(
            "GET s:a
            SET s:a one NX EX 50
            SET s:a two NX
            APPEND s:a !
            TTL s:a
            SET s:a three KEEPTTL GET
            TTL s:a
            EXPIRE s:a 20 GT
            EXPIRE s:a 20
            RENAME s:a s:b
            TTL s:b
            MGET s:a s:b s:b
            COPY s:b s:c
            GETEX s:b PERSIST
            TTL s:b
            INCR s:b
            INCRBY s:n 5
            INCRBYFLOAT s:n 0.5
            SETRANGE s:n 4 x
            GETRANGE s:n 1 -1
            MSETNX s:a 1 s:b 2
            MSET s:a 1 s:b 2
            SET s:a gone PXAT 1
            EXISTS s:a s:b s:c
            TYPE s:b
            GETDEL s:b
            SET s:a x EX 0
            WATCH s:c s:a
            MULTI
            SET s:a 1
            INCR s:c
            INCR s:a
            PING
            EXEC
            WATCH s:a
            SET s:a 2
            MULTI
            DEL s:c
            EXEC
            DEL s:a s:b s:c",
        );
    }
}

#[test]
fn conditions_compare_the_value_of_strong_and_ordinary_keys() {
    let door = door();
    let mut client = door.client();
    for key in ["s:k", "k"] {
        for (command, expected) in [
            ("SET $ a IFEQ a", "$-1"),
            ("DELEX $ IFNE a", ":0"),
            ("SET $ nx IFNE a", "+OK"),
            ("SET $ b IFEQ nx PX 9000", "+OK"),
            ("SET $ c IFNE b", "$-1"),
            ("SET $ c IFEQ b NX", "-ERR syntax"),
            ("DELEX $ IFEQ", "-ERR wrong number"),
            ("DELEX $ IFEQ a", ":0"),
            ("DELEX $ IFEQ b", ":1"),
            ("EXISTS $", ":0"),
        ] {
            check(&mut client, &[(&command.replace('$', key), expected)]);
        }
    }
    check(&mut client, &[("SADD set a", ":1"), ("DELEX set IFEQ a", "-WRONGTYPE"), ("DELEX set", ":1")]);
}

#[test]
fn lock_expires_and_its_next_holder_has_a_higher_token() {
    let door = door();
    let mut client = door.client();
    check(&mut client, &[("SET s:lock a NX PX 60000", "+OK"), ("RUMOUR.FENCE s:lock b", "$-1")]);
    let first = client.say("RUMOUR.FENCE s:lock a").number().unwrap();
    check(&mut client, &[("PEXPIRE s:lock 50", ":1")]);
    eventually("the lock expires", || client.say("SET s:lock b NX PX 60000") == line("+OK"));
    assert!(client.say("RUMOUR.FENCE s:lock b").number().unwrap() > first);
}

#[test]
fn invalid_commands_change_nothing() {
    let door = door();
    let mut client = door.client();
    let mixed = "-EXECABORT Transaction discarded because of: strong and ordinary";
    check(
        &mut client,
        &[
            ("SET s:k v", "+OK"),
            ("SET s:k w PX 0", "-ERR invalid expire"),
            ("SET s:k w IFEQQ v", "-ERR syntax"),
            ("MSET s:k w s:l", "-ERR wrong number"),
            ("MULTI", "+OK"),
            ("SETEX s:k 0 w", "+QUEUED"),
            ("EXEC", ""),
            ("MSET s:k w k w", "-ERR strong and ordinary"),
            ("RENAME s:k k", "-ERR strong and ordinary"),
            ("HSET s:h f v", "-ERR 'hset' cannot be used with strong keys"),
            ("RUMOUR.SET s:k w TAGS 1 t", "-ERR 'rumour.set' cannot"),
            (
                "SET s:k w EX 61",
                "-ERR a lease must last at most 60s, which is the lease_limit of the namespace \"strong\"",
            ),
            (&format!("SET s:{} w", "k".repeat(1024)), "-ERR the name has 1026 bytes"),
            ("SETRANGE s:k 1048576 w", "-ERR the value has"),
            ("RUMOUR.FENCE k v", "-ERR the key is not in a strong"),
            ("RUMOUR.NAMESPACE DEL strong", "-ERR"),
            ("RUMOUR.NAMESPACE SET other o: strong true", "-ERR"),
            ("MULTI", "+OK"),
            ("SET k w", "+QUEUED"),
            ("SET s:k w", "+QUEUED"),
            ("EXEC", mixed),
            ("WATCH s:k", "+OK"),
            ("MULTI", "+OK"),
            ("SET k w", "+QUEUED"),
            ("EXEC", mixed),
            ("EXISTS k", ":0"),
            ("FLUSHALL", "+OK"),
        ],
    );
    assert_eq!(client.say("GET s:k").text(), "v");
}

#[test]
fn client_is_told_not_to_cache_a_strong_key() {
    let door = door();
    for mode in ["", "BCAST"] {
        let mut client = door.client();
        client.say("HELLO 3");
        check(&mut client, &[(&format!("CLIENT TRACKING ON {mode}"), "+OK"), ("GET s:k", "_")]);
        assert_eq!(client.reply().items()[0].text(), "invalidate");
    }
}

#[test]
fn full_node_still_writes_strong_keys() {
    let strong = NamespaceSettings::new("strong", "s:").strong();
    let door = Door::open_on(
        |node| node.namespace(strong).max_memory(100_000).eviction(EvictionPolicy::NoEviction),
        |_| {},
    );
    let mut client = door.client();
    client.call(&["SET", "large", &"v".repeat(200_000)]);
    check(&mut client, &[("SET k v", "-OOM"), ("SET s:k v", "+OK")]);
}
