//! The trait that a source implements.

use std::fmt::Display;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use rumour_crdt::{Hlc, Stamp};

/// Number of concurrent loads in the default implementation of [`BackingStore::load_many`].
const LOAD_CONCURRENCY: usize = 16;

/// The system of record for the values of a namespace, such as a table, a bucket or another service.
///
/// Keys are passed without the prefix of their namespace. A call that exceeds its [time
/// limit](super::Source::time_limit) is dropped, and must have no effect after twice that time. A read-only
/// source only needs to implement [`load`](Self::load).
#[async_trait]
pub trait BackingStore: Send + Sync + 'static {
    /// Returns the value of a key, or `None` if there is none.
    async fn load(&self, key: &[u8]) -> Result<Option<Bytes>, SourceError>;

    /// Returns the values of up to 256 keys, in their order. By default it loads 16 at a time.
    ///
    /// After a permanent error the node splits the batch to find the keys that cause it. Those keys do not
    /// pause the source.
    async fn load_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, SourceError> {
        let loads: Vec<_> = keys.iter().map(|key| self.load(key)).collect();
        let mut results = stream::iter(loads).buffered(LOAD_CONCURRENCY);
        let mut values = Vec::with_capacity(keys.len());
        while let Some(result) = results.next().await {
            match result {
                Ok(value) => values.push(value),
                // Other keys load, so the source is not down, and the node should split the batch.
                Err(error) if !values.is_empty() || matches!(results.next().await, Some(Ok(_))) => {
                    return Err(SourceError::permanent(error));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(values)
    }

    /// Writes up to 256 distinct keys, and returns a result for each, in order. If the whole batch fails
    /// permanently, the node splits it to find the keys that cause the failure.
    ///
    /// A source that keeps stamps must skip a key whose stored stamp is equal or higher. That counts as
    /// success.
    async fn store_many(&self, _writes: &[Write]) -> BatchResult {
        Err(SourceError::permanent("this source is read-only"))
    }

    /// Deletes up to 256 distinct keys, following the same rules as `store_many`. A source that keeps stamps
    /// must keep the stamp of a delete until [`purge`](Self::purge), so that a delayed older write does not
    /// bring the key back.
    async fn remove_many(&self, _deletes: &[Delete]) -> BatchResult {
        Err(SourceError::permanent("this source is read-only"))
    }

    /// Forgets the deletes with stamps below this one, because no older write can still arrive. Called about
    /// once a minute.
    async fn purge(&self, _below: WriteStamp) -> Result<(), SourceError> {
        Ok(())
    }

    /// Checks that the source supports `mode`. Called when the node starts; a permanent error prevents the
    /// start.
    ///
    /// [`WriteMode::Behind`] needs a source that keeps stamps, so it is refused by default.
    async fn check(&self, mode: WriteMode) -> Result<(), SourceError> {
        match mode {
            WriteMode::Never | WriteMode::Through => Ok(()),
            WriteMode::Behind => Err(SourceError::permanent(
                "write-behind needs a source that accepts only higher stamps, and confirms this in \
                 `BackingStore::check`",
            )),
        }
    }
}

/// A result for each key of a batch, or the error that failed the whole batch.
pub type BatchResult = Result<Vec<Result<(), SourceError>>, SourceError>;

/// Whether and when writes to the cache reach the source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum WriteMode {
    /// Writes never reach the source, which is read-only.
    #[default]
    Never,
    /// Writes reach the source before they are acknowledged.
    Through,
    /// Writes reach the source in batches after they are acknowledged.
    Behind,
}

/// A value for the source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// The key, without the prefix of its namespace.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The stamp that orders this write among the writes to the key.
    pub stamp: WriteStamp,
}

/// A key that the source is to delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delete {
    /// The key, without the prefix of its namespace.
    pub key: Bytes,
    /// The stamp that orders this delete among the writes to the key.
    pub stamp: WriteStamp,
}

/// The stamp of a write, as bytes that sort in write order: a later write has a greater stamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteStamp(pub [u8; 24]);

impl WriteStamp {
    pub(crate) fn of(stamp: Stamp) -> Self {
        let words = [stamp.time.bits(), stamp.actor.get(), stamp.seq].map(u64::to_be_bytes);
        Self(std::array::from_fn(|at| words[at / 8][at % 8]))
    }

    /// Returns the lowest stamp with this time.
    pub(crate) fn at(time: Hlc) -> Self {
        Self::of(Stamp { time, ..Stamp::ZERO })
    }
}

/// An error from a source, which also indicates whether to retry.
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
    /// Creates an error for a failure that may go away by itself or after an operator's fix, such as an
    /// outage or a missing table. The write may still have taken effect.
    pub fn transient(reason: impl Display) -> Self {
        Self { reason: reason.to_string(), kind: ErrorKind::Transient }
    }

    /// Creates an error for a key or value that the source will never accept. The source has changed nothing.
    /// Write-behind drops such a write.
    pub fn permanent(reason: impl Display) -> Self {
        Self { reason: reason.to_string(), kind: ErrorKind::Permanent }
    }

    /// Creates an error for a write that the source refuses because of other data, for example a foreign key.
    /// The source has changed nothing. Write-behind does not preserve the order across keys, so it
    /// [retries](super::Source::retry_for) such a write for a while. Elsewhere the error is permanent.
    pub fn conflict(reason: impl Display) -> Self {
        Self { reason: reason.to_string(), kind: ErrorKind::Conflict }
    }

    /// Returns whether this error was created by [`conflict`](Self::conflict).
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        self.kind == ErrorKind::Conflict
    }

    /// Returns whether the error is transient, so that a retry may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        self.kind == ErrorKind::Transient
    }
}
