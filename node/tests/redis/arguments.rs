//! Tests that invalid arguments are refused whatever the key holds.

use crate::support::{Door, assert_line};

#[test]
fn arguments_are_checked_before_the_key() {
    const NOT_AN_INTEGER: &str = "-ERR value is not an integer";
    let door = Door::open();
    let mut client = door.client();
    client.say_all(&["SET string v", "SADD set a"]);
    for (request, error) in [
        ("BITCOUNT key x y", NOT_AN_INTEGER),
        ("BITCOUNT key x", NOT_AN_INTEGER),
        ("BITCOUNT key 0 x WORD", "-ERR syntax error"),
        ("BITCOUNT key -1 -2 WORD", "-ERR syntax error"),
        ("BITCOUNT key 0 1 BIT BIT", "-ERR syntax error"),
        ("BITPOS key 1 x", NOT_AN_INTEGER),
        ("BITPOS key 1 0 1 WORD", "-ERR syntax error"),
        ("GETEX key EX x", NOT_AN_INTEGER),
        ("GETEX key EX 0", "-ERR invalid expire time"),
        ("HEXPIRE key x FIELDS 1 f", NOT_AN_INTEGER),
        ("HPEXPIREAT key 1 FIELDS 2 f", "-ERR The `numfields`"),
        ("HPERSIST key FIELDS 2 f", "-ERR The `numfields`"),
        ("HTTL key FIELDS 2 f", "-ERR The `numfields`"),
        ("LREM key -9223372036854775808 a", "-ERR value is out of range"),
        ("XREAD BLOCK 9223372036854775807 STREAMS key 0", "-ERR timeout is out of range"),
    ] {
        for key in ["missing", "string", "set"] {
            assert_line(&mut client, &request.replace("key", key), error);
        }
    }
}

#[test]
fn bitcount_needs_no_end() {
    let door = Door::open();
    let mut client = door.client();
    client.say("SET k ac");
    assert_eq!(client.say("BITCOUNT k 1").number(), Some(4));
}

#[test]
fn waitaof_answers_as_without_an_append_only_file() {
    let door = Door::open();
    let mut client = door.client();
    for request in ["WAITAOF 0 0 0", "WAITAOF 0 1 1"] {
        assert!(
            client.say(request).items().iter().map(|count| count.number().unwrap()).eq([0, 0]),
            "{request}"
        );
    }
    assert_line(&mut client, "WAITAOF 1 0 0", "-ERR WAITAOF cannot be used");
    assert_line(&mut client, "WAITAOF 2 0 0", "-ERR value is out of range");
}
