//! Tests that blocked clients are served before later commands, in the order of their arrival, and on time.

use std::time::{Duration, Instant};

use crate::blocking::{block, last_text};
use crate::support::cluster::Nodes;
use crate::support::{Client, Door, Reply, Server, encode, eventually, line};

/// A blocking request, and the requests that another client then sends in one write.
const RACES: &[(&str, &str)] = &[
    ("BLPOP k 0", "RPUSH k a|LPOP k|LLEN k"),
    ("BLPOP k 0", "LPUSH k a|LPUSH k b|LPUSH k c|LPUSH k d|LRANGE k 0 -1"),
    ("BRPOP j k 0", "MULTI|RPUSH k a|DEL k|RPUSH k b c|EXEC|RPUSH j d|RPOP k"),
    ("BLMOVE k to LEFT RIGHT 0", "RPUSH j a b|RENAME j k|LRANGE to 0 -1|DEL k"),
    ("BRPOPLPUSH k to 0", "RPUSH j a|COPY j k|LPOP to"),
    ("BLMPOP 0 1 k RIGHT COUNT 2", "RPUSH j 2 1 3|SORT j STORE k|LPOP k 3"),
    ("BZPOPMIN k 0", "ZADD k 2 a|ZADD k 1 b|ZCARD k"),
    ("BZMPOP 0 1 k MAX", "ZADD j 1 a|ZUNIONSTORE k 1 j|FLUSHALL"),
    ("XREAD BLOCK 0 STREAMS k $", "XADD k 5-1 f v|DEL k"),
    ("XREAD BLOCK 0 STREAMS k $", "XADD k 5-1 f v|XADD k MAXLEN 1 6-1 f v"),
    #[cfg(feature = "scripts")]
    ("BLPOP k 0", "EVAL \"redis.call('RPUSH', 'k', 'a')\" 0|EVAL \"return redis.call('LPOP', 'k')\" 0"),
];

/// Starts the election, and waits for its end. Another node may lead at first, and a handover reorders the waiters.
pub(crate) fn await_first_primary(nodes: &Nodes) {
    let knows_it = |door: &Door| {
        door.client().say("LPOP k");
        door.node.status().routing.is_some_and(|it| it.primary.is_some_and(|node| node.to_string() == "n0"))
    };
    eventually("the first node is the primary", || nodes.iter().all(knows_it));
}

/// Returns the waiter's reply, followed by those of the other client.
fn race(waiting: std::net::SocketAddr, writer: &mut Client, (request, writes): (&str, &str)) -> Vec<Reply> {
    writer.say("FLUSHALL");
    let mut waiter = block(waiting, request, 1);
    writer.send(format!("{}\r\n", writes.replace('|', "\r\n")).as_bytes());
    [waiter.reply()].into_iter().chain(writes.split('|').map(|_| writer.reply())).collect()
}

#[test]
#[ignore = "needs redis-server"]
fn no_later_command_overtakes_a_waiter_at_any_node() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    let nodes = Nodes::start(2, |node| node.route(rumour::Route::All));
    await_first_primary(&nodes);
    for case in RACES {
        let expected = race(redis.addr, &mut Client::connect(redis.addr), *case);
        assert_eq!(race(door.addr, &mut door.client(), *case), expected, "{case:?}");
        for (waiting, writing) in [(0, 1), (1, 0), (1, 1)] {
            // A flush is never routed.
            if writing == 0 || !case.1.contains("FLUSHALL") {
                let replies = race(nodes[waiting].addr, &mut nodes[writing].client(), *case);
                assert_eq!(replies, expected, "{case:?}, waiting at {waiting}, writing at {writing}");
            }
        }
    }
}

#[test]
fn a_restored_list_goes_to_its_waiter_first() {
    let (door, mut writer) = Door::with_client();
    writer.say("RPUSH j a");
    let dump = writer.value(&["DUMP", "j"]).bytes();
    let mut waiter = block(door.addr, "BLPOP k 0", 1);
    writer.send(&[encode(&[&b"RESTORE"[..], b"k", b"0", &dump[..]]), b"LPOP k\r\n".to_vec()].concat());
    assert_eq!([writer.reply(), writer.reply()], [line("+OK"), line("$-1")]);
    assert_eq!(last_text(&waiter.reply()), "a");
}

#[test]
fn workers_at_different_nodes_take_turns() {
    let nodes = Nodes::start(3, |node| node);
    let mut producer = nodes[0].client();
    await_first_primary(&nodes);
    let mut workers =
        std::collections::VecDeque::from([2, 0, 1].map(|at| (at, block(nodes[at].addr, "BRPOP k 0", 1))));
    for job in 0..9 {
        producer.say(&format!("LPUSH k {job}"));
        let (at, mut worker) = workers.pop_front().unwrap();
        assert_eq!(last_text(&worker.reply()), job.to_string());
        workers.push_back((at, block(nodes[at].addr, "BRPOP k 0", 1)));
    }
}

#[test]
fn burst_serves_more_workers_than_have_turns_in_order() {
    const WORKERS: usize = 150;
    let door = Door::open();
    let mut workers = Vec::from_iter((1..=WORKERS).map(|count| block(door.addr, "BLPOP k 0", count)));
    let jobs = Vec::from_iter((0..WORKERS).map(|job| job.to_string()));
    door.client().say(&format!("RPUSH k {}", jobs.join(" ")));
    for (worker, job) in workers.iter_mut().zip(&jobs) {
        assert_eq!(last_text(&worker.reply()), job.as_str());
        worker.send(b"BLPOP k 0\r\n");
    }
}

/// Returns the jobs that a blocked worker receives before an element that is not a number.
fn take_jobs(mut worker: Client) -> Vec<usize> {
    let mut jobs = Vec::new();
    while let Ok(job) = last_text(&worker.reply()).parse() {
        jobs.push(job);
        worker.send(b"BLPOP k 0\r\n");
    }
    jobs
}

#[test]
fn looping_workers_at_a_follower_receive_each_job_of_a_burst_once() {
    const WORKERS: usize = 100;
    const JOBS: usize = 3 * WORKERS;
    let nodes = Nodes::start(2, |node| node);
    await_first_primary(&nodes);
    let workers = Vec::from_iter((1..=WORKERS).map(|count| block(nodes[1].addr, "BLPOP k 0", count)));

    let jobs = Vec::from_iter((0..JOBS).map(|job| job.to_string()));
    nodes[0].client().say(&format!("RPUSH k {}{}", jobs.join(" "), " stop".repeat(WORKERS)));
    let threads = Vec::from_iter(workers.into_iter().map(|worker| std::thread::spawn(|| take_jobs(worker))));

    let mut received = Vec::from_iter(threads.into_iter().flat_map(|thread| thread.join().unwrap()));
    received.sort_unstable();
    assert_eq!(received, Vec::from_iter(0..JOBS));
}

#[test]
fn pipelined_blocking_pops_do_not_overtake_a_waiter() {
    let nodes = Nodes::start(2, |node| node);
    await_first_primary(&nodes);
    for (waiting, writing) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let mut waiter = block(nodes[waiting].addr, "BLPOP k 0", 1);
        let mut writer = nodes[writing].client();
        writer.send(b"RPUSH k a b c\r\nBLPOP k 0\r\nBLPOP k 0\r\nBLPOP k 0.01\r\n");
        assert_eq!(last_text(&waiter.reply()), "a");
        assert_eq!(writer.reply().number(), Some(3));
        assert_eq!(last_text(&writer.reply()), "b");
        assert_eq!(last_text(&writer.reply()), "c");
        assert_eq!(writer.reply(), line("*-1"));
    }
}

#[test]
fn a_timeout_waits_neither_for_a_stopping_node_nor_for_a_failover() {
    let mut nodes = Nodes::start(3, |node| node);
    let mut worker = nodes[1].client();
    worker.say("LPOP k");
    let mut poll = |when| {
        for request in ["BRPOP k 0.05", "XREAD BLOCK 50 STREAMS s $"] {
            let began = Instant::now();
            assert_eq!(worker.say(request), line("*-1"));
            // The pause takes 2 s, and a failover longer.
            assert!(began.elapsed() < Duration::from_millis(1_500), "{request} after {when}");
        }
    };
    nodes.stop(2);
    poll("a stop");
    nodes.crash(0);
    poll("a crash");
}
