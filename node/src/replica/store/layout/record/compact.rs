//! A record in one allocation. The first four parts are common to all such records. The others are those of
//! a small register; any other small entry continues as a [packed record](super::packed).
//!
//! | part | bytes |
//! | --- | --- |
//! | flags: kind of body, whether it expires, how many further dots, whether its write was conditional | 1 |
//! | access, for eviction | 2 |
//! | length of the key, which comes early as it is compared most | varint |
//! | key | |
//! | time of the stamp | 8 |
//! | number of the stamp's actor | 2 |
//! | sequence of the stamp | varint |
//! | expiry, Unix milliseconds | 6, if it expires |
//! | each further dot of the vector: number of the actor, sequence | 2 + varint |
//! | value | |

use std::cell::RefCell;
use std::ops::Range;

use bytes::{Buf, Bytes};
use rumour_crdt::{Body, Dot, Entry, Header, Hlc, Stamp, VersionVector, varint};
use smallvec::SmallVec;

use super::InlineRegister;
use super::packed::Packed;
use crate::replica::store::layout::actors::Actors;

/// Maximum length of a value in a compact record. Longer values are stored separately, so that reads do not
/// copy them.
pub(in crate::replica::store) const VALUE_BYTES_LIMIT: usize = 2048;

const KIND: u8 = 0b11;
const VALUE: u8 = 0;
const TOMBSTONE: u8 = 1;
const EXPIRED: u8 = 2;
pub(super) const PACKED: u8 = 3;
const EXPIRES: u8 = 1 << 2;
const EXTRA_DOTS_SHIFT: u8 = 3;
const EXTRA_DOTS_LIMIT: usize = 3;
const CONDITIONAL: u8 = 1 << 5;
const EXPIRY_BYTES: usize = 6;
const ACCESS: Range<usize> = 1..3;
/// Offset of the length-prefixed key.
const KEY: usize = 3;

thread_local! {
    /// The buffer in which a record is built before its size is known.
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// An encoded record. Its actor numbers index the actor table of its shard.
#[derive(Clone)]
pub(in crate::replica::store) struct Compact(Box<[u8]>);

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

impl Compact {
    /// Encodes a register. Returns `None` if the entry is not a register or does not fit the compact format.
    pub(super) fn encode(key: &[u8], entry: &Entry, access: u16, actors: &mut Actors) -> Option<Self> {
        let stamp = entry.stamp();
        let expiry = entry.expiry();
        if expiry.stamp != stamp || !entry.is_plain() {
            return None;
        }
        let (kind, value): (u8, &[u8]) = match entry.body() {
            Body::Value(value) => (VALUE, value),
            Body::Tombstone => (TOMBSTONE, &[]),
            Body::Expired => (EXPIRED, &[]),
        };
        let kind = kind | conditional_flag(entry.is_conditional());
        Self::build(None, |out| {
            let state = RegisterState { kind, value, stamp, seen: entry.seen(), expires_at_ms: expiry.at_ms };
            write_register(out, key, access, state, actors)
        })
    }

    /// Replaces the content of `out` by the record of a register. Returns `None` if it does not fit the format.
    pub(super) fn write_header(
        out: &mut Vec<u8>,
        key: &[u8],
        access: u16,
        header: &Header<'_>,
        actors: &mut Actors,
    ) -> Option<()> {
        let (kind, value) = header.value().map_or((TOMBSTONE, &[][..]), |value| (VALUE, value));
        let state = RegisterState {
            kind: kind | conditional_flag(header.is_conditional()),
            value,
            stamp: header.stamp(),
            seen: header.seen(),
            expires_at_ms: header.expires_at_ms(),
        };
        write_register(out, key, access, state, actors)
    }

    /// Replaces a value that has had one writer, and returns the new stamp. The record is built in `out`. Returns `None`
    /// and changes nothing for any other record, or if the write declines.
    #[inline]
    pub(super) fn overwrite(
        &mut self,
        value: &[u8],
        expires_at_ms: Option<u64>,
        mint: impl FnOnce(Stamp) -> Option<Stamp>,
        actors: &Actors,
        out: &mut Vec<u8>,
    ) -> Option<Stamp> {
        if self.0[0] & !EXPIRES != VALUE || !fits_register(value, expires_at_ms) {
            return None;
        }
        let parts = self.parts();
        let stamp = mint(stamp(&parts, actors))?;
        begin_register(out, VALUE, self.key(), self.access(), stamp, parts.actor, expires_at_ms);
        out.extend_from_slice(value);
        self.assign(out);
        Some(stamp)
    }

    /// Replaces the content of `out` by the common parts of a record.
    #[inline(always)]
    pub(super) fn begin(out: &mut Vec<u8>, flags: u8, key: &[u8], access: u16) {
        let [low, high] = access.to_le_bytes();
        out.clear();
        out.extend_from_slice(&[flags, low, high]);
        varint::put(out, key.len() as u64);
        out.extend_from_slice(key);
    }

    /// Returns the record that `write` puts into a buffer, in the allocation of `spare` if that has the right size.
    pub(super) fn build(spare: Option<Self>, write: impl FnOnce(&mut Vec<u8>) -> Option<()>) -> Option<Self> {
        BUFFER.with_borrow_mut(|out| {
            write(out)?;
            let mut record = spare.unwrap_or_else(|| Self(Box::default()));
            record.assign(out);
            Some(record)
        })
    }

    /// Copies an encoded record.
    pub(super) fn from_bytes(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }

    /// Copies an encoded record, into this one's allocation if that has the same length.
    #[inline]
    pub(super) fn assign(&mut self, bytes: &[u8]) {
        if self.len() == bytes.len() {
            self.0.copy_from_slice(bytes);
        } else {
            self.0 = bytes.into();
        }
    }

    /// Returns the record's bytes after changing their number to `len`. Only the first `kept` keep their content.
    #[inline(always)]
    pub(super) fn reallocated_after(&mut self, kept: usize, len: usize) -> &mut [u8] {
        if self.len() != len {
            // `realloc` is slower: it locks the arena, and copies bytes that are about to be replaced.
            let mut record = Vec::with_capacity(len);
            record.extend_from_slice(&self.0[..kept]);
            record.resize(len, 0);
            self.0 = record.into_boxed_slice();
        }
        &mut self.0
    }

    /// Returns whether this is a packed record. The methods for registers must not be used on such a record.
    #[inline]
    pub(super) fn is_packed(&self) -> bool {
        self.0[0] & KIND == PACKED
    }

    /// Returns the view of a [packed](Self::is_packed) record.
    #[inline(always)]
    pub(super) fn packed(&self) -> Packed<'_> {
        Packed::new(self.0[0], self.split().1)
    }

    /// Returns the header of a register, unless it is marked as expired.
    #[inline]
    pub(super) fn header(&self, actors: &Actors) -> Option<Header<'_>> {
        let parts = self.parts();
        let value = self.is_live().then_some(parts.value);
        (parts.flags & KIND != EXPIRED).then(|| {
            Header::register(stamp(&parts, actors), &further(&parts, actors), value, parts.expires_at_ms)
                .conditional(self.is_conditional())
        })
    }

    /// Returns the register, or `None` if it is deleted or marked as expired.
    #[inline(always)]
    pub(super) fn register(&self, actors: &Actors) -> Option<InlineRegister<'_>> {
        let parts = self.parts();
        let value = parts.value;
        let stamp = stamp(&parts, actors);
        self.is_live().then_some(InlineRegister { value, stamp, expires_at_ms: parts.expires_at_ms })
    }

    /// Decodes the entry, using `copy` to copy the value.
    pub(super) fn decode(&self, actors: &Actors, copy: impl FnOnce(&[u8]) -> Bytes) -> Entry {
        let parts = self.parts();
        let body = match parts.flags & KIND {
            VALUE => Body::Value(copy(parts.value)),
            TOMBSTONE => Body::Tombstone,
            _ => Body::Expired,
        };
        let mut entry =
            Entry::from_parts(stamp(&parts, actors), further(&parts, actors), body, parts.expires_at_ms);
        if self.is_conditional() {
            entry.mark_conditional();
        }
        entry
    }

    #[inline(always)]
    pub(super) fn is_conditional(&self) -> bool {
        self.0[0] & CONDITIONAL != 0
    }

    #[inline(always)]
    pub(super) fn key(&self) -> &[u8] {
        self.split().0
    }

    /// Returns the offset of the bytes after the key.
    #[inline(always)]
    pub(super) fn key_end(&self) -> usize {
        self.len() - self.split().1.len()
    }

    /// Returns the key and the bytes after it.
    #[inline(always)]
    fn split(&self) -> (&[u8], &[u8]) {
        let mut rest = &self.0[KEY..];
        let key = varint::take(&mut rest) as usize;
        rest.split_at(key)
    }

    /// Returns whether the record has a value, even if its expiry is due.
    pub(super) fn is_live(&self) -> bool {
        self.0[0] & KIND == VALUE
    }

    #[inline(always)]
    pub(super) fn expires_at_ms(&self) -> Option<u64> {
        if self.0[0] & EXPIRES == 0 { None } else { self.decode_expiry() }
    }

    // Kept apart, so that a record without an expiry costs only the test of its flag.
    #[inline(never)]
    fn decode_expiry(&self) -> Option<u64> {
        self.parts().expires_at_ms
    }

    #[inline]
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
        let flags = self.0[0];
        let mut rest = self.split().1;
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

/// The state of a register that is about to be encoded.
#[derive(Clone, Copy)]
struct RegisterState<'a> {
    /// The kind of body, and the flag of a conditional write.
    kind: u8,
    value: &'a [u8],
    stamp: Stamp,
    seen: &'a VersionVector,
    expires_at_ms: Option<u64>,
}

fn write_register(
    out: &mut Vec<u8>,
    key: &[u8],
    access: u16,
    RegisterState { kind, value, stamp, seen, expires_at_ms }: RegisterState<'_>,
    actors: &mut Actors,
) -> Option<()> {
    let further = seen.len().checked_sub(1)?;
    let fits = fits_register(value, expires_at_ms)
        && further <= EXTRA_DOTS_LIMIT
        && seen.iter().next() == Some(stamp.dot());
    if !fits {
        return None;
    }
    let flags = kind | (further as u8) << EXTRA_DOTS_SHIFT;
    begin_register(out, flags, key, access, stamp, actors.intern(stamp.actor)?, expires_at_ms);
    for dot in seen.iter().skip(1) {
        out.extend_from_slice(&actors.intern(dot.actor)?.to_le_bytes());
        varint::put(out, dot.seq);
    }
    out.extend_from_slice(value);
    Some(())
}

fn conditional_flag(is_conditional: bool) -> u8 {
    if is_conditional { CONDITIONAL } else { 0 }
}

fn fits_register(value: &[u8], expires_at_ms: Option<u64>) -> bool {
    value.len() <= VALUE_BYTES_LIMIT && expires_at_ms.is_none_or(|at_ms| at_ms >> (8 * EXPIRY_BYTES) == 0)
}

/// Replaces the content of `out` by the parts of a register that precede its further dots. `actor` is the number of the
/// stamp's actor.
#[inline(always)]
fn begin_register(
    out: &mut Vec<u8>,
    flags: u8,
    key: &[u8],
    access: u16,
    stamp: Stamp,
    actor: u16,
    expires_at_ms: Option<u64>,
) {
    Compact::begin(out, flags | if expires_at_ms.is_some() { EXPIRES } else { 0 }, key, access);
    out.extend_from_slice(&stamp.time.bits().to_le_bytes());
    out.extend_from_slice(&actor.to_le_bytes());
    varint::put(out, stamp.seq);
    if let Some(at_ms) = expires_at_ms {
        out.extend_from_slice(&at_ms.to_le_bytes()[..EXPIRY_BYTES]);
    }
}

#[inline]
fn stamp(parts: &Parts<'_>, actors: &Actors) -> Stamp {
    Stamp { time: parts.time, actor: actors.get(parts.actor), seq: parts.seq }
}

fn extra_dots(flags: u8) -> usize {
    usize::from(flags >> EXTRA_DOTS_SHIFT) & EXTRA_DOTS_LIMIT
}

#[inline]
fn further(parts: &Parts<'_>, actors: &Actors) -> SmallVec<Dot, EXTRA_DOTS_LIMIT> {
    let mut rest = parts.further;
    let mut dots = SmallVec::new();
    while !rest.is_empty() {
        dots.push(Dot { actor: actors.get(rest.get_u16_le()), seq: varint::take(&mut rest) });
    }
    dots
}
