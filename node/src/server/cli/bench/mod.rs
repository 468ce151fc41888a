//! `rumour bench`: generates load on any Redis address and reports throughput and latency percentiles.
//!
//! A client that waits for each reply sends nothing while the server stalls, so it under-reports the stall
//! (coordinated omission). To avoid this, requests follow a schedule, and latency is measured from when each
//! request was due.

#![expect(clippy::disallowed_methods, reason = "real time is what it measures, and no node runs here")]

mod load;
mod report;
mod source_check;

use std::num::{NonZeroU16, NonZeroU32, NonZeroU64};
use std::time::Duration;

use bytesize::ByteSize;
use clap::ValueEnum;
use serde::Serialize;

use super::Failure;
use super::output::{outln, print_json};
use super::redis_client::{Connection, RedisAccess, host_and_port};
use load::Pace;
use report::Report;

#[derive(Debug, clap::Args)]
pub(crate) struct BenchArgs {
    /// Redis port of rumour or of any other server; with several, connections are spread round-robin
    #[arg(long, env = "RUMOUR_REDIS", default_value = "127.0.0.1:6379", value_name = "ADDR", value_delimiter = ',', value_parser = host_and_port)]
    redis: Vec<String>,
    /// Workload: GET, SET, or nine GETs per SET; keys are written before they are read
    #[arg(long, value_enum, default_value_t = Work::Mixed)]
    work: Work,
    /// Number of distinct keys
    #[arg(long, default_value = "100000", value_name = "N")]
    keys: NonZeroU64,
    /// Choose keys from a Zipf distribution with this exponent, such as 0.99, instead of uniformly
    #[arg(long, value_name = "EXPONENT")]
    zipf: Option<f64>,
    /// Size of each value
    #[arg(long, default_value = "100", value_name = "SIZE", value_parser = rumour::settings::args::size)]
    value_size: ByteSize,
    /// Prefix of all keys; they are overwritten, and expire after an hour. Keys with a source are refused
    #[arg(long, default_value = "rumour-bench:")]
    prefix: String,
    /// Total number of connections
    #[arg(long, default_value = "16", value_name = "N")]
    connections: NonZeroU16,
    /// Requests that each connection sends at a time
    #[arg(long, default_value = "1", value_name = "N")]
    pipeline: NonZeroU16,
    /// Duration of each measurement
    #[arg(long, default_value = "10s")]
    time: humantime::Duration,
    /// Requests per second at which latency is measured [default: half of the maximum throughput, which is
    /// measured first]
    #[arg(long, value_name = "N")]
    rate: Option<NonZeroU32>,
    #[command(flatten)]
    access: RedisAccess,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
enum Work {
    Read,
    Write,
    Mixed,
}

const VALUE_BYTES_LIMIT: u64 = 64 * 1024 * 1024;
const TIME_LIMIT: Duration = Duration::from_secs(7 * 24 * 3600);

pub(super) fn bench(args: &BenchArgs) -> Result<(), Failure> {
    if args.value_size.as_u64() > VALUE_BYTES_LIMIT || args.time.is_zero() || *args.time > TIME_LIMIT {
        return Err(Failure::usage("--value-size must be at most 64mib, and --time between 1ms and 7days"));
    }
    let requests = load::Requests::new(args)?;
    let login = args.access.login(args.redis.first().map_or("", String::as_str))?;
    args.redis.iter().try_for_each(|addr| source_check::check(addr, &login, args))?;
    let addrs = args.redis.iter().cycle().take(args.connections.get().into());
    let mut connections = addrs.map(|addr| Connection::open(addr, &login)).collect::<Result<Vec<_>, _>>()?;
    let mut run = |pace| load::run(&mut connections, &requests, pace, *args.time);
    if args.work != Work::Write {
        run(Pace::Fill)?;
    }
    let most = args.rate.is_none().then(|| run(Pace::Most)).transpose()?;
    let rate = args.rate.map_or_else(
        || most.as_ref().map_or(1.0, |most| (most.per_second() / 2.0).max(1.0)),
        |rate| rate.get().into(),
    );
    let report = Report::new(args, most.as_ref(), rate, &run(Pace::Rate(rate))?);
    if args.json { print_json(&report) } else { outln!("{report}") }
}
