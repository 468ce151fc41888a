//! Frees flushed tables and large collections in the background, so that no lock is held and no client waits meanwhile.

use std::collections::VecDeque;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use hashbrown::HashTable;
use rumour_crdt::Data;
use tokio::sync::Notify;

use super::Store;
use super::eviction::budget::Memory;
use super::layout::record::Record;
use crate::base::lock_order::Mutex;
use crate::base::worker;

/// Less garbage than this is freed sooner than another thread would wake up.
const QUEUED_BYTES_MIN: usize = 256 * 1024;
/// While more than this waits, or more than `1 / BACKLOG_SHARE` of the memory limit, whoever makes garbage frees it.
const BACKLOG_BYTES_MAX: usize = 1024 * 1024 * 1024;
const BACKLOG_SHARE: usize = 8;
/// The bytes of records that are freed between two calls of the trim hook.
const BYTES_PER_TRIM: usize = 32 * 1024 * 1024;
/// The hook is not called if more records than this remain. Each may end a gap, and each trim visits all gaps again.
const REMAINING_RECORDS_MAX: usize = 100_000;

/// The memory that one change has removed from the store. It no longer counts as used.
#[derive(Default)]
pub(super) struct Garbage {
    pub(super) tables: Vec<HashTable<Record>>,
    pub(super) records: Vec<Record>,
    pub(super) collections: Vec<Data>,
    pub(super) bytes: usize,
    /// The number of records that a flush has left in the store.
    pub(super) remaining_records: usize,
}

/// The garbage that waits to be freed.
#[derive(Default)]
pub(crate) struct GarbageQueue {
    waiting: Mutex<VecDeque<Garbage>>,
    /// Includes the garbage that is being freed.
    bytes: AtomicUsize,
    queued: Notify,
    /// An engine without a node has no task that would empty the queue.
    has_task: AtomicBool,
    trim_hook: OnceLock<fn()>,
}

impl Garbage {
    /// Frees records and tables in the order of their addresses. The allocator then extends one gap instead of
    /// tracking millions, which is several times faster, and whole pages become free from the start.
    fn free(self, trim: Option<fn()>) {
        let trim = trim.filter(|_| self.remaining_records <= REMAINING_RECORDS_MAX);
        let Self { tables, mut records, collections, .. } = self;
        drop(collections);

        records.reserve_exact(tables.iter().map(HashTable::len).sum());
        let mut emptied = Vec::with_capacity(tables.len());
        for mut table in tables {
            let addr = table.iter().next().map_or(0, |record| std::ptr::from_ref(record).addr());
            records.extend(table.drain());
            emptied.push((addr, table));
        }
        records.sort_unstable_by_key(|record| record.addrs().start);
        emptied.sort_unstable_by_key(|(addr, _)| *addr);

        let mut emptied = emptied.into_iter().peekable();
        let mut untrimmed_bytes = 0;
        for record in records {
            while let Some(table) = emptied.next_if(|(addr, _)| *addr < record.addrs().start) {
                drop(table);
            }
            untrimmed_bytes += record.heap_bytes();
            drop(record);
            if untrimmed_bytes >= BYTES_PER_TRIM
                && let Some(trim) = trim
            {
                trim();
                untrimmed_bytes = 0;
            }
        }
    }
}

impl GarbageQueue {
    /// Frees garbage as it arrives. Never returns.
    pub(crate) async fn run(&self) {
        self.has_task.store(true, Relaxed);
        loop {
            self.queued.notified().await;
            while let Some(garbage) = self.pop() {
                let bytes = garbage.bytes;
                worker::occupy(|| garbage.free(self.trim_hook.get().copied()));
                self.bytes.fetch_sub(bytes, Relaxed);
                tokio::task::yield_now().await;
            }
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Sets the function that returns free pages to the operating system. Only the first call has an effect.
    pub(crate) fn set_trim_hook(&self, trim: fn()) {
        let _ = self.trim_hook.set(trim);
    }

    fn pop(&self) -> Option<Garbage> {
        self.waiting.lock().pop_front()
    }
}

impl Memory {
    /// Frees garbage now or in the background. No shard may be locked.
    pub(super) fn dispose(&self, garbage: Garbage) {
        let queue = &self.garbage;
        let backlog_limit = BACKLOG_BYTES_MAX.min(self.bytes_limit() / BACKLOG_SHARE);
        if garbage.bytes < QUEUED_BYTES_MIN {
            drop(garbage);
        } else if queue.bytes() > backlog_limit || !queue.has_task.load(Relaxed) {
            worker::occupy(|| garbage.free(None));
        } else {
            queue.bytes.fetch_add(garbage.bytes, Relaxed);
            queue.waiting.lock().push_back(garbage);
            queue.queued.notify_one();
        }
    }
}

impl Store {
    pub(crate) fn garbage(&self) -> &GarbageQueue {
        &self.memory.garbage
    }
}

#[cfg(test)]
mod tests;
