//! A record in one allocation. The first four parts are common to all such records. The others are those of
//! a small register; any other small entry continues as a [packed record](super::packed).
//!
//! | part | bytes |
//! | --- | --- |
//! | flags: kind of body, whether it expires, how many further dots | 1 |
//! | access, for eviction | 2 |
//! | length of the key, which comes early as it is compared most | varint |
//! | key | |
//! | time of the stamp | 8 |
//! | number of the stamp's actor | 2 |
//! | sequence of the stamp | varint |
//! | expiry, Unix milliseconds | 6, if it expires |
//! | each further dot of the vector: number of the actor, sequence | 2 + varint |
//! | value | |

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use rumour_crdt::{ActorId, Body, Dot, ENTRY_DOTS_LIMIT, Entry, Hlc, Stamp, varint};

use super::Register;
use super::packed::Packed;
use crate::store::layout::actors::Actors;
use crate::store::overwrite::Overwrite;

/// Maximum length of a value in a compact record. Longer values are stored separately, so that reads do not
/// copy them.
pub(super) const VALUE_BYTES_LIMIT: usize = 2048;

const KIND: u8 = 0b11;
const VALUE: u8 = 0;
const TOMBSTONE: u8 = 1;
const EXPIRED: u8 = 2;
const PACKED: u8 = 3;
const EXPIRES: u8 = 1 << 2;
const EXTRA_DOTS_SHIFT: u8 = 3;
const EXTRA_DOTS_LIMIT: usize = 3;
const EXPIRY_BYTES: usize = 6;
const ACCESS: Range<usize> = 1..3;
/// Offset of the length-prefixed key.
const KEY: usize = 3;
/// Maximum length of the part before the key, and of the part between key and value.
const PART_BYTES_LIMIT: usize = 64;

/// An encoded record. Its actor numbers index the actor table of its shard.
#[derive(Clone)]
pub(in crate::store) struct Compact(Box<[u8]>);

/// The decoded fields of a record.
struct Parts<'a> {
    time: Hlc,
    actor: u16,
    seq: u64,
    flags: u8,
    expires_at_ms: Option<u64>,
    /// The encoded dots other than the stamp's.
    further: &'a [u8],
    value: &'a [u8],
}

/// A stack buffer for encoding part of a record.
struct Part {
    bytes: [u8; PART_BYTES_LIMIT],
    len: usize,
}

impl Part {
    fn write(write: impl FnOnce(&mut &mut [u8])) -> Self {
        let mut bytes = [0; PART_BYTES_LIMIT];
        let mut rest = bytes.as_mut_slice();
        write(&mut rest);
        let len = PART_BYTES_LIMIT - rest.len();
        Self { bytes, len }
    }

    /// Encodes the part between key and value. `further` writes the further dots.
    fn after_key(
        stamp: Stamp,
        actor: u16,
        expires_at_ms: Option<u64>,
        further: impl FnOnce(&mut &mut [u8]),
    ) -> Self {
        Self::write(|rest| {
            rest.put_u64_le(stamp.time.bits());
            rest.put_u16_le(actor);
            varint::write(stamp.seq, |byte| rest.put_u8(byte));
            if let Some(at_ms) = expires_at_ms {
                rest.put_uint_le(at_ms, EXPIRY_BYTES);
            }
            further(rest);
        })
    }

    fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl Compact {
    /// Encodes a register. Returns `None` if the entry is not a register or does not fit the compact format.
    pub(super) fn encode(key: &[u8], entry: &Entry, access: u16, actors: &mut Actors) -> Option<Self> {
        let (stamp, expiry) = (entry.stamp(), entry.expiry());
        let (kind, value): (u8, &[u8]) = match entry.body() {
            Body::Value(value) => (VALUE, value),
            Body::Tombstone => (TOMBSTONE, &[]),
            Body::Expired => (EXPIRED, &[]),
        };
        let further = entry.seen().len().checked_sub(1)?;
        let fits = value.len() <= VALUE_BYTES_LIMIT
            && further <= EXTRA_DOTS_LIMIT
            && expiry.stamp == stamp
            && entry.is_plain()
            && expiry.at_ms.is_none_or(fits)
            && entry.seen().iter().next() == Some(stamp.dot());
        if !fits {
            return None;
        }
        let actor = actors.intern(stamp.actor)?;
        let mut dots = [(0, 0); EXTRA_DOTS_LIMIT];
        for (to, dot) in dots.iter_mut().zip(entry.seen().iter().skip(1)) {
            *to = (actors.intern(dot.actor)?, dot.seq);
        }
        let head = Part::write(|rest| {
            rest.put_u8(flags(kind, expiry.at_ms) | (further as u8) << EXTRA_DOTS_SHIFT);
            rest.put_u16_le(access);
            varint::write(key.len() as u64, |byte| rest.put_u8(byte));
        });
        let middle = Part::after_key(stamp, actor, expiry.at_ms, |rest| {
            for (actor, seq) in &dots[..further] {
                rest.put_u16_le(*actor);
                varint::write(*seq, |byte| rest.put_u8(byte));
            }
        });
        Some(Self([head.as_slice(), key, middle.as_slice(), value].concat().into_boxed_slice()))
    }

    /// Writes the common parts of a packed record. `flags` must not use the two lowest bits.
    pub(super) fn begin_packed(out: &mut Vec<u8>, flags: u8, access: u16, key: &[u8]) {
        let [low, high] = access.to_le_bytes();
        out.extend_from_slice(&[flags | PACKED, low, high]);
        varint::put(out, key.len() as u64);
        out.extend_from_slice(key);
    }

    /// Copies an encoded record, into the allocation of `spare` if that has the right size.
    pub(super) fn from_bytes(bytes: &[u8], spare: Option<Self>) -> Self {
        match spare {
            Some(mut spare) if spare.len() == bytes.len() => {
                spare.0.copy_from_slice(bytes);
                spare
            }
            _ => Self(bytes.into()),
        }
    }

    /// Returns whether this is a packed record. The methods for registers must not be used on such a record.
    #[inline]
    pub(super) fn is_packed(&self) -> bool {
        self.0[0] & KIND == PACKED
    }

    /// Returns the view of a [packed](Self::is_packed) record.
    #[inline]
    pub(super) fn packed(&self) -> Packed<'_> {
        Packed::new(self.0[0], self.split().1)
    }

    /// Returns the current stamp if the value may be [overwritten](Self::overwrite) by this actor.
    pub(super) fn overwritable(&self, new: Overwrite<'_>, actor: ActorId, actors: &Actors) -> Option<Stamp> {
        let parts = self.parts();
        let stamp = stamp(&parts, actors);
        let takes = self.is_live()
            && stamp.actor == actor
            && extra_dots(parts.flags) < ENTRY_DOTS_LIMIT
            && new.value.len() <= VALUE_BYTES_LIMIT
            && new.expires_at_ms.is_none_or(fits);
        takes.then_some(stamp)
    }

    /// Replaces the value. The same actor wrote both values, so the other dots of the version vector do not
    /// change.
    pub(super) fn overwrite(&mut self, new: Overwrite<'_>, access: u16, stamp: Stamp) {
        let Overwrite { value, expires_at_ms } = new;
        let (parts, key_end) = (self.parts(), self.key_end());
        let old_middle = self.0.len() - key_end - parts.value.len();
        let is_as_long = value.len() == parts.value.len();
        let flags = flags(VALUE, expires_at_ms) | parts.flags & !KIND & !EXPIRES;
        let middle = Part::after_key(stamp, parts.actor, expires_at_ms, |rest| rest.put_slice(parts.further));
        if is_as_long && middle.len == old_middle {
            let from = key_end + middle.len;
            self.0[key_end..from].copy_from_slice(middle.as_slice());
            self.0[from..].copy_from_slice(value);
        } else {
            // The allocator can often grow the allocation by a few bytes in place.
            let mut record = std::mem::take(&mut self.0).into_vec();
            record.truncate(key_end);
            record.reserve_exact(middle.len + value.len());
            record.extend_from_slice(middle.as_slice());
            record.extend_from_slice(value);
            self.0 = record.into_boxed_slice();
        }
        self.0[0] = flags;
        self.set_access(access);
    }

    /// Returns whether the version vector contains only the writer of the current value.
    pub(super) fn has_one_writer(&self) -> bool {
        extra_dots(self.0[0]) == 0
    }

    /// Returns the register, or `None` if it is deleted or marked as expired.
    #[inline(always)]
    pub(super) fn register(&self, actors: &Actors) -> Option<Register<'_>> {
        let parts = self.parts();
        let (value, stamp) = (parts.value, stamp(&parts, actors));
        self.is_live().then_some(Register { value, stamp, expires_at_ms: parts.expires_at_ms })
    }

    /// Decodes the entry, using `copy` to copy the value.
    pub(super) fn decode(&self, actors: &Actors, copy: impl FnOnce(&[u8]) -> Bytes) -> Entry {
        let parts = self.parts();
        let body = match parts.flags & KIND {
            VALUE => Body::Value(copy(parts.value)),
            TOMBSTONE => Body::Tombstone,
            _ => Body::Expired,
        };
        let further = further(&parts, actors).into_iter().flatten();
        Entry::from_parts(stamp(&parts, actors), further, body, parts.expires_at_ms)
    }

    pub(super) fn key(&self) -> &[u8] {
        self.split().0
    }

    /// Returns the key and the bytes after it.
    #[inline]
    fn split(&self) -> (&[u8], &[u8]) {
        let mut rest = &self.0[KEY..];
        let key = varint::take(&mut rest) as usize;
        rest.split_at(key)
    }

    /// Returns the offset of the first byte after the key.
    fn key_end(&self) -> usize {
        self.0.len() - self.split().1.len()
    }

    /// Returns whether the record has a value, even if its expiry is due.
    pub(super) fn is_live(&self) -> bool {
        self.0[0] & KIND == VALUE
    }

    pub(super) fn expires_at_ms(&self) -> Option<u64> {
        if self.0[0] & EXPIRES == 0 { None } else { self.parts().expires_at_ms }
    }

    pub(super) fn stamp(&self, actors: &Actors) -> Stamp {
        stamp(&self.parts(), actors)
    }

    pub(super) fn access(&self) -> u16 {
        (&self.0[ACCESS]).get_u16_le()
    }

    pub(super) fn set_access(&mut self, access: u16) {
        self.0[ACCESS].copy_from_slice(&access.to_le_bytes());
    }

    pub(super) fn addr(&self) -> usize {
        self.0.as_ptr().addr()
    }

    /// Returns the size of the allocation in bytes.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    #[inline(always)]
    fn parts(&self) -> Parts<'_> {
        let (flags, mut rest) = (self.0[0], self.split().1);
        let time = Hlc::from_bits(rest.get_u64_le());
        let actor = rest.get_u16_le();
        let seq = varint::take(&mut rest);
        let expires_at_ms = (flags & EXPIRES != 0).then(|| rest.get_uint_le(EXPIRY_BYTES));
        let mut value = rest;
        for _ in 0..extra_dots(flags) {
            value.advance(size_of::<u16>());
            varint::take(&mut value);
        }
        let further = &rest[..rest.len() - value.len()];
        Parts { time, actor, seq, flags, expires_at_ms, further, value }
    }
}

fn flags(kind: u8, expires_at_ms: Option<u64>) -> u8 {
    kind | if expires_at_ms.is_some() { EXPIRES } else { 0 }
}

fn stamp(parts: &Parts<'_>, actors: &Actors) -> Stamp {
    Stamp { time: parts.time, actor: actors.get(parts.actor), seq: parts.seq }
}

fn extra_dots(flags: u8) -> usize {
    usize::from(flags >> EXTRA_DOTS_SHIFT) & EXTRA_DOTS_LIMIT
}

fn further(parts: &Parts<'_>, actors: &Actors) -> [Option<Dot>; EXTRA_DOTS_LIMIT] {
    let mut rest = parts.further;
    let mut dots = [None; EXTRA_DOTS_LIMIT];
    for dot in dots.iter_mut().take(extra_dots(parts.flags)) {
        let actor = actors.get(rest.get_u16_le());
        *dot = Some(Dot { actor, seq: varint::take(&mut rest) });
    }
    dots
}

/// Returns whether an expiry time fits in `EXPIRY_BYTES`.
fn fits(at_ms: u64) -> bool {
    at_ms >> (8 * EXPIRY_BYTES) == 0
}
