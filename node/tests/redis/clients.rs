//! Runs unmodified clients against the Redis port: redis-py, redis-cli and redis-benchmark. They must be
//! installed.

use std::io::{Seek, Write};
use std::process::Command;

use crate::support::{Door, printed_by};
use rumour::redis::Password;

fn redis_cli(door: &Door, args: &[&str], input: &str) -> String {
    let mut stdin = tempfile::tempfile().unwrap();
    stdin.write_all(input.as_bytes()).and_then(|()| stdin.rewind()).unwrap();
    printed_by(Command::new("redis-cli").args(["-p", &door.addr.port().to_string()]).args(args).stdin(stdin))
}

#[test]
#[ignore = "needs python3 with redis-py"]
fn a_redis_py_session_runs_in_both_protocols() {
    let door = Door::open_on(|node| node.max_memory(0), |config| config.password = Some(Password::new("pw")));
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/redis/support/session.py");
    for protocol in ["2", "3"] {
        printed_by(Command::new("python3").args([script, &door.addr.port().to_string(), protocol]));
    }
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_talks_in_both_protocols() {
    let door = Door::open();
    assert_eq!(redis_cli(&door, &["SET", "k", "v", "EXAT", "4102444800"], ""), "OK\n");
    assert_eq!(redis_cli(&door, &["-3", "GET", "k"], ""), "v\n");
    assert_eq!(redis_cli(&door, &["EXPIRETIME", "k"], ""), "4102444800\n");
    assert_eq!(
        redis_cli(&door, &[], "DEL k\nGET k\nBOGUS\n"),
        "1\n\nERR unknown command 'BOGUS', with args beginning with: \n\n"
    );
    assert!(
        redis_cli(&door, &["-3", "--json", "COMMAND", "DOCS", "get"], "")
            .contains("Returns the value of a key.")
    );
    assert!(redis_cli(&door, &["INFO", "server"], "").contains("redis_mode:standalone"));
    let piped = redis_cli(&door, &["--pipe"], "SET a 1\r\nSET b 2\r\n");
    assert!(piped.contains("errors: 0, replies: 2"), "{piped}");
    assert_eq!(redis_cli(&door, &["--scan", "--pattern", "[ab]"], "").lines().count(), 2);
}

#[test]
#[ignore = "needs redis-benchmark"]
fn redis_benchmark_finishes_without_errors() {
    let door = Door::open();
    for protocol in [&[][..], &["-3"]] {
        let words = format!("-p {} -t ping,set,get,mset -n 4000 -r 1000 -d 100 -P 16 -q", door.addr.port());
        let text = printed_by(Command::new("redis-benchmark").args(words.split(' ')).args(protocol));
        assert!(text.contains("requests per second"), "{text}");
        assert!(!text.contains("ERR") && !text.contains("WARN") && !text.contains("rror"), "{text}");
    }
    // SET and MSET each draw from 1000 keys.
    assert!((900..=2000).contains(&door.node.engine().len()), "{}", door.node.engine().len());
}
