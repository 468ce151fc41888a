//! Tests commands that wait for an element, on one node and across nodes.

use std::collections::BTreeSet;
use std::io::BufRead;
use std::num::NonZeroU16;
use std::thread;
use std::time::{Duration, Instant};

use rumour::placement::Replicas;

use crate::support::beside::Beside;
use crate::support::cluster::Nodes;
use crate::support::{Client, Door, Reply, Server, eventually, is_error, line};

/// Sends a request, and waits until the server has `count` blocked clients.
pub(crate) fn block(addr: std::net::SocketAddr, request: &str, count: usize) -> Client {
    let (mut client, mut observer) = (Client::connect(addr), Client::connect(addr));
    client.send(format!("{request}\r\n").as_bytes());
    await_blocked(&mut observer, count);
    client
}

fn await_blocked(observer: &mut Client, count: usize) {
    let expected = format!("blocked_clients:{count}\\r");
    eventually(&expected, || observer.say("INFO clients").text().contains(&expected));
}

pub(crate) fn last_text(reply: &Reply) -> &str {
    reply.items().last().unwrap().text()
}

#[test]
#[ignore = "needs redis-server"]
fn timeouts_are_answered_as_in_redis() {
    Beside::open().replay(
        "BLPOP a b 0.01\nBRPOP a 0.01\nBLMOVE a b LEFT LEFT 0.01\nBRPOPLPUSH a b 0.01\nBLMPOP 0.01 1 a LEFT\n\
         BZPOPMIN a 0.01\nBZPOPMAX a 0.01\nBZMPOP 0.01 1 a MIN\nXREAD BLOCK 10 STREAMS a $\nBLPOP a x\nBLPOP a -1\n\
         SET s v\nBLPOP a s 0\nBLMPOP 0 0 a LEFT\nXREAD BLOCK 0 STREAMS a x\nCLIENT UNBLOCK 999999\n\
         CLIENT UNBLOCK x\nCLIENT UNBLOCK 1 x",
    );
}

#[test]
#[ignore = "needs redis-server"]
fn a_write_wakes_a_blocked_client_as_in_redis() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    for (request, writes) in [
        ("BLPOP a k 0", "RPUSH k 1 2"),
        ("BRPOP k 0", "SET k string|DEL k|MULTI|RPUSH k 1|DEL k|RPUSH k 2 3|EXEC"),
        ("BLMOVE k to LEFT RIGHT 0", "RPUSH other 1 2|RENAME other k"),
        ("BRPOPLPUSH k to 0", "SET to string|RPUSH k 1"),
        ("BLMPOP 0 2 a k RIGHT COUNT 2", "RPUSH k 1 2 3"),
        ("BZPOPMIN a k 0", "ZADD k 2 x 1 y"),
        ("BZMPOP 0 1 k MAX", "ZADD k 2 x 1 y"),
        ("XREAD BLOCK 0 STREAMS a k $ $", "XADD k 5-1 f v"),
        ("XADD k 1-1 old v\r\nXREAD BLOCK 0 STREAMS k $", "XADD k 5-1 f v"),
        ("SELECT 3\r\nBLPOP k 0\r\nPING", "RPUSH k wrong|SELECT 3|RPUSH k right"),
    ] {
        let [ours, theirs] = [door.addr, redis.addr].map(|addr| {
            let mut writer = Client::connect(addr);
            writer.say("FLUSHALL");
            let mut blocked = block(addr, request, 1);
            writes.split('|').for_each(|write| drop(writer.say(write)));
            Vec::from_iter(request.lines().map(|_| blocked.reply()))
        });
        assert_eq!(ours, theirs, "{request}");
    }
}

#[test]
fn waiters_are_served_in_order_and_one_that_left_takes_nothing() {
    let door = Door::open();
    let mut waiters = Vec::from_iter((1..=4).map(|count| block(door.addr, "BLPOP k 0", count)));
    let mut writer = door.client();
    drop(waiters.remove(1));
    await_blocked(&mut writer, 3);
    writer.say("RPUSH k a b c d");
    for (waiter, element) in waiters.iter_mut().zip(["a", "b", "c"]) {
        assert_eq!(last_text(&waiter.reply()), element);
    }
    assert_eq!(writer.say("LLEN k"), line(":1"));
    assert!(writer.say("INFO commandstats").text().contains("cmdstat_blpop:calls=4,"));
}

#[test]
fn another_client_can_end_the_wait() {
    let door = Door::open();
    let (mut waiter, mut other) = (door.client(), door.client());
    let id = waiter.say("CLIENT ID").number().unwrap();
    for (how, expected) in [("TIMEOUT", "*-1"), ("ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK")] {
        waiter.send(b"BLPOP k 0\r\n");
        await_blocked(&mut other, 1);
        assert_eq!(other.say(&format!("CLIENT UNBLOCK {id} {how}")), line(":1"));
        assert_eq!(waiter.reply(), line(expected));
    }
    assert_eq!(other.say(&format!("CLIENT UNBLOCK {id}")), line(":0"));
}

#[test]
fn a_user_without_permission_is_refused_instead_of_blocked() {
    let door = Door::open();
    let mut client = door.client();
    client.say("ACL SETUSER u on nopass +@all ~mine");
    client.say("AUTH u x");
    assert!(is_error(&client.say("BLPOP mine other 0"), "NOPERM"));
}

/// Lets a worker at every node pop from several queues, in an order of its own.
fn check_jobs_are_delivered_once(nodes: &Nodes) {
    const JOBS: usize = 150;
    let mut queues = ["a", "b", "c", "d"];
    let delivered = thread::scope(|scope| {
        let workers = Vec::from_iter(nodes.iter().map(|door| {
            queues.rotate_left(1);
            let (mut worker, request) = (door.client(), format!("BRPOP {} end 0", queues.join(" ")));
            scope.spawn(move || {
                let jobs = std::iter::repeat_with(|| last_text(&worker.say(&request)).to_owned());
                Vec::from_iter(jobs.take_while(|job| job != "end"))
            })
        }));
        let mut producers = Vec::from_iter(nodes.iter().map(Door::client));
        for job in 0..JOBS {
            producers[job % nodes.len()].say(&format!("LPUSH {} {job}", queues[job % 4]));
        }
        producers.iter_mut().for_each(|producer| drop(producer.say("LPUSH end end")));
        Vec::from_iter(workers.into_iter().flat_map(|worker| worker.join().unwrap()))
    });
    assert_eq!((delivered.len(), BTreeSet::from_iter(&delivered).len()), (JOBS, JOBS));
}

#[test]
fn each_job_reaches_one_worker_without_any_route_setting() {
    check_jobs_are_delivered_once(&Nodes::start(3, |node| node));
}

#[test]
fn each_job_reaches_one_worker_if_the_queues_have_different_primaries() {
    let nodes = Nodes::start(3, |node| node.replicas(Replicas::Count(NonZeroU16::MIN)));
    check_jobs_are_delivered_once(&nodes);
    nodes[0].client().say("XADD s 1-1 old v");
    let mut readers =
        Vec::from_iter(nodes.iter().map(|door| block(door.addr, "XREAD BLOCK 0 STREAMS s $", 1)));
    nodes[1].client().say("XADD s 2-1 new v");
    for reader in &mut readers {
        let entries = reader.reply().items()[0].items()[1].clone();
        assert_eq!(Vec::from_iter(entries.items().iter().map(|entry| entry.items()[0].text())), ["2-1"]);
    }
}

#[test]
fn a_waiter_outlasts_the_primary() {
    let mut nodes = Nodes::start(3, |node| node);
    let mut waiter = block(nodes[2].addr, "BLPOP k 0", 1);
    nodes.crash(0);
    let mut writer = nodes[0].client();
    eventually("a new primary answers", || writer.say("LPOP other") == line("$-1"));
    assert_eq!(writer.say("RPUSH k job"), line(":1"));
    assert_eq!(last_text(&waiter.reply()), "job");
}

#[test]
fn a_pop_that_waits_for_a_primary_takes_nothing_once_its_client_has_left_or_timed_out() {
    let mut nodes = Nodes::start(3, |node| node);
    assert_eq!(nodes[0].client().say("RPUSH k first second"), line(":2"));
    eventually("the first node is the primary", || {
        nodes[0].node.status().routing.is_some_and(|it| it.slots > 0)
    });
    // The link to the primary is idle, so it is probed before a command is sent.
    thread::sleep(Duration::from_millis(600));
    nodes.crash(0);
    let (mut leaving, mut impatient) = (nodes[1].client(), nodes[1].client());
    leaving.send(b"BRPOP k 0\r\n");
    drop(leaving);
    let popped = impatient.say("BRPOP k 0.001");
    let mut client = nodes[0].client();
    eventually("a new primary answers", || client.say("LPOP other") == line("$-1"));
    assert_eq!((popped, client.say("LLEN k")), (line("*-1"), line(":2")));
}

#[test]
fn a_pop_that_the_primary_leaves_unanswered_closes_its_connection() {
    let mut nodes = Nodes::start(3, |node| node);
    let mut worker = nodes[2].client();
    assert_eq!(worker.say("LPOP k"), line("$-1"));
    eventually("the first node is the primary", || {
        nodes[0].node.status().routing.is_some_and(|it| it.slots > 0)
    });
    // The worker polls without a break, so one of its pops is sent to the crashed primary. At level `One`, its
    // node would see that the list is empty.
    assert_eq!(worker.say("RUMOUR.CONSISTENCY READ QUORUM WRITE ONE"), line("+OK"));
    worker.send(&b"BRPOP k 0.001\r\n".repeat(5_000));
    assert_eq!(worker.reply(), line("*-1"));
    nodes.crash(0);
    for reply in worker.stream.lines() {
        assert_eq!(reply.unwrap(), "*-1");
    }
}

#[test]
fn all_nodes_delay_blocking_pops_while_one_stops() {
    let mut nodes = Nodes::start(2, |node| node);
    let mut producer = nodes[0].client();
    assert_eq!(nodes[1].client().say("LPOP k"), line("$-1"));
    let mut worker = block(nodes[0].addr, "BLPOP k 0", 1);
    let began = Instant::now();
    nodes.stop(1);
    producer.say("RPUSH k job");
    assert_eq!(last_text(&worker.reply()), "job");
    assert!(began.elapsed() >= Duration::from_secs(2));
}

#[test]
fn a_stopped_node_closes_the_connections_of_routing_clients_instead_of_refusing() {
    let door = Door::open();
    let [mut plain, mut routing, mut worker] = [(); 3].map(|()| door.client());
    assert_eq!(routing.say("RUMOUR.ROUTE ALL"), line("+OK"));
    door.runtime.block_on(door.node.leave_before(std::future::ready(()))).unwrap();
    assert!(is_error(&plain.say("GET k"), "ERR this node is shutting down"));
    routing.send(b"GET k\r\n");
    worker.send(b"BRPOP k 0\r\n");
    assert!(routing.is_closed() && worker.is_closed());
}

#[test]
fn a_stopping_node_hands_out_no_job_but_lets_workers_record_theirs() {
    let door = Door::open();
    let (mut waiter, mut worker) = (block(door.addr, "BLPOP k 0", 1), door.client());
    let mut stopping = Box::pin(door.node.stop());
    // The first poll ends the attempts. The node keeps serving until the future is polled again.
    assert!(door.runtime.block_on(async { futures_util::FutureExt::now_or_never(&mut stopping) }).is_none());
    assert_eq!(worker.say("RPUSH k job"), line(":1"));
    assert_eq!(worker.say("BLPOP k 0.05"), line("*-1"));
    assert_eq!(worker.say("LLEN k"), line(":1"));
    door.runtime.block_on(stopping).unwrap();
    waiter.stream.get_ref().set_nonblocking(true).unwrap();
    assert!(waiter.stream.fill_buf().is_err(), "the waiter has received a reply");
}
