//! The former interface of a [`Splice`], which serves only the latest writer of a key.

#![allow(deprecated, reason = "these types refer to each other")]

use super::{Splice, SplicedIncrement, SplicedPut};
use crate::counter::plain::PlainShare;
use crate::{ActorId, Kind, PackedEntry, PayloadRef, Stamp, WriteRecord};

/// A [`Splice`] for the actor of the latest contribution.
#[deprecated(note = "use `Splice`, which serves any number of writers")]
#[derive(Debug)]
pub struct SoleWriter<'a>(Splice<'a>);

/// The only share of a counter.
#[deprecated(note = "use `Splice::increment`")]
#[derive(Debug)]
pub struct SoleShare<'a> {
    key: &'a Splice<'a>,
    share: PlainShare,
}

/// A put that is about to be made by the actor of the latest contribution.
#[deprecated(note = "use `Splice::put`")]
#[derive(Debug)]
pub struct SoleElement<'a> {
    key: &'a Splice<'a>,
    put: SplicedPut<'a>,
}

impl<'a> SoleWriter<'a> {
    /// See [`Splice::open`]. The version is not needed.
    pub fn open(packed: &PackedEntry<'a>, _version: u64, actor: &'a dyn Fn(u16) -> ActorId) -> Option<Self> {
        Splice::open(packed, actor).map(Self)
    }

    /// Like [`Splice::merge`], for a record that is later than the key, and is by its latest writer.
    pub fn merge(
        &self,
        record: &WriteRecord<'_>,
        now_ms: u64,
        has_merged: &dyn Fn(Stamp) -> bool,
        out: &mut Vec<u8>,
    ) -> Option<u64> {
        let stamp = record.newest();
        let is_next = stamp.actor == self.0.latest.actor && stamp > self.0.newest();
        is_next.then(|| self.0.merge(record, now_ms, has_merged, out))?
    }

    /// Returns `None` unless this is a counter with one share, which is an integer and was never reset.
    pub fn share(&self) -> Option<SoleShare<'_>> {
        let key = &self.0;
        let share =
            (key.kind == Kind::String).then(|| PlainShare::unpack_alone(&mut key.read(key.contents)))??;
        (share.last.actor == key.latest.actor).then_some(SoleShare { key, share })
    }

    /// See [`Splice::put`].
    pub fn element<'b>(&'b self, name: &'b [u8], value: PayloadRef<'b>) -> Option<SoleElement<'b>> {
        let key = &self.0;
        Some(SoleElement { key, put: SplicedPut::new(key, key.latest.actor, name, value)? })
    }
}

impl SoleShare<'_> {
    /// Returns the counter's value.
    pub fn total(&self) -> i64 {
        self.share.sum
    }

    /// See [`Splice::newest`].
    pub fn newest(&self) -> Stamp {
        self.key.newest()
    }

    /// Returns whether an increment by `writer` continues this share.
    pub fn is_continued_by(&self, writer: ActorId) -> bool {
        self.share.last.actor == writer && self.key.has_held_since(self.share.last.seq)
    }

    /// Like [`SplicedIncrement::pack`], for an increment to `total`.
    pub fn advance(&self, stamp: Stamp, total: i64, out: &mut Vec<u8>) -> u64 {
        self.increment_to(total, |increment| increment.pack(stamp, out))
    }

    /// Like [`SplicedIncrement::record`], for an increment to `total`.
    pub fn record<'b>(&self, stamp: Stamp, total: i64, out: &'b mut Vec<u8>) -> Option<WriteRecord<'b>> {
        self.increment_to(total, |increment| increment.record(stamp, out))
    }

    fn increment_to<R>(&self, total: i64, make: impl FnOnce(&SplicedIncrement<'_>) -> R) -> R {
        let made = self.key.with_share(self.share.last.actor, None, |increment| {
            increment.sum = total;
            Some(make(increment))
        });
        made.expect("the share was found before")
    }
}

impl SoleElement<'_> {
    /// See [`SplicedPut::is_new`].
    pub fn is_new(&self) -> bool {
        self.put.is_new()
    }

    /// See [`Splice::newest`].
    pub fn newest(&self) -> Stamp {
        self.key.newest()
    }

    /// Returns whether a put by `writer` continues the run of seen dots.
    pub fn is_continued_by(&self, writer: ActorId) -> bool {
        self.key.latest.actor == writer && self.put.continues_run()
    }

    /// See [`SplicedPut::pack`].
    pub fn advance(&self, stamp: Stamp, out: &mut Vec<u8>) -> u64 {
        self.put.pack(stamp, out)
    }

    /// See [`SplicedPut::record`].
    pub fn record<'b>(&self, stamp: Stamp, out: &'b mut Vec<u8>) -> Option<WriteRecord<'b>> {
        self.put.record(stamp, out)
    }
}
