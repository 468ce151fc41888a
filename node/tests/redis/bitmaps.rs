//! Tests the bitmap commands.

use rand::SeedableRng;
use rand::rngs::SmallRng;
use rumour::NamespaceSettings;

use crate::support::beside::Beside;
use crate::support::{Door, Reply};

#[test]
#[ignore = "needs redis-server"]
fn scripted_commands_get_the_replies_of_redis() {
    Beside::open().replay(include_str!("support/bitmaps.txt"));
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_get_the_replies_of_redis() {
    let words: &[(&str, &[&str])] = &[
        ("key", &["a", "b", "c"]),
        ("offset", &["0", "1", "6", "7", "8", "13", "63", "64", "65", "130", "200", "333"]),
        ("place", &["0", "3", "8", "61", "190", "#0", "#1", "#3"]),
        ("index", &["0", "1", "2", "7", "9", "17", "70", "199", "1000", "-1", "-2", "-9", "-70", "-1000"]),
        ("bit", &["0", "1"]),
        ("unit", &["BIT", "bit", "BYTE"]),
        ("operation", &["AND", "OR", "XOR", "NOT"]),
        ("type", &["u1", "i1", "u4", "i5", "u8", "i8", "i16", "u31", "u63", "i63", "i64"]),
        ("number", &["0", "1", "-1", "15", "-17", "127", "128", "-129", "70000", "2305843009213693951"]),
        ("overflow", &["OVERFLOW WRAP", "OVERFLOW SAT", "OVERFLOW FAIL"]),
    ];
    let templates = [
        "SETBIT key offset bit",
        "SETBIT key offset bit",
        "GETBIT key offset",
        "BITCOUNT key",
        "BITCOUNT key index index unit?",
        "BITPOS key bit index?",
        "BITPOS key bit index index unit?",
        "BITOP operation key key key? key?",
        "BITFIELD key overflow? SET type place number GET type place",
        "BITFIELD key overflow? INCRBY type place number overflow? INCRBY type place number",
        "GET key",
        "DEL key",
    ];
    Beside::open().fuzz(6_000, &templates, words, &mut SmallRng::seed_from_u64(1));
}

#[test]
fn compressed_value_is_edited_like_any_other() {
    let door = Door::open_on(|node| node.namespace(NamespaceSettings::new("small", "c:").compress()), |_| {});
    let mut client = door.client();
    client.call(&["SET", "c:k", &"a".repeat(4_000), "EX", "1000"]);
    assert_eq!(client.say("BITCOUNT c:k").number(), Some(12_000));
    assert_eq!(client.say("SETBIT c:k 14 1").number(), Some(0));
    assert_eq!(client.say("GET c:k").text(), format!("ac{}", "a".repeat(3_998)));
    assert!(client.say("TTL c:k").number() > Some(900));
}

#[test]
fn write_beyond_the_value_limit_changes_nothing() {
    let door = Door::open();
    let mut client = door.client();
    for request in ["SETBIT k 67108864 1", "SETBIT k 4294967295 0", "BITFIELD k SET u8 0 1 SET u8 67108857 1"]
    {
        let reply = client.say(request);
        assert!(matches!(&reply, Reply::Line(line) if line.contains("at most 67108864 bits")), "{reply:?}");
    }
    assert_eq!(client.say("EXISTS k").number(), Some(0));
    assert_eq!(client.say("SETBIT k 67108863 1").number(), Some(0));
    assert_eq!(client.say("BITPOS k 1").number(), Some(67_108_863));
    assert_eq!(client.say("BITCOUNT k").number(), Some(1));
}
