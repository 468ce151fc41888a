//! The parts of `XINFO` that describe groups and consumers.

use rumour_crdt::{Stream, StreamId};

use super::lag::Counters;
use super::no_group;
use crate::ports::redis::commands::streams::entries::stream_of;
use crate::ports::redis::commands::streams::id;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;
use crate::replica::consumer_groups::{Cursor, Group, Part, Pending};

pub(crate) fn groups(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    session.engine.read(args.at(2), |view| {
        let stream = stream_of(view)?.ok_or(CommandError::NoSuchKey)?;
        write_groups(stream, 6, reply, |group, cursor, reply| {
            reply.field("consumers").count(group.elements(Part::Consumer).count());
            reply.field("pending").count(group.count_pending());
            write_progress(stream, cursor, reply);
        });
        Ok(())
    })
}

pub(crate) fn consumers(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let now_ms = session.engine.now_ms();
    session.engine.read(args.at(2), |view| {
        let stream = stream_of(view)?.ok_or(CommandError::NoSuchKey)?;
        let (group, _) = Group::open(stream, args.at(3)).ok_or_else(|| no_group(args.at(2), args.at(3)))?;
        let loads = group.loads();
        reply.array(loads.len());
        for (consumer, count) in loads {
            reply.map(4);
            reply.field("name").bulk(consumer.name);
            reply.field("pending").count(count);
            reply.field("idle").unsigned(now_ms.saturating_sub(consumer.seen_ms));
            reply.bulk("inactive");
            write_time(consumer.active_ms.map(|at_ms| now_ms.saturating_sub(at_ms)), reply);
        }
        Ok(())
    })
}

/// Writes the groups for `XINFO STREAM FULL`, with at most `count` entries in each list of pending ones.
pub(in crate::ports::redis::commands::streams) fn write_full(
    stream: Stream<'_>,
    count: usize,
    reply: &mut Reply<'_>,
) {
    write_groups(stream, 7, reply, |group, cursor, reply| {
        write_progress(stream, cursor, reply);
        let listed = Vec::from_iter(group.pending(StreamId::MIN).take(count));
        write_pending(group.count_pending(), &listed, Some(group), reply);
        let loads = group.loads();
        reply.field("consumers").array(loads.len());
        for (consumer, load) in loads {
            reply.map(5);
            reply.field("name").bulk(consumer.name);
            reply.field("seen-time").unsigned(consumer.seen_ms);
            reply.bulk("active-time");
            write_time(consumer.active_ms, reply);
            let listed = Vec::from_iter(group.pending_of(consumer.id(), StreamId::MIN).take(count.min(load)));
            write_pending(load, &listed, None, reply);
        }
    });
}

/// Writes a map of `pairs` for each group. `write` adds all but the name.
fn write_groups(
    stream: Stream<'_>,
    pairs: usize,
    reply: &mut Reply<'_>,
    write: impl Fn(&Group<'_>, &Cursor, &mut Reply<'_>),
) {
    let groups =
        Vec::from_iter(Group::names_in(stream).filter_map(|name| Some((name, Group::open(stream, name)?))));
    reply.array(groups.len());
    for (name, (group, cursor)) in &groups {
        reply.map(pairs);
        reply.field("name").bulk(name);
        write(group, cursor, reply);
    }
}

fn write_progress(stream: Stream<'_>, cursor: &Cursor, reply: &mut Reply<'_>) {
    reply.field("last-delivered-id").bulk(id::format(cursor.last_id));
    let read = cursor.entries_read.map(|read| i64::try_from(read).unwrap_or(i64::MAX));
    for (name, number) in [("entries-read", read), ("lag", Counters::of(stream).lag(cursor, stream))] {
        reply.bulk(name);
        match number {
            Some(number) => reply.integer(number),
            None => reply.null(),
        }
    }
}

/// Writes the number of pending entries and some of them. With a `group`, each names its consumer.
fn write_pending(count: usize, listed: &[Pending], group: Option<&Group<'_>>, reply: &mut Reply<'_>) {
    reply.field("pel-count").count(count);
    reply.field("pending").array(listed.len());
    for pending in listed {
        reply.array(3 + usize::from(group.is_some()));
        reply.bulk(id::format(pending.id));
        if let Some(group) = group {
            reply.bulk(group.consumer(pending.consumer).map_or_default(|consumer| consumer.name));
        }
        reply.unsigned(pending.delivered_ms);
        reply.unsigned(pending.deliveries);
    }
}

/// Writes a time, or -1 for never.
fn write_time(time_ms: Option<u64>, reply: &mut Reply<'_>) {
    match time_ms {
        Some(time_ms) => reply.unsigned(time_ms),
        None => reply.integer(-1),
    }
}
