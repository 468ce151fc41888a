//! The storage interface for snapshot files.

use std::fmt::Display;
use std::io;
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;

/// Storage for snapshot files: a folder, a bucket or the simulator's substitute. Names look like
/// `folder/file`. It displays as its location, without secrets.
#[async_trait]
pub trait SnapshotStorage: Display + Send + Sync + 'static {
    /// Creates a file atomically. The file survives a power failure once this call has returned. Fails with
    /// [`io::ErrorKind::AlreadyExists`] if the file exists.
    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<()>;

    /// Reads a file, or the part of `range` that lies within it. Fails with [`io::ErrorKind::NotFound`] if
    /// the file does not exist.
    async fn read(&self, name: &str, range: Option<Range<u64>>) -> io::Result<Bytes>;

    /// Returns the names of all files in snapshot folders. The list may include other names.
    async fn list(&self) -> io::Result<Vec<String>>;

    /// Removes a file, if it exists.
    async fn remove(&self, name: &str) -> io::Result<()>;

    /// Removes a folder and its contents, if it exists.
    async fn remove_folder(&self, folder: &str) -> io::Result<()>;

    /// Returns a count that rises while files are being read or created, if the storage can observe that.
    fn progress(&self) -> u64 {
        0
    }
}
