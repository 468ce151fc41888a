//! The load generator: many connections on a few threads, each with one pipeline of requests in flight.
//!
//! It does as little work as possible, because it shares the CPUs with the server.

use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hdrhistogram::Histogram;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use super::protocol::{Batch, Digits, Protocol, Replies};
use super::threads::in_threads;

/// A server that sends nothing for this long counts as failed.
pub(crate) const SILENCE_LIMIT: Duration = Duration::from_secs(30);
pub(crate) const READ_BYTES: usize = 256 * 1024;

pub(crate) struct Load<'a> {
    pub(crate) addr: SocketAddr,
    pub(crate) protocol: Protocol,
    /// Whether a read may find nothing.
    pub(crate) may_miss: bool,
    /// A command that each connection sends first.
    pub(crate) prelude: Option<&'a str>,
    pub(crate) connections: usize,
    pub(crate) threads: usize,
    /// The request batches, sent in round-robin order.
    pub(crate) batches: &'a [Batch],
    /// The keys, used in round-robin order.
    pub(crate) keys: &'a [Digits],
    /// How long to send requests. With `None`, the run ends when every key has been sent.
    pub(crate) lasts: Option<Duration>,
}

pub(crate) struct Outcome {
    pub(crate) requests: u64,
    pub(crate) took: Duration,
    /// Time from sending a pipeline to its last reply, in microseconds.
    pub(crate) latency_us: Histogram<u64>,
}

impl Load<'_> {
    pub(crate) fn run(&self) -> Result<Outcome> {
        let started = Instant::now();
        let shares = self.keys.chunks(self.keys.len().div_ceil(self.threads));
        let sent = in_threads(shares, |keys| self.serve(keys, started))?;
        let mut outcome = Outcome { requests: 0, took: started.elapsed(), latency_us: Histogram::new(3)? };
        for (requests, latency_us) in sent {
            outcome.requests += requests;
            outcome.latency_us.add(latency_us)?;
        }
        Ok(outcome)
    }

    /// Drives one thread's share of the connections.
    fn serve(&self, keys: &[Digits], started: Instant) -> Result<(u64, Histogram<u64>)> {
        let mut poll = Poll::new()?;
        let mut events = Events::with_capacity(self.connections);
        let mut source = Source { batches: self.batches.to_vec(), keys, taken: 0 };
        let mut connections = Vec::new();
        for number in 0..self.connections.div_ceil(self.threads) {
            let mut connection = Connection::new(self, number)?;
            let interest = Interest::READABLE | Interest::WRITABLE;
            poll.registry().register(&mut connection.stream, Token(number), interest)?;
            connections.push(connection);
        }
        for connection in &mut connections {
            connection.send(&mut source)?;
        }
        let (mut open, mut requests, mut latency_us) = (connections.len(), 0, Histogram::new(3)?);
        let mut buffer = vec![0; READ_BYTES];
        while open > 0 {
            poll.poll(&mut events, Some(SILENCE_LIMIT))?;
            ensure!(!events.is_empty(), "the server has been silent for {SILENCE_LIMIT:?}");
            for event in &events {
                let connection = &mut connections[event.token().0];
                connection.flush()?;
                if !connection.receive(&mut buffer)? {
                    continue;
                }
                let took = connection.sent_at.elapsed();
                latency_us.record(u64::try_from(took.as_micros())?)?;
                requests += connection.requests as u64;
                let is_over =
                    self.lasts.map_or(source.taken >= keys.len(), |lasts| started.elapsed() >= lasts);
                if is_over {
                    open -= 1;
                } else {
                    connection.send(&mut source)?;
                }
            }
        }
        Ok((requests, latency_us))
    }
}

/// A thread's source of requests.
struct Source<'a> {
    batches: Vec<Batch>,
    keys: &'a [Digits],
    taken: usize,
}

struct Connection {
    stream: TcpStream,
    replies: Replies,
    /// Index of the next batch.
    turn: usize,
    /// Bytes that the socket has not accepted yet.
    unsent: Vec<u8>,
    sent_at: Instant,
    requests: usize,
    /// Number of outstanding replies.
    awaited: usize,
}

impl Connection {
    fn new(load: &Load<'_>, turn: usize) -> Result<Self> {
        let mut stream = std::net::TcpStream::connect(load.addr)?;
        stream.set_nodelay(true)?;
        if let Some(prelude) = load.prelude {
            let mut reply = [0; 5];
            stream.write_all(format!("{prelude}\r\n").as_bytes())?;
            stream.read_exact(&mut reply)?;
            ensure!(&reply == b"+OK\r\n", "{prelude} is refused");
        }
        stream.set_nonblocking(true)?;
        Ok(Self {
            stream: TcpStream::from_std(stream),
            replies: Replies::new(load.protocol, load.may_miss),
            turn,
            unsent: Vec::new(),
            sent_at: Instant::now(),
            requests: 0,
            awaited: 0,
        })
    }

    fn send(&mut self, source: &mut Source<'_>) -> Result<()> {
        let turn = self.turn % source.batches.len();
        let batch = &mut source.batches[turn];
        (self.turn, self.requests, self.awaited) = (turn + 1, batch.requests(), batch.replies());
        let from = source.taken % source.keys.len();
        source.taken += self.requests;
        let bytes = batch.fill(source.keys[from..].iter().chain(source.keys));
        self.sent_at = Instant::now();
        let written = self.write(bytes)?;
        self.unsent.extend(&bytes[written..]);
        Ok(())
    }

    /// Writes as much of `unsent` as the socket accepts.
    fn flush(&mut self) -> Result<()> {
        if !self.unsent.is_empty() {
            let mut unsent = std::mem::take(&mut self.unsent);
            let written = self.write(&unsent)?;
            unsent.drain(..written);
            self.unsent = unsent;
        }
        Ok(())
    }

    /// Writes until the socket would block. Returns the number of bytes written.
    fn write(&mut self, bytes: &[u8]) -> Result<usize> {
        let mut written = 0;
        while written < bytes.len() {
            match self.stream.write(&bytes[written..]) {
                Ok(more) => written += more,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(written)
    }

    /// Reads the available replies. Returns whether the last outstanding reply has arrived.
    fn receive(&mut self, buffer: &mut [u8]) -> Result<bool> {
        while self.awaited > 0 {
            match self.stream.read(buffer) {
                Ok(0) => anyhow::bail!("the server has closed a connection"),
                Ok(bytes) => {
                    let complete = self.replies.count(&buffer[..bytes])?;
                    self.awaited =
                        self.awaited.checked_sub(complete).context("more replies than requests")?;
                    if self.awaited == 0 {
                        return Ok(true);
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(false)
    }
}
