//! What a source has to do.

use std::fmt::Display;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use rumour_crdt::{Hlc, Stamp};

/// Single loads that the default of [`BackingStore::load_many`] runs at a time.
const LOADS_AT_ONCE: usize = 16;

/// Where the values of a namespace come from, and where they go: a table, a bucket, another service.
///
/// Keys come without the prefix of their namespace. A call that takes longer than its [time limit](super::Source::time_limit) is dropped, and
/// must have no effect after twice that time. A source that is only read needs nothing but [`load`](Self::load).
#[async_trait]
pub trait BackingStore: Send + Sync + 'static {
    /// Returns the value of a key, or `None` if there is none.
    async fn load(&self, key: &[u8]) -> Result<Option<Bytes>, SourceError>;

    /// Returns the values of up to 256 keys, in their order. By default it loads 16 at a time.
    ///
    /// After a permanent error the node splits the batch to find the keys that are at fault. They do not pause the source.
    async fn load_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, SourceError> {
        let loads: Vec<_> = keys.iter().map(|key| self.load(key)).collect();
        stream::iter(loads).buffered(LOADS_AT_ONCE).try_collect().await
    }

    /// Writes up to 256 different keys, and returns a result for each, in their order. If the whole batch fails for good, the node
    /// splits it to find the keys that are at fault.
    ///
    /// A source that keeps stamps leaves a key alone that has the same or a higher one. That counts as success.
    async fn store_many(&self, _writes: &[Write]) -> BatchResult {
        Err(SourceError::permanent("this source is only read"))
    }

    /// The same for deletes. A source that keeps stamps keeps that of the delete until [`purge`](Self::purge), so that an older write
    /// which comes late does not bring the key back.
    async fn remove_many(&self, _deletes: &[Delete]) -> BatchResult {
        Err(SourceError::permanent("this source is only read"))
    }

    /// Forgets deletes with stamps below this one: no older write can come any more. Called about once a minute.
    async fn purge(&self, _below: WriteStamp) -> Result<(), SourceError> {
        Ok(())
    }

    /// Says whether the source can be used in this way. Called when the node starts, which it does not after a permanent error.
    ///
    /// [`WriteMode::Behind`] needs a source that keeps stamps, so it is refused by default.
    async fn check(&self, mode: WriteMode) -> Result<(), SourceError> {
        match mode {
            WriteMode::Never | WriteMode::Through => Ok(()),
            WriteMode::Behind => Err(SourceError::permanent(
                "write-behind needs a source that takes only higher stamps, and says so in `BackingStore::check`",
            )),
        }
    }
}

/// A result for each key of a batch, or why all of it failed.
pub type BatchResult = Result<Vec<Result<(), SourceError>>, SourceError>;

/// Whether and when writes to the cache reach the source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum WriteMode {
    /// They do not: the source is only read.
    #[default]
    Never,
    /// Before the write is acknowledged.
    Through,
    /// Afterwards, in batches.
    Behind,
}

/// A value for the source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// The key, without the prefix of its namespace.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// Its place among the writes of the key.
    pub stamp: WriteStamp,
}

/// A key that the source is to delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delete {
    /// The key, without the prefix of its namespace.
    pub key: Bytes,
    /// Its place among the writes of the key.
    pub stamp: WriteStamp,
}

/// The stamp of a write, as bytes that compare as the writes do: the later one is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteStamp(pub [u8; 24]);

impl WriteStamp {
    pub(crate) fn of(stamp: Stamp) -> Self {
        let words = [stamp.time.bits(), stamp.actor.get(), stamp.seq].map(u64::to_be_bytes);
        Self(std::array::from_fn(|at| words[at / 8][at % 8]))
    }

    /// The lowest one of a time.
    pub(crate) fn at(time: Hlc) -> Self {
        Self::of(Stamp { time, ..Stamp::ZERO })
    }
}

/// Why a source did not do what it was asked, and whether to try again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct SourceError {
    reason: String,
    kind: ErrorKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ErrorKind {
    Transient,
    Conflict,
    Permanent,
}

impl SourceError {
    /// It may work later, by itself or once an operator has helped: the source is down, or a table is missing. A write may have
    /// taken effect all the same.
    pub fn transient(reason: impl Display) -> Self {
        Self { reason: reason.to_string(), kind: ErrorKind::Transient }
    }

    /// The source will never take this key or value, and has changed nothing. Write-behind gives such a write up.
    pub fn permanent(reason: impl Display) -> Self {
        Self { reason: reason.to_string(), kind: ErrorKind::Permanent }
    }

    /// The source refuses this write because of other data, as a foreign key does, and has changed nothing. Write-behind does not
    /// keep the order of keys, so it [retries](super::Source::retry_for) such a write for a while. Elsewhere the error is permanent.
    pub fn conflict(reason: impl Display) -> Self {
        Self { reason: reason.to_string(), kind: ErrorKind::Conflict }
    }

    /// Whether this error was made by [`conflict`](Self::conflict).
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        self.kind == ErrorKind::Conflict
    }

    /// Whether to try again.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        self.kind == ErrorKind::Transient
    }
}
