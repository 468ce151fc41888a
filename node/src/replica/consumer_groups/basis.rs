//! The writes to a stream that a cursor relies on.
//!
//! A cursor says that entries were delivered, and other elements say which of them are still pending. Changes can arrive
//! out of order, and a crash can lose the earlier one. A node must therefore be able to tell whether it has all that the
//! cursor's author had. Otherwise it would take a delivery that it lacks for an acknowledged one.

use std::cmp::Reverse;

use rumour_crdt::{ActorId, Dot, DotSet, Hlc, Stamp, varint};
use smallvec::SmallVec;

/// The number of a group's latest authors that are remembered.
const AUTHORS_LIMIT: usize = 8;
/// The number of an author's latest runs of dots that are remembered.
const RUNS_LIMIT: usize = 16;

#[derive(Debug, Clone, Default)]
pub(super) struct Basis {
    /// The nodes that have changed the group, newest first.
    authors: SmallVec<Author, 2>,
    /// The latest time of the authors beyond the limit.
    forgotten: Hlc,
    /// The first of the cursors that one node has put in a row, each in place of the one before. It is `None` if the next
    /// cursor begins such a *term*.
    term: Option<Dot>,
}

#[derive(Debug, Clone)]
struct Author {
    actor: ActorId,
    /// The time of its latest change of the group.
    time: Hlc,
    /// The first and the last sequence number of each run of its writes that the cursor's author had.
    runs: SmallVec<(u64, u64), 1>,
}

fn is_within(mut runs: impl Iterator<Item = (u64, u64)>, first: u64, last: u64) -> bool {
    first > last || runs.any(|run| run.0 <= first && last <= run.1)
}

impl Author {
    /// Returns whether these writes are in the runs, or are older than all runs that there was room for.
    fn has(&self, first: u64, last: u64) -> bool {
        let listed_since = if self.runs.len() == RUNS_LIMIT { self.runs[0].0 } else { 0 };
        is_within(self.runs.iter().copied(), first.max(listed_since), last)
    }

    fn is_seen_until(&self, seen: &DotSet, until: u64) -> bool {
        self.runs.iter().all(|&(first, last)| is_within(seen.runs_of(self.actor), first, last.min(until)))
    }
}

impl Basis {
    /// Returns the basis of a cursor that replaces all of these.
    pub(super) fn merge<'a>(rivals: impl Iterator<Item = &'a Self>) -> Self {
        let mut merged = Self::default();
        for rival in rivals {
            merged.forgotten = merged.forgotten.max(rival.forgotten);
            merged.authors.extend(rival.authors.iter().cloned());
        }
        merged.authors.sort_unstable_by_key(|author| (author.actor, Reverse(author.time)));
        merged.authors.dedup_by_key(|author| author.actor);
        merged.authors.sort_unstable_by_key(|author| Reverse((author.time, author.actor)));
        merged
    }

    /// Returns whether the cursor's author had a write.
    pub(super) fn knows(&self, write: Stamp) -> bool {
        match self.authors.iter().find(|author| author.actor == write.actor) {
            Some(author) => author.has(write.seq, write.seq),
            None => write.time <= self.forgotten,
        }
    }

    /// Returns whether this node has every write that the cursor names.
    pub(super) fn is_complete(&self, seen: &DotSet) -> bool {
        self.authors.iter().all(|author| author.is_seen_until(seen, u64::MAX))
    }

    /// Returns whether this node has every delivery that the cursor's author had. `all` are the concurrent cursors,
    /// including this one.
    pub(super) fn is_present<'a>(&self, seen: &DotSet, mut all: impl Iterator<Item = &'a Self>) -> bool {
        if self.is_complete(seen) {
            return true;
        }
        // The missing writes may only have added entries. A missing change of the group would have left the cursor
        // before it in place, provided that the term's start is here and no other node has replaced that cursor.
        let Some(term) = self.term.filter(|term| seen.contains(*term)) else { return false };
        let until = |author: &Author| if author.actor == term.actor { term.seq } else { u64::MAX };
        self.authors.iter().all(|author| author.is_seen_until(seen, until(author)))
            && all.all(|other| other.term == self.term && other.time() >= self.time())
    }

    /// Returns whether writes have arrived that the cursor's author had missed. Their own cursor has been replaced, so
    /// it does not appear as a rival.
    pub(super) fn has_missed_writes(&self, seen: &DotSet) -> bool {
        self.authors.iter().any(|author| {
            let latest = author.runs.last().map_or(0, |(_, last)| *last);
            seen.runs_of(author.actor).any(|(first, last)| !author.has(first, last.min(latest)))
        })
    }

    fn time(&self) -> Option<Hlc> {
        self.authors.first().map(|author| author.time)
    }

    /// Appends the basis of the cursor that `writer` is about to put. The stamp of that put supplies its actor and time.
    pub(super) fn encode(&self, seen: &DotSet, writer: ActorId, out: &mut Vec<u8>) {
        let put_runs = |actor: ActorId, out: &mut Vec<u8>| {
            let count = seen.runs_of(actor).count();
            varint::put(out, count.min(RUNS_LIMIT) as u64);
            for (first, last) in seen.runs_of(actor).skip(count.saturating_sub(RUNS_LIMIT)) {
                varint::put(out, first);
                varint::put(out, last - first);
            }
        };
        let others = self.authors.iter().filter(|author| author.actor != writer);
        let dropped = others.clone().nth(AUTHORS_LIMIT - 1).map_or(Hlc::ZERO, |author| author.time);
        let others = others.take(AUTHORS_LIMIT - 1);
        varint::put(out, self.term.filter(|term| term.actor == writer).map_or(0, |term| term.seq));
        varint::put(out, self.forgotten.max(dropped).bits());
        put_runs(writer, out);
        varint::put(out, others.clone().count() as u64);
        for author in others {
            varint::put(out, author.actor.get());
            varint::put(out, author.time.bits());
            put_runs(author.actor, out);
        }
    }

    pub(super) fn decode(from: &mut &[u8], put: Stamp) -> Self {
        let take_author = |actor: ActorId, time: Hlc, from: &mut &[u8]| {
            let mut author = Author { actor, time, runs: SmallVec::new() };
            for _ in 0..varint::take(from).min(RUNS_LIMIT as u64) {
                let first = varint::take(from);
                author.runs.push((first, first.saturating_add(varint::take(from))));
            }
            author
        };
        let term = varint::take(from);
        let forgotten = Hlc::from_bits(varint::take(from));
        let term = Dot { actor: put.actor, seq: if term == 0 { put.seq } else { term } };
        let mut basis = Self { authors: SmallVec::new(), forgotten, term: Some(term) };
        basis.authors.push(take_author(put.actor, put.time, from));
        for _ in 0..varint::take(from).min(AUTHORS_LIMIT as u64) {
            let actor = ActorId::new(varint::take(from));
            let time = Hlc::from_bits(varint::take(from));
            basis.authors.push(take_author(actor, time, from));
        }
        basis
    }
}
