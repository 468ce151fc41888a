//! Tests that a busy node is not taken for a paused one.

use std::sync::{Arc, Barrier};
use std::thread::sleep;
use std::time::Duration;

use crate::support::cluster::Nodes;
use crate::support::line;

#[test]
fn connections_stay_open_while_all_workers_are_busy() {
    let mut nodes = Nodes::start(2, |node| node);
    let door = nodes.take(0);
    let mut client = door.client();
    assert_eq!(client.say("PING"), line("+PONG"));
    // The node checks only periodically whether it has peers.
    sleep(Duration::from_millis(500));

    let workers = door.runtime.metrics().num_workers();
    let barrier = Arc::new(Barrier::new(workers + 1));
    for _ in 0..workers {
        let barrier = barrier.clone();
        door.runtime.spawn(async move {
            barrier.wait();
            sleep(Duration::from_millis(2_500));
        });
    }
    barrier.wait();
    assert_eq!(client.say("PING"), line("+PONG"));
}
