//! Compares the sorted set commands with a real Redis.

use std::collections::BTreeSet;

use crate::shared::effort;
use crate::support::beside::Beside;
use crate::support::{Door, Reply, eventually, line};
use rand::SeedableRng;
use rand::rngs::SmallRng;

const SCRIPT: &str = include_str!("support/sorted_sets.txt");

#[test]
#[ignore = "needs redis-server"]
fn scripted_commands_get_the_replies_of_redis() {
    Beside::open().script_in_both_protocols(SCRIPT);
}

const WORDS: &[(&str, &[&str])] = &[
    ("key", &["a", "a", "a", "a", "b", "b", "b", "c", "d", "string", "set", "missing"]),
    ("target", &["a", "b", "c", "d", "d", "string"]),
    ("rare", &["string", "string", "string", "c"]),
    ("names", &["names", "names", "names", "names", "names", "nothing"]),
    ("member", &["x", "y", "z", "1", "2", "33", "", "w", "xx", "xy"]),
    ("score", &["0", "1", "-1", "2.5", "3", "1e3", "-0.25", "7", "1", "2", "inf", "x"]),
    // Sums of these values are exact in any order.
    ("by", &["0", "1", "-1", "2.5", "3", "-0.25", "7", "1024", "x"]),
    ("flag", &["NX", "XX", "GT", "LT", "CH", "ch", "GT", "LT", "CH"]),
    ("from", &["0", "1", "-1", "(1", "2.5", "(2.5", "-inf", "+inf", "(inf", "7", "x", "("]),
    ("to", &["0", "1", "(1", "3", "(7", "-inf", "+inf", "inf", "1000", "inf", "x"]),
    ("low", &["-", "-", "[x", "(x", "[", "(", "[33", "+", "x", "(xx"]),
    ("high", &["+", "+", "[x", "(x", "[xy", "(z", "[z", "-", "x"]),
    ("rank", &["0", "1", "2", "-1", "-2", "-3", "5", "-9", "9", "x"]),
    (
        "limit",
        &[
            "LIMIT 0 1",
            "LIMIT 1 2",
            "LIMIT 0 -1",
            "LIMIT 2 -1",
            "LIMIT -1 2",
            "LIMIT 1 0",
            "LIMIT 1",
            "LIMIT x 1",
        ],
    ),
    ("scores", &["WITHSCORES", "withscores"]),
    ("option", &["WITHSCORES", "LIMIT 0 2", "LIMIT 1 -1", "REV", "rev", "BYSCORE", "BYLEX", "BOGUS"]),
    ("many", &["100", "20", "0", "-1x", "9"]),
    ("few", &["0", "1", "2", "3", "-1", "x", "100"]),
    ("number", &["1", "2", "3", "0", "-1", "x"]),
    ("weights", &["WEIGHTS 1 2", "WEIGHTS 0.5 -1 3", "WEIGHTS 2", "WEIGHTS x y", "WEIGHTS 0 0"]),
    (
        "aggregate",
        &["AGGREGATE SUM", "AGGREGATE MIN", "AGGREGATE MAX", "aggregate max", "AGGREGATE", "AGGREGATE x"],
    ),
];

const TEMPLATES: &[&str] = &[
    "ZADD key score member",
    "ZADD key score member score member",
    "ZADD key score member score member score member",
    "ZADD key flag score member",
    "ZADD key flag flag score member score member",
    "ZADD key flag? flag? INCR by member",
    "ZINCRBY key by member",
    "ZINCRBY key by member",
    "ZREM key member member*",
    "ZSCORE key member",
    "ZMSCORE key member*",
    "ZCARD key",
    "ZSCAN key 0",
    "ZCOUNT key from to",
    "ZRANK key member",
    "ZREVRANK key member",
    "ZRANGE key rank rank scores?",
    "ZRANGE key rank rank REV scores?",
    "ZRANGE key from to BYSCORE limit? scores?",
    "ZRANGE key to from REV BYSCORE scores? limit?",
    "ZRANGE key rank rank option*",
    "ZREVRANGE key rank rank scores?",
    "ZRANGEBYSCORE key from to scores? limit?",
    "ZREVRANGEBYSCORE key to from limit? scores?",
    "ZRANGESTORE target key rank rank option?",
    "ZRANGESTORE target key from to BYSCORE option? option?",
    "ZPOPMIN key few?",
    "ZPOPMAX key few?",
    "ZREMRANGEBYRANK key rank rank",
    "ZREMRANGEBYSCORE key from to",
    "ZADD names 0 member 0 member 0 member 0 member",
    "ZREM names member",
    "ZRANGE names low high BYLEX limit?",
    "ZRANGE names high low BYLEX REV limit?",
    "ZRANGEBYLEX names low high limit?",
    "ZREVRANGEBYLEX names high low limit?",
    "ZRANGEBYLEX names low high limit? scores?",
    "ZLEXCOUNT names low high",
    "ZREMRANGEBYLEX names low high",
    "ZRANGESTORE target names low high BYLEX option?",
    "ZUNION number key key* scores?",
    "ZUNION 2 key key weights? aggregate? scores?",
    "ZINTER 2 key key weights? aggregate? scores?",
    "ZINTER 3 key key key weights? aggregate? scores?",
    "ZDIFF number key key* scores?",
    "ZDIFF 2 key key weights? scores?",
    "ZUNIONSTORE target 2 key key weights? aggregate? scores?",
    "ZINTERSTORE target 2 key key weights? aggregate?",
    "ZDIFFSTORE target 2 key key aggregate?",
    "ZINTERCARD number key key*",
    "ZINTERCARD 2 key key LIMIT few",
    "DEL key",
    "EXISTS key",
    "TYPE key",
    "SET rare text",
    "SADD set member",
    "GET key",
    "EXPIRE key 100000",
    "PERSIST key",
];

#[test]
#[ignore = "needs redis-server"]
fn random_commands_get_the_replies_of_redis() {
    let mut both = Beside::open();
    let mut rng = SmallRng::seed_from_u64(1);
    for protocol in ["2", "3"] {
        both.restart(protocol);
        both.fuzz(2_500 * effort() as usize, TEMPLATES, WORDS, &mut rng);
    }
}

/// Redis uses a different encoding for a large set, and ranks are counted from either end.
#[test]
#[ignore = "needs redis-server"]
fn large_sorted_sets_get_the_replies_of_redis() {
    let mut both = Beside::open();
    let mut rng = SmallRng::seed_from_u64(2);
    let scores = ("score", &["1", "2.5", "-3", "0.1", "1e20", "3.3e-7"][..]);
    for protocol in ["2", "3"] {
        both.restart(protocol);
        for member in 0..700 {
            both.fuzz(1, &[&format!("ZADD big score m{member}")], &[scores], &mut rng);
        }
        both.fuzz(
            1_500,
            &[
                "ZRANGE big rank rank scores?",
                "ZREVRANGE big rank rank scores?",
                "ZRANK big member",
                "ZREVRANK big member",
                "ZRANGEBYSCORE big from to limit?",
                "ZREVRANGEBYSCORE big to from limit? scores?",
                "ZCOUNT big from to",
                "ZADD big score member",
                "ZREM big member",
                "ZPOPMIN big few",
                "ZPOPMAX big few",
                "ZREMRANGEBYRANK big few few",
            ],
            &[
                ("rank", &["0", "5", "100", "350", "400", "699", "-1", "-2", "-100", "-690", "1000"]),
                ("member", &["m0", "m1", "m350", "m699", "m500", "m20", "m21", "nobody"]),
                ("from", &["-3", "(1", "0.1", "-inf", "(0"]),
                ("to", &["2.5", "(2.5", "+inf", "1e20", "0"]),
                ("limit", &["LIMIT 0 10", "LIMIT 100 20", "LIMIT 650 -1"]),
                ("scores", &["WITHSCORES"]),
                scores,
                ("few", &["0", "1", "2"]),
            ],
            &mut rng,
        );
    }
}

/// Checks the replies of Redis 7.2 and later directly, because the installed Redis may be older.
#[test]
fn ranks_come_with_scores_when_asked_for() {
    let (_door, mut client) = Door::with_client();
    client.say("ZADD k 1 a 2.5 b inf c");
    client.say("SET string text");
    let (rank, flat) = (|rank: &str| line(&format!(":{rank}")), |score: &str| Reply::Text('$', score.into()));
    for protocol in [2, 3] {
        client.say(&format!("HELLO {protocol}"));
        let score = |score: &str| if protocol == 2 { flat(score) } else { line(&format!(",{score}")) };
        let pair = |of: &str, with: &str| Reply::Many('*', vec![rank(of), score(with)]);
        let (null_array, null) = if protocol == 2 { ("*-1", "$-1") } else { ("_", "_") };
        let arity = |command: &str| line(&format!("-ERR wrong number of arguments for '{command}' command"));
        let wrong_type = line("-WRONGTYPE Operation against a key holding the wrong kind of value");
        for (request, expected) in [
            ("ZRANK k b WITHSCORE", pair("1", "2.5")),
            ("ZREVRANK k b withscore", pair("1", "2.5")),
            ("ZRANK k c WITHSCORE", pair("2", "inf")),
            ("ZREVRANK k a WITHSCORE", pair("2", "1")),
            ("ZRANK k nobody WITHSCORE", line(null_array)),
            ("ZREVRANK missing a WITHSCORE", line(null_array)),
            ("ZRANK k nobody", line(null)),
            ("ZRANK k b", rank("1")),
            ("ZRANK k b WITHSCORES", line("-ERR syntax error")),
            ("ZRANK string b BOGUS", line("-ERR syntax error")),
            ("ZRANK string b WITHSCORE", wrong_type.clone()),
            ("ZRANK k b WITHSCORE WITHSCORE", arity("zrank")),
            ("ZREVRANK k b WITHSCORE 1", arity("zrevrank")),
            ("ZRANK k", arity("zrank")),
        ] {
            assert_eq!(client.say(request), expected, "{request} in version {protocol}");
        }
    }
}

#[test]
fn zlexcount_counts_what_zrangebylex_lists() {
    let (_door, mut client) = Door::with_client();
    let members = Vec::from_iter((0..1_000).map(|at| format!("0 {at:03}")));
    assert_eq!(client.say(&format!("ZADD k {}", members.join(" "))).number(), Some(1_000));
    let ranges = [("- +", 1_000), ("(000 +", 999), ("[100 (900", 800), ("(5 [5", 0), ("[900 [100", 0)];
    for (range, count) in ranges {
        assert_eq!(client.say(&format!("ZLEXCOUNT k {range}")).number(), Some(count), "{range}");
    }
    // With a second score, the ranks between the bounds include names outside them.
    client.say("ZADD k 1 500");
    for (range, _) in ranges {
        let listed = client.say(&format!("ZRANGEBYLEX k {range}")).items().len() as i64;
        assert_eq!(client.say(&format!("ZLEXCOUNT k {range}")).number(), Some(listed), "{range}");
    }
}

/// Tries every pair of bounds, including empty ranges and invalid bounds.
#[test]
#[ignore = "needs redis-server"]
fn zremrangebylex_removes_the_same_members_as_redis() {
    const BOUNDS: [&str; 16] =
        ["-", "+", "[", "(", "[a", "(a", "[ab", "(ab", "[b", "(b", "[c", "(c", "[zz", "(zz", "", "a"];
    let mut both = Beside::open();
    for min in BOUNDS {
        for max in BOUNDS {
            both.ask(&["DEL", "k"]);
            both.ask(&["ZADD", "k", "0", "", "0", "a", "0", "aa", "0", "ab", "0", "b", "0", "c"]);
            both.ask(&["ZLEXCOUNT", "k", min, max]);
            both.ask(&["ZREMRANGEBYLEX", "k", min, max]);
            both.ask(&["ZRANGE", "k", "0", "-1"]);
            both.ask(&["EXISTS", "k"]);
        }
    }
    for request in ["ZREMRANGEBYLEX missing [a [b", "ZREMRANGEBYLEX missing x [b", "ZREMRANGEBYLEX k - + +"] {
        both.script(request);
    }
}

#[test]
#[ignore = "needs redis-server"]
fn large_removals_match_redis() {
    let mut both = Beside::open();
    for removal in [
        "ZREMRANGEBYRANK k 100 -101",
        "ZREMRANGEBYRANK k 0 999",
        "ZREMRANGEBYSCORE k (10 70",
        "ZPOPMIN k 2500",
        "ZPOPMAX k 9000",
    ] {
        for in_transaction in [false, true] {
            both.ask(&["DEL", "k"]);
            // Several members of each score.
            let members = (0..3500).flat_map(|member| [(member % 90).to_string(), format!("m{member}")]);
            both.ask(&["ZADD".to_owned(), "k".to_owned()].into_iter().chain(members).collect::<Vec<_>>());
            let requests = if in_transaction { vec!["MULTI", removal, "EXEC"] } else { vec![removal] };
            requests.into_iter().for_each(|request| both.script(request));
            both.script("ZRANGE k 0 -1 WITHSCORES");
        }
    }
    both.ask(&["DEL", "k"]);
    let members = (0..2500).flat_map(|member| ["0".to_owned(), format!("m{member}")]);
    both.ask(&["ZADD".to_owned(), "k".to_owned()].into_iter().chain(members).collect::<Vec<_>>());
    both.script("ZREMRANGEBYLEX k (m10 [m9");
    both.script("ZRANGE k 0 -1");
}

#[test]
fn zrandmember_returns_random_members_with_their_scores() {
    let (_door, mut client) = Door::with_client();
    for member in 0..200 {
        client.say(&format!("ZADD k {member} {member}"));
    }
    // Members that were incremented and then removed leave empty entries behind.
    for member in 200..300 {
        client.say(&format!("ZINCRBY k 1 {member}"));
        client.say(&format!("ZREM k {member}"));
    }
    for (count, told) in [("10", 10), ("199", 199), ("200", 200), ("900", 200), ("-10", 10), ("-1000", 1000)]
    {
        let reply = client.call(&["ZRANDMEMBER", "k", count, "WITHSCORES"]);
        let picked: Vec<_> = reply.items().iter().map(Reply::text).collect();
        assert!(picked.chunks(2).all(|pair| pair[0] == pair[1]), "{picked:?}");
        let different: BTreeSet<_> = picked.iter().collect();
        assert_eq!(picked.len(), told * 2, "{count}");
        assert!(count.starts_with('-') || different.len() == told, "{count}");
    }
    let picked: BTreeSet<_> = (0..40).map(|_| client.say("ZRANDMEMBER k").text().to_owned()).collect();
    assert!(picked.len() > 20, "{picked:?}");
}

#[test]
fn zscan_returns_members_whose_scores_change_meanwhile() {
    let door = Door::open();
    let (mut client, mut other) = (door.client(), door.client());
    for member in 0..1_000 {
        client.say(&format!("ZADD k {member} {member}"));
    }
    let (mut cursor, mut met) = ("0".to_owned(), BTreeSet::new());
    loop {
        let reply = client.say(&format!("ZSCAN k {cursor} COUNT 50"));
        met.extend(reply.items()[1].items().chunks(2).map(|pair| pair[0].text().to_owned()));
        cursor = reply.items()[0].text().to_owned();
        if cursor == "0" {
            break;
        }
        for member in (0..1_000).step_by(7) {
            other.say(&format!("ZADD k {} {member}", 5000 + met.len()));
            other.say(&format!("ZINCRBY k 1 {}", member + 1));
        }
    }
    assert_eq!(met.len(), 1_000);
}

/// A no-op must not be replicated, and must not win over a concurrent write on another node.
#[test]
fn what_changes_nothing_is_not_written() {
    let door = Door::open();
    let (mut client, engine) = (door.client(), door.node.engine());
    client.say("ZADD k 1 a inf top");
    client.say("ZINCRBY k 2 counted");
    let version = || engine.read(b"k", |view| view.map(|view| view.version()));
    let before = version();
    for request in [
        "ZADD k 1 a",
        "ZADD k CH 1 a 2 counted",
        "ZADD k NX 5 a",
        "ZADD k XX 5 new",
        "ZADD k GT 0 a",
        "ZADD k LT INCR 1 a",
        "ZINCRBY k 0 a",
        "ZINCRBY k 5 top",
        "ZINCRBY k -inf top",
        "ZREM k new",
        "ZPOPMIN k 0",
        "ZREMRANGEBYRANK k 5 9",
        "ZREMRANGEBYSCORE k 7 9",
        "ZREMRANGEBYLEX k (x [x",
        "ZADD k x a",
    ] {
        client.say(request);
        assert_eq!(version(), before, "{request}");
    }
    client.say("ZINCRBY k 1 a");
    assert_ne!(version(), before);
    client.say("ZADD missing XX 1 a");
    client.say("ZREM missing a");
    client.say("ZUNIONSTORE missing 1 nothing");
    assert!(!engine.exists(b"missing"));
}

#[test]
#[ignore = "needs redis-server"]
fn pops_from_several_keys_get_the_replies_of_redis() {
    let mut both = Beside::open();
    both.replay(include_str!("support/sorted_set_pops.txt"));
    // A long pop runs in steps, which must all use the key of the first.
    let members = (0..1_000).flat_map(|member| [member.to_string(), format!("m{member}")]);
    both.ask(&["ZADD".to_owned(), "long".to_owned()].into_iter().chain(members).collect::<Vec<_>>());
    both.script(
        "ZADD next 1 a\nZMPOP 3 none long next MAX COUNT 700\nZMPOP 2 long next MIN COUNT 700\nZCARD next",
    );
}

#[test]
fn blocking_pops_wait_for_a_member() {
    let door = Door::open();
    let (mut waiter, mut writer) = (door.client(), door.client());
    for request in ["BZPOPMIN none z 30", "BZPOPMAX none z 30", "BZMPOP 30 2 none z MIN"] {
        waiter.send(format!("{request}\r\n").as_bytes());
        eventually("the client waits", || writer.say("INFO clients").text().contains("blocked_clients:1"));
        writer.say("ZADD z 1 a");
        assert_eq!(waiter.reply().items()[0].text(), "z", "{request}");
    }
    assert_eq!(waiter.say("BZMPOP 0.01 1 z MAX"), Reply::Line("*-1".to_owned()));
}
