//! Sends the same requests to rumour and a real Redis, and compares the replies.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::shared::effort;
use crate::support::beside::sorted;
use crate::support::{Client, Door, Reply, Server, encode, exchange};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use rumour::redis::Password;

/// Maximum difference in seconds between the TTLs of the two servers, which are queried one after the other.
const SLACK_S: i64 = 2;

/// Scripts with one request per line. Spaces separate arguments, and `''` is an empty argument.
const SCRIPTS: [&str; 6] = [
    include_str!("support/script.txt"),
    include_str!("support/transactions.txt"),
    include_str!("support/strings.txt"),
    include_str!("support/hashes.txt"),
    include_str!("support/databases.txt"),
    include_str!("support/tracking.txt"),
];

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().map(|word| if word == "''" { "" } else { word }).collect()
}

/// Sends `request` to both servers and describes any difference between the replies. TTLs may differ by the
/// time that passed between the two requests.
fn difference(ours: &mut Client, real: &mut Client, request: &[&str]) -> Option<String> {
    let (our, their) = (ours.call(request), real.call(request));
    let name = request.first().map_or_default(|name| name.to_uppercase());
    let (least, slack) = match name.as_str() {
        "TTL" => (1, SLACK_S),
        "PTTL" => (1, SLACK_S * 1000),
        // Idle times count the ticks of a clock of seconds, which may fall between two requests.
        "OBJECT" if request.get(1) == Some(&"IDLETIME") => (0, 1),
        _ => (1, 0),
    };
    if let (Some(ours), Some(theirs)) = (our.number(), their.number())
        && ours >= least
        && (ours - theirs).abs() <= slack
    {
        return None;
    }
    (our != their).then(|| format!("{request:?}: ours {our:?}, theirs {their:?}"))
}

fn compare(ours: &mut Client, real: &mut Client, request: &[&str]) {
    assert_eq!(difference(ours, real, request), None);
}

#[test]
#[ignore = "needs redis-server"]
fn scripted_commands_get_the_replies_of_redis_in_both_protocols() {
    let (door, redis) = (Door::unlimited(), Server::redis(&[]));
    let mut differences = Vec::new();
    for protocol in ["2", "3"] {
        let (mut ours, mut real) = (door.client(), redis.client());
        ours.call(&["HELLO", protocol]);
        real.call(&["HELLO", protocol]);
        for line in SCRIPTS.iter().flat_map(|script| script.lines()).filter(|line| !line.is_empty()) {
            differences.extend(difference(&mut ours, &mut real, &words(line)));
        }
        compare(&mut ours, &mut real, &["RESET"]);
        compare(&mut ours, &mut real, &["GET", "missing"]);
        compare(&mut ours, &mut real, &["QUIT"]);
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// The eviction policy decides whether idle time or frequency is available. Frequencies use rumour's own
/// scale.
#[test]
#[ignore = "needs redis-server"]
fn object_idletime_and_freq_availability_matches_redis() {
    for policy in ["noeviction", "volatile-ttl", "allkeys-lru", "allkeys-lfu"] {
        let door = Door::open_on(|node| node.eviction(policy.parse().unwrap()), |_| {});
        let redis = Server::redis(&["--maxmemory-policy", policy]);
        let (mut ours, mut real) = (door.client(), redis.client());
        for line in ["SET k v", "HSET h f v", "SADD s m", "GET k"] {
            compare(&mut ours, &mut real, &words(line));
        }
        for key in ["k", "h", "s", "missing"] {
            compare(&mut ours, &mut real, &["OBJECT", "IDLETIME", key]);
            let [our, their] = [&mut ours, &mut real].map(|client| client.call(&["OBJECT", "FREQ", key]));
            match their.number() {
                Some(_) => assert_eq!(our.number(), Some(if key == "k" { 6 } else { 5 }), "{policy} {key}"),
                None => assert_eq!(our, their, "{policy} {key}"),
            }
        }
        if policy == "noeviction" {
            std::thread::sleep(Duration::from_millis(2_100));
            let (our, their) = (ours.say("OBJECT IDLETIME h"), real.say("OBJECT IDLETIME h"));
            assert!(our.number() >= Some(2) && their.number() >= Some(2), "{our:?} {their:?}");
            assert!(ours.say("OBJECT IDLETIME h").number() >= Some(2), "asking is no use");
            compare(&mut ours, &mut real, &["HGET", "h", "f"]);
            compare(&mut ours, &mut real, &["OBJECT", "IDLETIME", "h"]);
        }
    }
}

#[test]
#[ignore = "needs redis-server"]
fn ttl_is_rounded_to_the_nearest_second() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    for mut client in [door.client(), redis.client()] {
        for (milliseconds, seconds) in [("100950", 101), ("101450", 101)] {
            // The transaction keeps a delay of this client from passing between the two commands.
            let replies = client.say_all(&["MULTI", &format!("SET k v PX {milliseconds}"), "TTL k", "EXEC"]);
            assert_eq!(replies[3].items()[1].number(), Some(seconds));
        }
    }
}

#[test]
#[ignore = "needs redis-server"]
fn password_authentication_matches_redis() {
    let door = Door::open_with(|config| config.password = Some(Password::new("pw")));
    let redis = Server::redis(&["--requirepass", "pw"]);
    let script = "
PING|BOGUS|GET|GET k|CLIENT BOGUS|CLIENT|HELLO|HELLO 3|HELLO 4|HELLO a|HELLO 3 SETNAME x
AUTH|AUTH nope|AUTH nobody pw|AUTH default nope|PING|AUTH pw|PING|AUTH nope|PING|RESET|PING|AUTH default pw|GET k
HELLO 3 AUTH default nope|HELLO 3 AUTH nobody pw|HELLO 4 AUTH default pw|PING
HELLO 3 SETNAME x AUTH default nope|PING|AUTH pw|CLIENT GETNAME
QUIT
";
    for session in script.lines().filter(|line| !line.is_empty()) {
        let (mut ours, mut real) = (door.client(), redis.client());
        for line in session.split('|') {
            compare(&mut ours, &mut real, &words(line));
        }
    }
}

#[test]
#[ignore = "needs redis-server"]
fn hello_matches_redis_except_for_version_and_id() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    for request in ["HELLO", "HELLO 2", "HELLO 3", "HELLO 3 AUTH default x SETNAME me"] {
        let (mut ours, mut real) = (door.client(), redis.client());
        let [our, their] = [&mut ours, &mut real].map(|client| {
            let Reply::Many(kind, mut items) = client.say(request) else { panic!("no greeting") };
            assert_eq!((items[2].text(), items[6].text()), ("version", "id"));
            assert!(items[7].number().is_some());
            (items[3], items[7]) = (Reply::Line("varies".into()), Reply::Line("varies".into()));
            (kind, items)
        });
        assert_eq!(our, their);
        compare(&mut ours, &mut real, &["CLIENT", "GETNAME"]);
    }
}

/// Sends each byte sequence on its own connection. Some of them are protocol errors.
#[test]
#[ignore = "needs redis-server"]
fn raw_bytes_are_answered_as_redis_does() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    let long = "x".repeat(300);
    let (sixty, fifty) = (&long[..60], &long[..50]);
    let unknown = format!("bogus {long} b\r\n{long} a b\r\nclient {long}\r\nbogus {sixty} {fifty} c d\r\n");
    let sessions = [
        "PING\r\n",
        "PING\n",
        "\r\n\r\n  \r\nPING\r\n",
        "ping 'a\\'b'\r\necho \"a\\x41\\r\\n\\t\\\"\"\r\necho 'x\r\n",
        "set a\"b\"c d\r\n",
        "set k \"unbalanced\r\n",
        "*0\r\n*-5\r\nPING\r\n",
        "*1\r\n$4\r\nPINGxx*1\r\n$4\r\nPING\r\n",
        "*1\r\n+PING\r\n",
        "*1\r\n$-1\r\n",
        "*1\r\n$a\r\n",
        "*1\r\n$01\r\na\r\n",
        "*1\r\n$99999999999\r\n",
        "*a\r\n",
        "* 1\r\n",
        "*+1\r\n",
        "*2147483648\r\n",
        "*2\r\n$3\r\nGET\r\n:1\r\n",
        "*3\r\n$3\r\nSET\r\n",
        "QUIT\r\nPING\r\n",
        "POST / HTTP/1.1\r\nHost: x\r\n\r\nPING\r\n",
        &unknown,
        "bogus \"a\\r\\nb\" \"c\\x00d\"\r\n\"bo\\ngus\" a\r\nclient \"a\\nb\"\r\nexpire k 1 \"a\\nb\"\r\n",
        "SET pipelined 1\r\nGET pipelined\r\nDEL pipelined\r\nGET pipelined\r\n",
        "RESET\r\nHELLO 3 BOGUS\r\nPING\r\n",
    ];
    for session in sessions {
        let [ours, theirs] = [door.addr, redis.addr].map(|addr| exchange(addr, session.as_bytes()));
        assert_eq!(ours.escape_ascii().to_string(), theirs.escape_ascii().to_string(), "{session:?}");
    }
}

/// Commands that were added after Redis 7.0, or that come from a module.
const NEWER: &str = "cl.throttle delex delifeq hexpire hexpireat hexpiretime hgetdel hgetex hpersist hpexpire \
    hpexpireat hpexpiretime hpttl hsetex httl msetex waitaof";

/// Commands that gained an optional argument after Redis 7.0, which turns their arity into a minimum.
const LONGER: [&str; 2] = ["zrank", "zrevrank"];

/// Commands that Redis 7.0 still refuses in scripts.
const SCRIPTABLE: [&str; 7] = ["blmove", "blpop", "bzpopmax", "bzpopmin", "brpop", "brpoplpush", "wait"];

/// Compares `COMMAND INFO` for every supported command: name, arity, flags, keys, categories and tips.
#[test]
#[ignore = "needs redis-server"]
fn commands_describe_themselves_as_in_redis() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    let (mut ours, mut real) = (door.client(), redis.client());
    let commands = ours.say("COMMAND");
    let count = i64::try_from(commands.items().len()).unwrap();
    assert_eq!(ours.say("COMMAND COUNT").number(), Some(count));
    assert_eq!(ours.say("COMMAND INFO"), commands);
    assert!(count > 25);
    for command in commands.items() {
        let name = command.items()[0].text();
        let theirs = real.call(&["COMMAND", "INFO", name]);
        let theirs = &theirs.items()[0];
        if matches!(theirs, Reply::Line(_)) {
            // The command is specific to rumour or newer than Redis 7.0.
            assert!(name.starts_with("rumour.") || NEWER.split(' ').any(|newer| newer == name), "{name}");
            continue;
        }
        let (our, mut their) = (described(command), described(theirs));
        if LONGER.contains(&name) {
            assert_eq!((our[1].as_str(), their[1].as_str()), (r#"Line(":-3")"#, r#"Line(":3")"#));
            their[1].clone_from(&our[1]);
        }
        if SCRIPTABLE.contains(&name) {
            their[2] = their[2].replace(r#"Line("+noscript")"#, "");
        }
        assert_eq!(our, their);
        for command in command.items()[9].items() {
            let name = command.items()[0].text();
            match theirs.items()[9].items().iter().find(|theirs| theirs.items()[0].text() == name) {
                Some(theirs) => assert_eq!(described(command), described(theirs)),
                // Subcommands added after Redis 7.0 have nothing to compare with.
                None => assert!(
                    ["client|setinfo", "client|no-touch", "cluster|myshardid"].contains(&name),
                    "{name}"
                ),
            }
        }
    }
}

/// Returns the compared fields of a command description: all but key specifications and subcommands.
fn described(command: &Reply) -> Vec<String> {
    let fields = command.items();
    assert_eq!(fields.len(), 10);
    let sorted = |field: &Reply| match field {
        // Redis lists tips in the order of its source files, so order is ignored.
        Reply::Many(_, items) => {
            let mut items: Vec<_> = items.iter().map(|item| format!("{item:?}")).collect();
            items.sort();
            items.concat()
        }
        other => format!("{other:?}"),
    };
    fields[..8].iter().map(sorted).collect()
}

/// Generates requests on a few keys, so that they interact. TTLs are far apart, so that no result depends on
/// a millisecond.
fn request() -> impl Strategy<Value = Vec<String>> {
    let key = || prop::sample::select(vec!["a", "b", "c", "d"]).prop_map(str::to_owned);
    let seconds = || (1_000_i64..1_000_000_000).prop_map(|seconds| seconds.to_string());
    let number = || prop_oneof![8 => seconds(), 1 => prop::sample::select(vec!["0", "-7", "x", ""]).prop_map(str::to_owned)];
    let option = || {
        let plain = prop::sample::select(vec!["NX", "XX", "GET", "KEEPTTL", "xx", "get", "bogus"]);
        prop_oneof![
            4 => plain.prop_map(|option| vec![option.to_owned()]),
            2 => number().prop_map(|seconds| vec!["EX".to_owned(), seconds]),
            1 => number().prop_map(|seconds| vec!["px".to_owned(), format!("{seconds}000")]),
            1 => number().prop_map(|seconds| vec!["EXAT".to_owned(), format!("9{seconds}")]),
        ]
    };
    let condition = prop::sample::select(vec!["NX", "XX", "GT", "LT", "gt", "bogus"]).prop_map(str::to_owned);
    let command = |name: &str| {
        let name = name.to_owned();
        move |args: Vec<String>| [vec![name.clone()], args].concat()
    };
    let keys = || prop::collection::vec(key(), 0..4);
    prop_oneof![
        4 => (key(), "[a-z]{0,3}", prop::collection::vec(option(), 0..3)).prop_map(|(key, value, options)| {
            [vec!["SET".to_owned(), key, value], options.concat()].concat()
        }),
        4 => (prop::sample::select(vec!["EXPIRE", "PEXPIRE"]), key(), number(), prop::collection::vec(condition, 0..3))
            .prop_map(|(name, key, number, conditions)| {
                let number = if name == "PEXPIRE" { format!("{number}000") } else { number };
                [vec![name.to_owned(), key, number], conditions].concat()
            }),
        4 => (prop::sample::select(vec!["GET", "TTL", "PTTL", "TYPE", "PERSIST", "GETDEL", "EXISTS"]), key())
            .prop_map(|(name, key)| vec![name.to_owned(), key]),
        1 => keys().prop_map(command("DEL")),
        1 => keys().prop_map(command("MGET")),
        1 => keys().prop_map(command("EXISTS")),
        1 => keys().prop_map(command("MSET")),
    ]
}

/// Returns a runner that generates the same values in every run.
fn runner() -> TestRunner {
    TestRunner::new_with_rng(Config::default(), TestRng::deterministic_rng(RngAlgorithm::ChaCha))
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_get_the_replies_of_redis() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    let (mut ours, mut real) = (door.client(), redis.client());
    let (mut runner, strategy) = (runner(), request());
    for _ in 0..1_200 * effort() {
        let request = strategy.new_tree(&mut runner).unwrap().current();
        compare(&mut ours, &mut real, &request.iter().map(String::as_str).collect::<Vec<_>>());
    }
}

/// Generates commands with arbitrary valid and invalid arguments. None of them makes a key expire in the near
/// future. Numbers are small and fractions are exact in binary, because Redis calculates with higher
/// precision and would print more digits for other values.
fn anything() -> impl Strategy<Value = Vec<String>> {
    const NAMES: &str =
        "SET GET INCR DECR INCRBY DECRBY INCRBYFLOAT APPEND STRLEN GETRANGE SETRANGE GETEX GETSET
        GETDEL SETNX MSETNX EXPIREAT PEXPIREAT EXPIRETIME PEXPIRETIME RENAME RENAMENX COPY TOUCH
        DEL MSET MGET HSET HGET HMSET HMGET HGETALL HDEL HEXISTS HLEN HKEYS HVALS HINCRBY
        HINCRBYFLOAT HSETNX HSTRLEN TYPE EXISTS PERSIST MULTI EXEC DISCARD WATCH UNWATCH";
    let names = Vec::from_iter(NAMES.split_ascii_whitespace());
    let word = prop_oneof![
        6 => prop::sample::select(vec!["a", "b", "c", "d"]),
        6 => prop::sample::select(vec!["0", "1", "2", "-1", "-3", "7", "12", "0.5", "-1.25", "3.75"]),
        2 => prop::sample::select(vec!["x", "", "007", "1e2", "text", "-0", "+1"]),
        1 => prop::sample::select(vec!["NX", "XX", "GET", "REPLACE", "PERSIST", "KEEPTTL", "DB", "9999999999"]),
    ];
    (prop::sample::select(names), prop::collection::vec(word, 0..5))
        .prop_map(|(name, words)| [vec![name], words].concat().into_iter().map(str::to_owned).collect())
}

/// Returns `reply` with every array sorted, because the order of hash fields is unspecified.
fn unordered(reply: &Reply) -> Reply {
    match reply {
        Reply::Many(kind, items) => sorted(Reply::Many(*kind, items.iter().map(unordered).collect())),
        other => other.clone(),
    }
}

#[test]
#[ignore = "needs redis-server"]
fn random_arguments_get_the_replies_of_redis() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    let (mut ours, mut real) = (door.client(), redis.client());
    let (mut runner, strategy) = (runner(), anything());
    for _ in 0..2_000 * effort() {
        let request = strategy.new_tree(&mut runner).unwrap().current();
        let (our, their) = (ours.call(&request), real.call(&request));
        let same = match request[0].as_str() {
            "HGETALL" | "HKEYS" | "HVALS" | "EXEC" => unordered(&our) == unordered(&their),
            _ => our == their,
        };
        assert!(same, "{request:?}: ours {our:?}, theirs {their:?}");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn patterns_find_the_same_keys() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    let (mut ours, mut real) = (door.client(), redis.client());
    let alphabet = b"ab-]^\\*";
    let mut keys: Vec<Vec<u8>> = vec![Vec::new()];
    for length in 0..3 {
        let longest: Vec<_> = keys.iter().filter(|key| key.len() == length).cloned().collect();
        keys.extend(longest.iter().flat_map(|key| alphabet.iter().map(|byte| [&key[..], &[*byte]].concat())));
    }
    // The empty key is left out, because Redis 7.0 matches it only with the pattern `*`.
    keys.remove(0);
    for key in &keys {
        for client in [&mut ours, &mut real] {
            client.call(&[&b"SET"[..], key, b"v"]);
        }
    }
    let (mut runner, strategy) = (runner(), r"[ab*?\[\]^\\-]{1,7}");
    for _ in 0..150 * effort() {
        let pattern = strategy.new_tree(&mut runner).unwrap().current();
        let [our, their] = [&mut ours, &mut real].map(|client| sorted(client.call(&["KEYS", &pattern])));
        assert_eq!(our, their, "{pattern}");
    }
    let scan = |client: &mut Client, options| BTreeSet::from_iter(client.scan(options).0);
    for options in ["COUNT 3", "MATCH a*", "MATCH [^a]? COUNT 100", "TYPE string"] {
        assert_eq!(scan(&mut ours, options), scan(&mut real, options), "{options}");
    }
    assert_eq!(scan(&mut ours, "").len(), keys.len());
}

#[test]
#[ignore = "needs redis-server"]
fn a_long_pipeline_is_answered_in_order() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    let mut bytes = Vec::new();
    for turn in 0..5_000 {
        let (key, value) = (format!("key{}", turn % 7), format!("value{turn}"));
        bytes.extend(encode(&["SET", &key, &value]));
        bytes.extend(encode(&["GET", &key]));
        bytes.extend(encode(&["BOGUS", &value]));
    }
    let [ours, theirs] = [door.addr, redis.addr].map(|addr| {
        let mut client = Client::connect(addr);
        let mut writer = client.stream.get_ref().try_clone().unwrap();
        let bytes = bytes.clone();
        let writing = std::thread::spawn(move || std::io::Write::write_all(&mut writer, &bytes).unwrap());
        let replies: Vec<_> = (0..15_000).map(|_| client.reply()).collect();
        writing.join().unwrap();
        replies
    });
    assert_eq!(ours, theirs);
}
