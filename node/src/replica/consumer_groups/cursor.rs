//! Which entries a group has delivered.
//!
//! One last ID cannot say that, because the other side of a partition adds entries with lower IDs. But the IDs of one
//! writer rise, so a cursor has a position for each writer of the stream. If this node lacks some of a writer's changes,
//! as after its log has overflowed, there is a position for each unbroken run of them.

use rumour_crdt::{ActorId, DotSet, Element, Stamp, Stream, StreamId, varint};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::basis::Basis;

/// Stands for the entries up to an ID that one writer has added in a range of its writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WriterPosition {
    writer: ActorId,
    /// The sequence numbers of the first and the last of these writes.
    since: u64,
    until: u64,
    pub(crate) id: StreamId,
}

impl WriterPosition {
    /// Returns the position of an entry. The stream has seen all entries that it stands for.
    pub(crate) fn of(stream: Stream<'_>, entry: Element<'_>) -> Self {
        let writer = StreamId::writer_of(entry);
        let Stamp { actor, seq, .. } = entry.stamp;
        let run = stream.seen().runs_of(actor).find(|(_, last)| seq <= *last);
        // The entries of a copy arrive together, with the stamp of the node that made it.
        let (since, until) =
            if actor == writer { (run.map_or(seq, |(first, _)| first), seq) } else { (0, 0) };
        Self { writer, since, until, id: StreamId::of(entry) }
    }

    fn covers(self, other: Self) -> bool {
        let has_writes =
            self.writer == other.writer && self.since <= other.since && other.until <= self.until;
        has_writes && other.id <= self.id
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Cursor {
    /// The highest ID that was delivered or skipped.
    pub(crate) last_id: StreamId,
    /// The number of entries up to `last_id` that were ever added, if that is known.
    pub(crate) entries_read: Option<u64>,
    /// Rises when a client moves the cursor or recreates the group. Of concurrent cursors, the highest counts.
    pub(crate) generation: u64,
    /// The entries up to this ID are not for the group.
    start: StreamId,
    /// The delivered entries. No position covers another.
    positions: SmallVec<WriterPosition, 2>,
    /// No undelivered entry has a lower ID.
    resume: StreamId,
    pub(super) basis: Basis,
    /// Whether the cursor differs from the stored one.
    has_changed: bool,
}

/// Returns a fingerprint of the writes to a stream by other nodes than `author`. Only these can add an entry behind a
/// cursor that `author` has written.
fn foreign_writes(stream: Stream<'_>, author: ActorId) -> u64 {
    let actors = stream.seen().tops().map(|dot| dot.actor).filter(|actor| *actor != author);
    let runs = actors
        .flat_map(|actor| stream.seen().runs_of(actor).map(move |(first, last)| [actor.get(), first, last]));
    runs.fold(0, |earlier, run| xxh3_64_with_seed(run.map(u64::to_le_bytes).as_flattened(), earlier))
}

fn put_id(out: &mut Vec<u8>, id: StreamId) {
    varint::put(out, id.ms);
    varint::put(out, id.seq);
}

fn take_id(from: &mut &[u8]) -> StreamId {
    StreamId { ms: varint::take(from), seq: varint::take(from) }
}

impl Cursor {
    pub(crate) fn new(start: StreamId, entries_read: Option<u64>) -> Self {
        Self { last_id: start, entries_read, start, resume: start, ..Self::default() }
    }

    /// Makes all entries after `start` undelivered, and no others.
    pub(crate) fn move_to(&mut self, start: StreamId, entries_read: Option<u64>) {
        let generation = self.generation.saturating_add(1);
        let basis = std::mem::take(&mut self.basis);
        *self = Self { generation, basis, has_changed: true, ..Self::new(start, entries_read) };
    }

    pub(crate) fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Skips the entries up to `id`, if that is ahead.
    pub(crate) fn skip_to(&mut self, id: StreamId) {
        if id > self.last_id {
            self.last_id = id;
            self.start = id;
            self.resume = id;
            self.has_changed = true;
        }
    }

    /// Iterates over the undelivered entries. This may pass many delivered ones if it [must search](Self::must_search).
    pub(crate) fn undelivered<'a>(&self, stream: Stream<'a>) -> impl Iterator<Item = Element<'a>> + Clone {
        let is_due = |entry: &Element<'_>| StreamId::of(*entry) > self.start && !self.has_delivered(*entry);
        stream.range(self.resume..=StreamId::MAX).filter(is_due)
    }

    /// Returns whether a merge may have added entries before the last ID.
    pub(crate) fn must_search(&self) -> bool {
        self.resume < self.last_id
    }

    /// Records the delivery of the first undelivered entry.
    pub(crate) fn advance(&mut self, position: WriterPosition) {
        self.resume = position.id;
        self.last_id = self.last_id.max(position.id);
        self.add_position(position);
        self.has_changed = true;
    }

    /// Returns the cursor for a copy of `stream`. Its entries have new stamps, so it delivers again the entries that
    /// came after a late one.
    pub(crate) fn for_copy(mut self, stream: Stream<'_>) -> Self {
        let late = self.undelivered(stream).map(|entry| WriterPosition::of(stream, entry));
        for entry in Vec::from_iter(late.take_while(|entry| entry.id <= self.last_id)) {
            self.positions.retain(|position| position.writer != entry.writer || position.id < entry.id);
        }
        for position in std::mem::take(&mut self.positions) {
            self.add_position(WriterPosition { since: 0, until: u64::MAX, ..position });
        }
        Self { basis: Basis::default(), ..self }
    }

    /// Records that no entry is undelivered.
    pub(crate) fn note_exhausted(&mut self) {
        self.has_changed |= self.resume != self.last_id;
        self.resume = self.last_id;
    }

    /// Returns an ID for a single cursor that skips no undelivered entry.
    pub(crate) fn single_id(&self, stream: Stream<'_>) -> StreamId {
        let first = self.undelivered(stream).next().map(StreamId::of).filter(|first| *first <= self.last_id);
        let Some(first) = first else { return self.last_id };
        let earlier = stream.range(StreamId::MIN..=first).rev().map(StreamId::of).find(|id| *id < first);
        earlier.map_or(self.start, |earlier| earlier.max(self.start))
    }

    fn has_delivered(&self, entry: Element<'_>) -> bool {
        let writer = StreamId::writer_of(entry);
        let Stamp { actor, seq, .. } = entry.stamp;
        let (since, until) = if actor == writer { (seq, seq) } else { (u64::MAX, 0) };
        self.positions
            .iter()
            .any(|position| position.covers(WriterPosition { writer, since, until, id: StreamId::of(entry) }))
    }

    /// Returns whether the nodes that wrote this cursor have delivered the entries with this ID.
    pub(super) fn has_passed(&self, stream: Stream<'_>, id: StreamId) -> bool {
        self.start < id && id <= self.last_id && stream.range(id..=id).all(|entry| self.has_delivered(entry))
    }

    fn add_position(&mut self, added: WriterPosition) {
        if !self.positions.iter().any(|position| position.covers(added)) {
            self.positions.retain(|position| !added.covers(*position));
            self.positions.push(added);
        }
    }

    /// Combines concurrent cursors. Keeps only those in `rivals` whose positions count.
    pub(super) fn merge(rivals: &mut Vec<Self>, seen: &DotSet) -> Self {
        let all = std::mem::take(rivals);
        let bases = all.iter().map(|rival| &rival.basis);
        let generation = all.iter().map(|rival| rival.generation).max().unwrap_or(0);
        let mut merged =
            Self { generation, basis: Basis::merge(bases.clone()), start: StreamId::MAX, ..Self::default() };
        for rival in all.iter().filter(|rival| rival.generation == generation) {
            // Nodes that create the group concurrently may start it at different IDs.
            merged.start = merged.start.min(rival.start);
            merged.last_id = merged.last_id.max(rival.last_id);
            // A missing change may have made entries pending. They would be lost if they counted as delivered.
            if rival.basis.is_present(seen, bases.clone()) {
                rival.positions.iter().for_each(|position| merged.add_position(*position));
                rivals.push(rival.clone());
            }
        }
        Self { resume: merged.start, ..merged }
    }

    /// Returns the value that `author` puts.
    pub(crate) fn encode(&self, stream: Stream<'_>, author: ActorId) -> Vec<u8> {
        let mut out = Vec::with_capacity(128);
        for id in [self.last_id, self.start, self.resume] {
            put_id(&mut out, id);
        }
        let entries_read = self.entries_read.map_or(0, |read| read.saturating_add(1));
        for number in [entries_read, self.generation, foreign_writes(stream, author)] {
            varint::put(&mut out, number);
        }
        self.basis.encode(stream.seen(), author, &mut out);
        // Positions whose entries are all trimmed would pile up. A single one is not worth the search.
        let first = match self.positions.len() {
            0 | 1 => StreamId::MIN,
            _ => stream.iter().next().map_or(StreamId::MAX, StreamId::of),
        };
        for position in self.positions.iter().filter(|position| position.id >= first) {
            for number in [position.writer.get(), position.since, position.until] {
                varint::put(&mut out, number);
            }
            put_id(&mut out, position.id);
        }
        out
    }

    pub(super) fn decode(mut encoded: &[u8], stamp: Stamp, stream: Stream<'_>) -> Self {
        let from = &mut encoded;
        let [last_id, start, resume] = [(); 3].map(|()| take_id(from));
        let [entries_read, generation, foreign] = [(); 3].map(|()| varint::take(from));
        let mut cursor = Self {
            last_id,
            entries_read: entries_read.checked_sub(1),
            generation,
            start,
            positions: SmallVec::new(),
            resume: if foreign == foreign_writes(stream, stamp.actor) { resume } else { start },
            basis: Basis::decode(from, stamp),
            has_changed: false,
        };
        while !from.is_empty() {
            let [writer, since, until] = [(); 3].map(|()| varint::take(from));
            cursor.positions.push(WriterPosition {
                writer: ActorId::new(writer),
                since,
                until,
                id: take_id(from),
            });
        }
        cursor
    }
}
