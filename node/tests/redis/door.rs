//! Tests the Redis listener: limits, passwords, shutdown, and its reports about itself and its clients.

use std::time::Duration;

use crate::support::beside::Beside;
use crate::support::{Client, Door, Reply, assert_contains, bulk, encode, eventually, exchange, line, read};
use rumour::redis::{Password, RedisConfig, RedisDoor, RedisError};
use tokio::time::Instant;

const MIB: usize = 1024 * 1024;

#[test]
fn bind_reports_a_port_that_is_in_use() {
    let door = Door::open();
    let config = RedisConfig { addr: door.addr, ..RedisConfig::default() };
    let error = door.runtime.block_on(RedisDoor::bind(config)).unwrap_err();
    assert!(matches!(error, RedisError::Listen { addr, .. } if addr == door.addr));
    assert!(error.to_string().contains(&door.addr.to_string()), "{error}");
}

#[test]
fn shutdown_closes_every_connection_and_frees_the_port() {
    let mut door = Door::open();
    let (mut idle, mut half) = (door.client(), door.client());
    assert_eq!(idle.say("PING"), line("+PONG"));
    half.send(b"PING\r\n*2\r\n$4\r\nECHO\r\n$100\r\nunfinished");
    assert_eq!(half.reply(), line("+PONG"));
    // This client requests large replies and never reads them.
    let mut stuck = door.client();
    stuck.call(&["SET", "large", &"x".repeat(MIB)]);
    stuck.send(&encode(&["GET", "large"]).repeat(100));
    door.close();
    for client in [&mut idle, &mut half] {
        assert!(client.is_closed());
    }
    assert_eq!(read(&door.stats.connections_open), 0);
    std::net::TcpListener::bind(door.addr).unwrap();
}

#[test]
fn first_node_serves_requests_immediately_after_start() {
    for _ in 0..5 {
        let door = Door::open();
        let mut client = door.client();
        let began = Instant::now();
        for count in 1.. {
            assert_eq!(client.say("INCR n"), line(&format!(":{count}")));
            if began.elapsed() > Duration::from_millis(100) {
                break;
            }
        }
    }
}

#[test]
fn client_may_send_a_whole_pipeline_before_reading() {
    let (_door, mut client) = Door::with_client();
    let (old, new) = ("o".repeat(5 * MIB), "n".repeat(5 * MIB));
    client.call(&["SET", "large", &old]);
    let requests = [encode(&["GET", "large"]), encode(&["SET", "large", &new]), encode(&["GET", "large"])];
    client.send(&requests.concat());
    assert_eq!([client.reply(), client.reply(), client.reply()], [bulk(&old), line("+OK"), bulk(&new)]);
    const SETS: usize = 200_000;
    client.send(&encode(&["SET", "small", "x"]).repeat(SETS));
    (0..SETS).for_each(|_| assert_eq!(client.reply(), line("+OK")));
}

#[test]
fn buffered_replies_arrive_complete_and_in_order() {
    let (_door, mut client) = Door::with_client();
    // 11 MB exceeds the socket buffers but stays below the limit for pending replies.
    let texts: Vec<String> = (0..2_000).map(|at| format!("{at:04}").repeat(1 + at * 7 % 2_800)).collect();
    client.send(&texts.iter().flat_map(|text| encode(&["ECHO", text])).collect::<Vec<u8>>());
    for (at, text) in texts.iter().enumerate() {
        assert!(client.reply() == bulk(text), "reply {at}");
    }
}

#[test]
fn oversized_request_is_refused_and_connection_stays_usable() {
    let (_door, mut client) = Door::with_client();
    let mut pairs = vec!["MSET".to_owned()];
    pairs.extend((0..40).map(|at| if at % 2 == 0 { format!("k{at}") } else { "x".repeat(MIB) }));
    for (request, limit) in [
        (encode(&["SET", "k", &"x".repeat(9 * MIB)]), "8388608 is the limit"),
        (encode(&pairs), "over 16777216 bytes"),
    ] {
        client.send(&[&request[..], &encode(&["EXISTS", "k", "k0"])].concat());
        let error = client.reply().line();
        assert!(error.starts_with("-ERR ") && error.contains(limit), "{error}");
        assert_eq!(client.reply(), line(":0"));
    }
}

#[test]
fn clients_over_the_limit_are_rejected_until_one_leaves() {
    let door = Door::open_with(|config| config.max_clients = 3);
    let mut clients: Vec<Client> = (0..3).map(|_| door.client()).collect();
    for client in &mut clients {
        assert_eq!(client.say("PING"), line("+PONG"));
    }
    let mut turned_away = door.client();
    assert_eq!(turned_away.reply(), line("-ERR max number of clients reached"));
    assert!(turned_away.is_closed());
    assert_eq!(read(&door.stats.rejected_connections), 1);
    drop(clients.pop());
    eventually("the connection has ended", || read(&door.stats.connections_open) == 2);
    assert_eq!(door.client().say("PING"), line("+PONG"));
    assert_eq!(read(&door.stats.connections), 4);
}

#[test]
fn http_requests_are_not_executed() {
    let door = Door::open();
    let request = b"POST / HTTP/1.1\r\nSET k stolen\r\n\r\n";
    assert_eq!(exchange(door.addr, request), b"");
    let request = b"GET / HTTP/1.1\r\nHost: localhost\r\nSET k stolen\r\n\r\n";
    assert!(
        exchange(door.addr, request).starts_with(b"-ERR wrong number of arguments for 'get' command\r\n")
    );
    assert_eq!(door.client().say("EXISTS k").number(), Some(0));
    assert_eq!(read(&door.stats.protocol_errors), 2);
}

#[test]
fn values_up_to_the_limit_pass_and_replies_too_long_are_refused() {
    let (_door, mut client) = Door::with_client();
    let largest = "x".repeat(8 * MIB);
    assert_eq!(client.call(&["SET", "largest", &largest]), line("+OK"));
    assert_eq!(client.say("GET largest").text().len(), 8 * MIB);
    let mut request = vec!["MGET"];
    request.extend(["largest"; 7]);
    assert_eq!(client.call(&request).items().len(), 7);
    request.push("largest");
    let refused = "-ERR the reply is longer than 67108864 bytes; ask for fewer keys at a time";
    assert_eq!(client.call(&request), line(refused));
    assert_eq!(client.say("PING"), line("+PONG"));
    let key = "k".repeat(64 * 1024 + 1);
    let refused = client.call(&["SET", &key, "v"]).line();
    assert!(refused.starts_with("-ERR the key has 65537 bytes"), "{refused}");
    assert_eq!(client.say("DBSIZE").number(), Some(1));
}

/// Client libraries continue after a refused `SELECT` and assume that they are in the requested database.
#[test]
fn flushdb_is_refused_after_a_failed_select() {
    let (door, mut client) = Door::with_client();
    client.say("SET k v");
    for wrong in ["SELECT 16", "SELECT one", "SELECT 99999999999"] {
        assert!(client.say(wrong).line().starts_with("-ERR "));
        let refused = client.say("FLUSHDB").line();
        assert!(refused.contains("SELECT the intended one first"), "{refused}");
    }
    assert_eq!(client.say("DBSIZE").number(), Some(1));
    assert_eq!(door.client().say("EXISTS k").number(), Some(1));
    client.say("SELECT 0");
    assert_eq!(client.say("FLUSHDB"), line("+OK"));
    client.say("SELECT 16");
    client.say("RESET");
    assert_eq!(client.say("FLUSHDB"), line("+OK"));
    client.say("SET k v");
    client.say("SELECT 16");
    assert_eq!(client.say("FLUSHALL ASYNC"), line("+OK"), "it means every database");
    assert_eq!(client.say("DBSIZE").number(), Some(0));
}

#[test]
fn expiry_uses_the_clock_that_time_reports() {
    let (_door, mut client) = Door::with_client();
    let told = client.say("TIME");
    let part = |at: usize| told.items()[at].text().parse::<u64>();
    let (Ok(seconds), Ok(micros)) = (part(0), part(1)) else { panic!("{told:?}") };
    assert!(seconds > 1_700_000_000 && micros < 1_000_000, "{told:?}");
    client.say("SET k v");
    assert_eq!(client.say(&format!("EXPIREAT k {}", seconds + 100)).number(), Some(1));
    assert!(client.say("TTL k").number().is_some_and(|left| (40..=100).contains(&left)));
}

#[test]
fn last_reply_arrives_despite_unread_input() {
    let door = Door::open();
    for last in ["*1\r\n+\r\n", "QUIT\r\n"] {
        let mut client = door.client();
        client.send(&[last.as_bytes(), &[b'x'; 512 * 1024]].concat());
        assert!(
            matches!(client.reply(), Reply::Line(text) if text.starts_with("-ERR Protocol") || text == "+OK")
        );
        assert!(client.is_closed(), "reset instead of closed");
    }
}

#[test]
fn unauthenticated_requests_have_a_small_size_limit() {
    let door = Door::open_with(|config| config.password = Some(Password::new("pw")));
    assert!(
        exchange(door.addr, b"*11\r\n").starts_with(b"-ERR Protocol error: unauthenticated multibulk length")
    );
    let large = encode(&["AUTH", &"x".repeat(20_000)]);
    assert!(exchange(door.addr, &large).starts_with(b"-ERR Protocol error: unauthenticated bulk length"));
    let mut client = door.client();
    assert!(client.say("AUTH wrong").line().starts_with("-WRONGPASS"));
    assert_eq!(client.say("AUTH pw"), line("+OK"));
    assert_eq!(client.call(&["SET", "k", &"x".repeat(20_000)]), line("+OK"));
    assert_eq!(read(&door.stats.wrong_passwords), 1);
}

#[test]
fn clients_are_listed_while_they_are_connected() {
    let door = Door::open();
    let (mut one, mut two) = (door.client(), door.client());
    one.say("CLIENT SETNAME first");
    one.say("CLIENT SETINFO LIB-NAME library(x)");
    one.say("CLIENT SETINFO lib-ver 1.2");
    assert_eq!(one.say("CLIENT SETINFO LIB-WHAT 1"), line("-ERR Unrecognized option 'LIB-WHAT'"));
    let spaces = one.call(&["CLIENT", "SETINFO", "LIB-NAME", "a b"]);
    assert_eq!(spaces, line("-ERR lib-name cannot contain spaces, newlines or special characters."));
    two.say("HELLO 3");
    let id = one.say("CLIENT ID").number().unwrap();
    let Reply::Text('=', list) = two.say("CLIENT LIST") else { panic!("no verbatim text") };
    assert!(list.starts_with(&format!("txt:id={id} addr=127.0.0.1:")), "{list}");
    let parts = ["name=first", "lib-name=library(x)", "lib-ver=1.2", "cmd=client|list", "resp=3", "resp=2"];
    assert_contains(&list, &parts);
    let chosen = two.call(&["CLIENT", "LIST", "ID", &id.to_string(), "99"]);
    assert!(chosen.text().contains("name=first") && !chosen.text().contains("resp=3"), "{chosen:?}");
    drop(one);
    eventually("the first has left", || read(&door.stats.connections_open) == 1);
    assert!(!two.say("CLIENT LIST").text().contains("name=first"));
    assert!(
        two.say("CLIENT NO-TOUCH ON") == line("+OK") && two.say("CLIENT INFO").text().contains("flags=T")
    );
}

#[test]
fn help_lists_the_subcommands() {
    let door = Door::open();
    let help = door.client().say("client help");
    assert_eq!(help.items()[0], line("+CLIENT takes one of these subcommands:"));
    assert!(help.items().contains(&line("+SETNAME")) && help.items().contains(&line("+HELP")));
}

#[test]
fn info_has_the_fields_that_clients_expect() {
    let (_door, mut client) = Door::with_client();
    client.say("SET k v");
    let all = client.say("INFO").text().replace("\\r\\n", "\n");
    let parts = [
        "# Server\nredis_version:7.4.0\n",
        "\nrumour_version:",
        "\narch_bits:64\n",
        "\nmaxmemory_policy:allkeys-lfu\n",
        "\nloading:0\n",
        "\nrole:master\n",
        "\ncluster_enabled:0\n",
        "\n\n# Keyspace\ndb0:keys=1,expires=0,avg_ttl=0\n",
        "\nconnected_clients:1\n",
    ];
    assert_contains(&all, &parts);
    let everything = client.say("INFO everything").text().to_owned();
    assert_eq!(everything.matches("# ").count(), all.matches("# ").count() + 1);
    assert!(everything.contains("# Commandstats") && !all.contains("# Commandstats"));
    let some = client.say("INFO memory CLIENTS").text().replace("\\r\\n", "\n");
    assert!(
        some.contains("# Memory\n") && some.contains("# Clients\n") && some.matches("# ").count() == 2,
        "{some}"
    );
}

#[test]
#[ignore = "needs redis-server"]
fn incrbyfloat_wait_and_getkeys_replies_match_redis() {
    let mut beside = Beside::open();
    for protocol in ["2", "3"] {
        beside.restart(protocol);
        beside.script(
            "SET n 9007199254740993
             INCRBYFLOAT n 1
             INCRBYFLOAT n -3
             INCRBYFLOAT n 0.0
             SET n 9223372036854775807
             INCRBYFLOAT n 1
             WAIT 1 x
             WAIT x 1
             WAIT 1 -1
             COMMAND GETKEYS MSET a 1 b 2
             COMMAND GETKEYS ZUNIONSTORE to 2 a b WEIGHTS 1 2
             COMMAND GETKEYS OBJECT ENCODING k
             COMMAND GETKEYS GET a b
             COMMAND GETKEYS PING a
             COMMAND GETKEYS nothing a
             COMMAND GETKEYS PING",
        );
        beside.ours.say("ZADD z 3.2 a");
        let score = if protocol == "2" { bulk("3.2") } else { line(",3.2") };
        assert_eq!(beside.ours.say("ZSCORE z a"), score);
    }
    let slots = beside.ours.say("CLUSTER SLOTS");
    assert_eq!(slots.items()[0].items()[2].items()[3], Reply::Many('%', Vec::new()));
}
