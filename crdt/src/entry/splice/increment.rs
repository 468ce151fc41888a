//! Increments a packed counter, or the counter of one element of a packed collection.

use super::Splice;
use crate::counter::plain::{PlainShare, PlainShares};
use crate::entry::write_record::{END, SHARES};
use crate::fields::element_site::{CountedElement, ElementSite};
use crate::packing::{Packer, Unpacker};
use crate::{ActorId, Kind, Stamp, WriteRecord};

/// An increment that is about to be made by a [`Splice`].
#[derive(Debug)]
pub struct SplicedIncrement<'a> {
    key: &'a Splice<'a>,
    /// The element that has the counter, unless the key is the counter.
    element: Option<(ElementSite<'a>, CountedElement<'a>)>,
    shares: PlainShares,
    /// The index of the share that is continued.
    index: usize,
    sums: Sums,
}

/// The results of an increment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sums {
    /// The sum of the writer's share.
    share: i64,
    /// The value of the counter or the field.
    value: i64,
}

impl Sums {
    /// For a caller that does not ask for the value.
    pub(super) fn of_share(share: i64) -> Self {
        Self { share, value: 0 }
    }
}

impl Splice<'_> {
    /// Prepares a local increment by `writer` of a counter, or of a `field` of a map. Returns `None` unless all of these
    /// hold:
    ///
    /// - The value is an integer and does not overflow.
    /// - The increment continues the writer's share. See [`Counter::add`](crate::Counter::add).
    /// - No share has a float or was reset, and the field has at most one put.
    #[inline(always)]
    pub fn increment<'a>(
        &'a self,
        writer: ActorId,
        field: Option<&'a [u8]>,
        by: i64,
    ) -> Option<SplicedIncrement<'a>> {
        if self.kind != if field.is_some() { Kind::Map } else { Kind::String } {
            return None;
        }
        SplicedIncrement::new(self, writer, field, |shares, own, element| {
            let written = element.map_or(Some(0), CountedElement::written_integer)?;
            let value = shares.total()?.checked_add(written)?.checked_add(by)?;
            self.has_held_since(own.last.seq).then_some(Sums { share: own.sum.checked_add(by)?, value })
        })
    }

    /// Merges the increment of the write `stamp`. `from` is at the shares of its record.
    #[inline(always)]
    pub(super) fn merge_increment(
        &self,
        stamp: Stamp,
        name: Option<&[u8]>,
        from: &mut Unpacker<'_, '_>,
        out: &mut Vec<u8>,
    ) -> Option<u64> {
        let theirs = PlainShare::unpack_alone(from)?;
        if theirs.last != stamp.dot() || from.rest != [END] {
            return None;
        }
        let increment = SplicedIncrement::new(self, stamp.actor, name, |_, ours, _| {
            (theirs.birth == ours.birth && stamp.seq > ours.last.seq).then_some(Sums::of_share(theirs.sum))
        });
        increment.as_ref().map(|increment| increment.pack(stamp, out))
    }

    /// Appends the parts of a packed counter that precede its shares, after the write `stamp`. The base of a counter is
    /// its latest stamp, so these parts change too.
    #[inline(always)]
    fn begin_counter<'o>(&self, stamp: Stamp, out: &'o mut Vec<u8>) -> Packer<'o> {
        self.header.repack_flags(out, self.flags);
        let base = self.base.repack_at(self.latest.max(stamp), self.numbers, out);
        let mut to = Packer { out, base };
        self.header.pack(&mut to);
        self.metadata.pack(&mut to);
        to
    }
}

impl<'a> SplicedIncrement<'a> {
    /// Continues the latest share of `writer`. `sums` receives all shares, that one and the element, and may decline.
    #[inline(always)]
    pub(super) fn new(
        key: &'a Splice<'a>,
        writer: ActorId,
        name: Option<&'a [u8]>,
        sums: impl FnOnce(&PlainShares, &PlainShare, Option<&CountedElement<'_>>) -> Option<Sums>,
    ) -> Option<Self> {
        let element = match name {
            Some(name) => {
                let site = key.site(writer, name)?;
                let counted = site.counted(key.kind, &key.base)?;
                Some((site, counted))
            }
            None => None,
        };
        let counter = element.as_ref().map_or(key.contents, |(_, counted)| counted.counter);
        let shares = PlainShares::unpack(&mut key.read(counter))?;
        let index = shares.as_slice().iter().rposition(|share| share.last.actor == writer)?;
        let sums = sums(&shares, &shares.as_slice()[index], element.as_ref().map(|(_, counted)| counted))?;
        Some(Self { key, element, shares, index, sums })
    }

    /// Returns the value of the counter or the field after the increment.
    #[inline]
    pub fn value(&self) -> i64 {
        self.sums.value
    }

    /// Appends the packed entry in which the write `stamp` has made the increment. Returns its version.
    pub fn pack(&self, stamp: Stamp, out: &mut Vec<u8>) -> u64 {
        let changed = self.continued(stamp);
        let ours = self.shares.as_slice().iter().enumerate();
        let shares = ours.map(|(index, share)| if index == self.index { &changed } else { share });
        let fingerprint = match &self.element {
            None => {
                PlainShare::pack_all(shares.clone(), &mut self.key.begin_counter(stamp, out));
                PlainShare::fingerprint_all(shares, 0)
            }
            Some((site, counted)) => {
                let mut to = self.key.begin_collection(stamp, out);
                site.pack_counter(counted, self.shares.as_slice(), shares, &mut to)
            }
        };
        self.key.version(fingerprint)
    }

    /// Replaces the content of `out` by the record of the write that [`pack`](Self::pack) applies.
    pub fn record<'b>(&self, stamp: Stamp, out: &'b mut Vec<u8>) -> Option<WriteRecord<'b>> {
        self.key.record(stamp, out, |to| {
            if let Some((site, _)) = &self.element {
                // A share that goes on adds no range of seen dots.
                to.count(0);
                to.bytes(site.name());
                to.count(SHARES);
            }
            PlainShare::pack_all([&self.continued(stamp)].into_iter(), to);
        })
    }

    /// Returns the writer's share after the write `stamp`.
    #[inline]
    fn continued(&self, stamp: Stamp) -> PlainShare {
        self.shares.as_slice()[self.index].continued(stamp, self.sums.share)
    }
}
