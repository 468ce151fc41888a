//! Changes to the [consumer groups](crate::replica::consumer_groups) of a stream.

mod commands;
#[cfg(all(test, feature = "redis"))]
mod tests;

use rumour_crdt::{ActorId, Kind, Stream, StreamId};

pub(crate) use self::commands::GROUP_ITEM_BYTES;
use crate::engine::{Editor, Writer};
use crate::replica::consumer_groups::{Consumer, Cursor, Group, Names, Part, Pending};
use crate::replica::error::CacheError;

/// A group without rivals, while it is being changed. A command calls `check_room` before adding to it.
pub(crate) struct GroupWriter<'w, 'a> {
    key: Editor<'w, 'a>,
    actor: ActorId,
    names: Names,
    pub(crate) cursor: Cursor,
    has_changed: bool,
}

impl<'a> Writer<'a> {
    /// Adds a group to an existing stream that has none of this name, with the contents that `fill` gives it.
    pub(crate) fn create_group(
        &mut self,
        name: &[u8],
        cursor: Cursor,
        fill: impl FnOnce(&mut GroupWriter<'_, 'a>) -> Result<(), CacheError>,
    ) -> Result<(), CacheError> {
        let mut writer = self.group_writer(Names::of(name), cursor, true);
        writer.cursor.generation = writer.group().first_generation();
        fill(&mut writer)?;
        writer.finish(name)
    }

    /// Copies the groups of `source` to this key, which has its entries and no groups.
    pub(in crate::engine) fn copy_groups(&mut self, source: Stream<'_>) -> Result<(), CacheError> {
        for name in Group::names_in(source) {
            let Some((group, cursor)) = Group::open(source, name) else { continue };
            self.create_group(name, cursor.for_copy(source), |copy| {
                group.consumers().into_iter().try_for_each(|consumer| copy.put_consumer(consumer))?;
                group.pending(StreamId::MIN).try_for_each(|pending| copy.add_pending(pending))
            })?;
        }
        Ok(())
    }

    fn group_writer(&mut self, names: Names, cursor: Cursor, has_changed: bool) -> GroupWriter<'_, 'a> {
        let actor = self.actor();
        GroupWriter {
            key: Editor::Writer { writer: self, kind: Kind::Values },
            actor,
            names,
            cursor,
            has_changed,
        }
    }
}

impl GroupWriter<'_, '_> {
    pub(crate) fn group(&self) -> Group<'_> {
        let stream = self.key.stream().unwrap_or_else(|| unreachable!("a group keeps its stream"));
        Group::settled(stream, self.names)
    }

    pub(crate) fn put_consumer(&mut self, consumer: Consumer<'_>) -> Result<(), CacheError> {
        self.put(&self.names.of_consumer(Part::Consumer, consumer.id()), &consumer.encode())
    }

    /// Makes an entry pending that is known not to be so yet.
    pub(crate) fn add_pending(&mut self, pending: Pending) -> Result<(), CacheError> {
        self.put(&self.names.of_entry(Part::Delivery, pending.id), &pending.encode())?;
        self.put(&self.names.assignment(pending.consumer, pending.id), b"")
    }

    fn put(&mut self, name: &[u8], value: &[u8]) -> Result<(), CacheError> {
        self.has_changed = true;
        self.key.put_position(name, value)
    }

    /// Puts the cursor if anything has changed. It comes last, because it names the writes before it.
    pub(in crate::engine) fn finish(mut self, name: &[u8]) -> Result<(), CacheError> {
        if !self.has_changed && !self.cursor.has_changed() {
            return Ok(());
        }
        let encoded = self.cursor.encode(self.group().stream, self.actor);
        self.put(&Names::cursor(name), &encoded)
    }
}
