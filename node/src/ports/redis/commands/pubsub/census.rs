//! `PUBSUB`, which describes the subscriptions of the whole cluster.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::ports::redis::commands::arguments::{owned, subcommand_syntax};
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;
use crate::protocols::pubsub::{Census, Topic};

pub(crate) fn channels(
    topic: Topic,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if args.len() > 3 {
        return Err(subcommand_syntax(args, "PUBSUB"));
    }
    take(Census::Matching(topic, owned(args.get(2).unwrap_or(b"*"))), session, reply, |counts, reply| {
        reply.bulk_array(counts.keys());
    });
    Ok(())
}

pub(crate) fn subscribers(
    topic: Topic,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let names = Vec::from_iter(args.from(2).map(owned));
    take(Census::Named(topic, names.clone()), session, reply, move |counts, reply| {
        reply.array(2 * names.len());
        for name in names {
            reply.bulk(&name);
            reply.count(counts.get(&name).map_or(0, |count| *count as usize));
        }
    });
    Ok(())
}

pub(crate) fn patterns(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    take(Census::Matching(Topic::Pattern, "*".into()), session, reply, |counts, reply| {
        reply.count(counts.len());
    });
    Ok(())
}

/// Takes a census and replies with `write`. A transaction or a script cannot wait, and counts only this node.
fn take(
    census: Census,
    session: &mut Session,
    reply: &mut Reply<'_>,
    write: impl FnOnce(BTreeMap<Bytes, u64>, &mut Reply<'_>) + Send + 'static,
) {
    if session.in_transaction {
        return write(session.engine.pubsub().count_here(&census), reply);
    }
    session.defer(move |session, reply| {
        Box::pin(async move {
            write(session.engine.pubsub().count_everywhere(&census).await, reply);
            Ok(())
        })
    });
}
