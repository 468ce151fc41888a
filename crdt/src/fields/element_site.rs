//! The place of one element in a [packed](super::packed) collection, for a change that copies all other bytes.

use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::borrowed::{PayloadRef, integer_of};
use super::packed::{HEAP_BYTES_LIMIT, Totals};
use super::packed_fields::{only_put, pack_only_put, search};
use super::small::SMALL_LIMIT;
use crate::counter::plain::PlainShare;
use crate::dots::run_fingerprint;
use crate::packing::{Base, Packer, Unpacker};
use crate::{ActorId, Dot, Kind, Stamp};

/// An element that one writer is about to change. It may be missing.
#[derive(Debug)]
pub(crate) struct ElementSite<'a> {
    name: &'a [u8],
    /// The runs of seen dots, each as its first dot and its last sequence number.
    runs: SmallVec<(Dot, u64), 5>,
    /// The index of the writer's last run.
    own_run: usize,
    /// The packed runs before and after the length of that run.
    around_own_length: [&'a [u8]; 2],
    totals: Totals,
    /// The element without its name and length.
    element: Option<&'a [u8]>,
    /// The elements before and after this one.
    others: [&'a [u8]; 2],
}

/// An element that has a counter, and at most one put.
#[derive(Debug)]
pub(crate) struct CountedElement<'a> {
    written: Option<PayloadRef<'a>>,
    /// The bytes that precede the counter.
    head: &'a [u8],
    pub(crate) counter: &'a [u8],
}

impl<'a> ElementSite<'a> {
    /// Reads a collection from its seen dots on. Returns `None` if none of those is of `writer`.
    #[inline(always)]
    pub(crate) fn find(from: &mut Unpacker<'a, '_>, writer: ActorId, name: &'a [u8]) -> Option<Self> {
        let start = from.rest;
        let mut runs = SmallVec::new();
        let mut own = None;
        for index in 0..from.count() {
            let first = from.dot();
            let before = from.read_since(start);
            runs.push((first, first.seq.wrapping_add(from.number())));
            if first.actor == writer {
                own = Some((index, before, from.rest));
            }
        }
        let (own_run, before, after) = own?;
        let around_own_length = [before, from.read_since(after)];
        let totals = Totals::unpack(from);
        let found = search(from.rest, from.base, name);
        let element = found.as_ref().map(|found| found.element);
        let others = found.map_or([from.rest, &[]], |found| [found.before, found.after]);
        Some(Self { name, runs, own_run, around_own_length, totals, element, others })
    }

    #[inline(always)]
    pub(crate) fn name(&self) -> &'a [u8] {
        self.name
    }

    /// Returns the writer's highest sequence number among the seen dots.
    #[inline(always)]
    pub(crate) fn last_seen(&self) -> u64 {
        self.runs[self.own_run].1
    }

    /// Returns `Some` if the element is missing, or is one put without a counter. It holds that put.
    #[inline(always)]
    pub(crate) fn only_put(&self, kind: Kind, base: &Base) -> Option<Option<(Stamp, PayloadRef<'a>)>> {
        only_put(kind, self.element, base)
    }

    /// Returns the element if it has a counter, and at most one put.
    #[inline(always)]
    pub(crate) fn counted(&self, kind: Kind, base: &Base) -> Option<CountedElement<'a>> {
        let element = self.element?;
        let mut from = Unpacker { rest: element, base };
        // The number of puts is followed by one bit for the counter.
        let written = match from.count() {
            0b01 => None,
            0b11 => {
                from.stamp();
                Some(PayloadRef::unpack(kind, &mut from))
            }
            _ => return None,
        };
        Some(CountedElement { written, head: from.read_since(element), counter: from.rest })
    }

    /// Returns whether the collection certainly keeps its packed form after a put. The old element is not subtracted,
    /// which leaves a few puts to a draft.
    #[inline(always)]
    pub(crate) fn has_room_for(&self, value: PayloadRef<'_>) -> bool {
        self.totals.len < SMALL_LIMIT
            && self.totals.heap + self.name.len() + value.heap_bytes() <= HEAP_BYTES_LIMIT
    }

    /// Writes the collection in which the put `new` has replaced the [only put](Self::only_put) `old`. Returns its
    /// fingerprint.
    #[inline(always)]
    pub(crate) fn pack_put(
        &self,
        old: Option<(Stamp, PayloadRef<'_>)>,
        new: (Stamp, PayloadRef<'_>),
        to: &mut Packer<'_>,
    ) -> u64 {
        let name_hash = xxh3_64(self.name);
        let totals_of = |(stamp, value)| Totals::of_put(self.name, name_hash, stamp, value);
        let mut totals = self.totals;
        totals.replace(old.map_or_else(Totals::default, totals_of), totals_of(new));
        let (stamp, value) = new;
        self.pack(stamp.seq, totals, to, |to| pack_only_put(to, self.name, stamp, value))
    }

    /// Writes the collection in which the shares of a [counted](Self::counted) element have changed from `old` to `new`,
    /// which are as many. Returns its fingerprint.
    #[inline(always)]
    pub(crate) fn pack_counter<'s>(
        &self,
        counted: &CountedElement<'_>,
        old: &[PlainShare],
        new: impl ExactSizeIterator<Item = &'s PlainShare> + Clone,
        to: &mut Packer<'_>,
    ) -> u64 {
        let name_hash = xxh3_64(self.name);
        let before = PlainShare::fingerprint_all(old.iter(), name_hash).max(1);
        let after = PlainShare::fingerprint_all(new.clone(), name_hash).max(1);
        let totals = Totals { sum: self.totals.sum.wrapping_sub(before).wrapping_add(after), ..self.totals };
        self.pack(self.last_seen(), totals, to, |to| {
            to.bytes(self.name);
            to.sized(|to| {
                to.out.extend_from_slice(counted.head);
                PlainShare::pack_all(new, to);
                Some(())
            });
        })
    }

    /// Writes the collection with the writer's run up to `last_seen`, and with what `element` writes in place of this
    /// element. Returns its fingerprint.
    #[inline(always)]
    fn pack(
        &self,
        last_seen: u64,
        totals: Totals,
        to: &mut Packer<'_>,
        element: impl FnOnce(&mut Packer<'_>),
    ) -> u64 {
        to.out.extend_from_slice(self.around_own_length[0]);
        to.number(last_seen - self.runs[self.own_run].0.seq);
        to.out.extend_from_slice(self.around_own_length[1]);
        totals.pack(to);
        to.out.extend_from_slice(self.others[0]);
        element(to);
        to.out.extend_from_slice(self.others[1]);

        let seen = self.runs.iter().enumerate().fold(0, |hash, (index, (first, last))| {
            run_fingerprint(
                first.actor,
                first.seq,
                if index == self.own_run { last_seen } else { *last },
                hash,
            )
        });
        totals.sum.wrapping_add(seen)
    }
}

impl CountedElement<'_> {
    /// Returns the integer to which the increments of a field add, which is zero without a put.
    #[inline]
    pub(crate) fn written_integer(&self) -> Option<i64> {
        self.written.map_or(Some(0), integer_of)
    }
}
