//! A write-behind queue whose source is down must keep to its share of the memory.

use std::net::{Ipv4Addr, TcpListener};

use anyhow::{Context, Result};

use crate::load::{self, VALUE};
use crate::report::{Goal, Pair, Row};
use crate::servers::{NODES, Setup};
use crate::support::cluster::Member;

/// A quarter, and one point for rounding and for writes that are already under way.
const QUEUE_PERCENT_LIMIT: f64 = 26.0;

pub(crate) fn source_down(setup: &Setup) -> Result<Vec<Row>> {
    // A database that never answers. Unlike a broken SQLite file, it needs no tool to set up.
    let database = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let config = tempfile::NamedTempFile::new()?;
    let settings = format!(
        "[[namespaces]]\nname = 'rows'\nprefix = 'row:'\n\
         [[sources]]\nnamespace = 'rows'\nurl = 'postgres://bench@{}/bench?sslmode=disable'\n\
         table = 'entries'\nstamp_column = 'stamp'\nwrite = 'behind'\ntime_limit = '500ms'\n",
        database.local_addr()?
    );
    std::fs::write(config.path(), settings)?;
    let args = ["--config", &config.path().to_string_lossy()];
    let cluster = setup.cluster([Some(setup.memory_bytes); NODES], &args)?;
    let addrs: Vec<_> = cluster.members.iter().map(|member| member.redis).collect();
    let used_bytes = || cluster.members.iter().map(used_bytes).collect::<Result<Vec<_>>>();

    // These keys fit beside a full queue, so none of them has to be evicted.
    let others = 0..setup.capacity() / 2;
    load::write(addrs[0], NODES - 1, others.clone())?;
    let before = used_bytes()?;
    let mut errors = Vec::new();
    for (node, addr) in addrs.iter().enumerate() {
        let writes = (0..setup.capacity() / 2).map(|id| format!("SET row:{node}:{id} {VALUE}"));
        errors.extend(load::try_write(*addr, NODES - 1, writes)?);
    }
    let growth = used_bytes()?.iter().zip(before).map(|(after, before)| after - before).fold(0.0, f64::max);

    let share = Pair::rumour_only(100.0 * growth / setup.memory_bytes as f64);
    let kept = Pair::rumour_only(load::percent_held(&addrs, others.step_by(10))?);
    let refused = load::count(&errors, |error| error.line.starts_with("-TRYAGAIN"));
    Ok(vec![
        Row::new("memory that the queue adds, % of the limit", share, 1, Goal::AtMost(QUEUE_PERCENT_LIMIT)),
        Row::new("other keys that stay, %", kept, 1, Goal::AtLeast(100.0)),
        Row::new("writes refused with -TRYAGAIN", Pair::rumour_only(refused as f64), 0, Goal::None),
        Row::never("-OOM and other errors", &Pair::rumour_only(errors.len() as u64 - refused)),
    ])
}

fn used_bytes(member: &Member) -> Result<f64> {
    member.status()?["memory"]["used_bytes"].as_f64().context("the status has no memory.used_bytes")
}
