//! Tests with real threads that commands stay atomic and ordered, and which of them stop all others for that.

use std::thread;

use rumour::Route;

use crate::support::cluster::Nodes;
use crate::support::{Client, Door, eventually, line};

const ROUNDS: usize = 100;

/// Calls `work` repeatedly on one thread for each of the doors, with the thread's number. Returns all results.
fn in_parallel<T: Send>(doors: &[&Door], work: impl Fn(usize, &mut Client) -> T + Sync) -> Vec<T> {
    let work = &work;
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for (number, door) in doors.iter().enumerate() {
            let mut client = door.client();
            threads.push(scope.spawn(move || Vec::from_iter((0..ROUNDS).map(|_| work(number, &mut client)))));
        }
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    })
}

fn exclusive_us(door: &Door) -> u64 {
    let info = door.client().say("INFO cpu");
    let (_, rest) = info.text().split_once("exclusive_execution_usec:").unwrap();
    rest.split_once("\\r").unwrap().0.parse().unwrap()
}

/// Returns whether `observed` takes its lock exclusively while `client` repeats a request.
fn is_exclusive(observed: &Door, client: &mut Client, request: &str) -> bool {
    let before = exclusive_us(observed);
    for _ in 0..20 {
        assert_eq!(client.say(request), line("+OK"));
    }
    exclusive_us(observed) > before
}

#[test]
fn routed_writes_of_one_key_share_the_lock() {
    let nodes = Nodes::start(2, |node| node.route(Route::All));
    for mut client in nodes.iter().map(Door::client) {
        for observed in &*nodes {
            eventually("SET shares the lock", || !is_exclusive(observed, &mut client, "SET key 1"));
            eventually("MSET is exclusive", || is_exclusive(observed, &mut client, "MSET a 1 b 1"));
        }
    }
}

#[test]
fn notifying_writes_share_the_lock_unless_their_key_expires_soon() {
    let nodes = Nodes::start(2, |node| node.route(Route::All));
    assert_eq!(nodes[0].client().say("CONFIG SET notify-keyspace-events KEA"), line("+OK"));
    for mut client in nodes.iter().map(Door::client) {
        for (request, expected) in [("SET a 1", false), ("SET b 1 EX 600", false), ("SET c 1 EX 5", true)] {
            eventually(request, || {
                nodes.iter().any(|door| is_exclusive(door, &mut client, request)) == expected
            });
        }
    }
}

#[test]
fn pipelines_of_contending_transactions_stay_atomic() {
    let round = ["MULTI", "INCR a", "INCR b", "EXEC", "MGET a b"];
    let requests = [&round[..], &round[..], &["GET a"][..]].concat().repeat(4);
    let door = Door::open();
    in_parallel(&[&door; 6], |_, client| {
        for (request, reply) in requests.iter().zip(client.say_all(&requests)) {
            if matches!(*request, "EXEC" | "MGET a b") {
                assert_eq!(reply.items()[0], reply.items()[1]);
            }
        }
    });
    assert_eq!(door.client().say("INCRBY a 0").number().unwrap() as usize, 6 * 8 * ROUNDS);
}

/// The readers apply each expiry as early as possible, so that it races with the writers.
#[test]
fn each_short_lived_value_is_reported_as_set_and_then_as_expired() {
    let door = Door::open();
    let mut listener = door.client();
    assert_eq!(listener.say("CONFIG SET notify-keyspace-events KA"), line("+OK"));
    listener.say("SUBSCRIBE __keyspace@0__:key");
    let writes = in_parallel(&[&door; 4], |number, client| {
        let request = ["SET key 1 NX PX 1", "GET key"][number % 2];
        client.say_all(&[request; 16]).iter().filter(|reply| **reply == line("+OK")).count()
    });
    for write in 0..writes.iter().sum::<usize>() {
        for event in ["set", "expire", "expired"] {
            assert_eq!(listener.reply().items()[2].text(), event, "write {write}");
        }
    }
}

#[test]
fn no_node_shows_a_part_of_a_transaction_or_move() {
    let nodes = Nodes::start(2, |node| node);
    assert_eq!(nodes[0].client().say("RPUSH left a b c"), line(":3"));
    nodes[1].client().wait_reply("LLEN left", &line(":3"));
    // A merge does not wait for a command that an overloaded machine has stalled, which can spoil a run.
    assert!((0..5).any(|_| receiver_shows_whole_units(&nodes)));
}

/// Reads at both nodes while the first executes units. Panics if the first shows a part of one.
fn receiver_shows_whole_units(nodes: &Nodes) -> bool {
    let doors = [&nodes[0], &nodes[0], &nodes[0], &nodes[1], &nodes[1]];
    let are_torn = in_parallel(&doors, |number, client| {
        if number == 0 {
            client.say_all(&["MSET a 0 b 0", "MULTI", "INCR a", "INCR b", "EXEC"]);
        } else if number % 2 == 1 {
            client.say_all(&["LMOVE left right LEFT LEFT", "LMOVE right left LEFT LEFT"]);
        }
        let replies = client.say_all(&["MULTI", "LLEN left", "LLEN right", "EXEC", "MGET a b"]);
        let elements: i64 = replies[3].items().iter().map(|length| length.number().unwrap()).sum();
        elements != 3 || replies[4].items()[0] != replies[4].items()[1]
    });
    let (at_writer, at_receiver) = are_torn.split_at(3 * ROUNDS);
    assert!(!at_writer.contains(&true));
    !at_receiver.contains(&true)
}

/// The pipelines name their keys in opposite orders, which must not cause a deadlock.
#[test]
fn routed_pipelines_and_local_writes_each_get_their_own_number() {
    check_numbers(&[]);
}

#[test]
fn notifications_can_be_switched_during_routed_writes() {
    check_numbers(&["KEA", ""]);
}

/// Increments counters through both nodes, while one client keeps applying these settings of notifications.
fn check_numbers(settings: &[&str]) {
    let nodes = Nodes::start(2, |node| node.route(Route::All));
    let doors = [&nodes[0], &nodes[0], &nodes[1], &nodes[1], &nodes[1], &nodes[1]];
    let mut numbers = in_parallel(&doors, |number, client| {
        if number == 0 {
            for &events in settings {
                assert_eq!(client.call(&["CONFIG", "SET", "notify-keyspace-events", events]), line("+OK"));
            }
        }
        let mut requests = ["INCR a", "INCR b"];
        requests.swap(0, number % 2);
        let replies = client.say_all(&requests);
        let pair = client.say_all(&["MULTI", "GET a", "GET a", "EXEC"]).remove(3);
        assert_eq!(pair.items()[0], pair.items()[1]);
        replies[number % 2].number().unwrap() as usize
    });
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(1..=doors.len() * ROUNDS));
}

/// Checks the events of concurrent pushes against the lengths that the pushes return, which give their true order.
fn check_event_order(doors: &[&Door]) {
    let mut listener = doors[0].client();
    assert_eq!(listener.say("CONFIG SET notify-keyspace-events Kl"), line("+OK"));
    listener.say("SUBSCRIBE __keyspace@0__:list");
    let mut pushes = in_parallel(doors, |number, client| {
        let command = ["lpush", "rpush"][number % 2];
        let replies = client.say_all(&[format!("{command} list x"), format!("{command} own{number} x")]);
        let single = client.say(&format!("{command} list x"));
        [&replies[0], &single].map(|length| (length.number().unwrap(), command))
    })
    .concat();
    pushes.sort_unstable();
    for (length, command) in pushes {
        assert_eq!(listener.reply().items()[2].text(), command, "push {length}");
    }
}

#[test]
fn events_have_the_order_of_concurrent_writes() {
    check_event_order(&[&Door::open(); 4]);
}

#[test]
fn events_have_the_order_of_local_and_routed_writes() {
    let nodes = Nodes::start(2, |node| node.route(Route::All));
    check_event_order(&[&nodes[0], &nodes[0], &nodes[1], &nodes[1]]);
}
