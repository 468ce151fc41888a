//! Load generation, with one thread per connection.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rand_distr::{Distribution, Zipf};
use redis_rs::Value;

use super::{BenchArgs, Work};
use crate::cli::Failure;
use crate::cli::output::complain;
use crate::cli::redis_client::{Connection, code, encode, first_error};

const FILL_PIPELINE: u64 = 100;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const RECHECK_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug, Clone, Copy)]
pub(super) enum Pace {
    /// Every key is written once.
    Fill,
    /// Each connection sends its next requests as soon as the replies arrive.
    Most,
    /// A fixed number of requests per second, over all connections.
    Rate(f64),
}

/// The request generator.
pub(super) struct Requests<'a> {
    args: &'a BenchArgs,
    zipf: Option<Zipf<f64>>,
    value: Vec<u8>,
}

impl<'a> Requests<'a> {
    pub(super) fn new(args: &'a BenchArgs) -> Result<Self, Failure> {
        let zipf = args.zipf.map(|exponent| Zipf::new(args.keys.get() as f64, exponent)).transpose();
        let zipf = zipf.map_err(|_| Failure::usage("--zipf must be 0 or greater, such as 0.99"))?;
        // Use random bytes, so that compression does not inflate a server's results.
        let mut rng = SmallRng::seed_from_u64(0);
        Ok(Self { args, zipf, value: (0..args.value_size.as_u64()).map(|_| rng.random()).collect() })
    }

    /// Returns whether the request is a read, and the encoded request for key `number`.
    fn about(&self, number: u64, reads: bool) -> (bool, Vec<u8>) {
        let key = format!("{}{number}", self.args.prefix);
        (
            reads,
            if reads {
                encode(&[b"GET", key.as_bytes()])
            } else {
                encode(&[b"SET", key.as_bytes(), &self.value, b"EX", b"3600"])
            },
        )
    }

    fn any(&self, rng: &mut SmallRng) -> (bool, Vec<u8>) {
        let number = match &self.zipf {
            Some(zipf) => (zipf.sample(rng) as u64).saturating_sub(1),
            None => rng.random_range(0..self.args.keys.get()),
        };
        self.about(
            number,
            self.args.work == Work::Read || self.args.work == Work::Mixed && rng.random_ratio(9, 10),
        )
    }
}

pub(super) struct Outcome {
    pub(super) took: Duration,
    pub(super) answered: u64,
    pub(super) reads: u64,
    pub(super) hits: u64,
    pub(super) errors: u64,
    pub(super) first_error: Option<String>,
    /// Request latencies, recorded only for `Pace::Rate`.
    pub(super) latency_us: Histogram<u64>,
}

impl Outcome {
    fn new() -> Result<Self, Failure> {
        let latency_us = Histogram::new(3).map_err(Failure::failed)?;
        Ok(Self {
            took: Duration::ZERO,
            answered: 0,
            reads: 0,
            hits: 0,
            errors: 0,
            first_error: None,
            latency_us,
        })
    }

    pub(super) fn per_second(&self) -> f64 {
        self.answered as f64 / self.took.as_secs_f64()
    }

    fn count(&mut self, reads: bool, reply: &Value) {
        self.answered += 1;
        self.reads += u64::from(reads);
        self.hits += u64::from(reads && matches!(reply, Value::BulkString(_)));
        if let Some(error) = first_error(reply) {
            self.errors += 1;
            self.first_error.get_or_insert(error);
        }
    }

    fn record(&mut self, took: Duration, requests: u64) -> Result<(), Failure> {
        self.latency_us.record_n(took.as_micros() as u64, requests).map_err(Failure::failed)
    }
}

/// State shared by the threads of one run.
struct Run<'a> {
    requests: &'a Requests<'a>,
    pace: Pace,
    connections: usize,
    began: Instant,
    ends: Instant,
    sent: AtomicU64,
    has_failed: AtomicBool,
}

pub(super) fn run(
    connections: &mut [Connection],
    requests: &Requests<'_>,
    pace: Pace,
    time: Duration,
) -> Result<Outcome, Failure> {
    let began = Instant::now();
    let sent = AtomicU64::new(0);
    let has_failed = AtomicBool::new(false);
    let run =
        &Run { requests, pace, connections: connections.len(), began, ends: began + time, sent, has_failed };
    let stop_all = |_: &Failure| run.has_failed.store(true, Relaxed);
    thread::scope(|scope| {
        let spawn = |(number, connection)| {
            let spawned = thread::Builder::new()
                .spawn_scoped(scope, move || run.send(number, connection).inspect_err(stop_all));
            spawned
                .map_err(|error| {
                    Failure::failed(format!("cannot start a thread for connection {number}: {error}"))
                })
                .inspect_err(stop_all)
        };
        let threads: Vec<_> = connections.iter_mut().enumerate().map(spawn).collect::<Result<_, _>>()?;
        let mut reported_at = began;
        while !threads.iter().all(thread::ScopedJoinHandle::is_finished) {
            thread::sleep(RECHECK_INTERVAL);
            if reported_at.elapsed() >= PROGRESS_INTERVAL {
                reported_at = Instant::now();
                complain(&run.progress());
            }
        }
        let mut all = Outcome::new()?;
        for thread in threads {
            let one = thread.join().map_err(|_| Failure::failed("a connection's thread has died"))??;
            all.latency_us.add(one.latency_us).map_err(Failure::failed)?;
            all.took = all.took.max(one.took);
            all.answered += one.answered;
            all.reads += one.reads;
            all.hits += one.hits;
            all.errors += one.errors;
            all.first_error = all.first_error.or(one.first_error);
        }
        Ok(all)
    })
}

impl Run<'_> {
    fn progress(&self) -> String {
        let sent = self.sent.load(Relaxed);
        let passed = self.began.elapsed().as_secs_f64();
        let what = match self.pace {
            Pace::Fill => return format!("writing keys: {sent} of {}", self.requests.args.keys),
            Pace::Most => "throughput",
            Pace::Rate(_) => "latency",
        };
        format!(
            "{what}: {passed:.0} s of {}, {:.0} requests a second",
            self.requests.args.time,
            sent as f64 / passed
        )
    }

    fn send(&self, number: usize, connection: &mut Connection) -> Result<Outcome, Failure> {
        let mut outcome = Outcome::new()?;
        let mut rng = rand::make_rng::<SmallRng>();
        let pipeline = u64::from(self.requests.args.pipeline.get());
        let keys = self.requests.args.keys.get();
        for turn in (number..).step_by(self.connections).take_while(|_| !self.has_failed.load(Relaxed)) {
            let batch: Vec<_> = match self.pace {
                Pace::Fill => {
                    let first = turn as u64 * FILL_PIPELINE;
                    (first..keys.min(first + FILL_PIPELINE))
                        .map(|key| self.requests.about(key, false))
                        .collect()
                }
                _ => (0..pipeline).map(|_| self.requests.any(&mut rng)).collect(),
            };
            let Some(due) = self.wait_for(turn as u64 * pipeline).filter(|_| !batch.is_empty()) else {
                break;
            };
            if let Pace::Rate(rate) = self.pace
                && due < self.ends
                && Instant::now() >= self.ends
            {
                // Time is up. Record the time that each unsent request has already waited as its latency.
                let span = self.ends - due;
                let unsent = (span.as_secs_f64() * rate / self.connections as f64).ceil() as u32;
                let steps = unsent.clamp(1, 1_000);
                (0..steps).try_for_each(|step| {
                    outcome.record((due + span / steps * step).elapsed(), (unsent / steps).into())
                })?;
                break;
            }
            self.sent.fetch_add(batch.len() as u64, Relaxed);
            connection.pipeline(batch.into_iter(), |reads, reply| outcome.count(reads, &reply))?;
            outcome.took = self.began.elapsed();
            if matches!(self.pace, Pace::Rate(_)) {
                outcome.record(due.elapsed(), pipeline)?;
            }
            if let Some(error) = outcome
                .first_error
                .as_ref()
                .filter(|error| ["NOAUTH", "NOPERM", "MOVED"].contains(&code(error)))
            {
                return Err(connection.refusal(error));
            }
        }
        Ok(outcome)
    }

    /// Waits until request number `request` is due, and returns the instant to measure its latency from.
    /// Returns `None` if the run is over.
    fn wait_for(&self, request: u64) -> Option<Instant> {
        let now = Instant::now();
        let Pace::Rate(rate) = self.pace else {
            return (matches!(self.pace, Pace::Fill) || now < self.ends).then_some(now);
        };
        let due = Some(self.began + Duration::from_secs_f64(request as f64 / rate))
            .filter(|due| *due < self.ends)?;
        if due <= now {
            return Some(due);
        }
        // Measure from the actual wake-up, because oversleeping is not the server's fault.
        thread::sleep(due - now);
        Some(Instant::now())
    }
}
