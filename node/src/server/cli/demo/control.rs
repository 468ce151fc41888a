//! The demo's control port. A connection carries one action and its result, both as JSON. A web page cannot send
//! an action, because the first line of an HTTP request is not JSON.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::select_all;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::Action;
use super::cluster::Cluster;
use crate::cli::Failure;
use crate::cli::output::outln;

/// Actions run concurrently, because a stop or a start may be waiting for a `heal`.
const CONNECTIONS_LIMIT: usize = 16;
pub(super) const MESSAGE_BYTES_LIMIT: u64 = 64 * 1024;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than the demo's own start and the slowest action together.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves until the future is dropped.
pub(super) async fn serve(listener: &TcpListener, cluster: &Cluster) {
    select_all((0..CONNECTIONS_LIMIT).map(|_| Box::pin(accept_loop(listener, cluster)))).await;
}

async fn accept_loop(listener: &TcpListener, cluster: &Cluster) {
    loop {
        match listener.accept().await {
            // A broken connection affects only its client.
            Ok((stream, _)) => _ = answer(stream, cluster).await,
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
    }
}

async fn answer(mut stream: TcpStream, cluster: &Cluster) -> io::Result<()> {
    let mut line = String::new();
    let mut reader = BufReader::new((&mut stream).take(MESSAGE_BYTES_LIMIT));
    timeout(REQUEST_TIMEOUT, reader.read_line(&mut line)).await??;
    let result = match serde_json::from_str(&line) {
        Ok(action) => cluster.apply(action).await,
        Err(_) => Err("this port controls the demo: see `rumour demo --help`".to_owned()),
    };
    stream.write_all(&serde_json::to_vec(&result)?).await
}

/// Runs an action in the demo at `addr`, and prints the state of its nodes.
pub(super) fn send(addr: SocketAddr, action: &Action) -> Result<(), Failure> {
    let result = exchange(addr, action).map_err(|error| {
        Failure::Failed(format!("no demo answers at {addr}: {error}; start one, or pass its --base-port"))
    })?;
    let state = result.map_err(Failure::Failed)?;
    outln!("{state}")
}

fn exchange(addr: SocketAddr, action: &Action) -> io::Result<Result<String, String>> {
    let mut stream = std::net::TcpStream::connect_timeout(&addr, REQUEST_TIMEOUT)?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    writeln!(stream, "{}", serde_json::to_string(action)?)?;
    // Parse while reading, because a Redis port replies with an error and keeps the connection open.
    let reply = io::BufReader::new(stream.take(MESSAGE_BYTES_LIMIT));
    match serde_json::from_reader(reply) {
        Ok(result) => Ok(result),
        Err(error) if error.is_syntax() => Err(io::Error::other("the port uses another protocol")),
        Err(error) => Err(error.into()),
    }
}
