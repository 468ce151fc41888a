//! Stores the disk tier's records in a folder, using a marker file and one ring-buffer file.
//!
//! No record survives a restart, so there is no journal and no recovery. Checksums are the caller's
//! responsibility.

mod claim;
mod ring;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;

use self::claim::Claim;
use self::ring::Ring;
use super::DiskStorage;
use super::settings::check_folder_size;

/// The maximum number of I/O threads. Flash is fast only with many reads in flight. Threads start on demand
/// and exit when idle.
const THREADS_MAX: usize = 16;

/// Record storage in a local folder. It keeps two files open, regardless of its size.
///
/// When the storage is full, the oldest records are dropped, but records that were read get a second chance.
/// It holds at most one record per KiB of its size, and each record takes about 80 bytes of memory.
pub struct DiskFolder {
    ring: Arc<Ring>,
    threads: Threads,
    read_turns: Arc<Semaphore>,
    _claim: Claim,
}

impl DiskFolder {
    /// Claims `dir`, creating it if necessary, and removes the records of an earlier run. Other files are
    /// left alone. Disk space is allocated as records are written, up to `max_bytes`.
    ///
    /// # Errors
    /// Fails without removing anything if `max_bytes` is below 16 MB, another node uses the folder, or the
    /// marker is damaged or has an unknown version. Also fails if the folder is not writable.
    pub async fn open(dir: &Path, max_bytes: u64) -> io::Result<Self> {
        check_folder_size(max_bytes)
            .map_err(|message| io::Error::new(io::ErrorKind::InvalidInput, message))?;
        let threads = Threads::new()?;
        let path = dir.to_owned();
        let (claim, file) = threads.run(move || Claim::take(&path)).await.map_err(|error| {
            io::Error::new(error.kind(), format!("cannot use {} for the disk tier: {error}", dir.display()))
        })?;
        // Leave room for the marker and the file system's own blocks.
        let ring = Ring::new(file, max_bytes - max_bytes / 1000);
        let read_turns = Arc::new(Semaphore::new(2 * THREADS_MAX));
        Ok(Self { ring: Arc::new(ring), threads, read_turns, _claim: claim })
    }
}

#[async_trait]
impl DiskStorage for DiskFolder {
    async fn write(&self, records: Vec<(u64, Bytes)>) -> io::Result<()> {
        let ring = Arc::clone(&self.ring);
        self.threads.run(move || ring.write(&records)).await
    }

    async fn read(&self, number: u64, is_use: bool) -> io::Result<Option<Bytes>> {
        // Wait here rather than in the pool, where a cancelled read would stay queued for as long as the disk
        // hangs.
        let turn = Arc::clone(&self.read_turns).acquire_owned().await.map_err(io::Error::other)?;
        let ring = Arc::clone(&self.ring);
        let read = move || {
            let _turn = turn;
            ring.read(number, is_use)
        };
        self.threads.run(read).await
    }

    fn records(&self) -> usize {
        self.ring.records()
    }

    fn contains(&self, number: u64) -> bool {
        self.ring.contains(number)
    }

    fn remove(&self, number: u64) {
        self.ring.remove(number);
    }
}

impl fmt::Debug for DiskFolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskFolder").finish_non_exhaustive()
    }
}

/// A dedicated blocking pool. A stalled disk would fill the caller's pool and prevent it from shutting down.
struct Threads(Option<Runtime>);

impl Threads {
    fn new() -> io::Result<Self> {
        let pool = Builder::new_current_thread()
            .max_blocking_threads(THREADS_MAX)
            .thread_name("rumour-disk")
            .build()?;
        Ok(Self(Some(pool)))
    }

    async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.0.as_ref().expect("taken only when dropped").spawn_blocking(job).await?
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // A plain drop waits for the threads, which panics inside a runtime.
        if let Some(pool) = self.0.take() {
            pool.shutdown_background();
        }
    }
}
