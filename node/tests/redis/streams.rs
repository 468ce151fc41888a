//! Tests streams against a real Redis, and between nodes.

use rand::SeedableRng;
use rand::rngs::SmallRng;
use rumour_crdt::StreamId;

use crate::support::beside::Beside;
use crate::support::cluster::Nodes;
use crate::support::{Client, Door, Reply, assert_line, eventually, is_error, line};

fn ids(entries: &Reply) -> Vec<&str> {
    entries.items().iter().map(|entry| entry.items()[0].text()).collect()
}

/// Returns the IDs that `XREAD` returns for its first stream.
fn read(client: &mut Client, request: &str) -> Vec<String> {
    ids(&client.say(request).items()[0].items()[1]).into_iter().map(str::to_owned).collect()
}

#[test]
#[ignore = "needs redis-server"]
fn scripted_commands_match_redis() {
    Beside::open().replay(include_str!("support/streams.txt"));
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_match_redis() {
    let templates = [
        "XADD key NOMKSTREAM? trim? new f v",
        "XADD key new f v g w",
        "XADD key new f v",
        "XDEL key id id*",
        "XTRIM key trim",
        "XSETID key last metadata?",
        "XRANGE key bound bound count?",
        "XREVRANGE key bound bound count?",
        "XREAD count? STREAMS key key id id",
        "XLEN key",
        "other",
    ];
    let words: [(&str, &[&str]); 9] = [
        ("key", &["a", "b"]),
        ("new", &["0-*", "1-*", "2-*", "2-*", "3-*", "3-*", "3-*", "1-1", "2", "3-5"]),
        ("id", &["0", "0-1", "1", "1-1", "2", "2-1", "3", "3-1", "3-2", "3-5"]),
        // Redis 7.0 accepts a last ID below a deleted one.
        ("last", &["3-5", "3-6"]),
        ("bound", &["-", "+", "-", "+", "1", "(1", "2-1", "(2-1", "3", "(3-2"]),
        ("count", &["COUNT 0", "COUNT 1", "COUNT 3"]),
        ("trim", &["MAXLEN 0", "MAXLEN 3", "MAXLEN = 8", "MINID 2", "MINID 3-2", "MAXLEN ~ 0"]),
        ("metadata", &["ENTRIESADDED 4", "MAXDELETEDID 2"]),
        ("other", &["DEL a", "COPY a b REPLACE", "RENAME b a", "EXISTS a b"]),
    ];
    let (mut beside, mut rng) = (Beside::open(), SmallRng::seed_from_u64(1));
    for protocol in ["2", "3"] {
        beside.restart(protocol);
        beside.fuzz(3_000, &templates, &words, &mut rng);
    }
}

#[test]
#[ignore = "needs redis-server"]
fn scripted_group_commands_match_redis() {
    Beside::open().replay(include_str!("support/groups.txt"));
}

#[test]
#[ignore = "needs redis-server"]
fn random_group_commands_match_redis() {
    let templates = [
        "XADD s new f v",
        "XADD s new f v",
        "XREADGROUP GROUP group consumer count? noack? STREAMS s from",
        "XREADGROUP GROUP group consumer count? STREAMS s from",
        "XACK s group id id*",
        "XPENDING s group",
        "XPENDING s group - + 100 consumer?",
        "XCLAIM s group consumer 0 id id* claiming?",
        "XAUTOCLAIM s group consumer 0 id count? JUSTID?",
        "XGROUP CREATE s group start MKSTREAM",
        "rare",
    ];
    let words: [(&str, &[&str]); 10] = [
        ("new", &["1-*"]),
        ("group", &["g", "h"]),
        ("consumer", &["a", "b", "c"]),
        ("id", &["1-0", "1-1", "1-2", "1-3", "1-4", "1-5", "1-7", "1-9"]),
        ("from", &[">", ">", ">", "0", "1-2"]),
        ("start", &["0", "$", "1-2"]),
        ("count", &["COUNT 1", "COUNT 3"]),
        ("noack", &["NOACK"]),
        ("claiming", &["JUSTID", "RETRYCOUNT 5", "FORCE RETRYCOUNT 1", "LASTID 1-3"]),
        ("rare", &["DEL s", "XDEL s 1-2", "XTRIM s MAXLEN 3", "XGROUP SETID s g 1-1", "XGROUP DESTROY s h"]),
    ];
    let (mut beside, mut rng) = (Beside::open(), SmallRng::seed_from_u64(1));
    for protocol in ["2", "3"] {
        beside.restart(protocol);
        beside.fuzz(1_000, &templates, &words, &mut rng);
    }
}

#[test]
#[ignore = "needs redis-server"]
fn approximate_trimming_keeps_as_many_entries_as_redis() {
    let mut beside = Beside::open();
    for ms in 1..=950 {
        beside.script(&format!("XADD long {ms} f v \n XADD capped MAXLEN ~ 120 {ms} f v \n XLEN capped"));
    }
    beside.script(
        "XTRIM long MAXLEN ~ 851
        XTRIM long MAXLEN ~ 850
        XTRIM long MAXLEN ~ 0 LIMIT 250
        XTRIM long MINID ~ 500
        XTRIM long MINID ~ 601 LIMIT 0
        XRANGE long - + COUNT 1
        XTRIM long MINID ~ 951",
    );
    let large = "v".repeat(5_000);
    for ms in 1..=10 {
        beside.script(&format!("XADD large MAXLEN ~ 3 {ms} f {large} \n XLEN large"));
    }
}

#[test]
fn automatic_ids_follow_the_clock_and_increase() {
    let door = Door::open();
    let (mut client, engine) = (door.client(), door.node.engine());
    let mut last = (engine.now_ms() - 1, u64::MAX);
    for _ in 0..100 {
        let id = client.say("XADD s * f v");
        let (ms, seq) = id.text().split_once('-').unwrap();
        let id = (ms.parse().unwrap(), seq.parse().unwrap());
        assert!(id > last && id.0 <= engine.now_ms(), "{id:?} after {last:?}");
        last = id;
    }
}

/// Redis 7.0 does not have `+`.
#[test]
fn plus_reads_the_last_entry() {
    let door = Door::open();
    let mut client = door.client();
    for request in ["XADD s 1 f v", "XADD s 2 f v", "XADD s 3 f v", "XDEL s 3"] {
        client.say(request);
    }
    assert_eq!(read(&mut client, "XREAD COUNT 5 STREAMS none s + +"), ["2-0"]);
    client.say("XTRIM s MAXLEN 0");
    assert_eq!(client.say("XREAD STREAMS s +"), line("*-1"));
}

/// The error of Redis 7.0 depends on earlier commands here.
#[test]
fn sequence_number_does_not_overflow_into_a_given_time() {
    let door = Door::open();
    let mut client = door.client();
    client.say(&format!("XADD s 9-{} f v", u64::MAX));
    let refused = client.say("XADD s 9-* f v");
    assert!(is_error(&refused, "ERR The ID specified in XADD is equal"), "{refused:?}");
}

#[test]
fn oversized_entry_is_refused_and_changes_nothing() {
    let door = Door::open();
    let mut client = door.client();
    let half = "v".repeat(rumour::values::VALUE_BYTES_LIMIT / 2);
    let refused = client.call(&["XADD", "s", "1", "f", &half, "g", &half]);
    assert!(is_error(&refused, "ERR"), "{refused:?}");
    assert_eq!(client.say("EXISTS s").number(), Some(0));
}

#[test]
fn entries_with_the_same_id_are_read_trimmed_and_deleted() {
    let nodes = Nodes::start(2, |node| node);
    // The engine does not route, so these writes are what two sides of a partition would make.
    for (door, last_ms) in nodes.iter().zip([3, 4]) {
        let added = door.node.engine().write(b"s", |key| {
            let mut stream = key.stream()?;
            (1..=last_ms).try_for_each(|ms| stream.add(StreamId { ms, seq: 0 }, b"\x01f\x01v"))
        });
        added.unwrap().unwrap();
    }
    let mut clients = [nodes[0].client(), nodes[1].client()];
    for client in &mut clients {
        eventually("both sides have merged", || client.say("XLEN s").number() == Some(7));
        assert_eq!(read(client, "XREAD STREAMS s 2"), ["3-0", "3-0", "4-0"]);
    }
    let [one, other] = &mut clients;
    assert_eq!(one.say("XADD s MAXLEN 7 4-* f v").text(), "4-1");
    assert_eq!(other.say("XDEL s 3").number(), Some(2));
    assert_eq!(one.say("XTRIM s MINID 2").number(), Some(1));
    for client in &mut clients {
        eventually("the removals have arrived", || client.say("XLEN s").number() == Some(4));
        assert_eq!(ids(&client.say("XRANGE s - +")), ["2-0", "2-0", "4-0", "4-1"]);
    }
}

#[test]
fn xsetid_cannot_issue_a_deleted_id_again() {
    let door = Door::open();
    let mut client = door.client();
    client.say_all(&["XADD s 1-1 f v", "XADD s 1-2 f v", "XDEL s 1-2", "COPY s copy"]);
    for request in ["XSETID s 1-1", "XSETID s 1-1 MAXDELETEDID 1-1", "XSETID copy 1-1"] {
        assert_line(
            &mut client,
            request,
            "-ERR The ID specified in XSETID is smaller than current max_deleted",
        );
    }
    assert_eq!(client.say("XADD s 1-* f v").text(), "1-3");
    client.say("XADD s 2-1 f v");
    assert_line(&mut client, "XSETID s 2-0", "-ERR The ID specified in XSETID is smaller than the target");
}
