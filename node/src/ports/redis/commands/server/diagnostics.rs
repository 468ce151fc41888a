//! `LATENCY`, `MEMORY USAGE`, `MODULE LIST` and `MONITOR`.

use crate::ports::redis::commands::arguments::integer;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// The approximate memory that the store uses per key, besides the name and the value.
const KEY_OVERHEAD_BYTES: usize = 48;

/// `LATENCY HISTOGRAM [command ...]` replies with cumulative call counts in power-of-two buckets of
/// microseconds.
pub(crate) fn histogram(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut latencies = session.server.totals(&session.server.expiry_status()).latencies;
    let names = |asked: &[u8], name: &str| {
        [name, name.split('|').next().unwrap_or(name)]
            .iter()
            .any(|name| asked.eq_ignore_ascii_case(name.as_bytes()))
    };
    latencies.retain(|name, _| args.len() == 2 || args.from(2).any(|asked| names(asked, name)));
    reply.map(latencies.len());
    for (name, latencies) in latencies {
        let buckets = latencies.cumulative();
        reply.bulk(name);
        reply.map(2);
        reply.field("calls").count(buckets.last().map_or(0, |(_, calls)| *calls as usize));
        reply.field("histogram_usec").map(buckets.len());
        for (micros, calls) in buckets {
            reply.count(micros as usize);
            reply.count(calls as usize);
        }
    }
    Ok(())
}

/// `LATENCY LATEST` replies with no events, like Redis with its latency monitor off. Metrics exporters send
/// this command.
pub(crate) fn latest(_: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.array(0);
    Ok(())
}

/// `MEMORY USAGE key [SAMPLES count]`. `SAMPLES` is ignored, because the size of a collection is known
/// without sampling.
pub(crate) fn memory_usage(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    match (args.get(3), args.get(4), args.len()) {
        (None, ..) => {}
        (Some(word), Some(count), 5) if word.eq_ignore_ascii_case(b"samples") && integer(count)? >= 0 => {}
        _ => return Err(CommandError::Syntax),
    }
    match session.engine.read(args.at(2), |view| view.map(|view| view.heap_bytes())) {
        Some(bytes) => {
            // A packed record is smaller than the value that was read from it.
            let stored = session.engine.record_bytes(args.at(2)).unwrap_or(usize::MAX);
            reply.count(stored.min(bytes + args.at(2).len()) + KEY_OVERHEAD_BYTES);
        }
        None => reply.null(),
    }
    Ok(())
}

pub(crate) fn monitor(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if session.in_transaction {
        return Err(CommandError::Other("MONITOR isn't allowed for DENY BLOCKING client".to_owned()));
    }
    session.server.monitors.add(&session.client);
    session.is_monitor = true;
    reply.ok();
    Ok(())
}

pub(crate) fn modules(_: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.array(0);
    Ok(())
}
