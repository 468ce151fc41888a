//! `XREADGROUP`. The handler makes one attempt, and never waits.

use std::time::Duration;

use bytes::BytesMut;
use rumour_crdt::{Element, StreamId};

use super::lag::Counters;
use super::{group_of, note_request, notify_new_consumer, write_entries_with};
use crate::base::database::name_of;
use crate::engine::{GroupWriter, stream_entry_words};
use crate::ports::redis::commands::arguments::text;
use crate::ports::redis::commands::streams::entries::write_entry;
use crate::ports::redis::commands::streams::error::GroupError;
use crate::ports::redis::commands::streams::id;
use crate::ports::redis::commands::streams::read::{Options, Reader};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Protocol, Reply};
use crate::ports::redis::session::Session;
use crate::replica::consumer_groups::{ConsumerId, Pending, WriterPosition};
use crate::replica::waiters::Interest;

/// The size of a reply after which it gets no further entry. A reply that overflows could not be taken back.
const REPLY_BYTES_LIMIT: usize = 24 * 1024 * 1024;
/// The room that is allocated at first for a reply and for its entries.
const REPLY_BYTES_USUAL: usize = 1000;
const ENTRIES_USUAL: usize = 16;
/// The most that the protocol adds to an entry, and to each of its words.
const FRAMING_BYTES: usize = 64;
const WORD_FRAMING_BYTES: usize = 16;

/// Returns `None` if the request has no valid `BLOCK` option, and `Some(None)` if it may wait without a limit.
pub(crate) fn block_timeout(args: Args<'_>) -> Option<Option<Duration>> {
    Options::parse(args, true).ok()?.block
}

/// Returns the interest of a request that asks only for new entries. Any other is answered at once.
pub(crate) fn interest(args: Args<'_>) -> Option<Interest> {
    let options = Options::parse(args, true).ok()?;
    options.streams(args).all(|(_, start)| start == b">").then_some(Interest::Consume)
}

/// Returns the group and the consumer of a request.
pub(crate) fn reader(args: Args<'_>) -> Option<(&[u8], &[u8])> {
    Options::parse(args, true).ok()?.reader.map(|reader| (reader.group, reader.consumer))
}

/// Returns the ID after which the consumer's pending entries are read, or `None` for new entries.
fn parse_start(argument: &[u8]) -> Result<Option<StreamId>, CommandError> {
    match argument {
        b">" => Ok(None),
        [symbol @ (b'$' | b'+')] => Err(GroupError::MeaninglessId(char::from(*symbol)).into()),
        _ => Ok(Some(id::parse(argument)?).filter(|id| *id != StreamId::MAX)),
    }
}

pub(crate) fn xreadgroup(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let options = Options::parse(args, true)?;
    let reader = options.reader.ok_or(GroupError::MissingGroup)?;
    let missing = |key: &[u8]| -> CommandError {
        GroupError::NothingToRead { key: text(name_of(key)), group: text(reader.group) }.into()
    };
    // An invalid request must not read from its first streams.
    for (key, start) in options.streams(args).filter(|_| options.keys.len() > 1) {
        let exists =
            session.engine.inspect(key, |view| group_of(view, reader.group).map(|it| it.is_some()))?;
        exists.ok_or_else(|| missing(key))?;
        parse_start(start)?;
    }
    let mut parts = BytesMut::with_capacity(REPLY_BYTES_USUAL);
    let mut served = 0;
    let mut has_new_consumer = false;
    for (key, start) in options.streams(args) {
        let before = parts.len();
        let mut part = Part {
            key,
            room: REPLY_BYTES_LIMIT.min(reply.room()).saturating_sub(before),
            reply: Reply::new(&mut parts, reply.protocol()),
        };
        let outcome = session.engine.edit_group(key, reader.group, |writer| match parse_start(start)? {
            None => part.deliver(writer, reader, options.count),
            // The size of a repetition is not known in advance.
            Some(_) if !writer.takes(reader.consumer, usize::MAX, false) => Ok(None),
            Some(after) => part.repeat(writer, reader.consumer, after, options.count).map(Some),
        });
        match outcome.and_then(|it| it.ok_or_else(|| missing(key))) {
            Ok(true) => {
                has_new_consumer = true;
                notify_new_consumer(session, key);
            }
            Ok(false) => {}
            Err(error) if served == 0 && has_new_consumer => return Err(CommandError::after_write(error)),
            Err(error) if served == 0 => return Err(error),
            // The entries of the earlier streams are delivered by now.
            Err(_) => parts.truncate(before),
        }
        served += usize::from(parts.len() > before);
    }
    match (served, reply.protocol()) {
        (0, _) => reply.null_array(),
        (_, Protocol::Resp2) => reply.array(served),
        (_, Protocol::Resp3) => reply.map(served),
    }
    reply.written(&parts);
    Ok(())
}

/// The part of the reply for one stream. Its methods return whether the consumer is new.
struct Part<'a> {
    key: &'a [u8],
    room: usize,
    reply: Reply<'a>,
}

impl Part<'_> {
    fn begin(&mut self, entries: usize) {
        if self.reply.protocol() == Protocol::Resp2 {
            self.reply.array(2);
        }
        self.reply.bulk(name_of(self.key));
        self.reply.array(entries);
    }

    /// Returns whether the reply takes a further ID, and charges it for that ID's entries.
    fn admits<'e>(&mut self, entries: impl IntoIterator<Item = Element<'e>>) -> bool {
        let bytes =
            |entry: Element<'e>| entry.value.len() + WORD_FRAMING_BYTES * stream_entry_words(entry).count();
        let needed = FRAMING_BYTES + entries.into_iter().map(bytes).sum::<usize>();
        let has_room = self.room > 0;
        self.room = self.room.saturating_sub(needed);
        has_room
    }

    /// Returns `None` and has no effect unless the writer takes the change.
    fn deliver(
        &mut self,
        writer: &mut GroupWriter<'_, '_>,
        reader: Reader<'_>,
        count: usize,
    ) -> Result<Option<bool>, CommandError> {
        let group = writer.group();
        let room = self.room;
        let usual = count.min(ENTRIES_USUAL);
        let stream = group.stream;
        let mut entries = Vec::with_capacity(usual);
        let mut delivered = Vec::<WriterPosition>::with_capacity(usual);
        // Entries are pending already only after `SETID` or a merge. One search usually rules that out for all.
        let mut may_be_pending = false;
        for entry in writer.cursor.undelivered(stream).take(count) {
            let position = WriterPosition::of(stream, entry);
            may_be_pending |= match delivered.last() {
                Some(previous) => previous.id == position.id,
                None => group.has_delivery_from(position.id),
            };
            if !writer.takes(reader.consumer, entries.len() + 1, may_be_pending) {
                self.room = room;
                return Ok(None);
            } else if !self.admits([entry]) {
                break;
            }
            entries.push(entry);
            delivered.push(position);
        }
        if entries.is_empty() && !writer.takes(reader.consumer, 0, false) {
            return Ok(None);
        }
        let is_exhausted = entries.len() < count && self.room > 0;
        writer.check_room(reader.consumer, if reader.acknowledges { entries.len() } else { 0 })?;
        if !entries.is_empty() {
            self.begin(entries.len());
        }
        entries.into_iter().for_each(|entry| write_entry(entry, &mut self.reply));
        let counters = Counters::of(stream);
        let consumer = ConsumerId::of(reader.consumer);
        let delivered_ms = writer.now_ms();
        for &position in &delivered {
            let id = position.id;
            writer.cursor.entries_read = counters.read_after(&writer.cursor, id);
            writer.cursor.advance(position);
            let pending = Pending { id, consumer, delivered_ms, deliveries: 1 };
            match (reader.acknowledges, may_be_pending) {
                (true, true) => writer.deliver(pending)?,
                (true, false) => writer.add_pending(pending)?,
                (false, _) => {}
            }
        }
        if is_exhausted {
            writer.cursor.note_exhausted();
        }
        note_request(writer, reader.consumer, reader.acknowledges && !delivered.is_empty()).map(Some)
    }

    /// Delivers the consumer's pending entries again. One that was deleted has only its ID.
    fn repeat(
        &mut self,
        writer: &mut GroupWriter<'_, '_>,
        name: &[u8],
        after: StreamId,
        count: usize,
    ) -> Result<bool, CommandError> {
        writer.check_room(name, 0)?;
        let group = writer.group();
        let delivered_ms = writer.now_ms();
        let stream = group.stream;
        let from = id::next(after).unwrap_or(StreamId::MAX);
        let pending =
            group.pending_of(ConsumerId::of(name), from).filter(|it| !writer.awaits_entry(*it)).take(count);
        let mut pending = Vec::from_iter(pending.take_while(|it| self.admits(stream.range(it.id..=it.id))));
        self.begin(pending.iter().map(|it| stream.range(it.id..=it.id).count().max(1)).sum());
        pending.retain(|it| {
            let exists = write_entries_with(stream, it.id, &mut self.reply) > 0;
            if !exists {
                self.reply.array(2);
                self.reply.bulk(id::format(it.id));
                self.reply.null_array();
            }
            exists
        });
        for it in pending {
            writer.redeliver(
                it.consumer,
                Pending { delivered_ms, deliveries: it.deliveries.saturating_add(1), ..it },
            )?;
        }
        note_request(writer, name, false)
    }
}
