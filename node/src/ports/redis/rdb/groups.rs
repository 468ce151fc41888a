//! Reads and writes the consumer groups of a stream.
//!
//! A group has its name, its last ID, its number of read entries, the ID, time and count of each pending entry, and
//! its consumers. A consumer has its name, its times, and the IDs of its pending entries.

use std::collections::{BTreeMap, BTreeSet};
use std::io::BufRead;

use rumour_crdt::StreamId;

use super::input::Input;
use super::output::Output;
use super::{Error, Unsupported};
use crate::engine::{GROUP_ITEM_BYTES, KEY_BYTES_LIMIT};

/// A node stores a group's name behind a prefix.
const NAME_BYTES_LIMIT: usize = KEY_BYTES_LIMIT - 2;
const MALFORMED: Error = Error::Damaged("a consumer group is malformed");

/// A consumer group.
#[derive(Debug, PartialEq)]
pub struct StreamGroup {
    /// The name.
    pub name: Vec<u8>,
    /// The ID after which entries are new.
    pub last_id: StreamId,
    /// The number of entries up to `last_id` that were ever added, if that is known.
    pub entries_read: Option<u64>,
    /// The consumers. No entry is pending for two of them.
    pub consumers: Vec<StreamConsumer>,
}

/// A consumer. Its times are in milliseconds since the Unix epoch.
#[derive(Debug, Default, PartialEq)]
pub struct StreamConsumer {
    /// The name.
    pub name: Vec<u8>,
    /// When it last asked for an entry.
    pub seen_ms: u64,
    /// When it last got one.
    pub active_ms: Option<u64>,
    /// The entries that it has not acknowledged.
    pub pending: Vec<PendingEntry>,
}

/// An entry that was delivered and is not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct PendingEntry {
    /// The entry's ID.
    pub id: StreamId,
    /// The time of the latest delivery, in milliseconds since the Unix epoch.
    pub delivered_ms: u64,
    /// The number of deliveries.
    pub deliveries: u64,
}

impl StreamGroup {
    /// Returns the approximate memory usage in a node.
    pub(super) fn bytes(&self) -> usize {
        let of_consumer = |it: &StreamConsumer| it.name.len() + GROUP_ITEM_BYTES * (1 + it.pending.len());
        GROUP_ITEM_BYTES + self.name.len() + self.consumers.iter().map(of_consumer).sum::<usize>()
    }

    /// Returns whether the layout of Redis 7.0, which has one time for each consumer, would lose something.
    pub(super) fn needs_active_times(&self) -> bool {
        self.consumers.iter().any(|consumer| consumer.active_ms != Some(consumer.seen_ms))
    }
}

/// Reads the groups of one stream. Once they exceed a limit of nodes, it only skips the rest.
struct Reader<'a, R> {
    input: &'a mut Input<R>,
    version: u8,
    room: Result<usize, Unsupported>,
}

/// Reads the groups of a stream of the given [version](super::stream::read).
pub(super) fn read(
    input: &mut Input<impl BufRead>,
    version: u8,
) -> Result<Result<Vec<StreamGroup>, Unsupported>, Error> {
    let room = Ok(input.limits.collection_bytes);
    let mut reader = Reader { input, version, room };
    let mut groups = Vec::<StreamGroup>::new();
    for _ in 0..reader.input.length()? {
        let group = reader.group()?;
        groups.extend(reader.room.is_ok().then_some(group));
    }
    match reader.room {
        Ok(_) if !are_distinct(groups.iter().map(|group| &group.name)) => Err(MALFORMED),
        room => Ok(room.map(|_| groups)),
    }
}

fn are_distinct<'a>(mut names: impl Iterator<Item = &'a Vec<u8>>) -> bool {
    let mut seen = BTreeSet::new();
    names.all(|name| seen.insert(name))
}

impl<R: BufRead> Reader<'_, R> {
    /// Charges one item. Returns whether it may be kept.
    fn keeps(&mut self, name_bytes: usize) -> bool {
        self.room = self.room.and_then(|room| {
            if name_bytes > NAME_BYTES_LIMIT {
                Err(Unsupported::NameTooLong)
            } else {
                room.checked_sub(GROUP_ITEM_BYTES + name_bytes).ok_or(Unsupported::CollectionTooLarge)
            }
        });
        self.room.is_ok()
    }

    fn name(&mut self) -> Result<Vec<u8>, Error> {
        let name = self.input.string(NAME_BYTES_LIMIT)?;
        self.keeps(name.len());
        Ok(name)
    }

    fn raw_id(&mut self) -> Result<StreamId, Error> {
        Ok(StreamId {
            ms: u64::from_be_bytes(self.input.array()?),
            seq: u64::from_be_bytes(self.input.array()?),
        })
    }

    fn group(&mut self) -> Result<StreamGroup, Error> {
        let name = self.name()?;
        let last_id = StreamId { ms: self.input.length()?, seq: self.input.length()? };
        let entries_read = if self.version >= 2 { self.input.length()? } else { u64::MAX };
        let mut unowned = BTreeMap::new();
        for _ in 0..self.input.length()? {
            let id = self.raw_id()?;
            let delivered_ms = self.input.time_ms()?.unwrap_or(0);
            let pending = PendingEntry { id, delivered_ms, deliveries: self.input.length()? };
            if self.keeps(0) && unowned.insert(id, pending).is_some() {
                return Err(MALFORMED);
            }
        }
        let mut consumers = Vec::<StreamConsumer>::new();
        for _ in 0..self.input.length()? {
            let name = self.name()?;
            let seen_ms = self.input.time_ms()?.unwrap_or(0);
            let active_ms = if self.version >= 3 { self.input.time_ms()? } else { Some(seen_ms) };
            let consumer = StreamConsumer { name, seen_ms, active_ms, pending: self.take(&mut unowned)? };
            consumers.extend(self.room.is_ok().then_some(consumer));
        }
        // Entries that consumers gave back belong to nobody. They go to the consumer with the empty name.
        let released = if self.version >= 5 { self.take(&mut unowned)? } else { Vec::new() };
        match consumers.iter_mut().find(|consumer| consumer.name.is_empty()) {
            Some(nameless) => nameless.pending.extend(released),
            None if released.is_empty() => {}
            None => consumers.push(StreamConsumer { pending: released, ..StreamConsumer::default() }),
        }
        if self.room.is_ok() && !(unowned.is_empty() && are_distinct(consumers.iter().map(|it| &it.name))) {
            return Err(MALFORMED);
        }
        let entries_read = Some(entries_read).filter(|read| i64::try_from(*read).is_ok());
        Ok(StreamGroup { name, last_id, entries_read, consumers })
    }

    /// Reads a list of IDs, and takes their entries out of `unowned`.
    fn take(&mut self, unowned: &mut BTreeMap<StreamId, PendingEntry>) -> Result<Vec<PendingEntry>, Error> {
        let mut taken = Vec::new();
        for _ in 0..self.input.length()? {
            match unowned.remove(&self.raw_id()?) {
                None if self.room.is_ok() => return Err(MALFORMED),
                pending => taken.extend(pending),
            }
        }
        Ok(taken)
    }
}

/// Writes groups in version 2, or in version 3 `with_active_times`.
pub(super) fn write(out: &mut Output, groups: &[StreamGroup], with_active_times: bool) {
    let write_id =
        |out: &mut Output, id: StreamId| out.bytes([id.ms, id.seq].map(u64::to_be_bytes).as_flattened());
    out.length(groups.len() as u64);
    for StreamGroup { name, last_id, entries_read, consumers } in groups {
        out.string(name);
        [last_id.ms, last_id.seq, entries_read.unwrap_or(u64::MAX)].into_iter().for_each(|it| out.length(it));
        let mut all = Vec::from_iter(consumers.iter().flat_map(|consumer| &consumer.pending));
        all.sort_unstable_by_key(|pending| pending.id);
        out.length(all.len() as u64);
        for pending in all {
            write_id(out, pending.id);
            out.bytes(&pending.delivered_ms.to_le_bytes());
            out.length(pending.deliveries);
        }
        out.length(consumers.len() as u64);
        for StreamConsumer { name, seen_ms, active_ms, pending } in consumers {
            out.string(name);
            out.bytes(&seen_ms.to_le_bytes());
            if with_active_times {
                out.bytes(&active_ms.unwrap_or(u64::MAX).to_le_bytes());
            }
            out.length(pending.len() as u64);
            pending.iter().for_each(|pending| write_id(out, pending.id));
        }
    }
}
