//! `SUBSCRIBE` and `UNSUBSCRIBE`, with their forms for patterns and shard channels.

use bytes::Bytes;

use crate::ports::redis::commands::arguments::owned;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;
use crate::protocols::pubsub::Topic;

pub(crate) fn subscribe(
    topic: Topic,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if !session.subscriber().has_room_for(args.from(1)) {
        return Err(CommandError::Other("the connection has too many subscriptions".to_owned()));
    }
    let names = Vec::from_iter(args.from(1).map(owned));
    if !awaits_earlier_messages(session, topic, &names) {
        add(session, topic, &names, reply);
        return Ok(());
    }
    session.defer(move |session, reply| {
        Box::pin(async move {
            session.server.engine.pubsub().settle_all().await;
            add(session, topic, &names, reply);
            Ok(())
        })
    });
    Ok(())
}

/// Returns whether a subscription must wait for queued messages: those of this connection's pipeline, or the events of
/// answered writes. A transaction cannot wait.
fn awaits_earlier_messages(session: &Session, topic: Topic, names: &[Bytes]) -> bool {
    let may_match_events = topic == Topic::Pattern || names.iter().any(|name| name.starts_with(b"__key"));
    let may_wait = !session.in_transaction && !session.is_sentinel;
    may_wait && (session.outgoing.is_awaited() || may_match_events && session.engine.notifies())
}

fn add(session: &mut Session, topic: Topic, names: &[Bytes], reply: &mut Reply<'_>) {
    session.answer_with_pushes(reply, |session, pushes| {
        for name in names {
            session.subscriber().subscribe(topic, name);
            confirm(session, topic, "subscribe", Some(name), pushes);
        }
    });
    session.update_subscribed();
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
    session.answer_with_pushes(reply, |session, pushes| {
        if names.is_empty() {
            confirm(session, topic, "unsubscribe", None, pushes);
        }
        for name in names {
            session.subscriber().unsubscribe(topic, &name);
            if !session.in_transaction {
                // A client that has left its last channel would take a later message for a reply.
                session.write_messages(pushes, usize::MAX);
            }
            confirm(session, topic, "unsubscribe", Some(&name), pushes);
        }
    });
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
