//! Removed increments free their memory.

use crate::support::{Client, Door, Reply};

fn number(client: &mut Client, request: &str) -> usize {
    let Reply::Line(line) = client.say(request) else { panic!("{request} returns a number") };
    line[1..].parse().unwrap()
}

#[test]
fn key_does_not_grow_with_the_increments_that_were_removed_from_it() {
    let (_door, mut client) = Door::with_client();
    for commands in [
        &["ZINCRBY key # item-#", "ZREMRANGEBYRANK key 0 -101"][..],
        &["ZINCRBY key # item-#", "ZINCRBY key 1000 kept", "ZPOPMIN key"],
        &["ZINCRBY key 1 member", "ZADD key 0 member"],
        &["HDEL key field", "HINCRBY key field 1"],
        &["HSET key kept 1", "HINCRBYFLOAT key field-# 0.5", "HDEL key field-#"],
        &["HINCRBY key field 1", "HSET key field 0"],
        &["HINCRBY key field 1", "HEXPIRE key 1000 FIELDS 1 field"],
    ] {
        client.say("DEL key");
        for item in 0..300 {
            for command in commands {
                client.say(&command.replace('#', &item.to_string()));
            }
        }
        client.say("COPY key new REPLACE");
        let used = number(&mut client, "MEMORY USAGE key");
        let fresh = number(&mut client, "MEMORY USAGE new");
        assert!(used <= 2 * fresh, "{commands:?}: {used} bytes, and {fresh} when fresh");
    }
}
