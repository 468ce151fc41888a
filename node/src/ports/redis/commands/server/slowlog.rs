//! `SLOWLOG`: the most recent slow requests.

use crate::ports::redis::commands::arguments::text;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply, parse_i64};
use crate::ports::redis::session::Session;

/// The number of requests returned if the client gives no count.
const DEFAULT_COUNT: usize = 10;

pub(crate) fn get(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.len() > 3 {
        return Err(CommandError::SlowLogArity(text(args.at(1))));
    }
    let count = match args.get(2).map(parse_i64) {
        None => DEFAULT_COUNT,
        Some(Some(-1)) => usize::MAX,
        Some(count) => {
            count.and_then(|count| usize::try_from(count).ok()).ok_or(CommandError::SlowLogCount)?
        }
    };
    let requests = session.server.slow_log().latest(count);
    reply.array(requests.len());
    for request in requests {
        reply.array(6);
        reply.integer(request.id);
        reply.integer(i64::try_from(request.at_ms / 1000).unwrap_or(i64::MAX));
        reply.integer(i64::try_from(request.took.as_micros()).unwrap_or(i64::MAX));
        reply.bulk_array(request.args.iter());
        reply.bulk(request.peer.to_string());
        reply.bulk(request.client);
    }
    Ok(())
}

pub(crate) fn len(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(session.server.slow_log().len());
    Ok(())
}

pub(crate) fn reset(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    session.server.slow_log().clear();
    reply.ok();
    Ok(())
}
