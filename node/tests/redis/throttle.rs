//! Tests `CL.THROTTLE`. The rates are slow, so that no reply depends on the speed of the test.

use crate::support::cluster::Nodes;
use crate::support::{Client, Door, assert_line, eventually};

/// Returns whether the request was limited, the limit, what remains, and the hours until a retry and until the reset.
fn throttle(client: &mut Client, arguments: &str) -> [i64; 5] {
    let reply = client.say(&format!("CL.THROTTLE {arguments}"));
    let mut numbers: [i64; 5] = std::array::from_fn(|at| reply.items()[at].number().unwrap());
    numbers[3..]
        .iter_mut()
        .filter(|seconds| **seconds > 0)
        .for_each(|seconds| *seconds = (*seconds + 60) / 3600);
    numbers
}

#[test]
fn burst_is_admitted_and_then_limited() {
    let (_door, mut client) = Door::with_client();
    assert_eq!(throttle(&mut client, "k 4 1 3600 0"), [0, 5, 5, -1, 0]);
    assert_eq!(throttle(&mut client, "k 4 1 3600 6"), [1, 5, 5, -1, 0], "more than the limit never fits");
    assert_eq!(client.say("EXISTS k").number(), Some(0));
    assert_eq!(throttle(&mut client, "k 4 1 3600"), [0, 5, 4, -1, 1]);
    assert_eq!(throttle(&mut client, "k 4 2 7200 3"), [0, 5, 1, -1, 4]);
    assert_eq!(throttle(&mut client, "k 4 1 3600 3"), [1, 5, 1, 2, 4]);
    assert_eq!(throttle(&mut client, "k 4 1 3600"), [0, 5, 0, -1, 5]);
    assert_eq!(throttle(&mut client, "k 4 1 3600"), [1, 5, 0, 1, 5]);
    assert_eq!(throttle(&mut client, "k 4 1 3600 9223372036854775807"), [1, 5, 0, -1, 5]);
    assert_eq!(throttle(&mut client, "k 0 1 3600"), [1, 1, 0, 5, 5], "a lower limit applies at once");
    let arrival_ns: i64 = client.say("GET k").text().parse().unwrap();
    assert_eq!(client.say("PEXPIRETIME k").number(), Some(arrival_ns / 1_000_000));
    client.say(&format!("SET k {}", arrival_ns - 2 * 3_600_000_000_000));
    assert_eq!(throttle(&mut client, "k 4 1 3600"), [0, 5, 1, -1, 4], "two hours refill two units");
}

#[test]
fn times_are_rounded_up_and_the_key_expires_at_the_reset() {
    let (_door, mut client) = Door::with_client();
    assert_eq!(client.say("CL.THROTTLE k 0 20 1").items()[4].number(), Some(1));
    eventually("the key expires", || client.say("EXISTS k").number() == Some(0));
}

#[test]
fn invalid_requests_change_nothing() {
    let (_door, mut client) = Door::with_client();
    client.say("SADD set a");
    client.say("SET text a");
    for (arguments, error) in [
        ("k 1 1", "-ERR wrong number"),
        ("k 1 1 1 1 1", "-ERR wrong number"),
        ("k x 1 1", "-ERR value is not an integer"),
        ("k -1 1 1", "-ERR max_burst must be at least 0"),
        ("k 1 0 1", "-ERR count must be at least 1"),
        ("k 1 1 0", "-ERR period must be at least 1"),
        ("k 1 1 1 -1", "-ERR quantity must be at least 0"),
        ("k 1 2000000000 1", "-ERR the rate must be"),
        ("k 9223372036854775807 1 9223372036854775807", "-ERR the burst must refill"),
        ("set 1 1 1", "-WRONGTYPE"),
        ("text 1 1 1", "-ERR value is not an integer"),
    ] {
        assert_line(&mut client, &format!("CL.THROTTLE {arguments}"), error);
    }
    assert_eq!(client.say("EXISTS k").number(), Some(0));
    assert_eq!(client.say("GET text").text(), "a");
}

#[test]
fn racing_clients_at_three_nodes_share_one_limit() {
    let nodes = Nodes::start(3, |node| node);
    let race = |mut client: Client| {
        std::thread::spawn(move || (0..40).filter(|_| throttle(&mut client, "k 49 1 3600")[0] == 0).count())
    };
    let racers: Vec<_> = nodes.iter().map(Door::client).map(race).collect();
    assert_eq!(racers.into_iter().map(|racer| racer.join().unwrap()).sum::<usize>(), 50);
}
