//! The [packed form](crate::PackedEntry) of a counter.

use super::{ActorSum, Cleared, Counter, Sum};
use crate::Dot;
use crate::packing::{Packer, Unpacker};
use crate::varint::{unzigzag, zigzag};

/// Maximum number of shares in a packed counter, because every change encodes all of them.
const SHARES_LIMIT: usize = 32;
/// Flag in the number of shares: some share has a float or was cleared, so all of them have those parts.
const DETAILED: usize = 1;

impl Counter {
    pub(crate) fn may_pack(&self) -> bool {
        self.shares.len() <= SHARES_LIMIT
    }

    /// Returns `None` if a sum needs more than 64 bits.
    pub(crate) fn pack(&self, to: &mut Packer<'_>) -> Option<()> {
        let is_detailed =
            self.shares.iter().any(|share| share.cleared.is_some() || share.sum.float.to_bits() != 0);
        to.count(self.shares.len() << 1 | usize::from(is_detailed));
        for share in &self.shares {
            to.dot(Dot { actor: share.actor, seq: share.last });
            to.number(share.last.wrapping_sub(share.birth));
            to.time(share.born);
            share.sum.pack(is_detailed, to)?;
            if is_detailed {
                to.count(usize::from(share.cleared.is_some()));
            }
            if let Some(cleared) = &share.cleared {
                to.seq(cleared.last);
                cleared.sum.pack(true, to)?;
            }
        }
        Some(())
    }

    #[inline]
    pub(crate) fn unpack(from: &mut Unpacker<'_, '_>) -> Self {
        let mut counter = Self::default();
        counter.refill(from);
        counter
    }

    /// Like [`unpack`](Self::unpack), reusing this counter's memory.
    #[inline]
    pub(crate) fn refill(&mut self, from: &mut Unpacker<'_, '_>) {
        let count = from.count();
        let is_detailed = count & DETAILED != 0;
        let shares = from.at_most(count >> 1);
        self.forget();
        self.shares.reserve_exact(shares);
        for _ in 0..shares {
            let Dot { actor, seq: last } = from.dot();
            let birth = last.wrapping_sub(from.number());
            let born = from.time();
            let sum = Sum::unpack(is_detailed, from);
            let cleared = (is_detailed && from.count() > 0)
                .then(|| Box::new(Cleared { last: from.seq(), sum: Sum::unpack(true, from) }));
            self.shares.push(ActorSum { actor, birth, born, last, sum, cleared });
        }
    }

    /// Drops all shares, and keeps their memory.
    #[inline]
    pub(crate) fn forget(&mut self) {
        self.shares.clear();
    }
}

impl Sum {
    fn pack(self, with_float: bool, to: &mut Packer<'_>) -> Option<()> {
        to.number(zigzag(i64::try_from(self.integer).ok()?.cast_unsigned()));
        if with_float {
            to.float(self.float);
        }
        Some(())
    }

    fn unpack(with_float: bool, from: &mut Unpacker<'_, '_>) -> Self {
        let integer = unzigzag(from.number()).cast_signed().into();
        Self { integer, float: if with_float { from.float() } else { 0.0 } }
    }
}
