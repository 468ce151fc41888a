//! Puts one element of a packed collection.

use super::Splice;
use crate::entry::write_record::{END, PUT, write_ranges};
use crate::fields::element_site::ElementSite;
use crate::packing::Unpacker;
use crate::{ActorId, Dot, Kind, Merged, PayloadRef, Stamp, WriteRecord};

/// A range of seen dots in a record: its first dot, and the number of dots that follow.
type Range = (Dot, u64);

/// A put that is about to be made by a [`Splice`].
#[derive(Debug)]
pub struct SplicedPut<'a> {
    key: &'a Splice<'a>,
    site: ElementSite<'a>,
    old: Option<(Stamp, PayloadRef<'a>)>,
    value: PayloadRef<'a>,
}

impl Splice<'_> {
    /// Prepares a local put by `writer`. Returns `None` unless all of these hold:
    ///
    /// - The key is a collection of the type of `value`, and keeps its packed form.
    /// - The put continues the writer's run of seen dots. See [`DotSet::extend`](crate::DotSet::extend).
    /// - The element is missing, or is one put without a counter.
    #[inline(always)]
    pub fn put<'a>(
        &'a self,
        writer: ActorId,
        name: &'a [u8],
        value: PayloadRef<'a>,
    ) -> Option<SplicedPut<'a>> {
        SplicedPut::new(self, writer, name, value).filter(SplicedPut::continues_run)
    }

    /// Merges a peer's put. `ranges` are the seen dots of its record, and `from` reads the put's stamp and value next.
    #[inline(always)]
    pub(super) fn merge_put(
        &self,
        stamp: Stamp,
        ranges: [Option<Range>; 2],
        name: &[u8],
        from: &mut Unpacker<'_, '_>,
        out: &mut Vec<u8>,
    ) -> Option<(u64, Merged)> {
        let is_only_put = from.stamp() == stamp;
        let value = PayloadRef::unpack(self.kind, from);
        if !is_only_put || from.rest != [END] {
            return None;
        }
        let put = SplicedPut::new(self, stamp.actor, name, value)?;
        let first = Dot { actor: stamp.actor, seq: put.site.last_seen().checked_add(1)? };
        let added = Some((first, stamp.seq.checked_sub(first.seq)?));
        let replaced = put.replaced().map(|dot| (dot, 0));
        let merged = Merged { changed: true, is_repeat: put.is_repeat(), ..Merged::default() };
        (ranges == [added, replaced] || ranges == [replaced, added]).then(|| (put.pack(stamp, out), merged))
    }
}

impl<'a> SplicedPut<'a> {
    #[inline(always)]
    pub(super) fn new(
        key: &'a Splice<'a>,
        writer: ActorId,
        name: &'a [u8],
        value: PayloadRef<'a>,
    ) -> Option<Self> {
        let kind = match value {
            PayloadRef::Member => Kind::Set,
            PayloadRef::Score(_) => Kind::SortedSet,
            PayloadRef::Bytes(_) => Kind::Map,
        };
        if kind != key.kind {
            return None;
        }
        let site = key.site(writer, name)?;
        let old = site.only_put(kind, &key.base)?;
        site.has_room_for(value).then_some(Self { key, site, old, value })
    }

    /// Returns whether the element is missing.
    #[inline]
    pub fn is_new(&self) -> bool {
        self.old.is_none()
    }

    /// Returns whether `stamp` is above all dots of the writer in the key. Only a faulty peer can have added a higher one.
    #[inline]
    pub fn precedes(&self, stamp: Stamp) -> bool {
        self.site.last_seen() < stamp.seq
    }

    /// Appends the packed entry in which the write `stamp` has made the put. Returns its version.
    ///
    /// # Panics
    /// May panic unless `stamp` is the writer's, and the key [precedes](Self::precedes) it.
    pub fn pack(&self, stamp: Stamp, out: &mut Vec<u8>) -> u64 {
        let mut to = self.key.begin_collection(stamp, out);
        self.key.version(self.site.pack_put(self.old, (stamp, self.value), &mut to))
    }

    /// Replaces the content of `out` by the record of the write that [`pack`](Self::pack) applies.
    pub fn record<'b>(&self, stamp: Stamp, out: &'b mut Vec<u8>) -> Option<WriteRecord<'b>> {
        self.key.record(stamp, out, |to| {
            let added = (Dot { actor: stamp.actor, seq: self.site.last_seen() + 1 }, stamp.seq);
            match self.replaced() {
                Some(dot) => write_ranges(to, [added, (dot, dot.seq)].into_iter()),
                None => write_ranges(to, [added].into_iter()),
            }
            to.bytes(self.site.name());
            to.count(PUT);
            to.stamp(stamp);
            self.value.pack(to);
        })
    }

    /// Returns whether a local put continues the writer's run of seen dots.
    #[inline]
    pub(super) fn continues_run(&self) -> bool {
        self.key.has_held_since(self.site.last_seen())
    }

    #[inline]
    fn is_repeat(&self) -> bool {
        match (self.old, self.value) {
            (Some((_, PayloadRef::Score(old))), PayloadRef::Score(new)) => old.to_bits() == new.to_bits(),
            (Some(_), PayloadRef::Member) => true,
            _ => false,
        }
    }

    #[inline]
    fn replaced(&self) -> Option<Dot> {
        self.old.map(|(stamp, _)| stamp.dot())
    }
}
