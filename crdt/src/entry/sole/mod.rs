//! Changes a packed counter or collection that has one writer, by rewriting its bytes in one pass.
//!
//! The packed form and the write record of such a key share their header, apart from its base. So a receiver need
//! not decode a record: it builds the start of the record that would continue its own state, and compares the two.
//! All results equal those of a [`Draft`](crate::Draft).

mod element;
mod share;

use std::fmt;

pub use element::SoleElement;
pub use share::SoleShare;

use super::header::{EXPIRES, EXPIRY_CHANGED, HAS_EPOCH, HAS_VECTOR, KIND, kind_of};
use super::packed::HAS_METADATA;
use super::{PackedEntry, WriteRecord};
use crate::varint::{put, take, unzigzag, zigzag};
use crate::{ActorId, Contents, Hlc, Kind, Stamp};

/// A stamp that equals the base.
const BASE_STAMP: [u8; 3] = [0; 3];

/// A visible packed entry without a written value, opened for the actor of its base stamp.
pub struct SoleWriter<'a> {
    kind: Kind,
    flags: u64,
    expires_at_ms: Option<u64>,
    version: u64,
    base: Stamp,
    /// The packed list of actors.
    actors: &'a [u8],
    actor: &'a dyn Fn(u16) -> ActorId,
    /// The packed epoch, version vector and stamp of the expiry.
    header: &'a [u8],
    /// The place of the actor that has changed the expiry, and the stamp of that change with the base's actor.
    expiry: Option<(u64, Stamp)>,
    unbroken_since: u64,
    contents: &'a [u8],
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
    let place = take(from);
    let seq = take_near(from, base.seq);
    (place, Stamp { time: Hlc::from_bits(take_near(from, base.time.bits())), actor: base.actor, seq })
}

impl<'a> SoleWriter<'a> {
    /// Returns `None` for any other entry. `version` is the entry's.
    #[inline]
    pub fn open(packed: &PackedEntry<'a>, version: u64, actor: &'a dyn Fn(u16) -> ActorId) -> Option<Self> {
        let flags = packed.flags;
        let expires_at_ms = packed.expires_at_ms();
        let known = KIND | EXPIRES | EXPIRY_CHANGED | HAS_EPOCH | HAS_VECTOR | HAS_METADATA;
        // Version 1 may stand for 0, so the next one cannot be derived from it.
        let kind = kind_of(flags).filter(|_| flags & !known == 0 && version != 1)?;
        let (time, mut rest) = packed.rest.split_first_chunk::<8>()?;
        let time = Hlc::from_bits(u64::from_le_bytes(*time));
        let seq = take(&mut rest);
        let actors = rest;
        let mut number = take(&mut rest);
        let base = Stamp { time, actor: actor((number >> 1) as u16), seq };
        while number & 1 == 1 {
            number = take(&mut rest);
        }
        let actors = consumed(actors, rest);
        let header = rest;
        if flags & HAS_EPOCH != 0 {
            take_stamp(&mut rest, base);
        }
        if flags & HAS_VECTOR != 0 {
            for _ in 0..2 * take(&mut rest) {
                take(&mut rest);
            }
        }
        let expiry = (flags & EXPIRY_CHANGED != 0).then(|| take_stamp(&mut rest, base));
        let header = consumed(header, rest);
        let mut unbroken_since = 0;
        if flags & HAS_METADATA != 0 {
            unbroken_since = take(&mut rest);
            // The contents must not be in doubt.
            rest = rest.strip_prefix(&[0])?;
        }
        let contents = rest;
        Some(Self {
            kind,
            flags,
            expires_at_ms,
            version,
            base,
            actors,
            actor,
            header,
            expiry,
            unbroken_since,
            contents,
        })
    }

    /// Appends the packed entry that results from a peer's record at `now_ms` (Unix milliseconds), and returns its
    /// version. Returns `None` unless the record only continues the writer's share or puts one element, and no expiry
    /// or removal may affect it. `out` may have grown even then. See [`Draft::merge`](crate::Draft::merge) for
    /// `has_merged`.
    #[inline]
    pub fn merge(
        &self,
        record: &WriteRecord<'_>,
        now_ms: u64,
        has_merged: &dyn Fn(Stamp) -> bool,
        out: &mut Vec<u8>,
    ) -> Option<u64> {
        let stamp = record.newest();
        let life_ms = now_ms.max(stamp.time.millis());
        if stamp.actor != self.base.actor || self.expires_at_ms.is_some_and(|at_ms| at_ms <= life_ms) {
            return None;
        }
        let start = out.len();
        self.begin_record(stamp, out);
        let contributions = record.as_bytes().strip_prefix(&out[start..])?;
        out.truncate(start);
        match self.kind {
            Kind::String => self.share()?.merge(stamp, contributions, out),
            _ if has_merged(stamp) => None,
            _ => self.merge_put(stamp, contributions, out),
        }
    }

    /// Returns [`Entry::newest`](crate::Entry::newest), given the writer's latest contribution. Returns `None` if
    /// another actor has changed the expiry since.
    #[inline]
    fn newest(&self, latest: Stamp) -> Option<Stamp> {
        match self.expiry {
            Some((0, expiry)) => Some(latest.max(expiry)),
            Some((_, expiry)) if expiry.time >= latest.time => None,
            _ => Some(latest),
        }
    }

    /// Returns the version after the fingerprint of the contributions has changed.
    #[inline]
    fn next_version(&self, fingerprints: [u64; 2]) -> u64 {
        let [before, after] = fingerprints.map(|data| Contents::fingerprint_of(self.kind, data));
        self.version.wrapping_sub(before).wrapping_add(after).max(1)
    }

    /// Appends the parts of a packed entry that precede its contents.
    #[inline]
    fn begin_packed(&self, base: Stamp, out: &mut Vec<u8>) {
        self.put_start(self.flags, base, out);
        out.extend_from_slice(self.actors);
        self.put_header(base, out);
        if self.flags & HAS_METADATA != 0 {
            put(out, self.unbroken_since);
            out.push(0);
        }
    }

    /// Appends the parts of the record of the write `stamp` that precede its contributions.
    fn begin_record(&self, stamp: Stamp, out: &mut Vec<u8>) {
        self.put_start(self.flags & !HAS_METADATA, stamp, out);
        put(out, self.actor_numbers().count() as u64 - 1);
        for number in self.actor_numbers().skip(1) {
            out.extend_from_slice(&(self.actor)(number).get().to_le_bytes());
        }
        self.put_header(stamp, out);
        out.extend_from_slice(&BASE_STAMP);
    }

    /// Returns the record that `bytes` hold.
    fn written<'b>(&self, stamp: Stamp, bytes: &'b [u8]) -> Option<WriteRecord<'b>> {
        let mut epoch = Stamp::ZERO;
        let mut header = self.header;
        if self.flags & HAS_EPOCH != 0 {
            let (place, relative) = take_stamp(&mut header, self.base);
            epoch = Stamp { actor: (self.actor)(self.actor_numbers().nth(place as usize)?), ..relative };
        }
        WriteRecord::written(bytes, epoch, stamp, true)
    }

    fn actor_numbers(&self) -> impl Iterator<Item = u16> {
        let mut rest = self.actors;
        std::iter::from_fn(move || (!rest.is_empty()).then(|| (take(&mut rest) >> 1) as u16))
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

    /// Writes the header relative to another base.
    #[inline]
    fn put_header(&self, base: Stamp, out: &mut Vec<u8>) {
        let seqs = self.base.seq.wrapping_sub(base.seq);
        let times = self.base.time.bits().wrapping_sub(base.time.bits());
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
}

impl fmt::Debug for SoleWriter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SoleWriter")
            .field("kind", &self.kind)
            .field("base", &self.base)
            .finish_non_exhaustive()
    }
}
