use std::future::pending;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::time::Instant;

use super::*;
use crate::engine::testing::{engine_within, evict};
use crate::redis::command_table::COMMANDS;
use crate::redis::protocol::Parser;

#[tokio::test(start_paused = true)]
async fn key_that_is_purged_after_its_recall_is_recalled_again() {
    for (purges, reply) in [(2, ":1\r\n"), (3, "-TRYAGAIN")] {
        let replica = engine_within(1, 1_000_000, 60_000);
        replica.store.set_alone(false);
        let engine = replica.engine();
        engine.set_plain("n", "5");
        evict(&engine, b"n");
        let addr = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let server = Arc::new(ServerState::new(engine.clone(), addr, Arc::default(), COMMANDS.names()));
        let mut pipeline = Pipeline::new(server.clone(), server.clients.unlisted(addr, addr, Instant::now()));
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
