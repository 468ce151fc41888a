//! `SUBSCRIBE` and `UNSUBSCRIBE`, with their forms for patterns and shard channels.

use crate::redis::commands::arguments::owned;
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::redis::session::Session;
use crate::services::pubsub::Topic;

pub(crate) fn subscribe(
    topic: Topic,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if !session.subscriber().has_room_for(args.from(1)) {
        return Err(CommandError::Other("the connection has too many subscriptions".to_owned()));
    }
    for name in args.from(1) {
        session.subscriber().subscribe(topic, name);
        confirm(session, topic, "subscribe", Some(name), reply);
    }
    session.update_subscribed();
    Ok(())
}

pub(crate) fn unsubscribe(
    topic: Topic,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let names = match args.len() {
        1 => Vec::from_iter(session.subscriber().names(topic).iter().cloned()),
        _ => args.from(1).map(owned).collect(),
    };
    if names.is_empty() {
        confirm(session, topic, "unsubscribe", None, reply);
    }
    for name in names {
        session.subscriber().unsubscribe(topic, &name);
        if !session.in_transaction {
            // A client that has left its last channel would take a later message for a reply.
            session.write_messages(reply, usize::MAX);
        }
        confirm(session, topic, "unsubscribe", Some(&name), reply);
    }
    session.update_subscribed();
    Ok(())
}

fn confirm(session: &mut Session, topic: Topic, verb: &str, name: Option<&[u8]>, reply: &mut Reply<'_>) {
    let [channels, patterns, shard_channels] =
        Topic::ALL.map(|topic| session.subscriber().names(topic).len());
    let (prefix, count) = match topic {
        Topic::Channel => ("", channels + patterns),
        Topic::Pattern => ("p", channels + patterns),
        Topic::ShardChannel => ("s", shard_channels),
    };
    reply.push(3);
    reply.bulk([prefix, verb].concat());
    reply.bulk_or_null(name);
    reply.count(count);
}
