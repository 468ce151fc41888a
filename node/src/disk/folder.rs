//! The disk tier's records in a folder: a marker, and one file that is written round and round.
//!
//! Nothing here outlives a start, so there is no journal and no recovery; checksums are the caller's.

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

/// Has room for the largest record, 9 MiB.
const SIZE_BYTES_MIN: u64 = 16_000_000;
/// Flash is only fast with many reads under way. Threads start on demand and end when idle.
const THREADS_MAX: usize = 16;

/// Records in a folder of the local disk, with two open files whatever the size.
///
/// When it is full the oldest records go, but those that were read get another round. It holds a record for
/// each KiB of its size at most, and each takes about 80 bytes of memory.
pub struct DiskFolder {
    ring: Arc<Ring>,
    threads: Threads,
    read_turns: Arc<Semaphore>,
    _claim: Claim,
}

impl DiskFolder {
    /// Takes `dir`, made if need be, and removes the records of an earlier run. Other files are left alone.
    /// Room on the disk is taken as records come, up to `max_bytes`.
    ///
    /// # Errors
    /// If `max_bytes` is below 16 MB, another node uses the folder, or its marker is damaged or of an unknown
    /// version, in which cases nothing was removed; or if the folder cannot be written.
    pub async fn open(dir: &Path, max_bytes: u64) -> io::Result<Self> {
        if max_bytes < SIZE_BYTES_MIN {
            let message = format!(
                "{max_bytes} bytes are too few for the disk tier: give it {} MB or more",
                SIZE_BYTES_MIN / 1_000_000
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let threads = Threads::new()?;
        let path = dir.to_owned();
        let (claim, file) = threads.run(move || Claim::take(&path)).await.map_err(|error| {
            io::Error::new(error.kind(), format!("cannot use {} for the disk tier: {error}", dir.display()))
        })?;
        // The marker and the file system's own blocks count too.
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
        // Waits here and not in the pool, where a read that was given up would stay for as long as the disk hangs.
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

/// A blocking pool apart from the caller's, which a stalled disk would fill and keep from shutting down.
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
