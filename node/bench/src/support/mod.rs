//! What the benchmarks share, beyond the client and the launcher of the tests.

mod client;
pub(crate) mod cluster;
pub(crate) mod cpu;
pub(crate) mod interrupt;
pub(crate) mod layout;
pub(crate) mod load;
pub(crate) mod peers;
pub(crate) mod process;
pub(crate) mod protocol;
pub(crate) mod report;
pub(crate) mod rounds;
mod shards;
pub(crate) mod table;
pub(crate) mod threads;
pub(crate) mod trace;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::ValueEnum;
use tokio::runtime::Runtime;

pub(crate) use crate::shared::reply::Reply;
pub(crate) use crate::shared::resp::Client;
pub(crate) use crate::shared::server::Server;

/// The value of most keys.
pub(crate) const VALUE: &str =
    "vvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvv";

#[derive(clap::Args)]
pub(crate) struct Binary {
    /// The binary to measure [default: the build of this checkout]
    #[arg(
        long = "rumour",
        default_value_os_t = crate::shared::node::binary(),
        hide_default_value = true,
        value_parser = absolute,
    )]
    pub(crate) path: PathBuf,
}

/// Makes the path of a binary absolute, because nodes run in their own directories.
pub(crate) fn absolute(path: &str) -> std::io::Result<PathBuf> {
    std::path::absolute(path)
}

/// Returns the number of available cores.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

pub(crate) fn runtime(workers: usize) -> Result<Runtime> {
    Ok(tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build()?)
}

/// Returns the name of a choice on the command line.
pub(crate) fn name(choice: &impl ValueEnum) -> String {
    choice.to_possible_value().map_or_default(|value| value.get_name().to_owned())
}

/// Sleeps until operation number `turn` is due at `rate` operations a second. Returns that time.
pub(crate) fn pace(started: Instant, turn: u64, rate: u64) -> Instant {
    let due = started + Duration::from_secs_f64(turn as f64 / rate.max(1) as f64);
    std::thread::sleep(due.saturating_duration_since(Instant::now()));
    due
}

/// Returns the value that exceeds this share of the values, or NaN if there are none.
pub(crate) fn quantile(values: impl IntoIterator<Item = f64>, share: f64) -> f64 {
    let mut sorted = Vec::from_iter(values);
    sorted.sort_by(f64::total_cmp);
    sorted.get((sorted.len() as f64 * share) as usize).or(sorted.last()).copied().unwrap_or(f64::NAN)
}

pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    quantile(values, 0.5)
}
