//! Compares the set commands with a real Redis.

use std::collections::BTreeSet;

use crate::shared::effort;
use crate::support::beside::{Beside, sorted};
use crate::support::{Client, Door, Reply};
use rand::SeedableRng;
use rand::rngs::SmallRng;

const SCRIPT: &str = include_str!("support/sets.txt");

#[test]
#[ignore = "needs redis-server"]
fn scripted_commands_get_the_replies_of_redis() {
    Beside::open().script_in_both_protocols(SCRIPT);
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_get_the_replies_of_redis() {
    let templates = [
        "SADD key member member*",
        "SADD key member member*",
        "SADD key member member*",
        "SREM key member member*",
        "SISMEMBER key member",
        "SMISMEMBER key member*",
        "SMEMBERS key",
        "SCARD key",
        "SPOP key many",
        "SRANDMEMBER key many",
        "SMOVE key key member",
        "SMOVE key key member",
        "SINTER key key*",
        "SUNION key key*",
        "SDIFF key key*",
        "SINTERSTORE key key key*",
        "SUNIONSTORE key key key*",
        "SDIFFSTORE key key key*",
        "SINTERCARD number key key*",
        "SINTERCARD number key key LIMIT number",
        "DEL key",
        "EXISTS key",
        "TYPE key",
        "SET rare text",
        "ZADD rare 1 member",
        "GET key",
        "EXPIRE key 100000",
        "PERSIST key",
    ];
    let keys = &["a", "a", "a", "b", "b", "b", "c", "c", "d", "string", "missing"][..];
    let words = [
        ("key", keys),
        ("rare", &["string", "string", "string", "c"]),
        ("member", &["x", "y", "z", "1", "2", "33", "", "w"]),
        ("many", &["100", "20", "0", "-1x", "9"]),
        ("number", &["1", "2", "3", "0", "-1", "x"]),
    ];
    let mut both = Beside::open();
    let mut rng = SmallRng::seed_from_u64(1);
    for protocol in ["2", "3"] {
        both.restart(protocol);
        both.fuzz(1_200 * effort() as usize, &templates, &words, &mut rng);
    }
}

/// Returns `count` member names, starting with `member:0`.
fn many(count: usize) -> Vec<String> {
    (0..count).map(|member| format!("member:{member}")).collect()
}

fn texts(reply: &Reply) -> Vec<String> {
    reply.items().iter().map(|item| item.text().to_owned()).collect()
}

fn add(client: &mut Client, key: &str, members: &[String]) {
    for members in members.chunks(1000) {
        let request: Vec<_> = ["SADD", key].into_iter().chain(members.iter().map(String::as_str)).collect();
        client.call(&request);
    }
}

#[test]
fn srandmember_and_spop_pick_existing_members_at_random() {
    let (_door, mut client) = Door::with_client();
    let members = many(300);
    add(&mut client, "k", &members);
    for (count, told) in [("10", 10), ("299", 299), ("300", 300), ("301", 300), ("-10", 10), ("-1000", 1000)]
    {
        let picked = texts(&client.call(&["SRANDMEMBER", "k", count]));
        let different: BTreeSet<_> = picked.iter().collect();
        assert_eq!(picked.len(), told, "{count}");
        assert!(picked.iter().all(|member| members.contains(member)));
        assert!(count.starts_with('-') || different.len() == told, "{count}");
    }
    let picked: BTreeSet<_> = (0..40).map(|_| client.say("SRANDMEMBER k").text().to_owned()).collect();
    assert!(picked.len() > 20, "{picked:?}");
    let mut popped = vec![client.say("SPOP k").text().to_owned()];
    for count in [1, 100, 150, 1000] {
        popped.extend(texts(&client.say(&format!("SPOP k {count}"))));
    }
    assert_ne!(popped, members, "in the order in which they were added");
    popped.sort();
    popped.dedup();
    assert_eq!(popped.len(), 300);
    assert_eq!(client.say("EXISTS k").number(), Some(0));
    let members = many(3_000);
    add(&mut client, "k", &members);
    let popped: BTreeSet<_> = texts(&client.say("SPOP k 2500")).into_iter().collect();
    assert_eq!((popped.len(), client.say("SCARD k").number()), (2_500, Some(500)));
    assert!(texts(&client.say("SMEMBERS k")).iter().all(|member| !popped.contains(member)));
}

/// Random picks with repetition are refused if the reply would be too long, and do not stall the server.
#[test]
fn a_reply_that_is_too_long_is_refused() {
    let (_door, mut client) = Door::with_client();
    add(&mut client, "k", &many(3));
    client.say("HSET h a 1 b 2");
    client.say("ZADD z 1 a 2 b");
    client.call(&["SADD", "long", &"x".repeat(60_000)]);
    for request in [
        "SRANDMEMBER long -2000",
        "SRANDMEMBER k -1000000000000",
        "HRANDFIELD h -1000000000000",
        "HRANDFIELD h -1000000000000 WITHVALUES",
        "ZRANDMEMBER z -1000000000000 WITHSCORES",
    ] {
        let Reply::Line(refused) = client.say(request) else { panic!("no error: {request}") };
        assert!(refused.contains("the reply is longer than"), "{request}: {refused}");
    }
    assert_eq!(client.say("SCARD k").number(), Some(3));
}

#[test]
fn sscan_returns_every_member_present_throughout() {
    let door = Door::open();
    let (mut client, mut other) = (door.client(), door.client());
    let members = many(2_000);
    add(&mut client, "k", &members);
    let (mut cursor, mut met, mut gone, mut calls) = ("0".to_owned(), BTreeSet::new(), BTreeSet::new(), 0);
    loop {
        let reply = client.say(&format!("SSCAN k {cursor} COUNT 50"));
        met.extend(texts(&reply.items()[1]));
        cursor = reply.items()[0].text().to_owned();
        calls += 1;
        // Members are removed across the whole set, and new ones are added.
        for turn in calls * 20..calls * 20 + 20 {
            gone.insert(format!("member:{}", turn * 5));
            other.say(&format!("SREM k member:{}", turn * 5));
            other.say(&format!("SADD k new:{turn}"));
        }
        if cursor == "0" {
            break;
        }
    }
    assert!(calls > 10);
    for member in members.iter().filter(|member| !gone.contains(*member)) {
        assert!(met.contains(member), "{member}");
    }
    let matching = client.say("SSCAN k 0 MATCH *:1?77 COUNT 100000");
    assert_eq!(matching.items()[0].text(), "0");
    let expected: Vec<_> = (10..20).map(|hundreds| format!("member:{hundreds}77")).collect();
    assert_eq!(texts(&sorted(matching.items()[1].clone())), expected);
}

/// A no-op must not be replicated, and must not win over a concurrent removal on another node.
#[test]
fn what_changes_nothing_is_not_written() {
    let door = Door::open();
    let (mut client, engine) = (door.client(), door.node.engine());
    client.say("SADD k a b");
    let version = || engine.read(b"k", |view| view.map(|view| view.version()));
    let before = version();
    for request in
        ["SADD k a", "SADD k b a b", "SREM k c", "SPOP k 0", "SMOVE k l c", "SMOVE k k a", "SMOVE l k c"]
    {
        client.say(request);
        assert_eq!(version(), before, "{request}");
    }
    client.say("SADD k a c");
    assert_ne!(version(), before);
}

#[test]
fn member_length_is_limited_like_key_length() {
    let (_door, mut client) = Door::with_client();
    let (longest, too_long) = ("x".repeat(64 * 1024), "y".repeat(64 * 1024 + 1));
    assert_eq!(client.call(&["SADD", "k", &longest]).number(), Some(1));
    for request in [&["SADD", "k", "a", &too_long][..], &["ZADD", "z", "1", "a", "2", &too_long]] {
        let refused = client.call(request).line();
        assert!(refused.starts_with("-ERR the name of the element"), "{refused}");
    }
    assert_eq!(client.say("SCARD k").number(), Some(1));
    assert_eq!(client.say("EXISTS z").number(), Some(0));
}

/// With a lookup of every member in every key, these commands would take far longer than a client waits.
#[test]
fn difference_with_many_small_keys_visits_each_key_once() {
    const MEMBERS: usize = 60_000;
    const KEYS: usize = 20_000;
    let (_door, mut client) = Door::with_client();
    for numbers in Vec::from_iter(0..MEMBERS).chunks(1_000) {
        client.say(&format!(
            "SADD all{}",
            String::from_iter(numbers.iter().map(|number| format!(" {number}")))
        ));
    }
    for numbers in Vec::from_iter(0..KEYS).chunks(1_000) {
        client.say_all(&Vec::from_iter(numbers.iter().map(|number| format!("SADD only:{number} {number}"))));
    }

    let others = String::from_iter((0..KEYS).map(|number| format!(" only:{number}")));
    for command in ["SDIFFSTORE rest".to_owned(), format!("ZDIFFSTORE rest {}", KEYS + 1)] {
        assert_eq!(client.say(&format!("{command} all{others}")).number(), Some((MEMBERS - KEYS) as i64));
    }
}
