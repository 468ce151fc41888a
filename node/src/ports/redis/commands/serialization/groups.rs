//! Converts consumer groups to and from their form in a payload.

use rumour_crdt::{Stream, StreamId};

use crate::engine::Writer;
use crate::ports::redis::rdb::{PendingEntry, StreamConsumer, StreamGroup};
use crate::replica::consumer_groups::{Consumer, Cursor, Group, Pending};
use crate::replica::error::CacheError;

pub(super) fn of(stream: Stream<'_>) -> Vec<StreamGroup> {
    let convert = |name: &[u8]| {
        let (group, cursor) = Group::open(stream, name)?;
        let convert_consumer = |consumer: Consumer<'_>| StreamConsumer {
            name: consumer.name.to_vec(),
            seen_ms: consumer.seen_ms,
            active_ms: consumer.active_ms,
            pending: Vec::from_iter(group.pending_of(consumer.id(), StreamId::MIN).map(
                |Pending { id, delivered_ms, deliveries, .. }| PendingEntry { id, delivered_ms, deliveries },
            )),
        };
        let last_id = cursor.single_id(stream);
        let entries_read = cursor.entries_read.filter(|_| last_id == cursor.last_id);
        let consumers = group.consumers().into_iter().map(convert_consumer).collect();
        Some(StreamGroup { name: name.to_vec(), last_id, entries_read, consumers })
    };
    Group::names_in(stream).filter_map(convert).collect()
}

/// Adds a group to a stream that has just been restored.
pub(super) fn put(key: &mut Writer<'_>, group: &StreamGroup) -> Result<(), CacheError> {
    key.create_group(&group.name, Cursor::new(group.last_id, group.entries_read), |writer| {
        for StreamConsumer { name, seen_ms, active_ms, pending } in &group.consumers {
            let consumer = Consumer { name, seen_ms: *seen_ms, active_ms: *active_ms };
            writer.put_consumer(consumer)?;
            for &PendingEntry { id, delivered_ms, deliveries } in pending {
                writer.deliver(Pending { id, consumer: consumer.id(), delivered_ms, deliveries })?;
            }
        }
        Ok(())
    })
}
