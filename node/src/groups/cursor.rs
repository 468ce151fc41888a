//! Which entries a group has delivered.
//!
//! One last ID cannot say that, because the other side of a partition adds entries with lower IDs. But the IDs of one
//! writer rise, so a cursor has a position for each writer of the stream. If this node lacks some of a writer's changes,
//! as after its log has overflowed, there is a position for each unbroken run of them.

use rumour_crdt::{ActorId, Element, Hlc, Stamp, Stream, StreamId, varint};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The number of a cursor's latest authors that are remembered.
const AUTHORS_LIMIT: usize = 8;

/// Stands for the entries up to an ID that one writer has added in a range of its writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Position {
    writer: ActorId,
    /// The sequence numbers of the first and the last of these writes.
    since: u64,
    until: u64,
    pub(crate) id: StreamId,
}

impl Position {
    /// Returns the position of an entry. The stream has seen all entries that it stands for.
    pub(crate) fn of(stream: Stream<'_>, entry: Element<'_>) -> Self {
        let (writer, Stamp { actor, seq, .. }) = (StreamId::writer_of(entry), entry.stamp);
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

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// The highest ID that was delivered or skipped.
    pub(crate) last_id: StreamId,
    /// The number of entries up to `last_id` that were ever added, if that is known.
    pub(crate) entries_read: Option<u64>,
    /// Rises when a client moves the cursor or recreates the group. Of concurrent cursors, the highest counts.
    pub(crate) generation: u64,
    /// Whether this node lacks an earlier change of the stream by the node that stored the cursor.
    is_ahead: bool,
    /// The entries up to this ID are not for the group.
    start: StreamId,
    /// The delivered entries. No position covers another.
    positions: SmallVec<[Position; 2]>,
    /// No undelivered entry has a lower ID.
    resume: StreamId,
    /// The time of the latest change of the group by each node that made one, newest first.
    authors: SmallVec<[(ActorId, Hlc); 2]>,
    /// The latest time of the authors beyond the limit.
    forgotten: Hlc,
}

/// Returns a fingerprint of the writes to a stream by other nodes than `author`. Only these can add an entry behind a
/// cursor that `author` has written.
fn foreign_writes(stream: Stream<'_>, author: ActorId) -> u64 {
    let actors = stream.seen().tops().map(|dot| dot.actor).filter(|actor| *actor != author);
    let runs = actors
        .flat_map(|actor| stream.seen().runs_of(actor).map(move |(first, last)| [actor.get(), first, last]));
    runs.fold(0, |earlier, run| xxh3_64_with_seed(run.map(u64::to_le_bytes).as_flattened(), earlier))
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
        let (generation, authors) = (self.generation.saturating_add(1), std::mem::take(&mut self.authors));
        *self = Self { generation, authors, forgotten: self.forgotten, ..Self::new(start, entries_read) };
    }

    /// Skips the entries up to `id`, if that is ahead.
    pub(crate) fn skip_to(&mut self, id: StreamId) {
        if id > self.last_id {
            (self.last_id, self.start, self.resume) = (id, id, id);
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
    pub(crate) fn advance(&mut self, position: Position) {
        (self.resume, self.last_id) = (position.id, self.last_id.max(position.id));
        self.add_position(position);
    }

    /// Returns the cursor for a copy of `stream`. Its entries have new stamps, so it delivers again the entries that
    /// came after a late one.
    pub(crate) fn for_copy(mut self, stream: Stream<'_>) -> Self {
        let late = self.undelivered(stream).map(|entry| Position::of(stream, entry));
        for entry in Vec::from_iter(late.take_while(|entry| entry.id <= self.last_id)) {
            self.positions.retain(|position| position.writer != entry.writer || position.id < entry.id);
        }
        for position in std::mem::take(&mut self.positions) {
            self.add_position(Position { since: 0, until: u64::MAX, ..position });
        }
        self
    }

    /// Records that no entry is undelivered.
    pub(crate) fn note_exhausted(&mut self) {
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
        let (writer, Stamp { actor, seq, .. }) = (StreamId::writer_of(entry), entry.stamp);
        let (since, until) = if actor == writer { (seq, seq) } else { (u64::MAX, 0) };
        self.positions
            .iter()
            .any(|position| position.covers(Position { writer, since, until, id: StreamId::of(entry) }))
    }

    /// Returns whether the nodes that wrote this cursor have delivered the entries with this ID.
    pub(super) fn has_passed(&self, stream: Stream<'_>, id: StreamId) -> bool {
        self.start < id && id <= self.last_id && stream.range(id..=id).all(|entry| self.has_delivered(entry))
    }

    /// Returns whether the nodes that wrote this cursor knew of a change of the group.
    pub(super) fn knows(&self, change: Stamp) -> bool {
        change.time <= self.forgotten
            || self.authors.iter().any(|(actor, time)| *actor == change.actor && change.time <= *time)
    }

    fn add_position(&mut self, added: Position) {
        if !self.positions.iter().any(|position| position.covers(added)) {
            self.positions.retain(|position| !added.covers(*position));
            self.positions.push(added);
        }
    }

    fn note_author(&mut self, author: ActorId, time: Hlc) {
        match self.authors.iter_mut().find(|(actor, _)| *actor == author) {
            Some((_, latest)) => *latest = time.max(*latest),
            None => self.authors.push((author, time)),
        }
        self.authors.sort_unstable_by_key(|(actor, time)| std::cmp::Reverse((*time, *actor)));
        if let Some((_, time)) = self.authors.get(AUTHORS_LIMIT) {
            self.forgotten = self.forgotten.max(*time);
            self.authors.truncate(AUTHORS_LIMIT);
        }
    }

    /// Combines concurrent cursors, and drops those of earlier generations from `rivals`.
    pub(super) fn merge(rivals: &mut Vec<Self>) -> Self {
        let generation = rivals.iter().map(|rival| rival.generation).max().unwrap_or(0);
        let mut merged = Self { generation, start: StreamId::MAX, ..Self::default() };
        for rival in &*rivals {
            merged.forgotten = merged.forgotten.max(rival.forgotten);
            rival.authors.iter().for_each(|(author, time)| merged.note_author(*author, *time));
        }
        rivals.retain(|rival| rival.generation == generation);
        for rival in &*rivals {
            (merged.start, merged.last_id) =
                (merged.start.min(rival.start), merged.last_id.max(rival.last_id));
            // The missing change may have made entries pending. They would be lost if they counted as delivered.
            if !rival.is_ahead {
                rival.positions.iter().for_each(|position| merged.add_position(*position));
            }
        }
        Self { resume: merged.start, ..merged }
    }

    /// Returns the value that `author` puts. It omits the positions whose entries are all trimmed.
    pub(crate) fn encode(&self, stream: Stream<'_>, author: ActorId) -> Vec<u8> {
        let mut out = Vec::with_capacity(96);
        let entries_read = self.entries_read.map_or(0, |read| read.saturating_add(1));
        let ids = [self.last_id, self.start, self.resume].into_iter().flat_map(|id| [id.ms, id.seq]);
        let numbers = [entries_read, self.generation, foreign_writes(stream, author), self.forgotten.bits()];
        let (run_first, run_last) = stream.seen().runs_of(author).last().unwrap_or_default();
        let numbers = [run_first, run_last].into_iter().chain(numbers);
        ids.chain(numbers).for_each(|number| varint::put(&mut out, number));
        // The stamp of the put stands for `author`.
        let authors = self.authors.iter().filter(|(actor, _)| *actor != author);
        varint::put(&mut out, authors.clone().count() as u64);
        authors.flat_map(|(actor, time)| [actor.get(), time.bits()]).for_each(|it| varint::put(&mut out, it));
        let first = stream.iter().next().map_or(StreamId::MAX, StreamId::of);
        let positions = self.positions.iter().filter(|position| position.id >= first);
        positions
            .flat_map(|Position { writer, since, until, id }| [writer.get(), *since, *until, id.ms, id.seq])
            .for_each(|it| varint::put(&mut out, it));
        out
    }

    pub(super) fn decode(mut encoded: &[u8], stamp: Stamp, stream: Stream<'_>) -> Self {
        let from = &mut encoded;
        let [last_id, start, resume] = [(); 3].map(|()| take_id(from));
        let [run_first, run_last] = [(); 2].map(|()| varint::take(from));
        let has_run = |(first, last): (u64, u64)| first <= run_first && run_last <= last;
        let [entries_read, generation, foreign, forgotten, authors] = [(); 5].map(|()| varint::take(from));
        let mut cursor = Self {
            last_id,
            entries_read: entries_read.checked_sub(1),
            generation,
            is_ahead: run_last > 0 && !stream.seen().runs_of(stamp.actor).any(has_run),
            start,
            resume: if foreign == foreign_writes(stream, stamp.actor) { resume } else { start },
            forgotten: Hlc::from_bits(forgotten),
            ..Self::default()
        };
        for _ in 0..authors.min(AUTHORS_LIMIT as u64) {
            cursor.authors.push((ActorId::new(varint::take(from)), Hlc::from_bits(varint::take(from))));
        }
        cursor.note_author(stamp.actor, stamp.time);
        while !from.is_empty() {
            let [writer, since, until] = [(); 3].map(|()| varint::take(from));
            cursor.positions.push(Position { writer: ActorId::new(writer), since, until, id: take_id(from) });
        }
        cursor
    }
}
