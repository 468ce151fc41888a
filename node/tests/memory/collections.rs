//! Tests of the memory that large hashes, sets and sorted sets take.

use stats_alloc::Region;

use crate::ALONE;
use crate::keys::ALLOCATOR;
use crate::support::{Door, eventually};

const LEN: usize = 20_000;

/// Fills a key with the first of `each`, runs the others on every member too, and then runs `whole`. In a command,
/// `@` stands for the member's name and `#` for a number.
fn assert_bytes_per_member(each: &[&str], whole: &[&str], limit: usize) {
    let _alone = ALONE.lock();
    let door = Door::open();
    let mut client = door.client();
    let region = Region::new(ALLOCATOR);
    for (round, command) in each.iter().enumerate() {
        let command_for = |member: usize| {
            let number = (member + round) * 7_919 % 1_000 + 1;
            command.replace('@', &format!("member:{member:07}")).replace('#', &number.to_string())
        };
        for first in (0..LEN).step_by(100) {
            client.say_all(&Vec::from_iter((first..first + 100).map(command_for)));
        }
    }
    // The buffers for large replies go with their connection.
    door.client().say_all(whole);
    let reported = client.say("MEMORY USAGE k").number().unwrap() as usize;
    assert!((limit / 2..=limit).contains(&(reported / LEN)), "{reported} bytes");
    let requested = || {
        let stats = region.change();
        stats.bytes_allocated - stats.bytes_deallocated
    };
    eventually("the node holds what it reports", || requested().abs_diff(reported) < 15 * LEN);
}

#[test]
fn sorted_set_takes_what_is_counted_after_updates_and_reads() {
    let each = ["ZADD k # @", "ZADD k # @", "ZSCORE k @", "ZRANK k @"];
    let whole = [
        "ZRANGE k 0 -1",
        "ZRANGE k 0 2000 BYSCORE",
        "ZSCAN k 0 COUNT 20000",
        "ZRANDMEMBER k 20000",
        "ZUNION 1 k",
        "DUMP k",
    ];
    assert_bytes_per_member(&each, &whole, 110);
}

#[test]
fn hash_takes_what_is_counted_after_updates_and_reads() {
    let each = ["HSET k @ #", "HSET k @ #", "HGET k @", "HTTL k FIELDS 1 @"];
    assert_bytes_per_member(
        &each,
        &["HGETALL k", "HSCAN k 0 COUNT 20000", "HRANDFIELD k 20000", "DUMP k"],
        65,
    );
}

#[test]
fn set_takes_what_is_counted_after_reads() {
    let whole = ["SMEMBERS k", "SSCAN k 0 COUNT 20000", "SRANDMEMBER k 20000", "SORT k ALPHA", "DUMP k"];
    assert_bytes_per_member(&["SADD k @", "SISMEMBER k @"], &whole, 55);
}
