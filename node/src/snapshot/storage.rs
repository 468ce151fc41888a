//! Where the files of snapshots lie.

use std::fmt::Display;
use std::io;
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;

/// A folder, a bucket, or what the simulator puts in their place. Names look like `folder/file`. It displays as its location, without secrets.
#[async_trait]
pub trait SnapshotStorage: Display + Send + Sync + 'static {
    /// Makes a file, which appears whole or not at all, and outlasts a power cut once this has returned. Fails with
    /// [`io::ErrorKind::AlreadyExists`] if there is one.
    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<()>;

    /// Reads a file, or as much of a range as it has. Fails with [`io::ErrorKind::NotFound`] if there is none.
    async fn read(&self, name: &str, range: Option<Range<u64>>) -> io::Result<Bytes>;

    /// The names of all files in the folders of snapshots. Other names may be among them.
    async fn list(&self) -> io::Result<Vec<String>>;

    /// Removes a file, if it is there.
    async fn remove(&self, name: &str) -> io::Result<()>;

    /// Removes a folder with all that is in it, if it is there.
    async fn remove_folder(&self, folder: &str) -> io::Result<()>;
}
