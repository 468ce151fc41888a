//! Checks that a write-behind queue stays within its share of the memory while its source is down.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use anyhow::Result;

use super::load::{self, VALUE};
use super::servers::{NODES, Setup};
use crate::support::report::{Goal, Pair, Row};

/// A quarter, plus one percentage point for rounding and for writes in flight.
const QUEUE_PERCENT_LIMIT: f64 = 26.0;

pub(crate) fn source_down(setup: &Setup) -> Result<Vec<Row>> {
    // This listener acts as a database that never responds. Unlike a broken SQLite file, it needs no tool to
    // set up.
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
    let addrs = cluster.addrs();

    // These keys fit beside a full queue, so none of them has to be evicted.
    let others = 0..setup.capacity() / 2;
    load::write(addrs[0], NODES - 1, others.clone())?;
    let mut errors = Vec::new();
    for (node, addr) in addrs.iter().enumerate() {
        let writes = (0..setup.capacity() / 2).map(|id| format!("SET row:{node}:{id} {VALUE}"));
        errors.extend(load::try_write(*addr, NODES - 1, writes)?);
    }
    let kept = Pair::rumour_only(load::percent_held(&addrs, others.step_by(10))?);

    // The cached copies of queued values can be evicted, so measure the queue's share by the number of keys
    // that it displaces.
    let beside_queue = keys_that_fit(setup, addrs[0])?;
    drop(cluster);
    let without_queue = setup.cluster([Some(setup.memory_bytes); NODES], &args)?;
    let all = keys_that_fit(setup, without_queue.members[0].addr())?;
    let share = Pair::rumour_only(100.0 * (1.0 - beside_queue / all));
    let refused = load::count(&errors, |error| error.is_error("TRYAGAIN"));
    Ok(vec![
        Row::new("keys that the full queue displaces, %", share, 1, Goal::AtMost(QUEUE_PERCENT_LIMIT)),
        Row::new("other keys that stay, %", kept, 1, Goal::AtLeast(100.0)),
        Row::new("writes refused with -TRYAGAIN", Pair::rumour_only(refused as f64), 0, Goal::None),
        Row::never("-OOM and other errors", &Pair::rumour_only(errors.len() as u64 - refused)),
    ])
}

fn keys_that_fit(setup: &Setup, addr: SocketAddr) -> Result<f64> {
    load::write(addr, NODES - 1, 0..3 * setup.capacity())?;
    load::key_count(addr)
}
