//! Measures how fast many subscribers of one channel receive messages.
//!
//! All messages have the same length, so one thread can serve all subscribers by counting bytes.

use std::io::{ErrorKind, Read, Write};
use std::iter;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use super::setup::{Layout, PIPELINE, Setup};
use crate::support::load::{READ_BYTES, SILENCE_LIMIT};
use crate::support::report::{Goal, Row};
use crate::support::threads::alongside;
use crate::support::{Client, VALUE, interrupt, process};

/// How many messages the publisher may be ahead of the average subscriber. Without a limit, a server could
/// buffer messages until it has to disconnect its subscribers.
const BACKLOG_LIMIT: u64 = 256;
const RECHECK_INTERVAL: Duration = Duration::from_millis(1);

pub(crate) fn deliveries(setup: &Setup<'_>) -> Result<Vec<Row>> {
    // The usual limit of 1,024 open files leaves too little room. The servers inherit the new limit.
    rlimit::increase_nofile_limit(u64::MAX)?;
    let (count, mut rows) = (setup.args.subscribers, Vec::new());
    for pipeline in [1, PIPELINE] {
        let [rates, cores] = setup.alternate(&setup.start(Layout::SINGLE, &[])?, |system| {
            measure(system.fleet.addrs()[0], count, pipeline, setup.window)
        })?;
        let label = format!("{count} subscribers, pipeline: {pipeline}, messages received/s");
        rows.extend(rates.rows(label, 0, Goal::AtLeast(1.0)));
        rows.push(Row::new("  cores of the load generator", cores.medians(), 2, Goal::None));
    }
    Ok(rows)
}

/// Returns the messages that all subscribers together receive per second, and the cores that this process uses.
fn measure(addr: SocketAddr, count: u32, pipeline: usize, lasts: Duration) -> Result<[f64; 2]> {
    let mut subscribers = Subscribers::connect(addr, count)?;
    let mut publisher = Client::try_connect(addr)?;
    let command = format!("PUBLISH news {VALUE}");
    let message = format!("*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n${}\r\n{VALUE}\r\n", VALUE.len());
    let broadcast_bytes = message.len() as u64 * u64::from(count);
    let received_bytes = AtomicU64::new(0);
    let (spent_before, started) = (process::processor_time(std::process::id())?, Instant::now());
    let await_delivery = |messages: u64| {
        let is_delivered = || Ok(received_bytes.load(Relaxed) >= messages * broadcast_bytes);
        interrupt::poll(SILENCE_LIMIT, RECHECK_INTERVAL, is_delivered)
            .context("the subscribers did not receive every message")
    };
    let publish = || {
        let mut published = 0;
        while started.elapsed() < lasts {
            publisher.ask_all(iter::repeat_n(command.clone(), pipeline))?;
            published += pipeline as u64;
            await_delivery(published.saturating_sub(BACKLOG_LIMIT))?;
        }
        await_delivery(published)?;
        Ok((published, started.elapsed()))
    };
    let ((), (published, took)) =
        alongside(|is_over| subscribers.receive(&received_bytes, is_over), publish)?;
    ensure!(received_bytes.into_inner() == published * broadcast_bytes, "the subscribers received too much");
    let spent = process::processor_time(std::process::id())?.saturating_sub(spent_before);
    Ok([(published * u64::from(count)) as f64 / took.as_secs_f64(), spent.div_duration_f64(took)])
}

struct Subscribers {
    poll: Poll,
    streams: Vec<TcpStream>,
}

impl Subscribers {
    fn connect(addr: SocketAddr, count: u32) -> Result<Self> {
        const CONFIRMATION: &[u8] = b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n";
        let (poll, mut streams) = (Poll::new()?, Vec::new());
        for number in 0..count as usize {
            let (mut stream, mut reply) = (std::net::TcpStream::connect(addr)?, [0; CONFIRMATION.len()]);
            stream.set_read_timeout(Some(SILENCE_LIMIT))?;
            stream.write_all(b"SUBSCRIBE news\r\n")?;
            stream.read_exact(&mut reply).context("SUBSCRIBE was not confirmed")?;
            ensure!(reply == CONFIRMATION, "SUBSCRIBE failed: {}", String::from_utf8_lossy(&reply));
            stream.set_nonblocking(true)?;
            let mut stream = TcpStream::from_std(stream);
            poll.registry().register(&mut stream, Token(number), Interest::READABLE)?;
            streams.push(stream);
        }
        Ok(Self { poll, streams })
    }

    /// Adds the bytes that arrive to `received_bytes`, until `is_over` is set.
    fn receive(&mut self, received_bytes: &AtomicU64, is_over: &AtomicBool) -> Result<()> {
        let (mut events, mut buffer) = (Events::with_capacity(self.streams.len()), vec![0; READ_BYTES]);
        while !is_over.load(Relaxed) {
            self.poll.poll(&mut events, Some(RECHECK_INTERVAL))?;
            for event in &events {
                // A short read has emptied the socket, which saves a second system call.
                let mut bytes = buffer.len();
                while bytes == buffer.len() {
                    bytes = match self.streams[event.token().0].read(&mut buffer) {
                        Ok(0) => bail!("the server has disconnected a subscriber"),
                        Ok(bytes) => bytes,
                        Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
                        Err(error) => return Err(error.into()),
                    };
                    received_bytes.fetch_add(bytes as u64, Relaxed);
                }
            }
        }
        Ok(())
    }
}
