//! The shares of a [packed](super::packed) counter that has only integers and was never reset.

use smallvec::SmallVec;

use super::packed::DETAILED;
use super::share_fingerprint;
use crate::packing::{Packer, Unpacker};
use crate::varint::{unzigzag, zigzag};
use crate::{Dot, Hlc, Stamp};

/// The parts that every packed share has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlainShare {
    /// The dot of the latest increment.
    pub(crate) last: Dot,
    /// The sequence number of the first increment.
    pub(crate) birth: u64,
    pub(super) born: Hlc,
    pub(crate) sum: i64,
}

/// The shares of one counter, in its order. Those of a small cluster need no allocation.
#[derive(Default)]
pub(crate) struct PlainShares(SmallVec<PlainShare, 5>);

impl PlainShare {
    #[inline(always)]
    pub(super) fn unpack(from: &mut Unpacker<'_, '_>) -> Self {
        let last = from.dot();
        let birth = last.seq.wrapping_sub(from.number());
        Self { last, birth, born: from.time(), sum: unzigzag(from.number()).cast_signed() }
    }

    #[inline(always)]
    pub(super) fn pack(&self, to: &mut Packer<'_>) {
        to.dot(self.last);
        to.number(self.last.seq.wrapping_sub(self.birth));
        to.time(self.born);
        to.number(zigzag(self.sum.cast_unsigned()));
    }

    /// Reads a counter if it consists of one plain share.
    #[inline(always)]
    pub(crate) fn unpack_alone(from: &mut Unpacker<'_, '_>) -> Option<Self> {
        (from.count() == 1 << 1).then(|| Self::unpack(from))
    }

    /// Writes a counter that consists of these shares.
    #[inline(always)]
    pub(crate) fn pack_all<'s>(shares: impl ExactSizeIterator<Item = &'s Self>, to: &mut Packer<'_>) {
        to.count(shares.len() << 1);
        for share in shares {
            share.pack(to);
        }
    }

    /// Returns [`Counter::fingerprint`](super::Counter::fingerprint) of a counter that consists of these shares.
    #[inline(always)]
    pub(crate) fn fingerprint_all<'s>(shares: impl Iterator<Item = &'s Self>, seed: u64) -> u64 {
        shares.fold(seed, |hash, share| {
            share_fingerprint([share.last.actor.get(), share.birth, share.last.seq, 0], hash)
        })
    }

    /// Returns the version of this share in which the write `stamp` has brought it to `sum`.
    #[inline(always)]
    pub(crate) fn continued(self, stamp: Stamp, sum: i64) -> Self {
        Self { last: Dot { seq: stamp.seq, ..self.last }, sum, ..self }
    }
}

impl PlainShares {
    /// Reads the shares of a counter into this empty list. Returns `None` if a share has a float or was reset.
    #[inline(always)]
    pub(crate) fn unpack(&mut self, from: &mut Unpacker<'_, '_>) -> Option<&[PlainShare]> {
        let count = from.count();
        if count & DETAILED != 0 {
            return None;
        }
        for _ in 0..count >> 1 {
            self.0.push(PlainShare::unpack(from));
        }
        Some(&self.0)
    }
}
