//! Compares with Valkey the situations that one command on one key does not show.
//!
//! Every scenario starts its own servers, and only one side runs at a time.

mod clients;
pub(crate) mod costs;
pub(crate) mod expiry;
mod stalls;

use anyhow::{Context, Result};
use clap::{ValueEnum, value_parser};
use stalls::Collection;

use crate::support::layout::Layout;
use crate::support::peers::{Fleet, Peer};
use crate::support::report::{self, Goal, Pair, Row};
use crate::support::{Binary, interrupt, process};

/// Compares bursts, flushes, mass expiry, large deletions and other rare loads with Valkey. Needs Linux, and about
/// 2 GB of memory for each copy of the keys. Missed goals are shown in the table. The command fails only if a
/// scenario cannot run.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Measures only these rows [default: all]
    #[arg(long, value_delimiter = ',', value_name = "ROW")]
    only: Vec<Scenario>,
    /// The servers: single, three, five or preset.
    #[arg(long, default_value = "single", value_parser = Layout::parse_plain)]
    layout: Layout,
    /// Number of keys in the flush, expiry, delete and keys rows. The scan row has a hundredth as many.
    #[arg(long, default_value_t = 5_000_000, value_parser = value_parser!(u64).range(1_000..100_000_000))]
    keys: u64,
    /// Number of elements of a key in the delete, copy and turnover rows.
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(1_000..100_000_000))]
    elements: u64,
    /// Deletes and copies only keys of these types [default: all]
    #[arg(long, value_delimiter = ',')]
    types: Vec<Collection>,
    /// Number of blocked workers.
    #[arg(long, default_value_t = 2_000, value_parser = value_parser!(u64).range(1..=8_000))]
    workers: u64,
    /// Number of idle connections.
    #[arg(long, default_value_t = 5_000, value_parser = value_parser!(u64).range(1..=8_000))]
    connections: u64,
    /// Number of pushes, and of pops, in the turnover row.
    #[arg(long, default_value_t = 20_000_000)]
    turnover: u64,
    #[command(flatten)]
    rumour: Binary,
}

impl Args {
    fn collections(&self) -> &[Collection] {
        if self.types.is_empty() { Collection::value_variants() } else { &self.types }
    }
}

#[derive(Clone, Copy, ValueEnum)]
enum Scenario {
    /// A burst of jobs for workers that wait in BRPOP
    Workers,
    /// The memory of idle connections
    Connections,
    /// A whole SCAN of keys with one hash tag
    Scan,
    /// KEYS with a pattern that few keys match
    Keys,
    /// FLUSHALL SYNC
    FlushSync,
    /// FLUSHALL ASYNC
    FlushAsync,
    /// All keys expire within one second
    Expiry,
    /// DEL of a large key of each type
    Delete,
    /// COPY and RENAME of a large key of each type, and ZUNIONSTORE
    Copy,
    /// The memory of a list after many pushes and pops
    Turnover,
}

/// A result of one side.
struct Figure {
    label: String,
    value: f64,
    goal: Goal,
}

impl Figure {
    fn new(label: impl Into<String>, value: f64, goal: Goal) -> Self {
        Self { label: label.into(), value, goal }
    }
}

impl Scenario {
    fn measure(self, fleet: &Fleet, args: &Args) -> Result<Vec<Figure>> {
        match self {
            Self::Workers => costs::workers(fleet, args.workers),
            Self::Connections => costs::connections(fleet, args.connections),
            Self::Scan => costs::scan(fleet, args.keys / 100),
            Self::Keys => stalls::keys(fleet, args.keys),
            Self::FlushSync => stalls::flush(fleet, args.keys, "FLUSHALL SYNC", Goal::None),
            Self::FlushAsync => stalls::flush(fleet, args.keys, "FLUSHALL ASYNC", stalls::WAIT_GOAL),
            Self::Expiry => stalls::expire(fleet, args.keys),
            Self::Delete => stalls::delete(fleet, args),
            Self::Copy => stalls::copy(fleet, args),
            Self::Turnover => costs::turnover(fleet, args.elements, args.turnover),
        }
    }

    fn compare(self, args: &Args) -> Result<Vec<Row>> {
        let measure = |peer: Peer| {
            let fleet = args.layout.start(peer, &args.rumour.path, &[], 0)?;
            self.measure(&fleet, args).with_context(|| peer.name())
        };
        let rumour = measure(Peer::Rumour)?;
        let valkey = measure(Peer::ValkeyServer)?;
        let rows = rumour.into_iter().zip(valkey).map(|(rumour, valkey)| {
            let values = Pair { rumour: rumour.value, valkey: Some(valkey.value) };
            let decimals = if matches!(rumour.goal, Goal::Zero) { 0 } else { 2 };
            Row::new(rumour.label, values, decimals, rumour.goal)
        });
        Ok(rows.collect())
    }
}

pub(crate) fn run(args: &Args) -> Result<()> {
    interrupt::catch_signals()?;
    rlimit::increase_nofile_limit(u64::MAX)?;
    let valkey = process::recent_valkey(Peer::ValkeyServer.program())?;
    let rumour = process::version(&args.rumour.path).context("--rumour is not a rumour binary")?;
    let results = report::measure(&args.only, |scenario| scenario.compare(args))?;
    results.print(&format!("rumour {rumour}"), &format!("Valkey {valkey}"))
}
