//! The borrowed state of a key apart from its contributions.

use bytes::Bytes;

use super::expiry::record_replaced_expiry;
use super::{Body, ENTRY_DOTS_LIMIT, Entry, ExpiryRegister, Marks, NEVER, fingerprint_of};
use crate::packing::{Packer, Unpacker};
use crate::{ActorId, Contents, Dot, Kind, Stamp, VersionVector, varint};

// The flags that packed entries and write records share. The commonest are in the low seven bits, which take one byte.
/// The position of the contents' type in `KINDS` plus one, or zero if there are no contents.
pub(super) const KIND: u64 = 0b111;
const KINDS: [Kind; 5] = [Kind::String, Kind::Values, Kind::Set, Kind::SortedSet, Kind::Map];
pub(super) const EXPIRES: u64 = 1 << 3;
pub(super) const EXPIRY_CHANGED: u64 = 1 << 4;
pub(super) const HAS_EPOCH: u64 = 1 << 5;
pub(super) const VALUE: u64 = 1 << 7;
pub(super) const HAS_VECTOR: u64 = 1 << 10;
pub(super) const CONDITIONAL: u64 = 1 << 13;
pub(super) const HEADER_FLAGS: u64 = EXPIRES | EXPIRY_CHANGED | HAS_EPOCH | VALUE | HAS_VECTOR | CONDITIONAL;

/// A borrowed [`Entry`] without its contributions. It cannot represent tags, compression, competing expiries or an
/// expiry that was applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header<'a> {
    pub(super) stamp: Stamp,
    pub(super) seen: VersionVector,
    /// `None` for a tombstone.
    pub(super) value: Option<&'a [u8]>,
    pub(super) expires_at_ms: Option<u64>,
    /// The stamp of an expiry that was changed separately from the value.
    pub(super) expiry_stamp: Option<Stamp>,
    pub(super) is_conditional: bool,
}

pub(super) fn kind_flags(kind: Option<Kind>) -> u64 {
    kind.map_or(0, |kind| kind as u64 + 1)
}

#[inline]
pub(super) fn kind_of(flags: u64) -> Option<Kind> {
    KINDS.get(((flags & KIND) as usize).wrapping_sub(1)).copied()
}

/// Reads the flags and the expiry time that [`Header::pack_flags`] wrote.
#[inline(always)]
pub(super) fn unpack_flags(from: &mut &[u8]) -> (u64, Option<u64>) {
    let flags = varint::take(from);
    (flags, (flags & EXPIRES != 0).then(|| varint::take(from)))
}

impl Entry {
    /// Returns the header, or `None` if it cannot represent this entry.
    pub fn header(&self) -> Option<Header<'_>> {
        (self.has_only_header_marks() && !self.has_rivals() && !matches!(self.body, Body::Expired))
            .then(|| self.bare_header())
    }

    /// Returns the header without the parts that it cannot represent.
    pub(super) fn bare_header(&self) -> Header<'_> {
        Header {
            stamp: self.stamp,
            seen: self.seen.clone(),
            value: if let Body::Value(value) = &self.body { Some(value) } else { None },
            expires_at_ms: (self.expires_at_ms != NEVER).then_some(self.expires_at_ms),
            expiry_stamp: self.expiry_register.as_ref().map(|register| register.stamp()),
            is_conditional: self.is_conditional(),
        }
    }

    /// Adopts the version vector and the expiry of this entry's changed header.
    pub(super) fn follow(&mut self, header: &Header<'_>) {
        self.seen.clone_from(&header.seen);
        self.expires_at_ms = header.expires_at_ms.unwrap_or(NEVER);
        self.expiry_register = header.expiry_register();
    }
}

impl<'a> Header<'a> {
    /// Returns the header of the entry that [`Entry::from_parts`] builds. A `value` of `None` is a tombstone.
    #[inline]
    pub fn register(
        stamp: Stamp,
        others: &[Dot],
        value: Option<&'a [u8]>,
        expires_at_ms: Option<u64>,
    ) -> Self {
        let seen = match others {
            [] => VersionVector::from(stamp.dot()),
            _ => VersionVector::from_list([stamp.dot()].into_iter().chain(others.iter().copied()).collect()),
        };
        Self {
            stamp,
            seen,
            value,
            expires_at_ms: expires_at_ms.filter(|at_ms| *at_ms != NEVER),
            expiry_stamp: None,
            is_conditional: false,
        }
    }

    /// Sets whether the value has the mark of a [conditional write](Entry::mark_conditional).
    #[inline]
    #[must_use]
    pub fn conditional(self, is_conditional: bool) -> Self {
        Self { is_conditional, ..self }
    }

    /// Returns [`Entry::is_conditional`].
    #[inline]
    pub fn is_conditional(&self) -> bool {
        self.is_conditional
    }

    /// Returns [`Entry::stamp`].
    #[inline]
    pub fn stamp(&self) -> Stamp {
        self.stamp
    }

    /// Returns [`Entry::seen`].
    #[inline]
    pub fn seen(&self) -> &VersionVector {
        &self.seen
    }

    /// Returns the written value, or `None` for a tombstone.
    #[inline]
    pub fn value(&self) -> Option<&'a [u8]> {
        self.value
    }

    /// Returns the expiry time in Unix milliseconds.
    #[inline]
    pub fn expires_at_ms(&self) -> Option<u64> {
        self.expires_at_ms
    }

    #[inline]
    pub(super) fn newest(&self) -> Stamp {
        self.expiry_stamp.unwrap_or(self.stamp)
    }

    /// Returns [`Entry::version`], given the fingerprint of the contents.
    #[inline]
    pub(super) fn version(&self, contributed: u64) -> u64 {
        fingerprint_of(self.stamp, self.newest()).wrapping_add(contributed).max(1)
    }

    pub(super) fn into_entry(self, contents: Option<Box<Contents>>) -> Entry {
        Entry {
            stamp: self.stamp,
            body: self.value.map_or(Body::Tombstone, |value| Body::Value(Bytes::copy_from_slice(value))),
            expires_at_ms: self.expires_at_ms.unwrap_or(NEVER),
            expiry_register: self.expiry_register(),
            seen: self.seen,
            contents,
            marks: self.is_conditional.then(|| Box::new(Marks { is_conditional: true, ..Marks::default() })),
        }
    }

    fn expiry_register(&self) -> Option<Box<ExpiryRegister>> {
        self.expiry_stamp.map(|stamp| Box::new(ExpiryRegister::LastWriter(stamp)))
    }

    /// Does what [`Entry::set_expiry`] does to a visible entry.
    pub(super) fn set_expiry(&mut self, at_ms: Option<u64>, stamp: Stamp) {
        if let Some(replaced) = self.expiry_stamp.replace(stamp) {
            record_replaced_expiry(&mut self.seen, replaced, stamp);
        }
        self.expires_at_ms = at_ms.filter(|at_ms| *at_ms != NEVER);
    }

    /// Returns whether a new expiry by `writer` would push another writer out of the version vector.
    #[inline]
    pub fn is_pruned_by_expiry(&self, writer: ActorId) -> bool {
        self.seen.len() >= ENTRY_DOTS_LIMIT
            && self
                .expiry_stamp
                .filter(|replaced| replaced.actor != writer)
                .is_some_and(|replaced| self.seen.iter().all(|dot| dot.actor != replaced.actor))
    }

    /// Returns whether a [join](Self::join) would push a writer out of the version vector.
    fn is_pruned_by(&self, other: &Header<'_>) -> bool {
        // An expiry stands for the earlier ones of its writer.
        let writer = |header: &Header<'_>| header.expiry_stamp.map(|stamp| stamp.dot().actor);
        let has_one_writer = writer(self) == writer(other);
        if self.seen.len() + other.seen.len() < ENTRY_DOTS_LIMIT || has_one_writer && self.seen == other.seen
        {
            return false;
        }
        let mut seen = self.seen.clone();
        seen.join(&other.seen);
        if !has_one_writer && let Some(replaced) = self.expiry_stamp.min(other.expiry_stamp) {
            seen.insert(replaced.dot());
        }
        seen.len() > ENTRY_DOTS_LIMIT
    }

    /// Returns whether both headers have one epoch, do not contradict each other, and fit into one version vector.
    pub(super) fn may_join(&self, other: &Header<'_>) -> bool {
        self.stamp == other.stamp
            && self.value == other.value
            && (self.expiry_stamp != other.expiry_stamp || self.expires_at_ms == other.expires_at_ms)
            && !self.is_pruned_by(other)
    }

    /// Merges a header that this one [may join](Self::may_join), as [`Entry::merge`] does. Returns whether anything
    /// changed.
    pub(super) fn join(&mut self, other: &Header<'_>) -> bool {
        let is_later = other.expiry_stamp > self.expiry_stamp;
        let mut changed = is_later;
        self.is_conditional |= other.is_conditional;
        if is_later || !other.seen.iter().all(|dot| self.seen.covers(dot)) {
            let (winner, loser) =
                if is_later { (&other.seen, &self.seen) } else { (&self.seen, &other.seen) };
            let mut seen = winner.clone();
            seen.join(loser);
            changed |= seen != self.seen;
            self.seen = seen;
        }
        if let Some((ours, theirs)) = self.expiry_stamp.zip(other.expiry_stamp) {
            changed |= record_replaced_expiry(&mut self.seen, ours.min(theirs), ours.max(theirs));
        }
        if is_later {
            self.expiry_stamp = other.expiry_stamp;
            self.expires_at_ms = other.expires_at_ms;
        }
        changed
    }

    /// Validates the header of an entry from another node, whose contents have the type `kind`.
    #[inline]
    pub(super) fn check(&self, kind: Option<Kind>) -> Result<(), &'static str> {
        let of_nothing = self.stamp == Stamp::ZERO && kind.is_some() && self.value.is_none();
        if self.stamp.seq == 0 && !of_nothing {
            return Err("its epoch has sequence number zero");
        }
        if !self.seen.is_only(self.stamp.dot()) && !self.has_valid_vector() {
            return Err("its version vector is inconsistent");
        }
        let is_in_order = self.expiry_stamp.is_none_or(|stamp| stamp.seq > 0 && stamp > self.stamp);
        let may_expire = self.value.is_some() || kind.is_some() && self.expiry_stamp.is_some();
        let has_expiry = self.expires_at_ms.is_some() || self.expiry_stamp.is_some();
        if !is_in_order || has_expiry && !may_expire || self.expires_at_ms == Some(NEVER) {
            return Err("its expiry is inconsistent");
        }
        if self.value.is_some() && kind.is_some_and(|kind| kind != Kind::String) {
            return Err("it has a value and a collection");
        }
        if self.is_conditional && self.value.is_none() {
            return Err("it has the mark of a conditional write but no value");
        }
        Ok(())
    }

    fn has_valid_vector(&self) -> bool {
        let is_first_of_actor =
            |dot: Dot| self.seen.iter().filter(|seen| seen.actor == dot.actor).count() == 1;
        self.seen.len() <= ENTRY_DOTS_LIMIT
            && self.seen.covers(self.stamp.dot())
            && self.seen.iter().all(|dot| dot.seq > 0 && is_first_of_actor(dot))
    }

    /// Writes this header's flags together with `others`, and the expiry time.
    #[inline(always)]
    pub(super) fn pack_flags(&self, out: &mut Vec<u8>, others: u64) {
        let flag = |flag, is_set| if is_set { flag } else { 0 };
        let flags = flag(EXPIRES, self.expires_at_ms.is_some())
            | flag(EXPIRY_CHANGED, self.expiry_stamp.is_some())
            | flag(HAS_EPOCH, self.stamp != Stamp::ZERO)
            | flag(VALUE, self.value.is_some())
            | flag(CONDITIONAL, self.is_conditional)
            | flag(HAS_VECTOR, !self.seen.is_only(self.stamp.dot()));
        self.repack_flags(out, flags | others);
    }

    /// Like [`pack_flags`](Self::pack_flags), given the flags with which this header was unpacked.
    #[inline(always)]
    pub(super) fn repack_flags(&self, out: &mut Vec<u8>, flags: u64) {
        varint::put(out, flags);
        if let Some(at_ms) = self.expires_at_ms {
            varint::put(out, at_ms);
        }
    }

    /// Writes the parts that follow the base stamp.
    #[inline(always)]
    pub(super) fn pack(&self, to: &mut Packer<'_>) {
        if self.stamp != Stamp::ZERO {
            to.stamp(self.stamp);
        }
        if !self.seen.is_only(self.stamp.dot()) {
            self.seen.pack(to);
        }
        self.expiry_stamp.into_iter().for_each(|stamp| to.stamp(stamp));
        self.value.into_iter().for_each(|value| to.bytes(value));
    }

    #[inline(always)]
    pub(super) fn unpack(flags: u64, expires_at_ms: Option<u64>, from: &mut Unpacker<'a, '_>) -> Self {
        let stamp = if flags & HAS_EPOCH != 0 { from.stamp() } else { Stamp::ZERO };
        let seen = if flags & HAS_VECTOR != 0 { VersionVector::unpack(from) } else { stamp.dot().into() };
        let expiry_stamp = (flags & EXPIRY_CHANGED != 0).then(|| from.stamp());
        let value = (flags & VALUE != 0).then(|| from.bytes());
        Self { stamp, seen, value, expires_at_ms, expiry_stamp, is_conditional: flags & CONDITIONAL != 0 }
    }
}
