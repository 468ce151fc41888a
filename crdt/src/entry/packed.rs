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

use super::header::{self, CONDITIONAL, HAS_EPOCH, Header, VALUE};
use super::{Body, Entry};
use crate::fields::borrowed::string_of;
use crate::fields::packed_fields::PackedFields;
use crate::packing::{Base, Packer, Unpacker};
use crate::{ActorId, Contents, Counter, ElementRef, Hlc, Kind, Stamp};

/// Maximum length of a packed value. A longer value is kept apart, so that reads do not copy it.
pub(super) const VALUE_BYTES_LIMIT: usize = 2048;

// These flags complete those of a header.
pub(super) const HAS_METADATA: u64 = 1 << 6;
const EXPIRED: u64 = 1 << 8;
pub(super) const INVISIBLE: u64 = 1 << 9;
const ON_VALUE: u64 = 1 << 11;
pub(super) const SPENT_SHARES: u64 = 1 << 12;
const LIST_OR_STREAM: u64 = 1 << 14;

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
    pub(super) flags: u64,
    expires_at_ms: Option<u64>,
    /// The bytes from the base stamp on.
    pub(super) rest: &'a [u8],
}

/// The node-local metadata of an entry's contents.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct Metadata {
    pub(super) unbroken_since: u64,
    doubted_since: Option<Hlc>,
}

impl Metadata {
    pub(super) fn of(contents: &Contents) -> Self {
        Self { unbroken_since: contents.unbroken_since(), doubted_since: contents.doubted_since() }
    }

    #[inline(always)]
    pub(super) fn is_in_doubt(&self) -> bool {
        self.doubted_since.is_some()
    }

    /// Writes nothing for the default, whose entry lacks `HAS_METADATA`.
    #[inline(always)]
    pub(super) fn pack(&self, to: &mut Packer<'_>) {
        if *self != Self::default() {
            to.number(self.unbroken_since);
            to.count(usize::from(self.is_in_doubt()));
            self.doubted_since.into_iter().for_each(|since| to.time(since));
        }
    }

    #[inline(always)]
    pub(super) fn unpack(flags: u64, from: &mut Unpacker<'_, '_>) -> Self {
        if flags & HAS_METADATA == 0 {
            return Self::default();
        }
        Self { unbroken_since: from.number(), doubted_since: (from.count() > 0).then(|| from.time()) }
    }
}

/// Appends a packed entry whose contents `contents` writes. `flags` has the type and what else the header and the
/// metadata do not show.
#[inline]
pub(super) fn pack(
    out: &mut Vec<u8>,
    intern: &mut dyn FnMut(ActorId) -> Option<u16>,
    flags: u64,
    header: &Header<'_>,
    metadata: Metadata,
    base: Base,
    contents: impl FnOnce(&mut Packer<'_>) -> Option<()>,
) -> Option<()> {
    let has_metadata = metadata != Metadata::default();
    header.pack_flags(out, flags | if has_metadata { HAS_METADATA } else { 0 });
    let base_at = out.len();
    let mut to = Packer { out, base };
    header.pack(&mut to);
    metadata.pack(&mut to);
    contents(&mut to)?;
    to.insert_base(base_at, intern)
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
        self.has_only_header_marks()
            && !self.has_rivals()
            && !matches!(&self.body, Body::Value(value) if value.len() > VALUE_BYTES_LIMIT)
            && self.contents().is_none_or(Contents::may_pack)
    }

    fn try_pack(&self, out: &mut Vec<u8>, intern: &mut dyn FnMut(ActorId) -> Option<u16>) -> Option<()> {
        let flag = |flag, is_set| if is_set { flag } else { 0 };
        let contents = self.contents();
        let flags = header::kind_flags(contents.map(Contents::kind))
            | flag(EXPIRED, matches!(self.body, Body::Expired))
            | flag(INVISIBLE, !self.is_visible())
            | flag(SPENT_SHARES, contents.is_some_and(Contents::has_spent_shares))
            | flag(LIST_OR_STREAM, self.is_list_or_stream())
            | flag(ON_VALUE, contents.is_some_and(Contents::is_on_value));
        let metadata = contents.map_or_default(Metadata::of);
        let base = contents.map_or_else(|| Base::new(self.stamp), Contents::base);
        pack(out, intern, flags, &self.bare_header(), metadata, base, |to| {
            contents.map_or(Some(()), |contents| contents.pack(to))
        })
    }
}

impl<'a> PackedEntry<'a> {
    /// Reads exactly the bytes that [`Entry::pack`] appended.
    #[inline]
    pub fn new(mut bytes: &'a [u8]) -> Self {
        let (flags, expires_at_ms) = header::unpack_flags(&mut bytes);
        Self { flags, expires_at_ms, rest: bytes }
    }

    /// Returns [`Entry::is_visible`].
    #[inline]
    pub fn is_visible(&self) -> bool {
        !self.has(INVISIBLE)
    }

    /// Returns [`Contents::has_spent_shares`].
    #[inline]
    pub fn has_spent_shares(&self) -> bool {
        self.has(SPENT_SHARES)
    }

    /// Returns [`Entry::is_conditional`].
    #[inline]
    pub fn is_conditional(&self) -> bool {
        self.has(CONDITIONAL)
    }

    /// Returns [`Entry::is_list_or_stream`].
    #[inline]
    pub fn is_list_or_stream(&self) -> bool {
        self.has(LIST_OR_STREAM)
    }

    /// Returns whether the body is [`Body::Expired`].
    #[inline]
    pub fn is_expired(&self) -> bool {
        self.has(EXPIRED)
    }

    /// Returns the time of the entry's [expiry](Entry::expiry).
    #[inline]
    pub fn expires_at_ms(&self) -> Option<u64> {
        self.expires_at_ms
    }

    /// Returns [`Entry::stamp`]. `actor` is the inverse of the function that [`Entry::pack`] was given.
    pub fn stamp(&self, actor: &dyn Fn(u16) -> ActorId) -> Stamp {
        if !self.has(HAS_EPOCH) {
            return Stamp::ZERO;
        }
        let mut rest = self.rest;
        let (base, _) = Base::unpack(&mut rest, actor);
        Unpacker { rest, base: &base }.stamp()
    }

    /// Returns the type of the entry's data, which need not be [visible](Self::is_visible).
    #[inline]
    pub fn kind(&self) -> Option<Kind> {
        self.contents_kind().or(self.has(VALUE).then_some(Kind::String))
    }

    /// Returns [`Entry::newest`].
    pub fn newest(&self, actor: &dyn Fn(u16) -> ActorId) -> Stamp {
        self.open(actor, |header, _, from| header.newest().max(self.latest(from)))
    }

    /// Returns [`Entry::live_value`], ignoring an expiry that has not been applied yet.
    pub fn text(&self, actor: &dyn Fn(u16) -> ActorId) -> Option<Bytes> {
        if self.kind() != Some(Kind::String) || self.is_expired() {
            return None;
        }
        self.open(actor, |header, _, from| {
            let sum = self.contents_kind().and_then(|_| Counter::unpack(from).active_total());
            string_of(header.value, sum)
        })
    }

    /// Returns a visible element of a map, a set or a sorted set.
    pub fn element(&self, name: &[u8], actor: &dyn Fn(u16) -> ActorId) -> Option<ElementRef<'a>> {
        let kind = self.contents_kind().filter(|kind| *kind != Kind::String)?;
        self.open(actor, |_, _, from| {
            self.latest(from);
            PackedFields::find(kind, name, from)
        })
    }

    /// Returns the entry. `actor` is the inverse of the function that [`Entry::pack`] was given.
    pub fn unpack(&self, actor: &dyn Fn(u16) -> ActorId) -> Entry {
        self.open(actor, |header, metadata, from| {
            let contents = self.contents_kind().map(|kind| {
                let mut contents = Box::new(Contents::unpack(kind, from));
                contents.set_unbroken_since(metadata.unbroken_since);
                contents.set_doubted_since(metadata.doubted_since);
                contents.set_on_value(self.has(ON_VALUE));
                contents
            });
            let mut entry = header.into_entry(contents);
            if self.is_expired() {
                entry.body = Body::Expired;
            }
            entry
        })
    }

    /// Calls `read` with the parts before the contents, and a reader of the contents.
    #[inline]
    pub(super) fn open<R>(
        &self,
        actor: &dyn Fn(u16) -> ActorId,
        read: impl FnOnce(Header<'a>, Metadata, &mut Unpacker<'a, '_>) -> R,
    ) -> R {
        let mut rest = self.rest;
        let (base, _) = Base::unpack(&mut rest, actor);
        let mut from = Unpacker { rest, base: &base };
        let header = Header::unpack(self.flags, self.expires_at_ms, &mut from);
        let metadata = Metadata::unpack(self.flags, &mut from);
        read(header, metadata, &mut from)
    }

    /// Reads the stamp of the latest contribution, with which the contents begin.
    #[inline]
    pub(super) fn latest(&self, from: &mut Unpacker<'_, '_>) -> Stamp {
        self.contents_kind().map_or(Stamp::ZERO, |kind| Contents::unpack_latest(kind, from))
    }

    #[inline]
    pub(super) fn contents_kind(&self) -> Option<Kind> {
        header::kind_of(self.flags)
    }

    #[inline]
    fn has(&self, flag: u64) -> bool {
        self.flags & flag != 0
    }
}
