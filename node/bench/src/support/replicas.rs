//! Replication in servers that are configured like `redis-server`.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::{Client, interrupt};

/// Options that make a replica sync without delay, and keep it connected when it falls behind.
pub(crate) const ARGS: [&str; 7] =
    ["--repl-diskless-sync-delay", "0", "--client-output-buffer-limit", "replica", "0", "0", "0"];

/// Waits until `count` replicas hold everything that was written to the primary.
pub(crate) fn wait(primary: SocketAddr, count: usize, limit: Duration) -> Result<()> {
    if count == 0 {
        return Ok(());
    }
    let (mut client, started, count) = (Client::connect(primary)?, Instant::now(), count.to_string());
    loop {
        // WAIT counts the replicas that have the connection's last write.
        client.call(&[b"SET", b"settled", b"yes"])?;
        if client.call(&[b"WAIT", count.as_bytes(), b"1000"])? == format!(":{count}") {
            return Ok(());
        }
        interrupt::check()?;
        ensure!(started.elapsed() < limit, "the replicas do not follow");
    }
}
