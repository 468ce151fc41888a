//! Increments a counter that has one writer.

use super::{SoleWriter, take_near};
use crate::counter::share_fingerprint;
use crate::entry::write_record::END;
use crate::varint::{put, take, unzigzag, zigzag};
use crate::{ActorId, Kind, Stamp, WriteRecord};

/// How a packed counter with one plain share begins: their number, and the share's dot, which is that of the base.
const ONE_SHARE: [u8; 3] = [2, 0, 0];

/// The only share of a counter, which is an integer and was never reset. Its latest increment is the base stamp.
#[derive(Debug)]
pub struct SoleShare<'a> {
    key: &'a SoleWriter<'a>,
    newest: Stamp,
    birth: u64,
    born: u64,
    total: i64,
}

/// Reads a share relative to its latest increment. Returns its birth, the time of its birth, and its total.
#[inline]
fn take_share(from: &mut &[u8], latest: Stamp) -> Option<(u64, u64, i64)> {
    *from = from.strip_prefix(&ONE_SHARE)?;
    let birth = latest.seq.wrapping_sub(take(from));
    let born = take_near(from, latest.time.bits());
    Some((birth, born, unzigzag(take(from)).cast_signed()))
}

impl SoleWriter<'_> {
    /// Returns `None` unless this is a counter with such a share.
    #[inline]
    pub fn share(&self) -> Option<SoleShare<'_>> {
        let mut contents = Some(self.contents).filter(|_| self.kind == Kind::String)?;
        let (birth, born, total) = take_share(&mut contents, self.base)?;
        Some(SoleShare { key: self, newest: self.newest(self.base)?, birth, born, total })
    }
}

impl SoleShare<'_> {
    /// Returns the counter's value.
    #[inline]
    pub fn total(&self) -> i64 {
        self.total
    }

    /// Returns [`Entry::newest`](crate::Entry::newest).
    #[inline]
    pub fn newest(&self) -> Stamp {
        self.newest
    }

    /// Returns whether an increment by `writer` continues this share. See [`Counter::add`](crate::Counter::add).
    #[inline]
    pub fn is_continued_by(&self, writer: ActorId) -> bool {
        self.key.base.actor == writer && self.key.base.seq > self.key.unbroken_since
    }

    /// Appends the packed entry in which the write `stamp` has continued the share to `total`. Returns its version.
    pub fn advance(&self, stamp: Stamp, total: i64, out: &mut Vec<u8>) -> u64 {
        self.key.begin_packed(stamp, out);
        self.put_share(stamp, total, out);
        let fingerprint = |last: u64| share_fingerprint([stamp.actor.get(), self.birth, last, 0], 0);
        self.key.next_version([self.key.base.seq, stamp.seq].map(fingerprint))
    }

    /// Replaces the content of `out` by the record of the write that [`advance`](Self::advance) applies.
    pub fn record<'b>(&self, stamp: Stamp, total: i64, out: &'b mut Vec<u8>) -> Option<WriteRecord<'b>> {
        out.clear();
        self.key.begin_record(stamp, out);
        self.put_share(stamp, total, out);
        out.push(END);
        self.key.written(stamp, out)
    }

    /// Merges the rest of the record of the write `stamp`.
    pub(super) fn merge(&self, stamp: Stamp, mut shares: &[u8], out: &mut Vec<u8>) -> Option<u64> {
        let (birth, born, total) = take_share(&mut shares, stamp)?;
        let is_next = stamp.seq > self.key.base.seq && stamp > self.newest;
        (is_next && (birth, born) == (self.birth, self.born) && shares == [END])
            .then(|| self.advance(stamp, total, out))
    }

    #[inline]
    fn put_share(&self, base: Stamp, total: i64, out: &mut Vec<u8>) {
        out.extend_from_slice(&ONE_SHARE);
        put(out, base.seq.wrapping_sub(self.birth));
        put(out, zigzag(self.born.wrapping_sub(base.time.bits())));
        put(out, zigzag(total.cast_unsigned()));
    }
}
