//! `WAIT`: blocks until other members have the earlier writes.

use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::time::Instant;

use crate::redis::commands::arguments::integer;
use crate::redis::protocol::{Args, CommandError, Reply, parse_i64};
use crate::redis::session::{DeferredReply, Session};

/// Defers the reply until enough members have the writes. In a transaction, replies immediately with the
/// number of members that have them now.
pub(crate) fn wait(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let members = integer(args.at(1))?;
    let timeout_ms = parse_i64(args.at(2)).ok_or(CommandError::TimeoutNotAnInteger)?;
    let timeout_ms = u64::try_from(timeout_ms).map_err(|_| CommandError::NegativeTimeout)?;
    if session.in_transaction {
        reply.integer(i64::try_from(session.engine.up_to_date()).unwrap_or(i64::MAX));
        return Ok(());
    }
    let members = usize::try_from(members).unwrap_or(0);
    let timeout = (timeout_ms > 0).then(|| Duration::from_millis(timeout_ms));
    let wait = DeferredReply::new(move |session, reply| {
        Box::pin(async move {
            let (engine, deadline) = (&session.engine, timeout.and_then(|it| Instant::now().checked_add(it)));
            let forwarded =
                session.written_at.iter().map(|primary| engine.wait_at(primary, members, deadline));
            let (own, forwarded) = join(engine.wait_for(members, timeout), join_all(forwarded)).await;
            reply.count(forwarded.into_iter().flatten().fold(own, usize::min));
            Ok(())
        })
    });
    session.deferred = Some(wait.blocking());
    Ok(())
}
