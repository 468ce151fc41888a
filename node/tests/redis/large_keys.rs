//! Tests commands that work on copies of large keys, so that other clients are not blocked.

use std::thread;

use crate::support::Door;
use crate::support::beside::Beside;

/// A member count above the maximum that a command processes with the shard locked.
const MANY: usize = 6_000;

fn numbered(command: &str, numbers: impl Iterator<Item = usize>) -> Vec<String> {
    command.split(' ').map(str::to_owned).chain(numbers.map(|number| number.to_string())).collect()
}

#[test]
#[ignore = "needs redis-server"]
fn commands_on_large_keys_match_redis() {
    let mut both = Beside::open();
    both.ask(&numbered("SADD s", 0..MANY));
    both.ask(&numbered("SADD t", MANY / 2..MANY * 2));
    both.ask(&numbered("ZADD z", (0..MANY).flat_map(|member| [member % 100, member])));
    both.ask(&numbered("HSET h", 0..2 * MANY));
    both.script(include_str!("support/large_keys.txt"));
}

#[test]
fn rename_loses_no_concurrently_added_members() {
    const STEP: usize = 500;
    const STEPS: usize = 200;
    let door = Door::open();
    let mut adding = door.client();
    let adds = thread::spawn(move || {
        for step in 0..STEPS {
            let added = adding.call(&numbered("SADD current", step * STEP..(step + 1) * STEP));
            assert_eq!(added.number(), Some(STEP as i64));
        }
    });
    let mut client = door.client();
    let mut parts = vec!["SUNIONSTORE".to_owned(), "all".to_owned(), "current".to_owned()];
    while !adds.is_finished() {
        if client.say("SCARD current").number() > Some(MANY as i64) {
            let part = format!("part:{}", parts.len());
            client.say(&format!("RENAME current {part}"));
            parts.push(part);
        }
    }
    adds.join().unwrap();
    assert!(parts.len() > 4, "it was renamed {} times only", parts.len() - 3);
    assert_eq!(client.call(&parts).number(), Some((STEP * STEPS) as i64));
}
