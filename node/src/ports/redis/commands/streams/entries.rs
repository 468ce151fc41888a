//! Access to a key's stream, and entries in replies.

use rumour_crdt::{Element, Stream, StreamId};

use super::id;
use crate::engine::{View, stream_entry_words};
use crate::ports::redis::protocol::{CommandError, Reply};

/// Returns the stream of a key that must not have another type.
pub(super) fn stream_of(view: Option<View<'_>>) -> Result<Option<Stream<'_>>, CommandError> {
    view.map(|view| view.stream().ok_or(CommandError::WrongType)).transpose()
}

/// Writes an entry as its ID and an array of its fields and values.
pub(super) fn write_entry(entry: Element<'_>, reply: &mut Reply<'_>) {
    let words = stream_entry_words(entry);
    reply.array(2);
    reply.bulk(id::format(StreamId::of(entry)));
    reply.array(words.clone().count());
    words.for_each(|word| reply.bulk(word));
}

/// Writes an array of the first `count` entries.
pub(super) fn write_entries<'a>(
    entries: impl Iterator<Item = Element<'a>> + Clone,
    count: usize,
    reply: &mut Reply<'_>,
) {
    let entries = entries.take(count);
    reply.array(entries.clone().count());
    for entry in entries {
        write_entry(entry, reply);
        if reply.overflowed() {
            break;
        }
    }
}

/// Returns the maximum number of entries for a `COUNT` in which zero and less mean no limit.
pub(super) fn count_or_all(count: i64) -> usize {
    usize::try_from(count).ok().filter(|count| *count > 0).unwrap_or(usize::MAX)
}
