//! Tests the `INFO` fields that monitoring tools read, and compares them with a real Redis after the same
//! requests.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::support::{Client, Door, Reply, Server, encode, eventually};

/// Returns the fields of the given `INFO` sections by name.
fn info(client: &mut Client, sections: &str) -> BTreeMap<String, String> {
    let text = client.say(&format!("INFO {sections}")).text().replace("\\r\\n", "\n");
    let fields = text.lines().filter_map(|line| line.split_once(':'));
    fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn number(fields: &BTreeMap<String, String>, name: &str) -> f64 {
    fields.get(name).and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {name} in {fields:?}"))
}

/// Returns one part of a field such as `keys=1,expires=0`.
fn part(fields: &BTreeMap<String, String>, name: &str, part: &str) -> f64 {
    let parts = fields.get(name).unwrap_or_else(|| panic!("no {name} in {fields:?}"));
    let found = parts.split(',').find_map(|each| each.strip_prefix(part)?.strip_prefix('='));
    found.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {part} in {parts}"))
}

/// Returns the counters that must match between the servers, without timings.
fn counted(client: &mut Client) -> BTreeMap<String, String> {
    let mut fields = info(client, "stats commandstats errorstats");
    let same = ["keyspace_hits", "keyspace_misses", "total_error_replies", "total_connections_received"];
    fields.retain(|name, _| same.contains(&&name[..]) || name.contains("stat_") && name != "cmdstat_info");
    for value in fields.values_mut() {
        let timeless = value.split(',').filter(|part| !part.starts_with("usec"));
        *value = timeless.collect::<Vec<_>>().join(",");
    }
    fields
}

#[test]
#[ignore = "needs redis-server"]
fn hits_errors_and_calls_are_counted_as_redis_counts_them() {
    let (door, redis) = (Door::unlimited(), Server::redis(&[]));
    let (mut ours, mut real, mut differences) = (door.client(), redis.client(), Vec::new());
    // `INFO` uses separate connections, because inside a transaction it would be queued.
    let (mut our_watcher, mut real_watcher) = (door.client(), redis.client());
    // A connection is counted when it is accepted. Without this `PING`, that could happen after the first
    // `RESETSTAT`.
    assert_eq!(our_watcher.say("PING"), real_watcher.say("PING"));
    for line in "CONFIG RESETSTAT|SET k v|GET k|GET missing|MGET k missing k|EXISTS k k missing|TTL missing|TYPE k|STRLEN k|TOUCH k missing
        OBJECT ENCODING k|OBJECT IDLETIME k|GETDEL missing|GETEX k|GETSET k w|SET k v GET|SET new v GET|SETNX k v
        SETNX nx v|MSETNX k v l w|APPEND k x|GETRANGE k 0 1|SET n 1|INCR n|INCR k|DEL n missing|EXPIRE k 100|PERSIST k
        HSET h f v|HGET h f|HGET h g|HGETALL missing|HMGET h f g|HGET k f|SADD s a b|SADD t b c|SINTER s t|SINTER s missing
        SUNION s t|SUNIONSTORE d s t missing|SINTERCARD 2 s t|SMOVE s t a|SPOP missing|ZADD z 1 a|ZADD y 2 a|ZSCORE z a
        ZUNION 2 z y|ZUNIONSTORE x 2 z missing|ZRANGESTORE x z 0 -1|ZRANGE z 0 -1|COPY k copied|COPY missing c|RENAME k k2
        HLEN h|HKEYS h|HEXISTS h f|HSTRLEN h f|HRANDFIELD h|HSCAN h 0|HINCRBY h n 1|HDEL h f|SCARD s|SMEMBERS s|SISMEMBER s a
        SMISMEMBER s a b|SRANDMEMBER s|SSCAN s 0|SREM s b|ZCARD z|ZRANK z a|ZMSCORE z a b|ZCOUNT z 0 9|ZRANGEBYSCORE z 0 9
        ZRANDMEMBER z|ZSCAN z 0|ZINCRBY z 1 a|ZREM z missing|ZPOPMIN z|ZREMRANGEBYRANK missing 0 1|EXPIRETIME k2|PTTL k2
        RENAMENX k2 t|CONFIG RESETSTAT|GET k2|BOGUS|GET|CLIENT|CLIENT BOGUS|CLIENT ID|HGET k2 f
        MULTI|GET k2|HGET k2 f|GET|EXEC|MULTI|GET k2|HGET k2 f|EXEC|EXEC|SELECT 9|CONFIG GET maxclients"
        .split(['|', '\n'])
    {
        let (our, their) = (ours.say(line), real.say(line));
        let is_error = |reply: &Reply| matches!(reply, Reply::Line(text) if text.starts_with('-'));
        assert_eq!(is_error(&our), is_error(&their), "{line}: {our:?} {their:?}");
        let (our, their) = (counted(&mut our_watcher), counted(&mut real_watcher));
        let differs = |name: &&String| our.get(*name) != their.get(*name);
        for name in our.keys().chain(their.keys()).filter(differs) {
            differences.push(format!("{name} after {line}: {:?} {:?}", our.get(name), their.get(name)));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn info_reports_expiring_keys_and_their_average_ttl() {
    let door = Door::open();
    let mut client = door.client();
    assert!(info(&mut client, "keyspace").is_empty());
    for request in ["SET k v", "SET a v EX 100", "HSET h f v", "EXPIRE h 300", "SET gone v PX 1", "GET k"] {
        client.say(request);
    }
    std::thread::sleep(Duration::from_millis(5));
    client.say("GET gone");
    let fields = info(&mut client, "keyspace stats");
    assert_eq!((part(&fields, "db0", "keys"), part(&fields, "db0", "expires")), (3.0, 2.0));
    let left_ms = part(&fields, "db0", "avg_ttl");
    assert!((190_000.0..=200_000.0).contains(&left_ms), "{left_ms}");
    for (name, count) in [("expired_keys", 1.0), ("keyspace_hits", 1.0), ("keyspace_misses", 1.0)] {
        assert_eq!(number(&fields, name), count, "{name}");
    }
    client.say("SET a v");
    client.say("PERSIST h");
    assert_eq!(info(&mut client, "keyspace")["db0"], "keys=3,expires=0,avg_ttl=0");
}

#[test]
fn info_identifies_the_run_and_shows_sizes_and_clients() {
    let [door, other] = [(); 2].map(|()| Door::open_on(|node| node.max_memory(3 << 19), |_| {}));
    let mut client = door.client();
    client.say_all(&["CLIENT TRACKING ON", "GET a", "WATCH b"]);
    let fields = info(&mut client, "all");
    assert_eq!(fields["run_id"].len(), 40);
    assert_ne!(fields["run_id"], info(&mut other.client(), "server")["run_id"]);
    assert_eq!(fields["maxmemory_human"], "1.50M");
    assert!(["used_memory_human", "used_memory_peak_human"].iter().all(|name| fields.contains_key(*name)));
    for name in ["tracking_clients", "tracking_total_keys", "watching_clients", "total_watched_keys"] {
        assert_eq!(fields[name], "1", "{name}");
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc, which only Linux has")]
fn info_reports_traffic_memory_and_cpu_time() {
    const GETS: usize = 10_000;
    let door = Door::open();
    let (mut client, mut other) = (door.client(), door.client());
    client.call(&["SET", "k", &"v".repeat(1000)]);
    let request = encode(&["GET", "k"]);
    client.send(&request.repeat(GETS));
    (0..GETS).for_each(|_| assert_eq!(client.reply().text().len(), 1000));
    let fields = info(&mut other, "all");
    let at_least =
        |name: &str, least: usize| assert!(number(&fields, name) >= least as f64, "{name}: {fields:?}");
    at_least("total_commands_processed", GETS);
    at_least("total_net_input_bytes", GETS * request.len());
    at_least("total_net_output_bytes", GETS * 1000);
    at_least("keyspace_hits", GETS);
    at_least("used_memory_peak", 1000);
    at_least("mem_fragmentation_ratio", 1);
    assert!(number(&fields, "used_cpu_user") + number(&fields, "used_cpu_sys") > 0.0);
    assert_eq!(part(&fields, "cmdstat_get", "calls"), GETS as f64);
    let (usec, per_call) =
        (part(&fields, "cmdstat_get", "usec"), part(&fields, "cmdstat_get", "usec_per_call"));
    assert!(usec > 0.0 && (usec / GETS as f64 - per_call).abs() < 0.01, "{usec} {per_call}");
    eventually("the rate is told", || {
        let fields = info(&mut door.client(), "stats");
        number(&fields, "instantaneous_ops_per_sec") > 0.0
            && number(&fields, "instantaneous_output_kbps") > 0.0
    });
    other.say("CONFIG RESETSTAT");
    let fields = info(&mut other, "stats commandstats");
    assert_eq!((number(&fields, "keyspace_hits"), number(&fields, "total_commands_processed")), (0.0, 1.0));
    assert!(!fields.contains_key("cmdstat_get"));
}

#[test]
#[ignore = "needs redis-server"]
fn slowlog_matches_redis() {
    let (door, redis) = (Door::open(), Server::redis(&["--slowlog-log-slower-than", "10000000"]));
    let (mut ours, mut real) = (door.client(), redis.client());
    for line in ["GET 1 2", "GET x", "GET -2", "GET", "LEN", "LEN x", "RESET", "GET -1", "BOGUS"] {
        let line = format!("SLOWLOG {line}");
        assert_eq!(ours.say(&line), real.say(&line), "{line}");
    }
    assert_eq!(ours.say("CONFIG GET slowlog-max-len"), real.say("CONFIG GET slowlog-max-len"));
    real.say("CONFIG SET slowlog-log-slower-than 0");
    let mut request = vec!["SADD".to_owned(), "k".repeat(200)];
    request.extend((0..100_000).map(|member| member.to_string()));
    let [our, their] = [&mut ours, &mut real].map(|client| {
        client.say("CLIENT SETNAME slow");
        assert_eq!(client.call(&request).number(), Some(100_000));
        let latest = client.say("SLOWLOG GET 1");
        let Reply::Many(_, parts) = &latest.items()[0] else { panic!("no entry: {latest:?}") };
        assert!(parts[1].number() > Some(1_700_000_000) && parts[2].number() > Some(0), "{parts:?}");
        assert!(parts[4].text().starts_with("127.0.0.1:"), "{parts:?}");
        (parts[3].clone(), parts[5].clone())
    });
    assert_eq!(our, their);
    // On a busy machine, other requests may be slow enough to be logged too.
    assert!(ours.say("SLOWLOG LEN").number() >= Some(1));
}

#[test]
fn error_codes_of_scripts_neither_fill_memory_nor_add_fields() {
    let door = Door::open();
    let mut client = door.client();
    let odd_codes = ["A\r\nrole:slave".to_owned(), "L".repeat(1000)];
    for code in odd_codes.into_iter().chain((0..200).map(|number| format!("CODE{number}"))) {
        client.call(&["EVAL", "return redis.error_reply(ARGV[1] .. ' message')", "0", &code]);
    }
    let codes = info(&mut client, "errorstats");
    assert!(codes.keys().all(|name| name.starts_with("errorstat_") && name.len() < 100), "{codes:?}");
    assert_eq!(codes.len(), 128);
    assert_eq!(codes["errorstat_CODE0"], "count=1");
    assert_eq!(info(&mut client, "stats")["total_error_replies"], "202");
}
