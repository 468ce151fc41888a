//! The compact encoding of one write, for a receiver that knows its writer.
//!
//! | part | present if |
//! | --- | --- |
//! | flags | always |
//! | expiry time | the key expires |
//! | base stamp and list of other actors | always |
//! | rest of the [header](Header), as in a packed entry | always |
//! | stamp of the latest contribution | there are contributions |
//! | shares | they are to a counter |
//! | ranges of seen dots, then elements | they are to a collection |
//! | `END` | always |

use std::ops::Range;

use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::Entry;
use super::header::{self, HEADER_FLAGS, Header, KIND};
use crate::fields::in_place::{Effect, ElementChange, Operation};
use crate::packing::{Base, Packer, Unpacker};
use crate::{ActorId, Contents, Counter, Data, Dot, DotSet, Kind, PayloadRef, Position, Stamp};

/// Maximum length of a [`WriteRecord`] in bytes.
pub const RECORD_BYTES_LIMIT: usize = 8 * 1024;

/// Maximum number of elements in a record, because each name is compared with the others.
const ELEMENTS_LIMIT: usize = 128;

// These flags complete those of a header.
/// The contributions are all that the key has.
const WHOLE: u64 = 1 << 6;
/// The write has changed only the expiry of a counter or collection.
const ONLY_EXPIRY: u64 = 1 << 8;

/// The last byte of a record. A reader that fails consumes it.
pub(super) const END: u8 = 0;

// The parts that an element has.
pub(super) const PUT: usize = 1;
pub(super) const SHARES: usize = 2;
/// The name is left empty, because it is the position at one end of a list that a stamp gives. That is the stamp of the
/// put. Without a put, the stamp follows.
const AT_HEAD: usize = 4;
const AT_TAIL: usize = 8;

/// The validated bytes of one write: a delta, or a small whole key. It does not include the key or the writer, and
/// does not depend on other records.
///
/// ```
/// # use rumour_crdt::{ActorId, Entry, Minter, WriteRecord};
/// let writer = ActorId::new(7);
/// let entry = Entry::value("ada".into(), None, Minter::new(writer).mint(1_000, None), None);
/// let mut bytes = Vec::new();
/// assert!(WriteRecord::encode(&entry, writer, &mut bytes));
/// assert_eq!(WriteRecord::parse(&bytes, writer)?.to_entry(), entry);
/// # Ok::<(), rumour_crdt::MalformedRecord>(())
/// ```
#[derive(Clone, Copy, Debug)]
pub struct WriteRecord<'a> {
    bytes: &'a [u8],
    epoch: Stamp,
    newest: Stamp,
    is_delta: bool,
}

/// The reason why bytes are not a valid [`WriteRecord`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a write record is malformed: {0}")]
pub struct MalformedRecord(&'static str);

/// A record whose header is decoded.
pub(super) struct Opened<'a> {
    pub(super) header: Header<'a>,
    pub(super) kind: Option<Kind>,
    /// The stamp of the latest contribution, or [`Stamp::ZERO`].
    pub(super) latest: Stamp,
    flags: u64,
    base: Base,
    /// The contributions and `END`.
    rest: &'a [u8],
}

/// What a record states about its contributions.
#[derive(Clone, Copy)]
pub(super) struct Contributions {
    pub(super) kind: Kind,
    pub(super) is_whole: bool,
    pub(super) latest: Stamp,
}

impl<'a> WriteRecord<'a> {
    /// Validates exactly the bytes of one record by `writer`.
    ///
    /// # Errors
    /// [`MalformedRecord`], whatever the bytes are.
    pub fn parse(bytes: &'a [u8], writer: ActorId) -> Result<Self, MalformedRecord> {
        if bytes.len() > RECORD_BYTES_LIMIT {
            return Err(MalformedRecord("it is too long"));
        }
        let opened = Opened::new(bytes, writer);
        opened.check().map_err(MalformedRecord)?;
        let newest = opened.header.newest().max(opened.latest);
        if newest.actor != writer || newest.is_derived() || newest.seq == 0 {
            return Err(MalformedRecord("its latest stamp is not a write of its sender"));
        }
        Ok(Self { bytes, epoch: opened.header.stamp, newest, is_delta: opened.is_delta() })
    }

    /// Appends the record of an entry whose latest write is by `writer`. Returns `false` and appends nothing if the
    /// entry is large, has tags, competing or applied expiries, concurrent puts or expiring elements, or is compressed.
    pub fn encode(entry: &Entry, writer: ActorId, out: &mut Vec<u8>) -> bool {
        let start = out.len();
        let is_encoded = entry.newest().actor == writer
            && entry.try_encode(out).is_some()
            && WriteRecord::parse(&out[start..], writer).is_ok();
        if !is_encoded {
            out.truncate(start);
        }
        is_encoded
    }

    /// Replaces the content of `out` by the record of a value whose key has had no other writer. Returns `None` if the
    /// value is too long, or if `stamp` is no writer's own.
    ///
    /// ```
    /// # use rumour_crdt::{ActorId, Entry, Minter, WriteRecord};
    /// let stamp = Minter::new(ActorId::new(7)).mint(1_000, None);
    /// let mut bytes = Vec::new();
    /// let record = WriteRecord::of_value(stamp, b"ada", Some(5_000), &mut bytes).expect("it is short");
    /// assert_eq!(record.to_entry(), Entry::value("ada".into(), Some(5_000), stamp, None));
    /// ```
    pub fn of_value(
        stamp: Stamp,
        value: &[u8],
        expires_at_ms: Option<u64>,
        out: &'a mut Vec<u8>,
    ) -> Option<Self> {
        if stamp.is_derived() || stamp.seq == 0 {
            return None;
        }
        let header = Header::register(stamp, &[], Some(value), expires_at_ms);
        out.clear();
        write(out, &header, None, Base::new(stamp), |_| Some(()))?;
        Self::written(out, stamp, stamp, false)
    }

    /// Returns a record that this node has written from a valid header and at most one element.
    pub(super) fn written(bytes: &'a [u8], epoch: Stamp, newest: Stamp, is_delta: bool) -> Option<Self> {
        let fits = bytes.len() <= RECORD_BYTES_LIMIT;
        debug_assert!(!fits || Self::parse(bytes, newest.actor).is_ok_and(|parsed| parsed.newest == newest));
        fits.then_some(Self { bytes, epoch, newest, is_delta })
    }

    /// Returns the bytes to send.
    #[inline]
    pub fn as_bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Returns [`Entry::newest`], which is a stamp that the writer has minted.
    #[inline]
    pub fn newest(&self) -> Stamp {
        self.newest
    }

    /// Returns [`Entry::stamp`].
    #[inline]
    pub fn epoch(&self) -> Stamp {
        self.epoch
    }

    /// Returns [`Entry::is_delta`].
    #[inline]
    pub fn is_delta(&self) -> bool {
        self.is_delta
    }

    /// Returns the write as an entry.
    pub fn to_entry(&self) -> Entry {
        let opened = self.open();
        let contents = opened.kind.map(|kind| {
            let mut contents =
                Box::new(if self.is_delta { Contents::delta(kind) } else { Contents::new(kind) });
            match contents.data_mut(opened.latest) {
                Data::Counter(counter) => *counter = opened.counter(),
                data => data.collection_mut().into_iter().for_each(|collection| {
                    let mut seen = DotSet::default();
                    opened.elements(&mut seen, |change, seen| {
                        collection.apply(change.name, Operation::Merge(change, seen), &mut Effect::default());
                    });
                    *collection.seen_dots_mut() = seen;
                }),
            }
            contents
        });
        opened.header.into_entry(contents)
    }

    #[inline(always)]
    pub(super) fn open(&self) -> Opened<'a> {
        Opened::new(self.bytes, self.newest.actor)
    }
}

impl<'a> Opened<'a> {
    #[inline(always)]
    fn new(mut bytes: &'a [u8], writer: ActorId) -> Self {
        let (flags, expires_at_ms) = header::unpack_flags(&mut bytes);
        let base = Base::decode(&mut bytes, writer);
        let mut from = Unpacker { rest: bytes, base: &base };
        let header = Header::unpack(flags, expires_at_ms, &mut from);
        let kind = header::kind_of(flags);
        let latest = if kind.is_some() && flags & ONLY_EXPIRY == 0 { from.stamp() } else { Stamp::ZERO };
        Self { header, kind, latest, flags, rest: from.rest, base }
    }

    fn is_delta(&self) -> bool {
        self.kind.is_some() && self.flags & WHOLE == 0
    }

    /// Returns a reader of the contributions, if there are any.
    #[inline]
    pub(super) fn contributions(&self) -> Option<Unpacker<'a, '_>> {
        (self.kind.is_some() && self.flags & ONLY_EXPIRY == 0)
            .then_some(Unpacker { rest: self.rest, base: &self.base })
    }

    /// Returns the shares of a record of a counter.
    #[inline]
    pub(super) fn counter(&self) -> Counter {
        self.contributions().map_or_else(Counter::default, |mut from| Counter::unpack(&mut from))
    }

    /// Fills `seen` with the seen dots of a record of a collection, and then calls `visit` with each element and
    /// those dots.
    pub(super) fn elements(&self, seen: &mut DotSet, mut visit: impl FnMut(&ElementChange<'_>, &DotSet)) {
        seen.clear();
        let (Some(kind), Some(mut from)) = (self.kind, self.contributions()) else { return };
        read_ranges(&mut from, |first, last| seen.insert_range(first.actor, first.seq, last));
        read_elements(kind, &mut from, |change| visit(change, seen));
    }

    /// Calls `visit` with each element of a record of a collection.
    pub(super) fn peek_elements(&self, visit: impl FnMut(&ElementChange<'_>)) {
        let (Some(kind), Some(mut from)) = (self.kind, self.contributions()) else { return };
        read_ranges(&mut from, |_, _| {});
        read_elements(kind, &mut from, visit);
    }

    fn check(&self) -> Result<(), &'static str> {
        let known = HEADER_FLAGS | if self.kind.is_some() { KIND | WHOLE | ONLY_EXPIRY } else { 0 };
        if self.flags & !known != 0 {
            return Err("it has unknown flags");
        }
        let mut rest = self.rest;
        let mut checked = self.header.check(self.kind);
        if let (Some(kind), Some(mut from)) = (self.kind, self.contributions()) {
            checked = checked.and(match kind {
                Kind::String => Counter::unpack(&mut from).check(),
                _ => check_collection(kind, &mut from),
            });
            rest = from.rest;
        }
        if rest == [END] { checked } else { Err("its parts do not match its length") }
    }
}

fn check_collection(kind: Kind, from: &mut Unpacker<'_, '_>) -> Result<(), &'static str> {
    let mut ranges = SmallVec::<(Dot, u64), 4>::new();
    read_ranges(from, |first, last| ranges.push((first, last)));
    let mut checked = Ok(());
    if ranges.iter().any(|(first, last)| first.seq == 0 || *last < first.seq) {
        checked = Err("a range of dots is empty");
    }
    let elements = from.rest;
    let mut count = 0;
    read_elements(kind, from, |change| {
        count += 1;
        if count > ELEMENTS_LIMIT {
            return;
        }
        if !change.counter.is_empty() {
            checked = checked.and(change.counter.check());
        }
        let Some((stamp, value)) = change.put else { return };
        let dot = stamp.dot();
        let is_seen = ranges
            .iter()
            .any(|(first, last)| first.actor == dot.actor && (first.seq..=*last).contains(&dot.seq));
        if !is_seen {
            checked = Err("a put is missing from the seen dots");
        } else if matches!(value, PayloadRef::Score(score) if score.is_nan()) {
            checked = Err("a score is not a number");
        }
    });
    // Merging an element twice would remove its later put if the record is repeated.
    if count > ELEMENTS_LIMIT
        || count > 1 && repeats_a_name(kind, &mut Unpacker { rest: elements, base: from.base })
    {
        return Err("it has too many elements, or lists one twice");
    }
    checked
}

fn repeats_a_name(kind: Kind, from: &mut Unpacker<'_, '_>) -> bool {
    // A position is not among the record's bytes, so the names are copied.
    let mut bytes = SmallVec::<u8, 128>::new();
    let mut names = SmallVec::<(u64, Range<usize>), 8>::new();
    let mut is_repeated = false;
    read_elements(kind, from, |change| {
        let hash = xxh3_64(change.name);
        is_repeated |=
            names.iter().any(|(other, name)| *other == hash && bytes[name.clone()] == *change.name);
        names.push((hash, bytes.len()..bytes.len() + change.name.len()));
        bytes.extend_from_slice_copy(change.name);
    });
    is_repeated
}

#[inline]
fn read_ranges(from: &mut Unpacker<'_, '_>, mut visit: impl FnMut(Dot, u64)) {
    let ranges = from.count();
    for _ in 0..from.at_most(ranges) {
        let first = from.dot();
        visit(first, first.seq.wrapping_add(from.number()));
    }
}

/// Reads elements until only `END` is left.
#[inline]
fn read_elements(kind: Kind, from: &mut Unpacker<'_, '_>, mut visit: impl FnMut(&ElementChange<'_>)) {
    let mut counter = Counter::default();
    while from.rest.len() > 1 {
        let name = from.bytes();
        let parts = from.count();
        let put = (parts & PUT != 0).then(|| (from.stamp(), PayloadRef::unpack(kind, from)));
        let position = (parts & (AT_HEAD | AT_TAIL) != 0).then(|| {
            let stamp = put.map_or_else(|| from.stamp(), |(stamp, _)| stamp);
            if parts & AT_HEAD != 0 { Position::head(stamp) } else { Position::tail(stamp) }
        });
        let name = position.as_ref().map_or(name, Position::as_ref);
        if parts & SHARES == 0 {
            counter.forget();
        } else {
            counter.refill(from);
        }
        visit(&ElementChange { name, put, counter: &counter });
    }
}

/// Writes ranges of seen dots, each as its first dot and its last sequence number. They may overlap.
#[inline]
pub(super) fn write_ranges(to: &mut Packer<'_>, ranges: impl ExactSizeIterator<Item = (Dot, u64)>) {
    to.count(ranges.len());
    for (first, last) in ranges {
        to.dot(first);
        to.number(last - first.seq);
    }
}

/// Returns `None` if a sum needs more than 64 bits.
pub(super) fn write_element(
    to: &mut Packer<'_>,
    kind: Option<Kind>,
    change: &ElementChange<'_>,
) -> Option<()> {
    let has_shares = !change.counter.is_empty();
    let parts = if change.put.is_some() { PUT } else { 0 } | if has_shares { SHARES } else { 0 };
    let end = (kind == Some(Kind::Values)).then(|| Position::end_of(change.name)).flatten();
    match end
        .filter(|(_, time, actor)| change.put.is_none_or(|(put, _)| (put.time, put.actor) == (*time, *actor)))
    {
        Some((is_head, time, actor)) => {
            to.bytes(&[]);
            to.count(parts | if is_head { AT_HEAD } else { AT_TAIL });
            if change.put.is_none() {
                to.stamp(Stamp { time, actor, ..to.base.stamp() });
            }
        }
        None => {
            to.bytes(change.name);
            to.count(parts);
        }
    }
    if let Some((stamp, value)) = change.put {
        to.stamp(stamp);
        value.pack(to);
    }
    if has_shares { change.counter.pack(to) } else { Some(()) }
}

/// Appends a record. `base` must start from a stamp of the writer. `data` writes the shares, or the ranges and
/// the elements.
#[inline(always)]
pub(super) fn write(
    out: &mut Vec<u8>,
    header: &Header<'_>,
    contributions: Option<Contributions>,
    base: Base,
    data: impl FnOnce(&mut Packer<'_>) -> Option<()>,
) -> Option<()> {
    let flags = contributions.as_ref().map_or(0, |Contributions { kind, is_whole, latest }| {
        let only_expiry = if *latest == Stamp::ZERO { ONLY_EXPIRY } else { 0 };
        header::kind_flags(Some(*kind)) | only_expiry | if *is_whole { WHOLE } else { 0 }
    });
    header.pack_flags(out, flags);
    base.encode_before(out, |to| {
        header.pack(to);
        if flags & ONLY_EXPIRY == 0
            && let Some(Contributions { latest, .. }) = contributions
        {
            to.stamp(latest);
            data(to)?;
        }
        to.out.push(END);
        Some(())
    })
}

impl Entry {
    fn try_encode(&self, out: &mut Vec<u8>) -> Option<()> {
        let header =
            self.header().filter(|header| header.value.is_none_or(|it| it.len() < RECORD_BYTES_LIMIT))?;
        let base = Base::new(self.newest());
        let limit = out.len() + RECORD_BYTES_LIMIT;
        let Some(contents) = self.contents() else { return write(out, &header, None, base, |_| None) };
        let kind = contents.kind();
        let is_whole = !contents.is_delta();
        let latest = contents.latest();
        if latest == Stamp::ZERO && (is_whole || *contents != Contents::delta(kind)) {
            return None;
        }
        write(out, &header, Some(Contributions { kind, is_whole, latest }), base, |to| {
            match contents.data() {
                Data::Counter(counter) => counter.pack(to),
                data => {
                    let collection =
                        data.collection().filter(|it| it.seen_dots().runs() < RECORD_BYTES_LIMIT)?;
                    write_ranges(to, collection.seen_dots().ranges());
                    collection.changes(&mut |change| {
                        let value_bytes = change.put.map_or(0, |(_, value)| value.heap_bytes());
                        (to.out.len() + value_bytes < limit).then(|| write_element(to, Some(kind), change))?
                    })
                }
            }
        })
    }
}
