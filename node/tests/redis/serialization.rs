//! `DUMP` and `RESTORE`, with payloads that move between a node and a real Redis in both directions.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::support::beside::{Beside, sorted};
use crate::support::{Client, Door, Reply, line};

/// The payload of the string `v`, as an inline argument.
const STRING_PAYLOAD: &str = r#"\x00\x01\x76\x09\x00\x41\xfa\x9f\x7e\x4d\xbe\xe9\x7f"#;

/// Returns the raw payload of a key, which `Reply` would escape.
fn dump(client: &mut Client, key: &str) -> Vec<u8> {
    client.value(&["DUMP", key]).bytes()
}

fn restore(client: &mut Client, key: &str, payload: &[u8]) -> Reply {
    client.call(&[b"RESTORE", key.as_bytes(), b"0", payload, b"REPLACE"])
}

/// Returns the type and the whole value of a key.
fn contents(client: &mut Client, key: &str) -> Vec<Reply> {
    let Reply::Line(kind) = client.call(&["TYPE", key]) else { panic!("no type") };
    let mut ask = |request: &str| client.say(&request.replace("key", key));
    let mut replies = match kind.as_str() {
        "+hash" => vec![sorted(Reply::Many(
            '*',
            ask("HGETALL key").items().chunks(2).map(|pair| Reply::Many('*', pair.to_vec())).collect(),
        ))],
        "+set" => vec![sorted(ask("SMEMBERS key"))],
        "+zset" => vec![ask("ZRANGE key 0 -1 WITHSCORES")],
        "+list" => vec![ask("LRANGE key 0 -1")],
        "+stream" => {
            let is_stored = |[name, _]: &&[Reply; 2]| !name.text().starts_with("radix-tree");
            let info = ask("XINFO STREAM key");
            let info = info.items().as_chunks().0.iter().filter(is_stored).flatten().cloned();
            info.chain([ask("XRANGE key - +"), ask("XREVRANGE key + -")]).collect()
        }
        _ => vec![ask("GET key")],
    };
    replies.push(Reply::Line(kind));
    replies
}

/// Checks that a key of Redis keeps its value on its way to the node, and from there back to Redis.
#[track_caller]
fn round_trip(Beside { ours, real, .. }: &mut Beside, key: &str) {
    let original = contents(real, key);
    assert_eq!(restore(ours, key, &dump(real, key)), line("+OK"), "{key}");
    assert!(contents(ours, key) == original, "{key} differs at the node");
    assert_eq!(restore(real, key, &dump(ours, key)), line("+OK"), "{key}");
    assert!(contents(real, key) == original, "{key} differs when it is back");
}

/// Opens both servers. Redis checks the whole structure of each payload.
fn open() -> Beside {
    let mut beside = Beside::open();
    assert_eq!(beside.real.say("CONFIG SET sanitize-dump-payload yes"), line("+OK"));
    beside
}

#[test]
#[ignore = "needs redis-server"]
fn restore_replies_as_in_redis() {
    Beside::open().replay(&include_str!("support/serialization.txt").replace("PAYLOAD", STRING_PAYLOAD));
}

#[test]
#[ignore = "needs redis-server"]
fn random_values_of_every_type_survive_a_round_trip() {
    let (mut beside, mut rng) = (open(), SmallRng::seed_from_u64(1));
    // Each width of integers and lengths, and 16,378 bytes, where a listpack item's length takes an extra byte.
    let mut words =
        ["", "a", "b", "0", "007", "127", "-1", "4096", "-70000", "5000000000"].map(str::to_owned).to_vec();
    words.extend([63, 64, 125, 126, 4_095, 4_096, 16_377, 16_378, 16_379].map(|bytes| "x".repeat(bytes)));
    for round in 0..40 {
        beside.real.say("FLUSHALL");
        let (elements, choices) = ([1, 3, 140][round % 3], rng.random_range(1..=words.len()));
        for number in 1..=elements {
            let [name, value] = [(); 2].map(|()| words[rng.random_range(0..choices)].as_str());
            let (member, id) =
                (format!("{name}{number}"), format!("{}-{}", number * number * number, rng.random::<u64>()));
            let score = ["-inf", "0.5", "3", "-70000"][number % 4];
            let fields = [name, value, "second", value];
            let requests: [&[&str]; 6] = [
                &["SET", "string", value],
                &["HSET", "hash", &member, value],
                &["SADD", "set", &member],
                &["ZADD", "zset", score, &member],
                &["RPUSH", "list", value],
                &[&["XADD", "stream", &id], &fields[..rng.random_range(1..=2) * 2]].concat(),
            ];
            requests.iter().for_each(|request| drop(beside.real.call(request)));
            if rng.random_ratio(1, 5) {
                beside.real.call(&["XDEL", "stream", &id]);
            }
        }
        for key in ["string", "hash", "set", "zset", "list", "stream"] {
            round_trip(&mut beside, key);
        }
    }
}

#[test]
#[ignore = "needs redis-server"]
fn restored_stream_continues_after_its_last_id() {
    let mut beside = open();
    beside.real.say("XADD empty MAXLEN 0 7-7 field value");
    beside.real.say("XADD wide 1-18446744073709551615 field value");
    beside.real.say("XADD wide 18446744073709551615-0 field value");
    round_trip(&mut beside, "empty");
    round_trip(&mut beside, "wide");
    beside.script("XADD empty 7-7 a b\nXADD empty 7-* a b\nXADD wide * a b\nXRANGE wide - +");
}

#[test]
#[ignore = "needs redis-server"]
fn counters_move_as_numbers() {
    let mut beside = open();
    for request in ["INCRBY counter 41", "HINCRBY hash field 41", "ZINCRBY zset 41 member"] {
        let key = request.split(' ').nth(1).unwrap();
        beside.ours.say(request);
        assert_eq!(restore(&mut beside.real, key, &dump(&mut beside.ours, key)), line("+OK"));
        round_trip(&mut beside, key);
        beside.script(request);
    }
}

#[test]
#[ignore = "needs redis-server"]
fn hyperloglogs_keep_counting_after_a_round_trip() {
    let Beside { ours, real, .. } = &mut open();
    for elements in [0, 10, 5_000] {
        let add = format!("PFADD k {}", Vec::from_iter((0..elements).map(|n| n.to_string())).join(" "));
        real.say(&add);
        assert_eq!(restore(ours, "k", &dump(real, "k")), line("+OK"));
        assert_eq!(restore(real, "back", &dump(ours, "k")), line("+OK"));
        let count = real.say("PFCOUNT k");
        assert_eq!([ours.say("PFCOUNT k"), real.say("PFCOUNT back")], [count.clone(), count]);
        assert_eq!(ours.say(&add).number(), Some(0));
    }
}

#[test]
#[ignore = "needs redis-server"]
fn consumer_groups_move_in_both_directions() {
    let mut beside = open();
    beside.real.say_all(&[
        "XADD k 1-1 f v",
        "XADD k 2-1 f v",
        "XGROUP CREATE k g 0",
        "XGROUP CREATE k idle $",
    ]);
    beside.real.say("XREADGROUP GROUP g c COUNT 1 STREAMS k >");
    assert_eq!(restore(&mut beside.ours, "k", &dump(&mut beside.real, "k")), line("+OK"));
    assert_eq!(restore(&mut beside.real, "back", &dump(&mut beside.ours, "k")), line("+OK"));
    for request in ["XINFO GROUPS k", "XPENDING k g"] {
        let expected = beside.real.say(request);
        assert_eq!(beside.ours.say(request), expected, "{request}");
        assert_eq!(beside.real.say(&request.replace(" k", " back")), expected, "{request}");
    }
}

#[test]
fn field_expiries_are_kept_in_the_layout_of_redis_7_4() {
    let door = Door::open();
    let mut client = door.client();
    client.say("HSET k a 1 b 2 c 3");
    client.say("HPEXPIREAT k 4102444800000 FIELDS 1 a");
    client.say("HPEXPIREAT k 4102444800005 FIELDS 1 b");
    let payload = dump(&mut client, "k");
    assert_eq!((payload[0], payload[payload.len() - 10]), (24, 12));
    assert_eq!(restore(&mut client, "copy", &payload), line("+OK"));
    for request in ["HMGET key a b c", "HPEXPIRETIME key FIELDS 3 a b c"] {
        assert_eq!(client.say(&request.replace("key", "copy")), client.say(&request.replace("key", "k")));
    }
}

#[test]
fn multi_value_register_has_no_payload() {
    let door = Door::open();
    door.node.engine().write(b"k", |key| key.values().unwrap().put(b"", "v".into(), None)).unwrap();
    let refusal = door.client().say("DUMP k");
    assert!(matches!(&refusal, Reply::Line(error) if error.contains("cannot express")), "{refusal:?}");
}
