//! Tests changing namespaces through the Redis port while the node runs.

use crate::support::{Client, Door, Reply, eventually, line};

#[test]
fn new_rules_apply_to_later_writes_on_open_connections() {
    let (_door, mut client) = Door::with_client();
    client.say("SET user:1 ada");
    assert_eq!(client.say("RUMOUR.NAMESPACE SET users user: ttl 5m Load_Within 3s"), line("+OK"));
    client.say("SET user:2 bob");
    assert_eq!(client.say("TTL user:1").number(), Some(-1));
    assert!((290..=300).contains(&client.say("TTL user:2").number().unwrap()));
    assert_eq!(client.say("RUMOUR.FETCH user:3").items()[1].text(), "load");
    let listed = client.say("RUMOUR.NAMESPACE LIST");
    let rules: Vec<&str> = listed.items()[0].items().iter().map(Reply::text).collect();
    let expected = ["name", "users", "prefix", "user:", "ttl", "5m", "expiry", "last-writer", "read", "one"];
    assert_eq!(rules[..10], expected, "{rules:?}");
    // The cluster has only one node, so that node alone is a quorum.
    assert_eq!(client.say("RUMOUR.NAMESPACE SET users user: WRITE quorum"), line("+OK"));
    assert_eq!(client.say("SET user:4 eve"), line("+OK"));
    assert_eq!(client.say("TTL user:4").number(), Some(-1), "other rules are gone");
    let writes = |client: &mut Client| client.say("INFO namespaces").text().contains("users:lookups=");
    assert!(writes(&mut client));
    assert_eq!(client.say("RUMOUR.NAMESPACE DEL users").number(), Some(1));
    assert_eq!(client.say("RUMOUR.NAMESPACE DEL users").number(), Some(0));
    assert!(!writes(&mut client));
}

#[test]
fn invalid_rules_are_refused_and_change_nothing() {
    let (_door, mut client) = Door::with_client();
    client.say("RUMOUR.NAMESPACE SET users user: ttl 5m");
    for (command, expected) in [
        ("RUMOUR.NAMESPACE SET users user: ttl", "syntax error"),
        ("RUMOUR.NAMESPACE SET users user: ttl soon", "ttl \"soon\" is invalid"),
        ("RUMOUR.NAMESPACE SET users user: tttl 5m", "there is no rule \"tttl\""),
        ("RUMOUR.NAMESPACE SET others user: ttl 1s", "share a name or a prefix"),
        ("RUMOUR.NAMESPACE SET users user: stale_for 1h", "set load_within as well"),
        ("RUMOUR.NAMESPACE DROP users", "unknown subcommand"),
    ] {
        let error = client.say(command).line();
        assert!(error.starts_with("-ERR ") && error.contains(expected), "{command}: {error}");
    }
    assert_eq!(client.say("RUMOUR.NAMESPACE LIST").items().len(), 1);
    client.say("SET user:1 ada");
    assert!(client.say("TTL user:1").number() > Some(0));
}

#[test]
fn namespace_memory_limit_evicts_only_its_own_keys() {
    let (_door, mut client) = Door::with_client();
    let value = "v".repeat(1000);
    for number in 0..1000 {
        client.say(&format!("SET feed:{number} {value}"));
        client.say(&format!("SET user:{number} {value}"));
    }
    assert_eq!(client.say("RUMOUR.NAMESPACE SET feeds feed: max_memory 200kb"), line("+OK"));
    eventually("the namespace shrinks", || client.say("DBSIZE").number() <= Some(1200));
    let counted = client.say("EXISTS user:0 user:500 user:999").number();
    assert_eq!(counted, Some(3));
    assert!(client.say("DBSIZE").number() > Some(1100));
}
