//! `WAIT`, which blocks until other members have the earlier writes, and `WAITAOF`.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{Either, join, join_all, select};
use tokio::time::{Instant, sleep};

use crate::ports::redis::commands::arguments::{integer, positive_count, timeout_ms};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::server_state::Unblock;
use crate::ports::redis::session::{DeferredReply, Session, ask_for_holders};

/// Defers the reply until enough members have the writes. In a transaction or a script, replies immediately
/// with the number of members that have them now.
pub(crate) fn wait(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let members = integer(args.at(1))?;
    let timeout = timeout_ms(args.at(2))?;
    if session.in_transaction {
        write_up_to_date(session, reply);
        return Ok(());
    }
    let members = usize::try_from(members).unwrap_or(0);
    // Deferring ends the batch, which costs more than counting. Other nodes must count the writes that they executed.
    if session.written_at.is_empty() && session.forwarded_writes.holders().is_none() {
        let holders = session.engine.up_to_date();
        if holders >= members {
            reply.count(holders);
            return Ok(());
        }
    }

    let wait = DeferredReply::new(move |session, reply| {
        Box::pin(async move {
            let engine = &session.engine;
            let deadline = timeout.and_then(|it| Instant::now().checked_add(it));
            let at_owners = session.forwarded_writes.wait(engine, members, deadline).await;
            let timeout = deadline.map(|deadline| deadline - Instant::now());
            let forwarded = session.written_at.iter().map(async |primary| {
                ask_for_holders(engine, &engine.routing().member(primary)?, members, deadline).await
            });
            let (own, forwarded) = join(engine.wait_for(members, timeout), join_all(forwarded)).await;
            reply.count(forwarded.into_iter().chain([at_owners]).flatten().fold(own, usize::min));
            Ok(())
        })
    });
    block(session, wait, write_up_to_date);
    Ok(())
}

fn write_up_to_date(session: &Session, reply: &mut Reply<'_>) {
    reply.count(session.forwarded_writes.holders().into_iter().fold(session.engine.up_to_date(), usize::min));
}

/// Answers as a Redis server without an append-only file does, whose replicas have none either.
pub(crate) fn waitaof(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let refuse = |problem: &str| Err(CommandError::Other(problem.to_owned()));
    let local = integer(args.at(1))?;
    if !(0..=1).contains(&local) {
        return refuse("value is out of range, value must between 0 and 1");
    }
    let replicas = positive_count(args.at(2))?;
    let timeout = timeout_ms(args.at(3))?;
    if local > 0 {
        return refuse("WAITAOF cannot be used when numlocal is set but appendonly is disabled.");
    }
    if replicas == 0 || session.in_transaction {
        write_no_copies(session, reply);
        return Ok(());
    }
    let wait = DeferredReply::new(move |session, reply| {
        Box::pin(async move {
            match timeout {
                Some(timeout) => sleep(timeout).await,
                None => pending().await,
            }
            write_no_copies(session, reply);
            Ok(())
        })
    });
    block(session, wait, write_no_copies);
    Ok(())
}

fn write_no_copies(_: &Session, reply: &mut Reply<'_>) {
    reply.array(2);
    reply.count(0);
    reply.count(0);
}

/// Shows the client as blocked until `wait` replies. If `CLIENT UNBLOCK` ends it first, `time_out` replies.
fn block(session: &mut Session, wait: DeferredReply, time_out: fn(&Session, &mut Reply<'_>)) {
    let blocked = DeferredReply::new(move |session, reply| {
        Box::pin(async move {
            let client = Arc::clone(&session.client);
            let (result, unblocked) = match select(wait.finish(session, reply), pin!(client.block())).await {
                Either::Left((result, _)) => (result, None),
                Either::Right((how, _)) => (Ok(()), Some(how)),
            };
            client.end_block();
            match unblocked {
                Some(Unblock::Timeout) => time_out(session, reply),
                Some(Unblock::Error) => return Err(CommandError::Unblocked),
                None => {}
            }
            result
        })
    });
    session.deferred = Some(blocked.blocking());
}
