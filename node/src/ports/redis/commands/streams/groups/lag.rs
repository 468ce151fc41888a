//! The number of entries that a group has read, and has yet to read. As in Redis, both come from counters, and are
//! unknown while a deleted entry may lie in the counted range.

use rumour_crdt::{Stream, StreamId};

use crate::engine::StreamMetadata;
use crate::replica::consumer_groups::Cursor;

/// The counters of a stream.
pub(super) struct Counters {
    metadata: StreamMetadata,
    len: u64,
    first_id: StreamId,
}

impl Counters {
    pub(super) fn of(stream: Stream<'_>) -> Self {
        let first_id = stream.iter().next().map_or(StreamId::MIN, StreamId::of);
        Self { metadata: StreamMetadata::of(stream), len: stream.len() as u64, first_id }
    }

    /// Returns the number of read entries once the entry `id` is delivered.
    pub(super) fn read_after(&self, cursor: &Cursor, id: StreamId) -> Option<u64> {
        match cursor.entries_read {
            // The entry comes from a merge, which makes the counters inexact.
            _ if id <= cursor.last_id => None,
            Some(read) if cursor.last_id >= self.first_id && !self.has_deletion_from(cursor.last_id) => {
                Some(read.saturating_add(1))
            }
            _ => self.added_until(id),
        }
    }

    pub(super) fn lag(&self, cursor: &Cursor, stream: Stream<'_>) -> Option<i64> {
        let undelivered = cursor.undelivered(stream);
        if self.len == 0 {
            Some(0)
        } else if undelivered.clone().next().is_some_and(|entry| StreamId::of(entry) <= cursor.last_id) {
            i64::try_from(undelivered.count()).ok()
        } else if cursor.last_id.max(self.metadata.max_deleted_id) < self.first_id {
            i64::try_from(self.len).ok()
        } else {
            let read = cursor.entries_read.filter(|_| !self.has_deletion_from(cursor.last_id));
            let read = read.or_else(|| self.added_until(cursor.last_id))?;
            let lag = i64::try_from(i128::from(self.metadata.entries_added) - i128::from(read)).ok()?;
            // `ENTRIESREAD` can make the lag negative, as in Redis. Concurrent additions, which are counted only in part,
            // must not.
            Some(if stream.seen().runs() > 1 { lag.max(0) } else { lag })
        }
    }

    fn has_deletion_from(&self, id: StreamId) -> bool {
        let deleted = self.metadata.max_deleted_id;
        self.len > 0 && deleted > StreamId::MIN && deleted >= self.first_id.max(id)
    }

    /// Returns the number of entries that were ever added with an ID up to `id`, if the counters show it.
    fn added_until(&self, id: StreamId) -> Option<u64> {
        let StreamMetadata { last_id, entries_added, max_deleted_id } = self.metadata;
        if entries_added == 0 || id == last_id || self.len == 0 && id < last_id {
            return Some(entries_added);
        }
        let is_before_deletion = StreamId::MIN < id && id < max_deleted_id;
        let is_known = id <= self.first_id && max_deleted_id < self.first_id && !is_before_deletion;
        is_known.then(|| entries_added.saturating_sub(self.len) + u64::from(id == self.first_id))
    }
}
