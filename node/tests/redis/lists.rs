//! Lists at one node.

use rand::SeedableRng;
use rand::rngs::SmallRng;
use rumour::values::{Kind, PAYLOAD_BYTES_LIMIT, VALUE_BYTES_LIMIT};
use rumour::{CacheError, EvictionPolicy};

use crate::support::beside::Beside;
use crate::support::{Door, Reply, assert_line, is_error, line};

#[test]
#[ignore = "needs redis-server"]
fn list_commands_reply_as_in_redis() {
    Beside::open().replay(include_str!("support/lists.txt"));
}

#[test]
#[ignore = "needs redis-server"]
fn random_list_commands_reply_as_in_redis() {
    // The long values make lists span several chunks.
    let (long, longer) = ("x".repeat(900), "y".repeat(9_000));
    let words: &[(&str, &[&str])] = &[
        ("key", &["a", "a", "a", "b", "c"]),
        ("value", &["1", "2", "3", "four", "", &long, &long, &longer]),
        ("index", &["0", "1", "2", "5", "11", "40", "-1", "-2", "-3", "-12", "-50"]),
        ("count", &["0", "1", "2", "3"]),
        ("end", &["LEFT", "RIGHT"]),
        ("side", &["BEFORE", "AFTER"]),
        ("search", &["RANK 2", "RANK -1", "RANK -3", "COUNT 0", "COUNT 2", "MAXLEN 5"]),
    ];
    let growing = [
        "LPUSH key value value*",
        "RPUSH key value value*",
        "LPUSHX key value",
        "RPUSHX key value",
        "LINSERT key side value value",
        "LINSERT key side value value",
        "LPOP key count?",
        "RPOP key count?",
        "LMPOP 2 key key end COUNT count",
        "LMOVE key key end end",
        "RPOPLPUSH key key",
        "LSET key index value",
        "LLEN key",
        "LINDEX key index",
        "LRANGE key index index",
        "LPOS key value search*",
    ];
    let shrinking =
        ["LREM key index value", "LTRIM key index index", "COPY key key REPLACE", "RENAME key key"];
    let (mut beside, mut rng) = (Beside::open(), SmallRng::seed_from_u64(1));
    for protocol in ["2", "3"] {
        beside.restart(protocol);
        for _ in 0..4 {
            beside.fuzz(400, &growing, words, &mut rng);
            beside.script("LRANGE a 0 -1");
            beside.fuzz(200, &[&growing[..], &shrinking].concat(), words, &mut rng);
        }
    }
}

#[test]
#[ignore = "needs redis-server"]
fn pipelined_pushes_and_pops_reply_as_in_redis() {
    let mut beside = Beside::open();
    let runs = [
        ("LPUSH k", 5),
        ("rpush k", 40),
        ("LPUSH other", 3),
        ("RPOP k", 7),
        ("LPOP k", 45),
        ("LPOP other", 2),
    ];
    let requests = runs.into_iter().flat_map(|(request, count)| {
        (0..count).map(move |n| {
            if request.contains("POP") { format!("{request}\r\n") } else { format!("{request} {n}\r\n") }
        })
    });
    let requests = Vec::from_iter(requests);
    let [ours, real] = [&mut beside.ours, &mut beside.real].map(|client| {
        client.send(requests.concat().as_bytes());
        Vec::from_iter(requests.iter().map(|_| client.reply()))
    });
    assert_eq!(ours, real);
    assert!(beside.ours.say("INFO commandstats").text().contains("cmdstat_lpop:calls=47,"));
}

#[test]
fn full_node_allows_pops_and_loses_nothing_in_a_move() {
    let door = Door::open_on(|node| node.max_memory(1_000_000).eviction(EvictionPolicy::NoEviction), |_| {});
    let (mut client, job) = (door.client(), "j".repeat(10_000));
    let len = std::iter::repeat_with(|| client.call(&["RPUSH", "queue", &job]).number())
        .map_while(|len| len)
        .last();
    assert_line(&mut client, "LMOVE queue other LEFT LEFT", "-OOM");
    assert_eq!(client.say("LLEN queue").number(), len);
    for pop in ["LPOP queue", "BRPOP queue 0", "LMPOP 1 queue LEFT", "LTRIM queue 10 -1"] {
        assert!(!matches!(client.say(pop), Reply::Line(line) if line != "+OK"), "{pop}");
    }
    assert_eq!(client.say("RPUSH queue job").number(), len.map(|len| len - 12));
}

#[test]
fn full_node_stores_exactly_the_pipelined_pushes_that_it_confirms() {
    let door = Door::open_on(|node| node.max_memory(1_000_000).eviction(EvictionPolicy::NoEviction), |_| {});
    let mut client = door.client();
    let jobs = Vec::from_iter((0..600).map(|job| format!("{job:03000}")));
    let mut confirmed = Vec::new();
    for pipeline in jobs.chunks(20) {
        client
            .send(pipeline.iter().map(|job| format!("RPUSH queue {job}\r\n")).collect::<String>().as_bytes());
        for job in pipeline {
            match client.reply() {
                Reply::Line(error) if error.starts_with("-OOM") => {}
                reply => {
                    confirmed.push(job.as_str());
                    assert_eq!(reply.number(), Some(confirmed.len() as i64));
                }
            }
        }
    }
    assert!((100..400).contains(&confirmed.len()), "{}", confirmed.len());
    assert!(client.say("LRANGE queue 0 -1").items().iter().map(Reply::text).eq(confirmed));
}

#[test]
fn full_list_refuses_additions_and_loses_nothing() {
    let door = Door::open();
    let (mut client, value) = (door.client(), "v".repeat(VALUE_BYTES_LIMIT));
    let len = PAYLOAD_BYTES_LIMIT / VALUE_BYTES_LIMIT - 1;
    (0..len).for_each(|_| drop(client.call(&["RPUSH", "full", &value])));
    client.say("RPUSH full small");
    client.call(&["RPUSH", "source", &value]);
    for request in [
        &["LPUSH", "full", "fits", &value][..],
        &["LSET", "full", "-1", &value],
        &["LINSERT", "full", "BEFORE", "small", &value],
        &["LMOVE", "source", "full", "LEFT", "LEFT"],
    ] {
        assert!(is_error(&client.call(request), "ERR the key would take"), "{}", request[0]);
    }
    // The reply would exceed its limit.
    assert_line(&mut client, "LPOP full 20", "-ERR");
    assert_eq!(
        ["LLEN full", "LLEN source"].map(|len| client.say(len).number()),
        [Some(len as i64 + 1), Some(1)]
    );
    client.say("LTRIM full 1 -1");
    assert_eq!(client.call(&["LPUSH", "full", &value]).number(), Some(len as i64 + 1));
}

#[test]
fn lists_and_multi_value_registers_are_different_types() {
    let door = Door::open();
    let (mut client, cache) = (door.client(), door.node.cache());
    client.say("RPUSH list a");
    door.runtime.block_on(async {
        let wrong = CacheError::WrongType { wanted: Kind::Values };
        assert_eq!(cache.values("list").get().await, Err(wrong.clone()));
        assert_eq!(cache.values("list").put("b").await, Err(wrong));
        cache.values("register").put("b").await.unwrap();
    });
    for request in ["LPUSH register a", "LLEN register", "LMOVE list register LEFT LEFT"] {
        assert_line(&mut client, request, "-WRONGTYPE");
    }
    assert_eq!(client.say("LPOP list").text(), "a");
    door.runtime.block_on(cache.values("list").put("b")).unwrap();
    assert_eq!(client.say("TYPE list"), line("+values"));
}
