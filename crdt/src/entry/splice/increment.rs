//! Increments a packed counter, or the counter of one element of a packed collection.

use super::Splice;
use crate::counter::plain::{PlainShare, PlainShares};
use crate::entry::write_record::{END, SHARES};
use crate::fields::element_site::{CountedElement, ElementSite};
use crate::packing::{Packer, Unpacker};
use crate::{ActorId, Dot, Kind, Stamp, WriteRecord};

/// An increment that is about to be made by a [`Splice`].
#[derive(Debug)]
pub struct SplicedIncrement<'a> {
    key: &'a Splice<'a>,
    /// The element that has the counter, unless the key is the counter.
    element: Option<(&'a ElementSite<'a>, &'a CountedElement<'a>)>,
    shares: &'a [PlainShare],
    /// The index of the writer's share, to which the increment adds.
    index: usize,
    /// The sum of the writer's share after the increment.
    pub(super) sum: i64,
}

impl Splice<'_> {
    /// Prepares a local increment by `writer` of a counter, or of a `field` of a map. Calls `make` with the increment
    /// and the value that results. Returns `None` unless all of these hold:
    ///
    /// - The value is an integer and does not overflow.
    /// - The increment continues the writer's share. See [`Counter::add`](crate::Counter::add).
    /// - No share has a float or was reset, and the field has at most one put.
    #[inline(always)]
    pub fn increment<R>(
        &self,
        writer: ActorId,
        field: Option<&[u8]>,
        by: i64,
        make: impl FnOnce(&SplicedIncrement<'_>, i64) -> R,
    ) -> Option<R> {
        if self.kind != if field.is_some() { Kind::Map } else { Kind::String } {
            return None;
        }
        self.with_share(writer, field, |increment| {
            let written = increment.element.map_or(Some(0), |(_, element)| element.written_integer())?;
            let total =
                increment.shares.iter().try_fold(0_i64, |total, share| total.checked_add(share.sum))?;
            let value = total.checked_add(written)?.checked_add(by)?;
            increment.sum = increment.sum.checked_add(by)?;
            self.has_held_since(increment.share().last.seq).then(|| make(increment, value))
        })
    }

    /// Merges a peer's increment. `from` reads the shares of its record next.
    #[inline(always)]
    pub(super) fn merge_increment(
        &self,
        stamp: Stamp,
        name: Option<&[u8]>,
        from: &mut Unpacker<'_, '_>,
        out: &mut Vec<u8>,
    ) -> Option<u64> {
        let theirs = PlainShare::unpack_alone(from)?;
        if theirs.last != (Dot { actor: stamp.actor, seq: stamp.seq }) || from.rest != [END] {
            return None;
        }
        self.with_share(stamp.actor, name, |increment| {
            let ours = increment.share();
            increment.sum = theirs.sum;
            (theirs.birth == ours.birth && stamp.seq > ours.last.seq).then(|| increment.pack(stamp, out))
        })
    }

    /// Calls `change` with an increment by zero of the latest share of `writer`. Returning the increment instead would
    /// copy the decoded shares and runs several times.
    #[inline(always)]
    pub(super) fn with_share<R>(
        &self,
        writer: ActorId,
        name: Option<&[u8]>,
        change: impl FnOnce(&mut SplicedIncrement<'_>) -> Option<R>,
    ) -> Option<R> {
        let site;
        let counted;
        let mut element = None;
        if let Some(name) = name {
            site = self.site(writer, name)?;
            counted = site.counted(self.kind, &self.base)?;
            element = Some((&site, &counted));
        }
        let counter = element.map_or(self.contents, |(_, counted)| counted.counter);
        let mut shares = PlainShares::default();
        let shares = shares.unpack(&mut self.read(counter))?;
        let index = shares.iter().rposition(|share| share.last.actor == writer)?;
        change(&mut SplicedIncrement { key: self, element, shares, index, sum: shares[index].sum })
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

impl SplicedIncrement<'_> {
    /// Appends the packed entry in which the write `stamp` has made the increment. Returns its version.
    ///
    /// # Panics
    /// May panic unless `stamp` is the writer's.
    pub fn pack(&self, stamp: Stamp, out: &mut Vec<u8>) -> u64 {
        let changed = self.share().continued(stamp, self.sum);
        let ours = self.shares.iter().enumerate();
        let shares = ours.map(|(index, share)| if index == self.index { &changed } else { share });
        let fingerprint = match self.element {
            None => {
                PlainShare::pack_all(shares.clone(), &mut self.key.begin_counter(stamp, out));
                PlainShare::fingerprint_all(shares, 0)
            }
            Some((site, counted)) => {
                let mut to = self.key.begin_collection(stamp, out);
                site.pack_counter(counted, self.shares, shares, &mut to)
            }
        };
        self.key.version(fingerprint)
    }

    /// Replaces the content of `out` by the record of the write that [`pack`](Self::pack) applies.
    pub fn record<'b>(&self, stamp: Stamp, out: &'b mut Vec<u8>) -> Option<WriteRecord<'b>> {
        self.key.record(stamp, out, |to| {
            if let Some((site, _)) = self.element {
                // A share that goes on adds no range of seen dots.
                to.count(0);
                to.bytes(site.name());
                to.count(SHARES);
            }
            PlainShare::pack_all([&self.share().continued(stamp, self.sum)].into_iter(), to);
        })
    }

    /// Returns the writer's share before the increment.
    #[inline]
    fn share(&self) -> PlainShare {
        self.shares[self.index]
    }
}
