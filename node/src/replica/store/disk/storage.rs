//! The storage interface of the disk tier.

use std::io;

use async_trait::async_trait;
use bytes::Bytes;

/// Record storage on a local disk, or the simulator's replacement for it. A number always identifies the same
/// record.
///
/// The storage starts empty, stays within its size by dropping the least used records, and does its I/O on
/// its own threads. It may lose or damage any record.
#[async_trait]
pub trait DiskStorage: Send + Sync + 'static {
    /// Writes a batch of at most 1 MiB, or a single larger record. The records are readable once this
    /// returns.
    async fn write(&self, records: Vec<(u64, Bytes)>) -> io::Result<()>;

    /// Reads a record, or returns `None` if it is missing. `is_use` says whether the read counts as a reason
    /// to keep the record.
    async fn read(&self, number: u64, is_use: bool) -> io::Result<Option<Bytes>>;

    /// Returns whether a record is stored, and so need not be written again. Does not wait for the disk.
    fn contains(&self, number: u64) -> bool;

    /// Returns the number of stored records. Does not wait for the disk.
    fn records(&self) -> usize;

    /// Removes a record.
    fn remove(&self, number: u64);
}
