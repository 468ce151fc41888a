//! The packed form of a small entry.
//!
//! | part | present if |
//! | --- | --- |
//! | flags | always |
//! | expiry time | `EXPIRES` |
//! | base stamp and list of actors | always |
//! | epoch | `HAS_EPOCH` |
//! | version vector | `HAS_VECTOR` |
//! | stamp of the expiry | `EXPIRY_CHANGED` |
//! | value | `VALUE` |
//! | node-local metadata of the contents | `HAS_METADATA` |
//! | contents | the flags name a type |

use bytes::Bytes;

use super::{Body, Entry, ExpiryRegister, NEVER};
use crate::packing::{Base, Packer, Unpacker};
use crate::{ActorId, Contents, Hlc, Kind, Stamp, VersionVector, varint};

/// Maximum length of a packed value. A longer value is kept apart, so that reads do not copy it.
const VALUE_BYTES_LIMIT: usize = 2048;

// The commonest flags are in the low seven bits, which take one byte.
/// The position of the contents' type in `KINDS` plus one, or zero if there are no contents.
const KIND: u64 = 0b111;
const KINDS: [Kind; 5] = [Kind::String, Kind::Values, Kind::Set, Kind::SortedSet, Kind::Map];
const EXPIRES: u64 = 1 << 3;
const EXPIRY_CHANGED: u64 = 1 << 4;
const HAS_EPOCH: u64 = 1 << 5;
const HAS_METADATA: u64 = 1 << 6;
const VALUE: u64 = 1 << 7;
const EXPIRED: u64 = 1 << 8;
const INVISIBLE: u64 = 1 << 9;
const HAS_VECTOR: u64 = 1 << 10;
const ON_VALUE: u64 = 1 << 11;

/// A read-only view of an [`Entry`] that [`Entry::pack`] has encoded into a compact byte string.
///
/// This form is for a store's memory. It may change with any release, so do not save or send it. The methods
/// may panic if the bytes came from anywhere else.
///
/// Unpacking a collection copies its bytes but decodes only the elements that are then used, and packing it
/// again encodes only those that have changed.
///
/// ```
/// # use rumour_crdt::{ActorId, Entry, Minter, PackedEntry};
/// let actor = ActorId::new(7);
/// let entry = Entry::value("ada".into(), None, Minter::new(actor).mint(1_000, None), None);
/// let mut bytes = Vec::new();
/// assert!(entry.pack(&mut bytes, &mut |_| Some(0)));
/// assert_eq!(PackedEntry::new(&bytes).unpack(&|_| actor), entry);
/// ```
#[derive(Clone, Copy, Debug)]
pub struct PackedEntry<'a> {
    flags: u64,
    expires_at_ms: u64,
    /// The bytes from the base stamp on.
    rest: &'a [u8],
}

impl Entry {
    /// Appends the [packed form](PackedEntry) to `out`. `intern` returns the short number under which the
    /// caller remembers an actor.
    ///
    /// Returns `false` and appends nothing if the entry is large, is a delta, has tags, competing expiries or
    /// expiring elements, is compressed, or if `intern` returns `None`.
    pub fn pack(&self, out: &mut Vec<u8>, intern: &mut dyn FnMut(ActorId) -> Option<u16>) -> bool {
        let len = out.len();
        let is_packed = self.may_pack() && self.try_pack(out, intern).is_some();
        if !is_packed {
            out.truncate(len);
        }
        is_packed
    }

    /// Returns `false` if [`pack`](Self::pack) would certainly fail. Takes constant time.
    pub fn may_pack(&self) -> bool {
        self.marks.is_none()
            && !matches!(self.expiry_register.as_deref(), Some(ExpiryRegister::Rivals(_)))
            && !matches!(&self.body, Body::Value(value) if value.len() > VALUE_BYTES_LIMIT)
            && self.contents().is_none_or(Contents::may_pack)
    }

    fn flags(&self) -> u64 {
        let flag = |flag, is_set| if is_set { flag } else { 0 };
        let has_metadata =
            |contents: &Contents| contents.unbroken_since() != 0 || contents.doubted_since().is_some();
        self.contents().map_or(0, |contents| contents.kind() as u64 + 1)
            | flag(EXPIRES, self.expires_at_ms != NEVER)
            | flag(EXPIRY_CHANGED, self.expiry_register.is_some())
            | flag(HAS_EPOCH, self.stamp != Stamp::ZERO)
            | flag(HAS_METADATA, self.contents().is_some_and(has_metadata))
            | flag(VALUE, matches!(self.body, Body::Value(_)))
            | flag(EXPIRED, matches!(self.body, Body::Expired))
            | flag(INVISIBLE, !self.is_visible())
            | flag(HAS_VECTOR, !self.seen.is_only(self.stamp.dot()))
            | flag(ON_VALUE, self.contents().is_some_and(Contents::is_on_value))
    }

    fn try_pack(&self, out: &mut Vec<u8>, intern: &mut dyn FnMut(ActorId) -> Option<u16>) -> Option<()> {
        let flags = self.flags();
        varint::put(out, flags);
        if flags & EXPIRES != 0 {
            varint::put(out, self.expires_at_ms);
        }
        let base_at = out.len();
        let mut to =
            Packer { out, base: self.contents().map_or_else(|| Base::new(self.stamp), Contents::base) };
        if flags & HAS_EPOCH != 0 {
            to.stamp(self.stamp);
        }
        if flags & HAS_VECTOR != 0 {
            to.count(self.seen.len());
            self.seen.iter().for_each(|dot| to.dot(dot));
        }
        if flags & EXPIRY_CHANGED != 0 {
            to.stamp(self.expiry_stamp());
        }
        if let Body::Value(value) = &self.body {
            to.bytes(value);
        }
        if let Some(contents) = self.contents() {
            if flags & HAS_METADATA != 0 {
                to.number(contents.unbroken_since());
                to.count(usize::from(contents.doubted_since().is_some()));
                contents.doubted_since().into_iter().for_each(|since| to.time(since));
            }
            contents.pack(&mut to)?;
        }
        // The list of actors is complete only now, but a reader needs it first.
        let Packer { out, base } = to;
        let end = out.len();
        base.pack(out, intern)?;
        let base_len = out.len() - end;
        out[base_at..].rotate_right(base_len);
        Some(())
    }
}

impl<'a> PackedEntry<'a> {
    /// Reads exactly the bytes that [`Entry::pack`] appended.
    #[inline]
    pub fn new(mut bytes: &'a [u8]) -> Self {
        let flags = varint::take(&mut bytes);
        let expires_at_ms = if flags & EXPIRES == 0 { NEVER } else { varint::take(&mut bytes) };
        Self { flags, expires_at_ms, rest: bytes }
    }

    /// Returns [`Entry::is_visible`].
    #[inline]
    pub fn is_visible(&self) -> bool {
        !self.has(INVISIBLE)
    }

    /// Returns whether the body is [`Body::Expired`].
    #[inline]
    pub fn is_expired(&self) -> bool {
        self.has(EXPIRED)
    }

    /// Returns the time of the entry's [expiry](Entry::expiry).
    #[inline]
    pub fn expires_at_ms(&self) -> Option<u64> {
        self.has(EXPIRES).then_some(self.expires_at_ms)
    }

    /// Returns [`Entry::stamp`]. `actor` is the inverse of the function that [`Entry::pack`] was given.
    pub fn stamp(&self, actor: &dyn Fn(u16) -> ActorId) -> Stamp {
        if !self.has(HAS_EPOCH) {
            return Stamp::ZERO;
        }
        let mut rest = self.rest;
        let base = Base::unpack(&mut rest, actor);
        Unpacker { rest, base: &base }.stamp()
    }

    /// Returns the entry. `actor` is the inverse of the function that [`Entry::pack`] was given.
    pub fn unpack(&self, actor: &dyn Fn(u16) -> ActorId) -> Entry {
        let mut rest = self.rest;
        let base = Base::unpack(&mut rest, actor);
        let mut from = Unpacker { rest, base: &base };
        let stamp = if self.has(HAS_EPOCH) { from.stamp() } else { Stamp::ZERO };
        let seen = match self.has(HAS_VECTOR) {
            true => VersionVector::from_list((0..from.count()).map(|_| from.dot()).collect()),
            false => VersionVector::from(stamp.dot()),
        };
        let expiry_register =
            self.has(EXPIRY_CHANGED).then(|| Box::new(ExpiryRegister::LastWriter(from.stamp())));
        let body = match self.flags & (VALUE | EXPIRED) {
            VALUE => Body::Value(Bytes::copy_from_slice(from.bytes())),
            EXPIRED => Body::Expired,
            _ => Body::Tombstone,
        };
        let contents = (self.flags & KIND).checked_sub(1).map(|kind| {
            let (unbroken_since, doubted_since): (u64, Option<Hlc>) = match self.has(HAS_METADATA) {
                true => (from.number(), (from.count() > 0).then(|| from.time())),
                false => (0, None),
            };
            let mut contents = Box::new(Contents::unpack(KINDS[kind as usize], &mut from));
            contents.set_unbroken_since(unbroken_since);
            contents.set_doubted_since(doubted_since);
            contents.set_on_value(self.has(ON_VALUE));
            contents
        });
        Entry { stamp, seen, body, expires_at_ms: self.expires_at_ms, expiry_register, contents, marks: None }
    }

    #[inline]
    fn has(&self, flag: u64) -> bool {
        self.flags & flag != 0
    }
}
