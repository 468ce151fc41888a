//! A worker of each release serves clients while the servers are upgraded and downgraded.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use super::{
    ROUND_PAUSE, assert_accepts_messages, quorum_client, replace_under_load, start_released,
    start_released_cluster,
};
use crate::shared::StopGuard;
use crate::support::{Client, Node, PATIENCE, Reply, Spec, TempDir, Writer, wait_for};

/// The number of rounds without a failure that each client completes with each mix of versions.
const ROUNDS_PER_MIX: usize = 10;
/// Each worker has a client at `One`, and one at `Quorum`.
const CLIENTS: usize = 4;

/// Writes, deletes and increments until the test is over, and reads a key back after each round.
fn run_client(
    mut client: Client,
    writer: &mut Writer,
    key: &str,
    good_rounds: &AtomicUsize,
    is_over: &AtomicBool,
) {
    while !is_over.load(Relaxed) {
        std::thread::sleep(ROUND_PAUSE);
        let failures = writer.failures.len();
        writer.round(&mut client);

        // Each round has its own key, because a write that has failed may still take effect later.
        let key = format!("{key}:{}", writer.rounds());
        let replies = client.say_all(&[format!("SET {key} written"), format!("GET {key}")]);
        let is_good = replies == [Reply::ok(), Reply::bulk("written")] && writer.failures.len() == failures;
        good_rounds.fetch_add(usize::from(is_good), Relaxed);
    }
}

/// Checks that a message from each node reaches a subscriber at each worker once.
fn check_messages(workers: &[Node; 2], servers: &[Node], channel: &str) {
    let mut subscribers = workers.each_ref().map(Node::client);
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.say(&format!("SUBSCRIBE {channel}")).items()[2], Reply::Number(1));
    }
    for publisher in workers.iter().chain(servers) {
        let name = &publisher.spec.name;
        // A restarted server may not be connected to the workers yet.
        let counted = Reply::Many(vec![Reply::bulk(channel), Reply::Number(2)]);
        publisher.client().wait_reply(&format!("PUBSUB NUMSUB {channel}"), &counted);
        assert!(matches!(publisher.say(&format!("PUBLISH {channel} {name}")), Reply::Number(_)), "{name}");
        for subscriber in &mut subscribers {
            assert_eq!(subscriber.reply(), Reply::bulks(&["message", channel, name]));
        }
    }
}

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_workers_of_both_versions_lose_no_write_through_an_upgrade_and_a_downgrade() {
    let dir = TempDir::new();
    let (specs, mut servers) = start_released_cluster(&dir, ("--replicas", "3"));
    let worker = |name| {
        let spec = Spec::keyed(&dir, name).with("--weight", "0").with("--replicas", "3");
        specs.iter().map(Spec::peer).fold(spec, Spec::seed)
    };
    let workers = [start_released(&worker("old-worker")), worker("new-worker").start()];
    for worker in &workers {
        worker.wait_ready(PATIENCE);
    }

    let mut writers: [Writer; CLIENTS] = Writer::prepare(&servers[0]);
    let good_rounds = <[AtomicUsize; CLIENTS]>::default();
    let mixes = AtomicUsize::new(0);
    let is_over = AtomicBool::new(false);
    let observe = |servers: &[Node]| {
        good_rounds.iter().for_each(|rounds| rounds.store(0, Relaxed));
        wait_for("every client makes progress", 3 * PATIENCE, || {
            let is_enough = good_rounds.iter().all(|rounds| rounds.load(Relaxed) >= ROUNDS_PER_MIX);
            if is_enough { Ok(()) } else { Err(format!("{good_rounds:?}")) }
        });
        check_messages(&workers, servers, &format!("mix:{}", mixes.fetch_add(1, Relaxed)));
    };
    std::thread::scope(|scope| {
        let _stop = StopGuard(&is_over);
        let clients = workers.iter().flat_map(|worker| [worker.client(), quorum_client(worker.spec.redis())]);
        for (at, (client, writer)) in clients.zip(&mut writers).enumerate() {
            let good_rounds = &good_rounds[at];
            let is_over = &is_over;
            scope.spawn(move || run_client(client, writer, &format!("own:{at}"), good_rounds, is_over));
        }
        // The servers have no clients of their own.
        let idle = (&mut [(); 3], |(): &mut (), _| {});
        replace_under_load((&specs, &mut servers), &[Spec::start, start_released], idle, observe);
    });

    for node in workers.iter().chain(&servers) {
        // The last writes at `One` may still be in flight.
        wait_for(&format!("{} has every answered write", node.spec.name), PATIENCE, || {
            Writer::check_all(&writers, &mut quorum_client(node.spec.redis()))
        });
        assert_accepts_messages(node);
    }
    for writer in &writers {
        assert!(writer.failures.len() < writer.rounds() / 4, "{:?}", writer.failures);
    }
}
