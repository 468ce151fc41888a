//! Tests of the requests in which a session exchanges entries.

use super::*;
use crate::protocols::anti_entropy::exchange::Exchange;
use crate::protocols::anti_entropy::large::Remainder;

fn exchange_of(node: &Replica, peer: &Replica) -> Exchange {
    // This also starts both clocks, without which every message would be too old.
    introduce(node, peer);
    Exchange::new(peer.node.clone(), actor(peer), false)
}

#[test]
fn two_requests_are_in_flight_only_while_all_replies_were_quick() {
    for (delays_ms, limit) in [(&[][..], 1), (&[1_000][..], 2), (&[1_001][..], 1), (&[1_001, 0][..], 1)] {
        let ([a, b], now) = (engines(), Instant::now());
        let (mut exchange, at) = (exchange_of(&a, &b), a.store.position(b"k"));
        for delay_ms in delays_ms {
            exchange.want(at);
            let reply = answer(&b, &a, exchange.request(&a, 0, now)).expect("it makes sense");
            assert_eq!(exchange.reply(&a, 0, reply, now + Duration::from_millis(*delay_ms)), Ok(()));
            assert!(exchange.merge(&a) && !exchange.merge(&a) && !exchange.can_send_request());
        }
        for number in 0..limit {
            exchange.want(at);
            assert!(exchange.can_send_request());
            exchange.request(&a, number, now);
        }
        exchange.want(at);
        assert!(!exchange.can_send_request(), "{delays_ms:?}");
    }
}

#[test]
fn reply_must_answer_some_of_the_wanted_keys_and_the_others_are_requested_again() {
    for (claimed, left) in [(0, None), (1, Some(1)), (2, Some(0)), (3, None)] {
        let ([a, b], now) = (engines(), Instant::now());
        let mut exchange = exchange_of(&a, &b);
        [b"k", b"l"].into_iter().for_each(|key| exchange.want(a.store.position(key)));
        let mut reply = answer(&b, &a, exchange.request(&a, 0, now)).expect("it makes sense");
        if let SyncReply::Exchange { answered, .. } = &mut reply {
            *answered = claimed;
        }
        assert_eq!(exchange.reply(&a, 0, reply, now).ok().map(|()| exchange.waiting()), left);
    }
}

#[test]
fn request_sends_only_the_keys_that_were_loaded() {
    let [a, b] = engines();
    let (mut exchange, keys) = (exchange_of(&a, &b), ["k", "l"]);
    let positions = keys.map(|key| a.store.position(key.as_bytes()));
    assert!(!exchange.give(&a, positions[0]));
    keys.into_iter().for_each(|key| set(&a, key, "v"));
    positions.into_iter().for_each(|at| exchange.differs(&a, at, |_| false));
    assert_eq!(exchange.positions_to_send(), positions);
    exchange.give_limit = 1;
    exchange.request(&a, 0, Instant::now());
    assert_eq!((exchange.report.sent, exchange.positions_to_send()), (1, vec![positions[1]]));
}

#[test]
fn large_winner_is_handed_over_without_requesting_the_loser() {
    let [a, b] = [1, 2].map(small_messages);
    let mut exchange = exchange_of(&a, &b);
    set(&a, "k", &"x".repeat(100_000));
    exchange.differs(&a, a.store.position(b"k"), |_| false);
    assert_eq!(exchange.waiting(), 0);
    let differing = exchange.large.pop().expect("it is compared first");
    exchange.resume(&differing, Remainder::Mine);
    let request = exchange.request(&a, 0, Instant::now());
    assert!(matches!(request, SyncRequest::Exchange { want, .. } if want.is_empty()));
    assert_eq!(exchange.report.handed, 1);
}

#[test]
fn shrunk_request_gets_a_small_reply() {
    let [a, b] = engines();
    let mut exchange = exchange_of(&a, &b);
    exchange.halvings = 6;
    for (key, bytes) in [("handed", 300_000), ("sent", 20_000), ("later", 20_000)] {
        set(&b, key, &"x".repeat(bytes));
        exchange.want(b.store.position(key.as_bytes()));
    }
    let reply = answer(&b, &a, exchange.request(&a, 0, Instant::now()));
    assert!(matches!(reply, Ok(SyncReply::Exchange { answered: 2, handed, .. }) if handed.len() == 1));
}
