//! Puts one element of a collection that has one writer.

use super::{BASE_STAMP, SoleWriter};
use crate::entry::write_record::{END, PUT, write_ranges};
use crate::fields::splice::SolePut;
use crate::packing::{Base, Packer, Unpacker};
use crate::{ActorId, Dot, Kind, PayloadRef, Stamp, WriteRecord};

/// A put that is about to be made in a collection whose seen dots are one run of its writer.
#[derive(Debug)]
pub struct SoleElement<'a> {
    key: &'a SoleWriter<'a>,
    newest: Stamp,
    put: SolePut<'a>,
}

impl SoleWriter<'_> {
    /// Returns `None` unless this is such a collection of the type of `value`, the element is missing or is one put
    /// without a counter, and the collection keeps its packed form.
    #[inline]
    pub fn element<'a>(&'a self, name: &'a [u8], value: PayloadRef<'a>) -> Option<SoleElement<'a>> {
        let kind = match value {
            PayloadRef::Member => Kind::Set,
            PayloadRef::Score(_) => Kind::SortedSet,
            PayloadRef::Bytes(_) => Kind::Map,
        };
        let contents = Some(self.contents).filter(|_| self.kind == kind)?;
        let put = SolePut::open(kind, self.base, contents, name, value)?;
        Some(SoleElement { key: self, newest: self.newest(put.latest)?, put })
    }

    /// Merges the rest of the record of the write `stamp`.
    pub(super) fn merge_put(&self, stamp: Stamp, rest: &[u8], out: &mut Vec<u8>) -> Option<u64> {
        let base = Base::new(stamp);
        let mut from = Unpacker { rest, base: &base };
        let ranges = from.count();
        let added = (from.dot().seq, from.number());
        let replaced = (ranges == 2).then(|| (from.dot(), from.number()));
        let name = from.bytes();
        let parts = from.count();
        from.rest = from.rest.strip_prefix(&BASE_STAMP)?;
        let value = PayloadRef::unpack(self.kind, &mut from);
        if !matches!(ranges, 1 | 2) || parts != PUT || from.rest != [END] {
            return None;
        }
        let element = self.element(name, value)?;
        let first = element.put.last.checked_add(1)?;
        let is_next = stamp > element.newest && added == (first, stamp.seq.checked_sub(first)?);
        (is_next && replaced == element.put.replaced().map(|dot| (dot, 0)))
            .then(|| element.advance(stamp, out))
    }
}

impl SoleElement<'_> {
    /// Returns whether the element is missing.
    #[inline]
    pub fn is_new(&self) -> bool {
        self.put.replaced().is_none()
    }

    /// Returns [`Entry::newest`](crate::Entry::newest).
    #[inline]
    pub fn newest(&self) -> Stamp {
        self.newest
    }

    /// Returns whether a put by `writer` continues the run. See [`DotSet::extend`](crate::DotSet::extend).
    #[inline]
    pub fn is_continued_by(&self, writer: ActorId) -> bool {
        self.key.base.actor == writer && self.put.last > self.key.unbroken_since
    }

    /// Appends the packed entry in which the write `stamp` has made the put. Returns its version.
    pub fn advance(&self, stamp: Stamp, out: &mut Vec<u8>) -> u64 {
        self.key.begin_packed(self.key.base, out);
        self.key.next_version(self.put.pack(stamp, &mut Packer { out, base: Base::new(self.key.base) }))
    }

    /// Replaces the content of `out` by the record of the write that [`advance`](Self::advance) applies.
    pub fn record<'b>(&self, stamp: Stamp, out: &'b mut Vec<u8>) -> Option<WriteRecord<'b>> {
        out.clear();
        self.key.begin_record(stamp, out);
        let mut to = Packer { out: &mut *out, base: Base::new(stamp) };
        let added = (Dot { actor: stamp.actor, seq: self.put.last + 1 }, stamp.seq);
        match self.put.replaced() {
            Some(dot) => write_ranges(&mut to, [added, (dot, dot.seq)].into_iter()),
            None => write_ranges(&mut to, [added].into_iter()),
        }
        to.bytes(self.put.name);
        to.count(PUT);
        to.out.extend_from_slice(&BASE_STAMP);
        self.put.value.pack(&mut to);
        out.push(END);
        self.key.written(stamp, out)
    }
}
