//! Tests single-flight loading: one client loads a missing value on behalf of all others.

use std::process::Command;
use std::thread;
use std::time::Duration;

use rumour::NamespaceSettings;

use crate::support::{Client, Door, PATIENCE, Reply, assert_line, line, printed_by};

fn open(load_within: Duration) -> Door {
    let loading = NamespaceSettings::new("users", "user:").load_within(load_within);
    Door::open_on(|node| node.namespace(loading), |_| {})
}

/// Sends `RUMOUR.FETCH` and returns the value, its state and the load token.
fn fetch(client: &mut Client, key: &str) -> (Option<String>, String, Option<String>) {
    let reply = client.say(&format!("RUMOUR.FETCH {key}"));
    let text = |item: &Reply| (*item != line("$-1")).then(|| item.text().to_owned());
    let [value, state, token] = reply.items() else { panic!("{reply:?}") };
    (text(value), state.text().to_owned(), text(token))
}

fn loads(client: &mut Client, key: &str) -> String {
    match fetch(client, key) {
        (None, state, Some(token)) if state == "load" => token,
        other => panic!("{other:?}"),
    }
}

#[test]
fn one_client_loads_and_waiters_receive_its_value() {
    let door = open(PATIENCE);
    let (mut first, mut second) = (door.client(), door.client());
    let token = loads(&mut first, "user:1");
    let waiting = thread::spawn(move || fetch(&mut second, "user:1"));
    thread::sleep(Duration::from_millis(100));
    assert_eq!(first.say(&format!("RUMOUR.SET user:1 ada PX 600000 TOKEN {token}")), line("+OK"));
    let fresh = (Some("ada".to_owned()), "fresh".to_owned(), None);
    assert_eq!(waiting.join().unwrap(), fresh);
    assert_eq!(fetch(&mut first, "user:1"), fresh);
    assert_eq!(first.say("GET user:1").text(), "ada");
    let ttl = first.say("PTTL user:1").number().unwrap();
    assert!((500_000..=600_000).contains(&ttl), "{ttl}");
    assert_line(&mut first, &format!("RUMOUR.SET user:1 bob TOKEN {token}"), "-ERR no such token");
}

#[test]
#[ignore = "needs python3 with redis-py"]
fn the_example_for_redis_py_loads_once() {
    let door = open(PATIENCE);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/load_once.py");
    let text = printed_by(Command::new("python3").args([script, &door.addr.port().to_string()]));
    assert_eq!(text, "20 readers got ada from 1 load\n");
}

#[test]
fn abandoned_load_is_reassigned_and_delete_cancels_load() {
    let door = open(PATIENCE);
    let (mut first, mut second) = (door.client(), door.client());
    let token = loads(&mut first, "user:1");
    assert_eq!(first.say(&format!("RUMOUR.RELEASE user:2 TOKEN {token}")).number(), Some(0));
    assert_eq!(first.say(&format!("RUMOUR.RELEASE user:1 TOKEN {token}")).number(), Some(1));
    loads(&mut first, "user:1");
    // Closing the connection releases its token.
    drop(first);
    let token = loads(&mut second, "user:1");
    assert_eq!(second.say("DEL user:1").number(), Some(0));
    assert_eq!(second.say(&format!("RUMOUR.SET user:1 old TOKEN {token}")), line("$-1"));
    assert_eq!(second.say("GET user:1"), line("$-1"), "it was deleted while it was loaded");
    let token = loads(&mut second, "user:3");
    assert_eq!(second.say(&format!("RUMOUR.RELEASE user:3 TOKEN {token} NOTHING 60000")), line("+OK"));
    assert_eq!(fetch(&mut second, "user:3"), (None, "fresh".to_owned(), None));
    assert_eq!(second.say("RUMOUR.SET user:1 new EX 60"), line("+OK"));
    assert_eq!(fetch(&mut second, "user:1").0.as_deref(), Some("new"));
    second.say("HSET user:5 f v");
    for (wrong, error) in [
        ("RUMOUR.FETCH user:5", "-WRONGTYPE"),
        ("RUMOUR.FETCH order:1", "-ERR loading is not enabled for the namespace \"default\""),
        ("RUMOUR.SET user:1 v PX", "-ERR syntax error"),
        ("RUMOUR.SET user:1 v TOKEN nonsense", "-ERR no such token"),
        ("RUMOUR.RELEASE user:1 TICKET 1", "-ERR syntax error"),
    ] {
        assert_line(&mut second, wrong, error);
    }
}

#[test]
fn late_load_is_refused_and_reassigned() {
    let door = open(Duration::from_secs(1));
    let mut client = door.client();
    let token = loads(&mut client, "user:4");
    thread::sleep(Duration::from_millis(3_300));
    assert_line(&mut client, &format!("RUMOUR.SET user:4 late TOKEN {token}"), "-ERR no such token");
    loads(&mut client, "user:4");
}

#[test]
fn stale_values_are_served_and_values_refresh_early() {
    let users = NamespaceSettings::new("users", "user:").load_within(PATIENCE);
    let users = users.stale_for(Duration::from_secs(60)).refresh_from(0.002);
    let door = Door::open_on(|node| node.namespace(users), |_| {});
    let (mut first, mut second) = (door.client(), door.client());
    second.say("SET user:1 old PX 60000");
    thread::sleep(Duration::from_millis(200));
    assert_eq!(fetch(&mut first, "user:1").1, "fresh", "who does not say so is not asked to load");
    let (value, state, token) = fetch(&mut first, "user:1 REFRESH");
    assert_eq!((value.as_deref(), &*state), (Some("old"), "refresh"));
    assert_eq!(fetch(&mut second, "user:1 REFRESH").1, "fresh", "another one does");
    assert_eq!(first.say(&format!("RUMOUR.SET user:1 new PX 300 TOKEN {}", token.unwrap())), line("+OK"));
    thread::sleep(Duration::from_millis(350));
    assert_eq!(first.say("GET user:1"), line("$-1"));
    let token = loads(&mut first, "user:1");
    assert_eq!(fetch(&mut second, "user:1"), (Some("new".to_owned()), "stale".to_owned(), None));
    let failed = first.say(&format!("RUMOUR.RELEASE user:1 TOKEN {token} FAILED timeout"));
    assert_eq!(failed.text(), "new");
    assert_eq!(fetch(&mut second, "user:1").1, "stale");
    second.say("SET user:2 v");
    assert_eq!(second.say("RUMOUR.INVALIDATE PREFIX user:2 SOFT"), line("+OK"));
    assert_eq!(second.say("GET user:2"), line("$-1"));
    loads(&mut first, "user:2");
    assert_eq!(fetch(&mut second, "user:2").0.as_deref(), Some("v"));
    assert_eq!(second.say("RUMOUR.INVALIDATE PREFIX a HARD"), line("-ERR syntax error"));
    assert_eq!(second.say("RUMOUR.FETCH user:1 NOW"), line("-ERR syntax error"));
}
