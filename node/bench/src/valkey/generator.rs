//! Runs `valkey-benchmark`.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::shared::process::finish;
use crate::support::threads::in_threads;

pub(super) const PROGRAM: &str = "valkey-benchmark";
const CLIENTS: usize = 50;

/// The settings of a load.
pub(super) struct Generator {
    /// One process runs for each address. The processes share the clients and the requests.
    pub(super) addrs: Vec<SocketAddr>,
    pub(super) is_cluster_aware: bool,
    /// The range of the numbers in keys.
    pub(super) numbers: u64,
    pub(super) value_bytes: u64,
}

/// Commands that each client repeats.
pub(super) struct Sequence {
    /// Commands whose words are separated by spaces.
    pub(super) commands: Vec<String>,
    /// How often the commands are repeated in one pipeline.
    pub(super) repeats: usize,
    /// The number of commands that count as requests.
    pub(super) requests: usize,
    /// Whether the numbers in keys ascend instead of being random.
    pub(super) ascends: bool,
}

impl Generator {
    /// Sends the requests and returns the seconds that they took. Fails on an error reply.
    pub(super) fn run(&self, sequence: &Sequence, requests: u64) -> Result<f64> {
        let commands = requests * sequence.commands.len() as u64 / sequence.requests as u64;
        let share = commands.div_ceil(self.addrs.len() as u64);
        let seconds = in_threads(self.addrs.iter().enumerate(), |(at, addr)| {
            let clients = (CLIENTS + at) / self.addrs.len();
            Ok(share as f64 / self.rate_at(*addr, clients, sequence, share)?)
        })?;
        Ok(seconds.into_iter().fold(0.0, f64::max))
    }

    /// Runs one process, and returns its commands per second.
    fn rate_at(&self, addr: SocketAddr, clients: usize, sequence: &Sequence, commands: u64) -> Result<f64> {
        let Self { numbers, value_bytes, .. } = self;
        let (host, port, repeats) = (addr.ip(), addr.port(), sequence.repeats);
        let options = format!(
            "--csv -h {host} -p {port} -c {clients} -P {repeats} -n {commands} -r {numbers} -d {value_bytes}"
        );
        let mut command = Command::new(PROGRAM);
        command.args(options.split(' ')).args(sequence.ascends.then_some("--sequential"));
        if self.is_cluster_aware {
            // The default is one thread for each primary.
            command.args(["--cluster", "--threads", "1"]);
        }
        let output = finish(command.arg("--").args(sequence.commands.join(" ; ").split(' ')), PROGRAM);
        let problems = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{PROGRAM}: {}", problems.lines().last().unwrap_or("interrupted"));
        let table = String::from_utf8_lossy(&output.stdout);
        let rate = table.lines().last().and_then(|row| row.split("\",\"").nth(1)?.parse::<f64>().ok());
        rate.filter(|rate| rate.is_normal()).with_context(|| format!("{PROGRAM} printed no rate: {table}"))
    }
}
