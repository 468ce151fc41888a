//! The client that writes many keys, and the one that observes stalls.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;

use anyhow::Result;
use hdrhistogram::Histogram;

use crate::support::load::Load;
use crate::support::peers::Fleet;
use crate::support::protocol::{Batch, Protocol, Request, digits};
use crate::support::threads::alongside;
use crate::support::{Client, VALUE, interrupt, pace};

/// Number of keys that the observer uses.
pub(super) const OBSERVED_KEYS: u64 = 1_000;
const PIPELINE: u64 = 100;
/// Number of requests that are sent before waiting for the replicas, so that their queues stay short.
const SENT_AT_ONCE: u64 = 100_000;

/// Sends a request for each of `count` numbered names. `request` receives its position in the pipeline.
pub(super) fn send_numbered(fleet: &Fleet, count: u64, request: impl Fn(u64) -> Request) -> Result<()> {
    send(fleet, count, request, |number| number as u32)
}

/// Like [`send_numbered`], but all requests have the same name.
pub(super) fn send_repeated(fleet: &Fleet, count: u64, request: impl Fn(u64) -> Request) -> Result<()> {
    send(fleet, count, request, |_| 0)
}

fn send(fleet: &Fleet, count: u64, request: impl Fn(u64) -> Request, name: fn(u64) -> u32) -> Result<()> {
    let batches = [Batch::new(Protocol::Redis, (0..PIPELINE).map(request), None)];
    for first in (0..count).step_by(SENT_AT_ONCE as usize) {
        interrupt::check()?;
        let keys = Vec::from_iter((first..count.min(first + SENT_AT_ONCE)).map(name).map(digits));
        let load = Load {
            addr: fleet.addrs()[0],
            protocol: Protocol::Redis,
            may_miss: false,
            prelude: None,
            connections: 4,
            threads: 1,
            batches: &batches,
            keys: &keys,
            lasts: None,
        };
        load.run()?;
        if fleet.process_ids().len() > 1 {
            fleet.settle()?;
        }
    }
    Ok(())
}

pub(super) fn write_strings(fleet: &Fleet, count: u64) -> Result<()> {
    send_numbered(fleet, count, |_| Request::new("SET", VALUE))
}

/// The requests of the observer.
pub(super) struct Observation {
    /// It counts from each request's scheduled time, so it includes waiting behind a slow request.
    pub(super) latency_us: Histogram<u64>,
    /// Error replies and lost connections.
    pub(super) failures: u64,
}

/// Alternates `SET` and `GET` at a constant rate while `work` runs.
pub(super) fn observe<T>(
    addr: SocketAddr,
    rate: u64,
    work: impl FnOnce() -> Result<T>,
) -> Result<(Observation, T)> {
    let mut client = Client::try_connect(addr)?;
    client.ask_all((0..OBSERVED_KEYS).map(|key| format!("SET observed:{key} {VALUE}")))?;
    let started = Instant::now();
    let observer = |is_over: &AtomicBool| {
        let mut seen = Observation { latency_us: Histogram::new(3)?, failures: 0 };
        for turn in (0..).take_while(|_| !is_over.load(Relaxed)) {
            let due = pace(started, turn, rate);
            let key = format!("observed:{}", turn / 2 % OBSERVED_KEYS);
            let reply = if turn.is_multiple_of(2) {
                client.try_call(&["SET", &key, VALUE])
            } else {
                client.try_call(&["GET", &key])
            };
            seen.latency_us += u64::try_from(due.elapsed().as_micros())?;
            if !reply.is_ok_and(|reply| !reply.has_failed()) {
                seen.failures += 1;
                client = Client::try_connect(addr)?;
            }
        }
        Ok(seen)
    };
    alongside(observer, work)
}
