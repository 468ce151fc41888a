//! Writes evicted entries to the disk and reads them back.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::Entry;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::DiskStorage;
use super::invalidated::Invalidated;
use super::record::DiskRecord;
use super::write_queue::WriteQueue;
use crate::base::counters::Counter;
use crate::base::lock_order::{Mutex, RwLock, rank};
use crate::replica::store::invalidations::{Hidden, Invalidation, Invalidations};

/// The timeout of a read, after which the key counts as evicted.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a read for a snapshot. It is longer because a snapshot cannot fall back on other replicas.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum time that a writer waits in one call for the disk to catch up.
const BACKPRESSURE_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for which individual evictions are collected into one batch.
const BATCH_LINGER: Duration = Duration::from_millis(2);

/// Statistics of a node's disk tier.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DiskStatus {
    /// The maximum size on disk, in bytes.
    pub max_bytes: u64,
    /// The memory used by entries that are waiting to be written, in bytes.
    pub queued_bytes: u64,
    /// The total number of bytes written.
    pub written_bytes: u64,
    /// The number of evicted keys that were read back from disk.
    pub hits: u64,
    /// The number of evicted keys that were not found on disk, for any reason.
    pub misses: u64,
    /// The number of evicted keys that were not written because they were too large, too many arrived at
    /// once, or the write failed.
    pub dropped: u64,
    /// The number of failed or timed-out reads and writes, and of damaged records.
    pub errors: u64,
}

/// An entry that was read back.
pub(crate) struct DiskEntry {
    pub(crate) key: Bytes,
    pub(crate) entry: Entry,
    /// The invalidation that hid the entry while it was on disk, if any.
    pub(crate) hidden: Option<Hidden>,
}

/// The disk tier. Its methods are called under a shard's lock.
pub(crate) struct DiskTier {
    storage: Arc<dyn DiskStorage>,
    max_bytes: u64,
    queue: Mutex<WriteQueue>,
    queued: Notify,
    invalidated: RwLock<Invalidated, rank::DiskInvalidations>,
    counts: Counts,
}

#[derive(Default)]
struct Counts {
    written_bytes: Counter,
    hits: Counter,
    misses: Counter,
    dropped: Counter,
    errors: Counter,
}

impl DiskTier {
    pub(super) fn new(storage: Arc<dyn DiskStorage>, max_bytes: u64, write_rate: u64) -> Self {
        let queue = Mutex::new(WriteQueue::new(write_rate, Instant::now()));
        Self {
            storage,
            max_bytes,
            queue,
            queued: Notify::new(),
            invalidated: RwLock::default(),
            counts: Counts::default(),
        }
    }

    /// Offers an evicted entry for writing. `invalidations` is the in-memory table, which may hide entries
    /// that have not been swept yet.
    pub(crate) fn offer(
        &self,
        key: &[u8],
        hash: u64,
        entry: &Entry,
        was_used: bool,
        invalidations: &Invalidations,
    ) {
        // Read the disk tier's invalidations before the in-memory ones, because they are updated last.
        let (generation, outlived) = {
            let invalidated = self.invalidated.read();
            (invalidated.generation, invalidated.of_key(key))
        };
        let number = number_of(hash, entry.version(), generation);
        if invalidations.hides(key, entry.stamp(), entry.tags()).is_some() || self.storage.contains(number) {
            return;
        }
        let record = DiskRecord { key: Bytes::copy_from_slice(key), entry: entry.clone(), outlived };
        if self.queue.lock().push(number, record, was_used, Instant::now()) {
            self.queued.notify_one();
        } else {
            self.counts.dropped.add(1);
        }
    }

    /// Records invalidations that the in-memory table has already recorded.
    pub(crate) fn invalidate(&self, invalidations: &[Invalidation]) {
        self.invalidated.write().note(invalidations);
    }

    /// Returns whether this exact version of the key with `hash` is queued or stored. Does not read the
    /// record.
    pub(crate) fn has(&self, hash: u64, version: u64) -> bool {
        let number = self.number(hash, version);
        let is_queued = self.queue.lock().get(number).is_some();
        is_queued || self.storage.contains(number)
    }

    pub(crate) fn forget(&self, hash: u64, version: u64) {
        self.storage.remove(self.number(hash, version));
    }

    /// Returns the number of stored records, including superseded versions.
    pub(crate) fn records(&self) -> usize {
        self.storage.records()
    }

    /// Reads an entry in order to bring it back into memory.
    pub(crate) async fn read(&self, hash: u64, version: u64) -> Option<DiskEntry> {
        let stored = self.find(hash, version, true, READ_TIMEOUT).await.unwrap_or_else(|error| {
            // Otherwise the unreadable record would count as stored forever.
            if error.kind() != ErrorKind::TimedOut {
                self.forget(hash, version);
            }
            None
        });
        let is_hit = stored.as_ref().is_some_and(|stored| stored.hidden.is_none());
        (if is_hit { &self.counts.hits } else { &self.counts.misses }).add(1);
        // A partial entry has the same version as the complete entry that it may become in memory. If its
        // record stayed, the complete entry would never be written.
        if stored.as_ref().is_some_and(|stored| stored.entry.is_delta()) {
            self.forget(hash, version);
        }
        stored
    }

    /// Reads an entry for a snapshot, unless it is hidden. This does not count as an access.
    pub(crate) async fn copy(&self, hash: u64, version: u64) -> io::Result<Option<(Bytes, Entry)>> {
        let stored = self.find(hash, version, false, COPY_TIMEOUT).await?;
        Ok(stored.filter(|stored| stored.hidden.is_none()).map(|stored| (stored.key, stored.entry)))
    }

    async fn find(
        &self,
        hash: u64,
        version: u64,
        is_use: bool,
        limit: Duration,
    ) -> io::Result<Option<DiskEntry>> {
        let number = self.number(hash, version);
        let queued = self.queue.lock().get(number);
        let record = match queued {
            Some(record) => Some(Arc::unwrap_or_clone(record)),
            None => self.read_stored(number, is_use, limit).await?,
        };
        let Some(record) = record else { return Ok(None) };
        let invalidated = self.invalidated.read();
        let hidden = invalidated.hides(&record);
        let is_it = number == number_of(hash, record.entry.version(), invalidated.generation);
        if !is_it || hidden.is_none() && invalidated.may_hide(&record) {
            self.storage.remove(number);
            return Ok(None);
        }
        Ok(Some(DiskEntry { key: record.key, entry: record.entry, hidden }))
    }

    async fn read_stored(
        &self,
        number: u64,
        is_use: bool,
        limit: Duration,
    ) -> io::Result<Option<DiskRecord>> {
        let read = timeout(limit, self.storage.read(number, is_use)).await;
        let read = read.unwrap_or_else(|_| Err(io::Error::new(ErrorKind::TimedOut, "a read took too long")));
        let Some(bytes) = read.inspect_err(|error| self.failed(&error.to_string()))? else { return Ok(None) };
        let record = DiskRecord::decode(&bytes, number);
        if record.is_none() {
            self.storage.remove(number);
            self.failed("a record is damaged");
        }
        Ok(record)
    }

    fn number(&self, hash: u64, version: u64) -> u64 {
        number_of(hash, version, self.invalidated.read().generation)
    }

    pub(crate) async fn write_loop(self: Arc<Self>) {
        loop {
            let batch = self.queue.lock().batch();
            if batch.is_empty() {
                self.queued.notified().await;
                sleep(BATCH_LINGER).await;
                continue;
            }
            let encoded: Vec<(u64, Bytes)> = batch
                .iter()
                .filter_map(|(number, record)| Some((*number, record.encode(*number)?)))
                .collect();
            let mut written = encoded.len();
            let bytes = encoded.iter().map(|(_, bytes)| bytes.len() as u64).sum();
            match self.storage.write(encoded).await {
                Ok(()) => self.counts.written_bytes.add(bytes),
                Err(error) => {
                    self.failed(&error.to_string());
                    written = 0;
                }
            }
            self.counts.dropped.add((batch.len() - written) as u64);
            self.queue.lock().done(batch.len(), Instant::now());
        }
    }

    /// Returns whether memory evicts faster than the disk writes.
    pub(crate) fn is_behind(&self) -> bool {
        self.queue.lock().is_behind(Instant::now())
    }

    /// Waits until the disk has caught up, for at most `BACKPRESSURE_TIMEOUT`.
    pub(crate) async fn catch_up(&self) {
        let until = Instant::now() + BACKPRESSURE_TIMEOUT;
        while self.is_behind() && Instant::now() < until {
            sleep(BATCH_LINGER).await;
        }
    }

    fn failed(&self, error: &str) {
        self.counts.errors.add(1);
        // Log only when the error count has doubled.
        if self.counts.errors.get().is_power_of_two() {
            tracing::warn!(
                error,
                so_far = self.counts.errors.get(),
                "the disk tier is failing: keys that it loses are treated as evicted"
            );
        }
    }

    pub(crate) fn status(&self) -> DiskStatus {
        let Counts { written_bytes, hits, misses, dropped, errors } = &self.counts;
        let [written_bytes, hits, misses, dropped, errors] =
            [written_bytes, hits, misses, dropped, errors].map(Counter::get);
        DiskStatus {
            max_bytes: self.max_bytes,
            queued_bytes: self.queue.lock().bytes() as u64,
            written_bytes,
            hits,
            misses,
            dropped,
            errors,
        }
    }
}

fn number_of(hash: u64, version: u64, generation: u64) -> u64 {
    xxh3_64_with_seed([hash, version].map(u64::to_le_bytes).as_flattened(), generation)
}
