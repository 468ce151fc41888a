//! The results of a benchmark.

use std::fmt;

use serde::Serialize;

use super::load::Outcome;
use super::{BenchArgs, Work};

#[derive(Debug, Serialize)]
pub(super) struct Report {
    work: Work,
    keys: u64,
    zipf: Option<f64>,
    value_bytes: u64,
    connections: u16,
    pipeline: u16,
    /// The maximum throughput. `None` if `--rate` was given.
    throughput_per_s: Option<f64>,
    /// The target rate of the latency measurement. `answered_per_s` is the rate achieved.
    rate_per_s: f64,
    answered_per_s: f64,
    latency_us: Latency,
    hit_ratio: Option<f64>,
    errors: u64,
    first_error: Option<String>,
}

#[derive(Debug, Serialize)]
struct Latency {
    p50: u64,
    p90: u64,
    p99: u64,
    p999: u64,
    max: u64,
}

impl Report {
    pub(super) fn new(args: &BenchArgs, most: Option<&Outcome>, rate_per_s: f64, paced: &Outcome) -> Self {
        let [p50, p90, p99, p999, max] =
            [0.5, 0.9, 0.99, 0.999, 1.0].map(|share| paced.latency_us.value_at_quantile(share));
        let both = || most.into_iter().chain([paced]);
        Self {
            work: args.work,
            keys: args.keys.get(),
            zipf: args.zipf,
            value_bytes: args.value_size.as_u64(),
            connections: args.connections.get(),
            pipeline: args.pipeline.get(),
            throughput_per_s: most.map(|most| most.per_second().round()),
            rate_per_s: rate_per_s.round(),
            answered_per_s: (paced.answered as f64 / paced.took.max(*args.time).as_secs_f64()).round(),
            latency_us: Latency { p50, p90, p99, p999, max },
            hit_ratio: (paced.reads > 0).then(|| paced.hits as f64 / paced.reads as f64),
            errors: both().map(|outcome| outcome.errors).sum(),
            first_error: both().find_map(|outcome| outcome.first_error.clone()),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Latency { p50, p90, p99, p999, max } = self.latency_us;
        self.throughput_per_s
            .iter()
            .try_for_each(|most| writeln!(f, "throughput  {most} requests a second"))?;
        write!(
            f,
            "latency     at {} a second, in µs: p50 {p50}, p90 {p90}, p99 {p99}, p99.9 {p999}, longest {max}",
            self.rate_per_s
        )?;
        if self.answered_per_s < 0.95 * self.rate_per_s {
            write!(
                f,
                "\n            only {} a second were answered, so most of the latency is queueing time",
                self.answered_per_s
            )?;
        }
        self.hit_ratio.iter().try_for_each(|ratio| write!(f, "\nhits        {:.1} %", 100.0 * ratio))?;
        self.first_error
            .iter()
            .try_for_each(|error| write!(f, "\nerrors      {}, the first: {error}", self.errors))
    }
}
