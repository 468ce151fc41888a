//! Makes the most common changes to a packed counter or collection by rewriting its bytes in one pass.
//!
//! These changes continue what their writer has begun in the key: its share of a counter, or its run of seen dots. The
//! key may have any number of writers. All results equal those of a [`Draft`](crate::Draft), which makes a writer's
//! first change of a key, and all other changes.

mod increment;
mod put;

use std::fmt;

pub use increment::SplicedIncrement;
pub use put::SplicedPut;

use super::header::{HEADER_FLAGS, Header, KIND, VALUE};
use super::packed::{HAS_METADATA, Metadata};
use super::write_record::{self, Contributions, PUT, SHARES};
use super::{PackedEntry, WriteRecord};
use crate::fields::element_site::ElementSite;
use crate::packing::{Base, Packer, Unpacker};
use crate::{ActorId, Contents, Kind, Merged, Stamp};

/// A visible packed counter or collection, opened for one increment, put or merge.
///
/// ```
/// # use rumour_crdt::{ActorId, Amount, Draft, Kind, Minter, PackedEntry, Scratch, Splice, Stamp};
/// # let actor = ActorId::new(7);
/// # let mut minter = Minter::new(actor);
/// # let mut scratch = Scratch::default();
/// # let mut draft = Draft::absent(&mut scratch);
/// # draft.ground(Kind::String, || (Stamp::ZERO, 0));
/// # draft.add(Amount::Integer(40), minter.mint(1_000, None));
/// # let mut counter = Vec::new();
/// # draft.pack(&mut counter, &mut |_| Some(0));
/// let key = Splice::open(&PackedEntry::new(&counter), &|_| actor).expect("it is visible");
/// let stamp = minter.mint(1_001, Some(key.newest()));
/// let mut changed = Vec::new();
/// key.increment(actor, None, 2, |increment, _| increment.pack(stamp, &mut changed)).expect("the actor has a share");
/// assert_eq!(PackedEntry::new(&changed).text(&|_| actor), Some("42".into()));
/// ```
pub struct Splice<'a> {
    kind: Kind,
    flags: u64,
    header: Header<'a>,
    metadata: Metadata,
    base: Base,
    /// The packed numbers of the base's actors.
    numbers: &'a [u8],
    /// The bytes from the base stamp up to the contents.
    prefix: &'a [u8],
    /// The stamp of the latest contribution.
    latest: Stamp,
    newest: Stamp,
    /// The contents after that stamp.
    contents: &'a [u8],
}

impl<'a> Splice<'a> {
    /// Returns `None` unless the entry is a visible counter, map, set or sorted set without a written value, spent
    /// shares or doubts.
    /// `actor` is the inverse of the function that [`Entry::pack`](crate::Entry::pack) was given.
    #[inline(always)]
    pub fn open(packed: &PackedEntry<'a>, actor: &(impl Fn(u16) -> ActorId + ?Sized)) -> Option<Self> {
        let flags = packed.flags;
        let kind = packed.contents_kind()?;
        if kind == Kind::Values || flags & !(KIND | HEADER_FLAGS & !VALUE | HAS_METADATA) != 0 {
            return None;
        }
        let mut rest = packed.rest;
        let (base, numbers) = Base::unpack(&mut rest, actor);
        let mut from = Unpacker { rest, base: &base };
        let header = Header::unpack(flags, packed.expires_at_ms(), &mut from);
        let metadata = Metadata::unpack(flags, &mut from);
        let prefix = from.read_since(packed.rest);
        let latest = Contents::unpack_latest(kind, &mut from);
        let newest = header.newest().max(latest);
        let contents = from.rest;
        (!metadata.is_in_doubt()).then_some(Self {
            kind,
            flags,
            header,
            metadata,
            base,
            numbers,
            prefix,
            latest,
            newest,
            contents,
        })
    }

    /// Returns [`Entry::stamp`](crate::Entry::stamp).
    #[inline]
    pub fn epoch(&self) -> Stamp {
        self.header.stamp
    }

    /// Returns [`Entry::newest`](crate::Entry::newest).
    #[inline]
    pub fn newest(&self) -> Stamp {
        self.newest
    }

    /// Appends the packed entry that results from a peer's record at `now_ms` (Unix milliseconds), and returns its
    /// version with the result of the merge.
    ///
    /// Returns `None` and appends nothing unless the record is an [increment](Self::increment) or a [put](Self::put)
    /// that is new here, and no expiry or removal may affect it. See [`Draft::merge`](crate::Draft::merge) for
    /// `has_merged`.
    pub fn merge(
        &self,
        record: &WriteRecord<'_>,
        now_ms: u64,
        has_merged: &dyn Fn(Stamp) -> bool,
        out: &mut Vec<u8>,
    ) -> Option<(u64, Merged)> {
        let stamp = record.newest();
        let theirs = record.open();
        let life_ms = now_ms.max(stamp.time.millis()).max(self.latest.time.millis());
        let is_alike = record.is_delta()
            && theirs.kind == Some(self.kind)
            && theirs.latest == stamp
            && theirs.header == self.header;
        if !is_alike || self.header.expires_at_ms.is_some_and(|at_ms| at_ms <= life_ms) {
            return None;
        }

        let mut from = theirs.contributions()?;
        let counted = |version| (version, Merged { changed: true, ..Merged::default() });
        if self.kind == Kind::String {
            return self.merge_increment(stamp, None, &mut from, out).map(counted);
        }
        let ranges = from.count();
        let first = (ranges > 0).then(|| (from.dot(), from.number()));
        let second = (ranges > 1).then(|| (from.dot(), from.number()));
        let name = from.bytes();
        match (ranges, from.count()) {
            (0, SHARES) => self.merge_increment(stamp, Some(name), &mut from, out).map(counted),
            (1 | 2, PUT) if !has_merged(stamp) => {
                self.merge_put(stamp, [first, second], name, &mut from, out)
            }
            _ => None,
        }
    }

    /// Returns whether this node has held the key since its own write `seq`, so that it knows all its later writes.
    #[inline(always)]
    fn has_held_since(&self, seq: u64) -> bool {
        seq > self.metadata.unbroken_since
    }

    #[inline(always)]
    fn read(&self, rest: &'a [u8]) -> Unpacker<'a, '_> {
        Unpacker { rest, base: &self.base }
    }

    /// Finds an element of a collection in which `writer` has a run of seen dots.
    #[inline(always)]
    fn site(&self, writer: ActorId, name: &'a [u8]) -> Option<ElementSite<'a>> {
        ElementSite::find(&mut self.read(self.contents), writer, name)
    }

    /// Returns the version of this key, given the fingerprint of its changed data.
    #[inline(always)]
    fn version(&self, fingerprint: u64) -> u64 {
        self.header.version(Contents::fingerprint_of(self.kind, fingerprint))
    }

    /// Appends the parts of a packed collection that precede its seen dots, after the write `stamp`.
    #[inline(always)]
    fn begin_collection<'o>(&self, stamp: Stamp, out: &'o mut Vec<u8>) -> Packer<'o> {
        self.header.repack_flags(out, self.flags);
        out.extend_from_slice(self.prefix);
        let mut to = Packer { out, base: self.base.clone() };
        to.stamp(self.latest.max(stamp));
        to
    }

    /// Replaces the content of `out` by the record of the write `stamp`, whose contributions `data` writes.
    #[inline(always)]
    fn record<'b>(
        &self,
        stamp: Stamp,
        out: &'b mut Vec<u8>,
        data: impl FnOnce(&mut Packer<'_>),
    ) -> Option<WriteRecord<'b>> {
        let contributions = Contributions { kind: self.kind, is_whole: false, latest: stamp };
        out.clear();
        write_record::write(out, &self.header, Some(contributions), Base::new(stamp), |to| {
            data(to);
            Some(())
        })?;
        WriteRecord::written(out, self.header.stamp, stamp, true)
    }
}

impl fmt::Debug for Splice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Splice")
            .field("kind", &self.kind)
            .field("header", &self.header)
            .finish_non_exhaustive()
    }
}
