//! Commands about consumer groups, and the steps that they share.

pub(crate) mod claim;
pub(crate) mod info;
mod lag;
pub(crate) mod manage;
pub(crate) mod pending;
pub(crate) mod read;

use rumour_crdt::{Stream, StreamId};

use super::entries::{stream_of, write_entry};
use super::error::GroupError;
use crate::base::database::name_of;
use crate::engine::{GroupWriter, View};
use crate::ports::redis::commands::arguments::text;
use crate::ports::redis::protocol::{CommandError, Reply};
use crate::ports::redis::session::Session;
use crate::protocols::pubsub::notifications;
use crate::replica::consumer_groups::{Consumer, ConsumerId, Cursor, Group};

/// The precision of the time at which a consumer was last seen. It keeps most reads that find nothing from writing.
const SEEN_PRECISION_MS: u64 = 20;

fn no_key_or_group(key: &[u8], group: &[u8]) -> CommandError {
    GroupError::NoKeyOrGroup { key: text(name_of(key)), group: text(group) }.into()
}

fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    GroupError::NoGroup { key: text(name_of(key)), group: text(group) }.into()
}

/// Returns a group of a key that must not have another type than a stream.
fn group_of<'a>(view: Option<View<'a>>, name: &[u8]) -> Result<Option<(Group<'a>, Cursor)>, CommandError> {
    Ok(stream_of(view)?.and_then(|stream| Group::open(stream, name)))
}

/// Records that a consumer has asked for entries, and whether it got any. Returns whether the consumer is new.
fn note_request(
    writer: &mut GroupWriter<'_, '_>,
    name: &[u8],
    is_active: bool,
) -> Result<bool, CommandError> {
    let now_ms = writer.now_ms();
    let known = writer.group().consumer(ConsumerId::of(name)).map(|it| (it.seen_ms, it.active_ms));
    let active_ms = if is_active { Some(now_ms) } else { known.and_then(|(_, active_ms)| active_ms) };
    if known
        .is_none_or(|(seen_ms, before)| before != active_ms || now_ms.abs_diff(seen_ms) >= SEEN_PRECISION_MS)
    {
        writer.put_consumer(Consumer { name, seen_ms: now_ms, active_ms })?;
    }
    Ok(known.is_none())
}

/// Reports a consumer that a command has created in passing.
fn notify_new_consumer(session: &mut Session, key: &[u8]) {
    if session.engine.notifies() {
        let setting = session.engine.pubsub().events();
        notifications(setting, 't', "xgroup-createconsumer", key).for_each(|message| session.notify(message));
    }
}

/// Writes the entries that have this ID, and returns their number. There are several only after a partition.
fn write_entries_with(stream: Stream<'_>, id: StreamId, reply: &mut Reply<'_>) -> usize {
    let entries = stream.range(id..=id);
    entries.clone().for_each(|entry| write_entry(entry, reply));
    entries.count()
}
