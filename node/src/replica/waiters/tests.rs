use std::future::poll_fn;
use std::pin::pin;

use futures_util::FutureExt;
use tokio::time::Instant;

use super::*;

const LIMIT: Duration = Duration::from_secs(1);
const ANYONE: Visitor = Visitor { ticket: None, spares: None };

/// Queues whose waiters all are at other nodes, and are named by their numbers.
#[derive(Default)]
struct Primary(Arc<Waiters>);

fn ticket(number: u64) -> Ticket {
    Ticket { node: number % 2, number }
}

impl Primary {
    fn join(&self, number: u64, interest: Interest, source: &'static str, destination: Option<&'static str>) {
        let wait = Wait {
            interest,
            sources: vec![(source.into(), 0)],
            destination: destination.map(Bytes::from),
            group: None,
        };
        self.0.update(|it| {
            it.join(ticket(number), true, &wait, Instant::now(), |_, _| AwaitedKeyState::default());
        });
    }

    fn change(&self, key: &str, elements: usize) {
        self.0.update(|it| it.handle_change(key.as_bytes(), |_| AwaitedKeyState { version: 1, elements }));
    }

    fn calls(&self) -> Vec<u64> {
        self.0.update(Queues::poll_calls).iter().map(|ticket| ticket.number).collect()
    }

    fn visit(&self, keys: &[&str], visitor: Visitor) -> Result<Option<Visit>, HeldCommand> {
        self.0.visit(keys.iter().map(|key| key.as_bytes()), visitor)
    }

    /// Makes an attempt that leaves `rest` elements in the first key, or finds nothing. Returns whether it ran.
    fn attempt(&self, number: u64, keys: &[&str], rest: Option<usize>) -> bool {
        let ticket = Some(ticket(number));
        let Ok(Some(visit)) = self.visit(keys, Visitor { ticket, spares: None }) else { return false };
        rest.into_iter().for_each(|rest| self.change(keys[0], rest));
        visit.finish(ticket, rest.is_some());
        true
    }
}

#[test]
fn each_element_is_reserved_for_the_oldest_taker() {
    let primary = Primary::default();
    (1..=3).for_each(|number| primary.join(number, Interest::TakeHead, "k", None));
    primary.change("k", 2);
    assert_eq!(primary.calls(), [1, 2]);
    let push = |spares| primary.visit(&["k"], Visitor { ticket: None, spares: Some(spares) }).is_ok();
    assert!(push(Interest::TakeHead) && !push(Interest::TakeTail));
    assert!(primary.visit(&["k"], ANYONE).is_err() && primary.visit(&["other"], ANYONE).is_ok());
    assert!(!push(Interest::TakeHead), "pushes must not starve the held command");
    assert!(!primary.attempt(2, &["k"], Some(1)) && !primary.attempt(3, &["k"], Some(1)));
    assert!(primary.attempt(1, &["k"], Some(1)) && primary.attempt(2, &["k"], Some(0)));
    assert!(primary.calls().is_empty() && primary.visit(&["k"], ANYONE).is_ok() && push(Interest::TakeHead));
    primary.0.update(|it| it.leave(ticket(3)));
    assert!(primary.0.is_empty());
}

#[test]
fn changes_of_a_transaction_are_judged_at_its_end() {
    let primary = Primary::default();
    primary.join(1, Interest::Read, "k", None);
    primary.join(2, Interest::Read, "k", None);
    for (rest, calls) in [(0, &[][..]), (1, &[1, 2][..])] {
        let visit = primary.visit(&["k"], ANYONE).unwrap();
        primary.change("k", 1);
        primary.change("k", rest);
        assert!(primary.visit(&["k"], ANYONE).is_err());
        drop(visit);
        assert_eq!(primary.calls(), calls);
    }
}

#[test]
fn turn_passes_on_if_its_waiter_finds_nothing_is_late_or_is_unreachable() {
    let (primary, now) = (Primary::default(), Instant::now());
    [1, 3, 2, 4, 5].into_iter().for_each(|number| primary.join(number, Interest::Take, "k", None));
    primary.change("k", 1);
    assert!(primary.attempt(1, &["k"], None));
    assert_eq!(primary.calls(), [1, 3]);
    [now, now + LIMIT].into_iter().for_each(|now| primary.0.update(|it| it.expire_turns(now, LIMIT)));
    assert_eq!(primary.calls(), [2]);
    primary.0.update(|it| it.forget_node(0));
    assert_eq!(primary.calls().last(), Some(&5));
    assert!(primary.0.update(|it| it.renew(ticket(1), now + 9 * LIMIT) && !it.renew(ticket(3), now)));
    primary.0.update(|it| it.expire_waiters(now + 9 * LIMIT, LIMIT));
    assert!(primary.visit(&["k"], ANYONE).is_ok() && !primary.0.is_empty());
}

#[test]
fn moves_reserve_their_destinations_and_do_not_wait_for_each_other() {
    let primary = Primary::default();
    primary.join(1, Interest::TakeHead, "a", Some("b"));
    primary.join(2, Interest::TakeHead, "b", Some("a"));
    primary.change("a", 1);
    assert!(primary.visit(&["b"], ANYONE).is_err());
    primary.change("b", 1);
    assert!(!primary.attempt(2, &["b", "a"], Some(0)));
    assert!(primary.attempt(1, &["a", "b"], Some(0)) && primary.attempt(2, &["b", "a"], Some(0)));
    assert!(primary.0.is_empty());
}

#[test]
fn pause_reserves_nothing() {
    let primary = Primary::default();
    primary.join(1, Interest::Take, "k", None);
    primary.0.update(|it| it.set_paused(true));
    primary.change("k", 1);
    assert!(primary.calls().is_empty() && primary.visit(&["k"], ANYONE).is_ok());
    primary.0.update(|it| it.set_paused(false));
    assert_eq!(primary.calls(), [1]);
}

#[test]
fn each_group_has_its_own_line() {
    let primary = Primary::default();
    for (number, group) in [(1, "busy"), (2, "idle"), (3, "busy"), (4, "gone")] {
        let (sources, group) = (vec![("k".into(), 0)], Some(group.into()));
        let wait = Wait { interest: Interest::Consume, sources, destination: None, group };
        primary.0.update(|it| {
            it.join(ticket(number), true, &wait, Instant::now(), |_, _| AwaitedKeyState::default());
        });
    }
    let state = |group: Option<&[u8]>| AwaitedKeyState {
        version: 1,
        elements: usize::from(group != Some(&b"idle"[..])),
    };
    primary.0.update(|it| it.handle_change(b"k", state));
    assert_eq!(primary.calls(), [1, 4]);
}

/// Takes an element as soon as the queues allow it. Returns how often the task ran.
async fn count_wake_ups(primary: Arc<Primary>, number: u64) -> u64 {
    let visitor = Visitor { ticket: Some(ticket(number)), spares: None };
    let mut attempts = pin!(async {
        while !primary.attempt(number, &["k"], Some(TURNS_LIMIT)) {
            let held = primary.visit(&["k"], visitor).unwrap_err();
            held.wait(LIMIT).await;
        }
    });
    let mut wake_ups = 0;
    poll_fn(|context| {
        wake_ups += 1;
        attempts.as_mut().poll(context)
    })
    .await;
    wake_ups
}

#[tokio::test(start_paused = true)]
async fn burst_wakes_each_held_attempt_once() {
    const WORKERS: u64 = 2_000;
    let primary = Arc::new(Primary::default());
    let began = Instant::now();
    (0..WORKERS).for_each(|number| primary.join(number, Interest::TakeHead, "k", None));
    primary.change("k", TURNS_LIMIT);
    let spawn = |number| tokio::spawn(count_wake_ups(primary.clone(), number));
    let workers = Vec::from_iter((0..WORKERS).rev().map(spawn));
    for worker in workers {
        assert!(worker.await.unwrap() <= 2);
    }
    assert_eq!(began.elapsed(), Duration::ZERO, "a timer had to replace a wake-up");
    assert!(primary.0.is_empty());
}

#[tokio::test(start_paused = true)]
async fn wake_up_passes_on_if_a_held_command_is_dropped_or_does_not_return() {
    let primary = Primary::default();
    primary.join(1, Interest::Take, "k", None);
    primary.change("k", 1);
    let hold = || Box::pin(primary.visit(&["k"], ANYONE).unwrap_err().wait(LIMIT));
    let mut dropped = hold();
    let mut second = hold();
    let mut third = hold();
    let late = hold();
    for held in [&mut dropped, &mut second, &mut third] {
        assert!(held.now_or_never().is_none());
    }
    primary.0.update(|it| it.leave(ticket(1)));
    assert!(second.as_mut().now_or_never().is_none(), "only the first is woken");
    drop(dropped);
    for held in [second, third, late] {
        assert!(held.now_or_never().is_some());
    }
}
