//! What the disk tier needs of its storage.

use std::io;

use async_trait::async_trait;
use bytes::Bytes;

/// Records on a local disk, or what the simulator puts in their place. A number always stands for the same record.
///
/// It begins empty, stays within its size by dropping what is used least, and does its I/O on threads of its own. It may lose or damage any record.
#[async_trait]
pub trait DiskStorage: Send + Sync + 'static {
    /// Writes records, 1 MiB or one record at a time. They can be read once this has returned.
    async fn write(&self, records: Vec<(u64, Bytes)>) -> io::Result<()>;

    /// Reads a record; `None` if it is not there. `is_use`: whether that is a reason to keep it.
    async fn read(&self, number: u64, is_use: bool) -> io::Result<Option<Bytes>>;

    /// Whether a record is there, so that it need not be written again. Does not wait for the disk.
    fn contains(&self, number: u64) -> bool;

    /// How many records are there. Does not wait for the disk.
    fn records(&self) -> usize;

    /// Forgets a record.
    fn remove(&self, number: u64);
}
