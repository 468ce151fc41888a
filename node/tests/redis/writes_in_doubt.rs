//! Tests what the clients of other nodes get when their primary crashes.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;

use rumour::Route;

use crate::shared::StopGuard;
use crate::support::cluster::Nodes;
use crate::support::{Client, Door, eventually};

/// Increments a key until `is_done` is set or the connection closes. Returns the number of replies.
fn increment(mut client: Client, key: &str, is_done: &AtomicBool) -> i64 {
    let mut replies = 0;
    while !is_done.load(SeqCst)
        && let Ok(reply) = client.try_call(&["INCR", key])
    {
        replies += 1;
        assert_eq!(reply.number(), Some(replies), "{reply:?}");
    }
    replies
}

#[test]
fn every_write_that_survives_a_crash_gets_its_reply_and_the_others_get_no_error() {
    let (mut nodes, is_done) = (Nodes::start(3, |node| node.route(Route::All)), AtomicBool::new(false));
    let clients = Vec::from_iter((0..16).map(|at| (nodes[1 + at % 2].client(), format!("n:{at}"))));
    let has_forwarded = |door: &Door| door.node.status().routing.is_some_and(|it| it.forwarded > 100);
    let counts = thread::scope(|scope| {
        let (is_done, ends_clients) = (&is_done, StopGuard(&is_done));
        let threads = Vec::from_iter(
            clients
                .into_iter()
                .map(|(client, key)| scope.spawn(move || (increment(client, &key, is_done), key))),
        );
        eventually("both nodes forward", || nodes[1..].iter().all(has_forwarded));
        nodes.crash(0);
        drop(ends_clients);
        Vec::from_iter(threads.into_iter().map(|thread| thread.join().unwrap()))
    });
    let mut client = nodes[0].client();
    for (replies, key) in counts {
        assert_eq!(client.call(&["INCRBY", &key, "0"]).number(), Some(replies), "{key}");
    }
}
