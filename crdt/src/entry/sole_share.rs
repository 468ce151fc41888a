//! Increments a packed counter that has one writer, by rewriting its bytes in one pass.
//!
//! The packed form and the write record of such a counter share their header and their share, byte for byte. So a
//! receiver need not decode a record: it builds the record that would continue its own share, and compares the two.

use std::fmt;

use super::header::{EXPIRES, EXPIRY_CHANGED, HAS_EPOCH, HAS_VECTOR, kind_flags};
use super::packed::HAS_METADATA;
use super::write_record::END;
use super::{PackedEntry, WriteRecord};
use crate::counter::share_fingerprint;
use crate::varint::{put, take, unzigzag, zigzag};
use crate::{ActorId, Contents, Hlc, Kind, Stamp};

/// How a packed counter with one plain share begins: their number, and the share's dot, which is that of the base.
const ONE_SHARE: [u8; 3] = [2, 0, 0];
/// A stamp that equals the base.
const BASE_STAMP: [u8; 3] = [0; 3];

/// A packed counter without a written value, whose only share is an integer and was never reset.
///
/// Its results equal those of a [`Draft`](crate::Draft).
pub struct SoleShare<'a> {
    flags: u64,
    expires_at_ms: Option<u64>,
    version: u64,
    /// The share's latest increment, which is the base stamp.
    latest: Stamp,
    newest: Stamp,
    /// The packed list of actors.
    actors: &'a [u8],
    actor: &'a dyn Fn(u16) -> ActorId,
    /// The packed epoch, version vector and stamp of the expiry.
    header: &'a [u8],
    unbroken_since: u64,
    birth: u64,
    born: u64,
    total: i64,
}

/// Reads a number that is stored as its difference from `base`.
#[inline]
fn take_near(from: &mut &[u8], base: u64) -> u64 {
    base.wrapping_add(unzigzag(take(from)))
}

/// Returns the bytes of `before` that precede its end `rest`.
#[inline]
fn consumed<'a>(before: &'a [u8], rest: &[u8]) -> &'a [u8] {
    &before[..before.len() - rest.len()]
}

/// Reads a stamp relative to `base`. Returns the place of its actor in the list, and the stamp with the base's actor.
#[inline]
fn take_stamp(from: &mut &[u8], base: Stamp) -> (u64, Stamp) {
    let (place, seq) = (take(from), take_near(from, base.seq));
    (place, Stamp { time: Hlc::from_bits(take_near(from, base.time.bits())), actor: base.actor, seq })
}

impl<'a> SoleShare<'a> {
    /// Returns `None` for any other entry, or if another actor has changed the expiry last. `version` is the entry's.
    #[inline]
    pub fn open(packed: &PackedEntry<'a>, version: u64, actor: &'a dyn Fn(u16) -> ActorId) -> Option<Self> {
        let flags = packed.flags;
        let optional = EXPIRES | EXPIRY_CHANGED | HAS_EPOCH | HAS_VECTOR | HAS_METADATA;
        // Version 1 may stand for 0, so the next one cannot be derived from it.
        if flags & !optional != kind_flags(Some(Kind::String)) || version == 1 {
            return None;
        }
        let (time, mut rest) = packed.rest.split_first_chunk::<8>()?;
        let (time, seq) = (Hlc::from_bits(u64::from_le_bytes(*time)), take(&mut rest));
        let actors = rest;
        let mut number = take(&mut rest);
        let latest = Stamp { time, actor: actor((number >> 1) as u16), seq };
        while number & 1 == 1 {
            number = take(&mut rest);
        }
        let (actors, header) = (consumed(actors, rest), rest);
        if flags & HAS_EPOCH != 0 {
            take_stamp(&mut rest, latest);
        }
        if flags & HAS_VECTOR != 0 {
            for _ in 0..2 * take(&mut rest) {
                take(&mut rest);
            }
        }
        let mut newest = latest;
        if flags & EXPIRY_CHANGED != 0 {
            match take_stamp(&mut rest, latest) {
                (0, expiry) => newest = newest.max(expiry),
                (_, expiry) if expiry.time < time => {}
                _ => return None,
            }
        }
        let (header, mut unbroken_since) = (consumed(header, rest), 0);
        if flags & HAS_METADATA != 0 {
            unbroken_since = take(&mut rest);
            // The contents must not be in doubt.
            rest = rest.strip_prefix(&[0])?;
        }
        rest = rest.strip_prefix(&ONE_SHARE)?;
        let (birth, born) = (seq.wrapping_sub(take(&mut rest)), take_near(&mut rest, time.bits()));
        let (total, expires_at_ms) = (unzigzag(take(&mut rest)).cast_signed(), packed.expires_at_ms());
        Some(Self {
            flags,
            expires_at_ms,
            version,
            latest,
            newest,
            actors,
            actor,
            header,
            unbroken_since,
            birth,
            born,
            total,
        })
    }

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
        self.latest.actor == writer && self.latest.seq > self.unbroken_since
    }

    /// Appends the packed entry in which the write `stamp` has continued the share to `total`. Returns its version.
    pub fn advance(&self, stamp: Stamp, total: i64, out: &mut Vec<u8>) -> u64 {
        self.put_start(self.flags, stamp, out);
        out.extend_from_slice(self.actors);
        self.put_header(stamp, out);
        if self.flags & HAS_METADATA != 0 {
            put(out, self.unbroken_since);
            out.push(0);
        }
        self.put_share(stamp, total, out);
        let contributed = |last: u64| {
            Contents::fingerprint_of(
                Kind::String,
                share_fingerprint([self.latest.actor.get(), self.birth, last, 0], 0),
            )
        };
        self.version.wrapping_sub(contributed(self.latest.seq)).wrapping_add(contributed(stamp.seq)).max(1)
    }

    /// Replaces the content of `out` by the record of the write that [`advance`](Self::advance) applies.
    pub fn record<'b>(&self, stamp: Stamp, total: i64, out: &'b mut Vec<u8>) -> Option<WriteRecord<'b>> {
        let (mut epoch, mut header) = (Stamp::ZERO, self.header);
        if self.flags & HAS_EPOCH != 0 {
            let (place, relative) = take_stamp(&mut header, self.latest);
            epoch = Stamp { actor: (self.actor)(self.actor_numbers().nth(place as usize)?), ..relative };
        }
        out.clear();
        self.put_record(stamp, total, out);
        WriteRecord::written(out, epoch, stamp, true)
    }

    /// Like [`advance`](Self::advance), for a peer's record at `now_ms` (Unix milliseconds). Returns `None` unless the
    /// record only continues the share, and no expiry may affect it. `out` may have grown even then.
    pub fn merge(&self, record: &WriteRecord<'_>, now_ms: u64, out: &mut Vec<u8>) -> Option<u64> {
        let (stamp, bytes) = (record.newest(), record.as_bytes());
        let is_next = stamp.actor == self.latest.actor && stamp.seq > self.latest.seq && stamp > self.newest;
        if !is_next || self.expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms.max(stamp.time.millis())) {
            return None;
        }
        // The total is the last number before `END`.
        let total_at = bytes.get(..bytes.len().checked_sub(2)?)?.iter().rposition(|byte| *byte < 0x80)? + 1;
        let (total, start) = (unzigzag(take(&mut &bytes[total_at..])).cast_signed(), out.len());
        self.put_record(stamp, total, out);
        if out[start..] != *bytes {
            return None;
        }
        out.truncate(start);
        Some(self.advance(stamp, total, out))
    }

    fn actor_numbers(&self) -> impl Iterator<Item = u16> {
        let mut rest = self.actors;
        std::iter::from_fn(move || (!rest.is_empty()).then(|| (take(&mut rest) >> 1) as u16))
    }

    fn put_record(&self, stamp: Stamp, total: i64, out: &mut Vec<u8>) {
        self.put_start(self.flags & !HAS_METADATA, stamp, out);
        put(out, self.actor_numbers().count() as u64 - 1);
        for number in self.actor_numbers().skip(1) {
            out.extend_from_slice(&(self.actor)(number).get().to_le_bytes());
        }
        self.put_header(stamp, out);
        out.extend_from_slice(&BASE_STAMP);
        self.put_share(stamp, total, out);
        out.push(END);
    }

    #[inline]
    fn put_start(&self, flags: u64, stamp: Stamp, out: &mut Vec<u8>) {
        put(out, flags);
        if let Some(at_ms) = self.expires_at_ms {
            put(out, at_ms);
        }
        out.extend_from_slice(&stamp.time.bits().to_le_bytes());
        put(out, stamp.seq);
    }

    /// Writes the header relative to the new base.
    #[inline]
    fn put_header(&self, base: Stamp, out: &mut Vec<u8>) {
        let seqs = self.latest.seq.wrapping_sub(base.seq);
        let times = self.latest.time.bits().wrapping_sub(base.time.bits());
        // Copies a dot or a stamp: the place of its actor, and then each difference.
        let shift = |rest: &mut &[u8], out: &mut Vec<u8>, offsets: &[u64]| {
            put(out, take(rest));
            for offset in offsets {
                put(out, zigzag(take_near(rest, *offset)));
            }
        };
        let mut rest = self.header;
        if self.flags & HAS_EPOCH != 0 {
            shift(&mut rest, out, &[seqs, times]);
        }
        if self.flags & HAS_VECTOR != 0 {
            let dots = take(&mut rest);
            put(out, dots);
            for _ in 0..dots {
                shift(&mut rest, out, &[seqs]);
            }
        }
        if self.flags & EXPIRY_CHANGED != 0 {
            shift(&mut rest, out, &[seqs, times]);
        }
    }

    #[inline]
    fn put_share(&self, base: Stamp, total: i64, out: &mut Vec<u8>) {
        out.extend_from_slice(&ONE_SHARE);
        put(out, base.seq.wrapping_sub(self.birth));
        put(out, zigzag(self.born.wrapping_sub(base.time.bits())));
        put(out, zigzag(total.cast_unsigned()));
    }
}

impl fmt::Debug for SoleShare<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SoleShare")
            .field("latest", &self.latest)
            .field("total", &self.total)
            .finish_non_exhaustive()
    }
}
