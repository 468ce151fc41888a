use std::future::pending;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Barrier;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::Instant;

use super::*;
use crate::engine::Engine;
use crate::engine::testing::{engine_at, engine_within, evict};
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::protocol::Parser;
use crate::ports::redis::rdb::payload;

fn connect(engine: &Engine) -> Pipeline {
    let addr = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    let server = Arc::new(ServerState::new(engine.clone(), addr, Arc::default(), COMMANDS.names()));
    Pipeline::new(server.clone(), server.clients.unlisted(addr, addr, Instant::now()))
}

/// Executes one batch, and returns its end and its replies.
fn answer(pipeline: &mut Pipeline, requests: &[u8]) -> (Batch, String) {
    let mut output = BytesMut::new();
    let batch = pipeline.answer(&mut Parser::default(), &mut BytesMut::from(requests), &mut output);
    (batch, String::from_utf8_lossy(&output).into_owned())
}

#[tokio::test]
async fn reserved_key_holds_only_its_writers_and_each_only_once() {
    let mut pipeline = connect(&engine_at(1, 1_000_000).engine());
    let lock = Arc::clone(&pipeline.executor.session.server.execution_lock);
    let reserve = || lock.reserved_keys.reserve(std::iter::once(&b"k"[..]));
    let first = reserve();
    let answered = answer(&mut pipeline, b"INCR other\r\nEXISTS k\r\nCOPY k copy\r\nINCR k\r\n");
    assert_eq!(answered, (Batch::Reserved, ":1\r\n:0\r\n:0\r\n".to_owned()));

    let mut output = BytesMut::new();
    let mut wait = Box::pin(pipeline.wait(Batch::Reserved, &mut output, pending));
    assert!(wait.as_mut().now_or_never().is_none());
    let _second = reserve();
    drop(first);
    wait.await;
    assert_eq!(answer(&mut pipeline, b""), (Batch::Drained, ":1\r\n".to_owned()));

    let answered = answer(&mut pipeline, b"MULTI\r\nINCR k\r\nEXEC\r\n");
    assert_eq!(answered, (Batch::Reserved, "+OK\r\n+QUEUED\r\n".to_owned()));
}

#[tokio::test]
async fn large_results_are_built_under_a_reservation() {
    let names = Vec::from_iter((0..6_000).map(|number| format!("member-{number}")));
    let dump = payload::set(&Vec::from_iter(names.iter().map(String::as_bytes)));
    let head = format!("*4\r\n$7\r\nRESTORE\r\n$1\r\na\r\n$1\r\n0\r\n${}\r\n", dump.len());
    let restore = [head.as_bytes(), &dump[..], &b"\r\n"[..]].concat();
    let steps: [(&[u8], &str); 5] = [
        (&restore, "+OK"),
        (&restore, "-BUSYKEY"),
        (b"RENAME a b\r\n", "+OK"),
        (b"SUNIONSTORE c a b\r\n", ":6000"),
        (b"RENAMENX b c\r\n", ":0"),
    ];

    let engine = engine_at(1, 1_000_000).engine();
    let mut pipeline = connect(&engine);
    let lock = Arc::clone(&pipeline.executor.session.server.execution_lock);
    for (request, expected) in steps {
        let has_lock = Barrier::new(2);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let _batch = lock.shared();
                has_lock.wait();
                let began = Instant::now();
                while !lock.reserved_keys.has_any() {
                    assert!(began.elapsed() < Duration::from_secs(60), "no reservation before {expected}");
                    std::thread::yield_now();
                }
            });
            has_lock.wait();
            let (_, reply) = answer(&mut pipeline, request);
            assert!(reply.starts_with(expected), "{reply}");
        });
        assert!(!lock.reserved_keys.has_any());
    }
    assert_eq!(["a", "b", "c"].map(|key| engine.member_count(key)), [None, Some(6_000), Some(6_000)]);
}

#[tokio::test]
async fn overdue_job_discards_its_large_result_and_ends() {
    let engine = engine_at(1, 1_000_000).engine();
    engine.add_members("a", 0..6_000);
    let mut pipeline = connect(&engine);
    pipeline.executor.session.deadline = Some(Instant::now());
    let (batch, reply) = answer(&mut pipeline, b"RENAME a b\r\nDEL a\r\n");
    assert!(batch == Batch::Closing && reply.starts_with("-TRYAGAIN"), "{reply}");
    assert_eq!(["a", "b"].map(|key| engine.member_count(key)), [Some(6_000), None]);
}

#[tokio::test]
async fn interrupted_unit_releases_the_exclusive_lock_and_takes_it_again() {
    let lock = engine_at(1, 1_000_000).engine().execution_lock();
    let is_free = || lock.between_units(|| ()).is_some();
    let mut unit = lock.exclusive();
    assert!(unit.interrupted(is_free));
    assert!(!is_free());
}

#[tokio::test(start_paused = true)]
async fn key_that_is_purged_after_its_recall_is_recalled_again() {
    for (purges, reply) in [(2, ":1\r\n"), (3, "-TRYAGAIN")] {
        let replica = engine_within(1, 1_000_000, 60_000);
        replica.store.set_alone(false);
        let engine = replica.engine();
        engine.set_plain("n", "5");
        evict(&engine, b"n");
        let mut pipeline = connect(&engine);
        let (mut parser, mut input, mut output) =
            (Parser::default(), BytesMut::from("INCR n\r\n"), BytesMut::new());
        let mut fetches = 0;
        while pipeline.answer(&mut parser, &mut input, &mut output) == Batch::LacksKeys {
            pipeline.wait(Batch::LacksKeys, &mut output, pending).await;
            fetches += 1;
            if fetches <= purges {
                engine.set_plain("n", "5");
                replica.store.drop_stale(b"n");
            }
        }
        assert!(fetches == 3 && output.starts_with(reply.as_bytes()), "{output:?} after {fetches} fetches");
    }
}
