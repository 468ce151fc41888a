//! Tests `LCS`.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::support::beside::Beside;
use crate::support::{Door, assert_line};

#[test]
#[ignore = "needs redis-server"]
fn options_and_errors_get_the_replies_of_redis() {
    Beside::open().replay(include_str!("support/lcs.txt"));
}

#[test]
#[ignore = "needs redis-server"]
fn ties_are_broken_as_in_redis() {
    let (mut both, mut rng) = (Beside::open(), SmallRng::seed_from_u64(1));
    for last in ['b', 'd', 'z'].repeat(100) {
        for key in ["a", "b"] {
            let value: String = (0..rng.random_range(0..200)).map(|_| rng.random_range('a'..=last)).collect();
            both.ask(&["SET", key, &value]);
        }
        both.script("LCS a b\nLCS a b IDX WITHMATCHLEN");
    }
}

#[test]
fn product_of_the_lengths_is_limited() {
    let (_door, mut client) = Door::with_client();
    client.call(&["MSET", "a", &"ab".repeat(4_096), "b", &"ba".repeat(8_192)]);
    assert_eq!(client.say("LCS a b LEN").number(), Some(8_192));
    client.say("APPEND a x");
    assert_line(&mut client, "LCS a b LEN", "-ERR Insufficient memory");
}
