//! Tests invalidation of many keys at once: by tag, prefix, pattern and dependency.

use rumour::NamespaceSettings;

use crate::support::{Door, Reply, assert_line, line};

#[test]
fn invalidation_removes_only_matching_keys() {
    let (_door, mut client) = Door::with_client();
    for command in [
        "RUMOUR.SET page:1 one TAGS 2 user:1 user:2",
        "RUMOUR.SET page:2 two PX 60000 TAGS 1 user:2",
        "RUMOUR.SET page:3 three EX 60",
        "SET session:1 ada",
    ] {
        assert_eq!(client.say(command), line("+OK"), "{command}");
    }
    assert_eq!(client.say("RUMOUR.INVALIDATE TAG user:1"), line("+OK"));
    assert_eq!(client.say("EXISTS page:1 page:2 page:3").number(), Some(2));
    assert_eq!(client.say("RUMOUR.INVALIDATE PREFIX page:"), line("+OK"));
    assert_eq!(client.say("EXISTS page:1 page:2 page:3").number(), Some(0));
    assert_eq!(client.say("INCR page:1").number(), Some(1));
    assert_eq!(client.say("RUMOUR.INVALIDATE pattern s*:1"), line("+OK"));
    assert_eq!(client.say("GET session:1"), line("$-1"));
    assert_eq!(client.say("GET page:1").text(), "1");
}

#[test]
fn invalid_arguments_are_refused_and_change_nothing() {
    let (_door, mut client) = Door::with_client();
    let tags: Vec<String> = (0..17).map(|tag| tag.to_string()).collect();
    let too_many = format!("RUMOUR.SET k w TAGS 17 {}", tags.join(" "));
    assert_eq!(client.say("RUMOUR.SET k v TAGS 1 t"), line("+OK"));
    for (command, expected) in [
        (too_many.as_str(), "-ERR a value has 17 tags, and the limit is 16"),
        ("RUMOUR.SET k w TAGS 2 t", "-ERR syntax error"),
        ("RUMOUR.SET k w TAGS -1", "-ERR syntax error"),
        ("RUMOUR.SET k w TAGS many", "-ERR value is not an integer"),
        ("RUMOUR.SET k w TAGS 1 t more", "-ERR syntax error"),
        ("RUMOUR.INVALIDATE PATTERN *", "-ERR a pattern must have"),
        ("RUMOUR.INVALIDATE KEY k", "-ERR syntax error"),
    ] {
        assert_line(&mut client, command, expected);
    }
    assert_eq!(client.say("GET k").text(), "v");
}

#[test]
fn dependent_value_is_invalidated_in_each_database() {
    let users = NamespaceSettings::new("users", "user:").cascade();
    let door = Door::open_on(|node| node.namespace(users), |_| {});
    for database in [0, 3] {
        let mut client = door.client();
        client.say(&format!("SELECT {database}"));
        client.say("SET user:1 ada PX 60000");
        let set = "RUMOUR.SET page one DEPENDS 2 user:1 user:2 TAGS 2 layout news";
        assert_eq!(client.say(set), line("+OK"));
        let ttl = client.say("PTTL page").number().unwrap();
        assert!((50_000..=60_000).contains(&ttl), "it ends with user:1: {ttl}");
        let has = client.say("RUMOUR.TAGS page news other layout");
        assert_eq!(has.items().iter().map(Reply::number).collect::<Vec<_>>(), [Some(1), Some(0), Some(1)]);
        assert_eq!(client.say("RUMOUR.TAGS page").items().len(), 2);
        client.say("SET other:1 x");
        assert_eq!(client.say("GET page").text(), "one");
        client.say("HSET user:2 name bob");
        assert_eq!(client.say("GET page"), line("$-1"));
        assert!(client.say("RUMOUR.TAGS page").items().is_empty());
        let error = client.say("RUMOUR.SET page one DEPENDS 1 other:1").line();
        assert!(error.starts_with("-ERR values cannot depend on keys of the namespace"), "{error}");
    }
}

#[test]
fn partial_updates_and_copies_keep_tags() {
    let (_door, mut client) = Door::with_client();
    for change in ["APPEND k more", "SETRANGE k 1 x", "COPY k other", "RENAMENX k other"] {
        assert_eq!(client.say("RUMOUR.SET k value STALE 100 TAGS 1 t"), line("+OK"));
        assert!(client.say(change).number().is_some());
        client.say("RUMOUR.INVALIDATE TAG t");
        assert_eq!(client.say("EXISTS k other").number(), Some(0), "{change}");
    }
}

#[test]
fn value_expires_with_the_first_field_of_a_hash_that_it_depends_on() {
    let users = NamespaceSettings::new("users", "user:").cascade();
    let door = Door::open_on(|node| node.namespace(users), |_| {});
    let mut client = door.client();
    client.say("HSET user:1 name ada offer 10%");
    client.say("HEXPIRE user:1 600 FIELDS 1 offer");
    assert_eq!(client.say("RUMOUR.SET page one DEPENDS 1 user:1"), line("+OK"));
    assert_eq!(client.say("PEXPIRETIME page"), client.say("HPEXPIRETIME user:1 FIELDS 1 offer").items()[0]);
}
