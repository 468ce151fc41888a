use rumour_crdt::{ActorId, Hlc};

use super::*;

fn stamp(ms: u64) -> Stamp {
    Stamp { time: Hlc::from_parts(ms, 0), actor: ActorId::new(1), seq: ms }
}

fn known_of(write: Stamp) -> Known {
    Known::of(write)
}

fn ask(loads: &Loads<()>, loader: u64, known: Stamp, now: Instant, ms: u64) -> LoadDecision {
    let begun = LoadStart { after: stamp(ms), stamp: None };
    loads.ask(&Bytes::from_static(b"k"), loader, known_of(known), now, || Ok((begun, ())))
}

fn loads_as(turn: LoadDecision) -> u64 {
    match turn {
        LoadDecision::Loads(number) => number,
        other => panic!("{other:?}"),
    }
}

fn waits(turn: LoadDecision) -> watch::Receiver<Option<LoadOutcome>> {
    match turn {
        LoadDecision::Waits(outcome) => outcome,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn one_caller_loads_and_waiters_get_its_outcome() {
    let (loads, now) = (Loads::default(), Instant::now());
    let number = loads_as(ask(&loads, 1, Stamp::ZERO, now, 10));
    let waiting = waits(ask(&loads, 2, Stamp::ZERO, now, 11));
    assert!(loads.end(number, 2, None).is_none(), "another one cannot end it");
    let ended = loads.end(number, 1, None).expect("it loads");
    assert!(ended.is_latest && ended.begun.after == stamp(10));
    ended.notify_waiters(LoadOutcome::Nothing);
    assert_eq!(*waiting.borrow(), Some(LoadOutcome::Nothing));
    loads_as(ask(&loads, 2, Stamp::ZERO, now, 12));
}

#[tokio::test]
async fn request_after_a_change_starts_a_new_load() {
    let (loads, now) = (Loads::default(), Instant::now());
    let first = loads_as(ask(&loads, 1, Stamp::ZERO, now, 10));
    let before = waits(ask(&loads, 2, Stamp::ZERO, now, 11));
    loads.changed(b"k", stamp(10));
    waits(ask(&loads, 2, Stamp::ZERO, now, 12));
    loads.changed(b"k", stamp(15));
    let second = loads_as(ask(&loads, 2, Stamp::ZERO, now, 20));
    // This requester knows of a change that has not arrived here yet.
    let third = loads_as(ask(&loads, 3, stamp(25), now, 30));
    let ended = loads.end(first, 1, None).expect("it loads");
    assert!(!ended.is_latest);
    ended.notify_waiters(LoadOutcome::Value("old".into()));
    assert_eq!(*before.borrow(), Some(LoadOutcome::Value("old".into())), "it asked before");
    assert!(!loads.end(second, 2, None).expect("it loads").is_latest);
    loads.all_changed();
    assert!(!loads.end(third, 3, None).expect("it loads").is_latest);
}

#[tokio::test(start_paused = true)]
async fn dead_or_silent_loader_loses_its_lease() {
    let (loads, now) = (Loads::default(), Instant::now());
    loads_as(ask(&loads, 1, Stamp::ZERO, now, 10));
    let waiting = waits(ask(&loads, 2, Stamp::ZERO, now, 11));
    assert!(!loads.gone(2) && loads.gone(1));
    assert_eq!(*waiting.borrow(), Some(LoadOutcome::Lost));
    let number = loads_as(ask(&loads, 2, Stamp::ZERO, now, 20));
    let later = now + LEASE_TIMEOUT;
    assert!(loads.renew(number, 2, later) && !loads.renew(number, 3, later));
    waits(ask(&loads, 3, Stamp::ZERO, later + LEASE_TIMEOUT, 21));
    loads_as(ask(&loads, 3, Stamp::ZERO, later + LEASE_TIMEOUT + EXPIRY_CHECK_INTERVAL, 30));
    assert!(!loads.renew(number, 2, later), "it is another one's by now");
}

#[tokio::test]
async fn miss_is_remembered_until_it_expires_or_key_changes() {
    let (loads, now) = (Loads::<()>::default(), Instant::now());
    let until = now + Duration::from_secs(5);
    let find_nothing = |ms| {
        let number = loads_as(ask(&loads, 1, Stamp::ZERO, now, ms));
        loads.end(number, 1, Some(until)).expect("it loads").notify_waiters(LoadOutcome::Nothing);
        assert!(matches!(ask(&loads, 1, Stamp::ZERO, now, ms), LoadDecision::Ended(LoadOutcome::Nothing)));
    };
    find_nothing(10);
    let number = loads_as(ask(&loads, 1, stamp(15), now, 20));
    loads.end(number, 1, None);
    find_nothing(30);
    loads.changed(b"k", stamp(31));
    find_nothing(40);
    loads_as(ask(&loads, 1, Stamp::ZERO, until + EXPIRY_CHECK_INTERVAL, 60));
}

#[tokio::test]
async fn latest_known_write_can_be_set_after_load_begins() {
    let (loads, now) = (Loads::<()>::default(), Instant::now());
    let key = Bytes::from_static(b"k");
    let begun = LoadStart { after: Stamp { time: Hlc::MAX, ..stamp(1) }, stamp: None };
    let number = loads_as(loads.ask(&key, 1, known_of(Stamp::ZERO), now, || Ok((begun, ()))));
    loads.changed(b"k", stamp(10));
    waits(ask(&loads, 1, Stamp::ZERO, now, 0));
    assert_eq!(loads.set_latest_write(number, || stamp(10)), stamp(10));
    loads.changed(b"k", stamp(11));
    loads_as(ask(&loads, 1, Stamp::ZERO, now, 0));
}

#[tokio::test]
async fn value_cached_meanwhile_is_not_loaded() {
    let (loads, now) = (Loads::<()>::default(), Instant::now());
    let key = Bytes::from_static(b"k");
    let turn = loads.ask(&key, 1, known_of(Stamp::ZERO), now, || {
        Err(LoadDecision::Ended(LoadOutcome::Value("v".into())))
    });
    assert!(matches!(turn, LoadDecision::Ended(LoadOutcome::Value(_))));
    loads_as(ask(&loads, 1, Stamp::ZERO, now, 10));
}

#[tokio::test]
async fn writer_skips_an_earlier_load_despite_clock_skew() {
    let (loads, now) = (Loads::<()>::default(), Instant::now());
    loads_as(ask(&loads, 1, Stamp::ZERO, now, 100));
    let asks = |changed| {
        let (key, known) =
            (Bytes::from_static(b"k"), Known { changed: Some(changed), ..Known::of(stamp(50)) });
        loads.ask(&key, 2, known, now + Duration::from_secs(2), || Err(LoadDecision::Full))
    };
    waits(asks(now - Duration::from_secs(1)));
    assert!(matches!(asks(now + Duration::from_secs(1)), LoadDecision::Full), "it may load");
}
