//! The [packed form](crate::PackedEntry) of a counter.

use super::plain::PlainShare;
use super::{ActorSum, Cleared, Counter, Sum};
use crate::Dot;
use crate::packing::{Packer, Unpacker};
use crate::varint::{unzigzag, zigzag};

/// Maximum number of shares in a packed counter, because every change encodes all of them.
const SHARES_LIMIT: usize = 32;
/// Flag in the number of shares: some share has a float or was cleared, so all of them have those parts.
pub(super) const DETAILED: usize = 1;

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
            let last = Dot { actor: share.actor, seq: share.last };
            let sum = share.sum.integer.try_into().ok()?;
            PlainShare { last, birth: share.birth, born: share.born, sum }.pack(to);
            if is_detailed {
                to.float(share.sum.float);
                to.count(usize::from(share.cleared.is_some()));
            }
            if let Some(cleared) = &share.cleared {
                cleared.pack(to)?;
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
            let PlainShare { last, birth, born, sum } = PlainShare::unpack(from);
            let sum = Sum { integer: sum.into(), float: if is_detailed { from.float() } else { 0.0 } };
            let cleared = (is_detailed && from.count() > 0).then(|| Cleared::unpack(from));
            self.shares.push(ActorSum { actor: last.actor, birth, born, last: last.seq, sum, cleared });
        }
    }

    /// Drops all shares, and keeps their memory.
    #[inline]
    pub(crate) fn forget(&mut self) {
        self.shares.clear();
    }
}

impl Cleared {
    /// Returns `None` if the sum needs more than 64 bits.
    fn pack(&self, to: &mut Packer<'_>) -> Option<()> {
        to.seq(self.last);
        to.number(zigzag(i64::try_from(self.sum.integer).ok()?.cast_unsigned()));
        to.float(self.sum.float);
        Some(())
    }

    fn unpack(from: &mut Unpacker<'_, '_>) -> Box<Self> {
        let last = from.seq();
        let integer = unzigzag(from.number()).cast_signed().into();
        Box::new(Self { last, sum: Sum { integer, float: from.float() } })
    }
}
