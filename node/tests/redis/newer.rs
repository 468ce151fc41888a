//! Tests the commands that Redis 7.0 lacks, and `CLIENT REPLY`.

use std::io::Read;

use rumour::Route;

use crate::support::beside::Beside;
use crate::support::cluster::Nodes;
use crate::support::{Door, Reply, line};

/// Returns the requests of `newer.txt`, each with its recorded reply.
fn recorded() -> impl Iterator<Item = (&'static str, &'static str)> {
    include_str!("support/newer.txt").lines().filter_map(|line| line.split_once(" => "))
}

fn compact(reply: &Reply) -> String {
    match reply {
        Reply::Line(text) | Reply::Text(_, text) => text.clone(),
        Reply::Many(_, items) => format!("[{}]", Vec::from_iter(items.iter().map(compact)).join(" ")),
    }
}

#[test]
fn replies_are_the_recorded_ones_at_a_primary_and_at_a_node_that_forwards() {
    let nodes = Nodes::start(2, |node| node.route(Route::All));
    for mut client in nodes.iter().map(Door::client) {
        client.say("FLUSHALL");
        for (request, reply) in recorded() {
            assert_eq!(compact(&client.say(request)), reply, "{request}");
        }
        assert!(client.say("MODULE LIST").items().is_empty());
        assert_eq!(
            client.say("COMMAND LIST FILTERBY ACLCAT HyperLogLog").texts(),
            ["pfadd", "pfcount", "pfmerge"]
        );
    }
}

#[test]
#[ignore = "needs valkey-server"]
fn release_only_valkey_gives_the_same_replies() {
    let mut beside = Beside::valkey();
    beside.replay(&Vec::from_iter(recorded().map(|(request, _)| request)).join("\n"));
    beside.replay(include_str!("support/groups.txt"));
    beside.replay(include_str!("support/group_info.txt"));
}

#[test]
fn changes_are_notified_like_those_of_the_older_commands() {
    let door = Door::open();
    let (mut client, mut listener) = (door.client(), door.client());
    client.say("CONFIG SET notify-keyspace-events KA");
    listener.say("PSUBSCRIBE *");
    for (request, events) in [
        ("HSETEX h FIELDS 2 ex 1 persist 2", "h:hset"),
        ("HSETEX h EX 100 FIELDS 1 ex 3", "h:hset h:hexpire"),
        ("HGETEX h FIELDS 1 ex", ""),
        ("HGETEX h EX 100 FIELDS 1 persist", "h:hexpire"),
        ("HGETEX h PERSIST FIELDS 1 ex", "h:hpersist"),
        ("HGETDEL h FIELDS 2 ex persist", "h:hdel h:del"),
        ("MSETEX 2 a b c d EX 100", "a:set a:expire c:set c:expire"),
        ("DELIFEQ a b", "a:del"),
    ] {
        client.say_all(&[request, "PUBLISH end x"]);
        let messages = std::iter::repeat_with(|| listener.reply().texts()[2..].join(":"));
        let seen = Vec::from_iter(messages.take_while(|message| message != "end:x")).join(" ");
        assert_eq!(seen.replace("__keyspace@0__:", ""), events, "{request}");
    }
}

#[test]
fn fields_stay_if_their_values_do_not_fit_into_the_reply() {
    let (_door, mut client) = Door::with_client();
    client.call(&["HSET", "h", "f", &"x".repeat(1 << 20)]);
    let request = format!("HGETEX h EX 100 FIELDS 65{}", " f".repeat(65));
    assert!(client.say(&request).line().starts_with("-ERR"));
    assert_eq!(client.say("HTTL h FIELDS 1 f").items(), [line(":-1")]);
}

#[test]
fn declined_replies_are_dropped_and_their_commands_executed() {
    let nodes = Nodes::start(2, |node| node.route(Route::All));
    for door in nodes.iter() {
        for (requests, replies) in [
            ("DEL n|CLIENT REPLY ON|CLIENT REPLY other", ":0|+OK|-ERR syntax error"),
            ("INCR n|CLIENT REPLY SKIP|INCR n|INCR n|INCR n", ":1|:3|:4"),
            ("CLIENT REPLY SKIP|CLIENT REPLY SKIP|INCR n|INCR n|CLIENT REPLY SKIP|CLIENT REPLY ON", ":6|+OK"),
            (
                "CLIENT REPLY OFF|INCR n|BOGUS|CLIENT REPLY SKIP|PUBLISH c m|INCR n|CLIENT REPLY ON|INCR n",
                "+OK|:9",
            ),
            ("CLIENT REPLY SKIP|BLPOP none 0.01|CLIENT REPLY SKIP|MULTI|INCR n|EXEC", "+QUEUED|*1|:10"),
            ("CLIENT REPLY OFF|DEL n|RESET|EXISTS n", "+RESET|:0"),
        ] {
            let [requests, replies] = [requests, replies].map(|text| text.replace('|', "\r\n") + "\r\n");
            let mut client = door.client();
            client.send(requests.as_bytes());
            let mut received = vec![0; replies.len()];
            client.stream.read_exact(&mut received).unwrap();
            assert_eq!(String::from_utf8(received).unwrap(), replies, "{requests}");
            assert_eq!(client.say("PING"), line("+PONG"), "{requests}");
        }
    }
}
