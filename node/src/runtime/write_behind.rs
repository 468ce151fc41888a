//! Writes the journal's pending entries to their sources, and notifies the sources of the deletes that they
//! may forget.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rumour_crdt::Hlc;
use tokio::time::{Instant, sleep, timeout};

use super::Runtime;
use super::snapshots::Snapshots;
use crate::base::worker;
use crate::cluster::slot::slot_of;
use crate::engine::Engine;
use crate::replica::Replica;
use crate::replica::error::NodeError;
use crate::replica::report::events::Event;
use crate::replica::source::{AttachedSource, BATCH_LIMIT, Due, SourceError, SourceWrite, WriteMode};

const TICK: Duration = Duration::from_millis(50);
const CONFLICT_TICK: Duration = Duration::from_millis(250);
/// Delay after a failed write.
const PAUSE: Duration = Duration::from_secs(1);
/// How long a stopping node keeps writing.
const STOP_LIMIT: Duration = Duration::from_secs(5);
const PURGE_INTERVAL: Duration = Duration::from_secs(60);

/// Fails if a source cannot be used as configured. A source that is down does not prevent the node from
/// starting.
pub(super) async fn check_sources(sources: &[Arc<AttachedSource>]) -> Result<(), NodeError> {
    for (source, checked) in sources.iter().zip(join_all(sources.iter().map(|source| source.check())).await) {
        match checked {
            Ok(()) => {}
            Err(error) if error.is_transient() => {
                tracing::warn!(namespace = source.namespace, %error, "a source does not respond");
            }
            Err(error) => {
                return Err(NodeError::Config(format!(
                    "the source of the namespace {:?}: {error}",
                    source.namespace
                )));
            }
        }
    }
    Ok(())
}

impl Runtime {
    pub(super) fn open_sources(self: &Arc<Self>) {
        // This includes write-through sources, because the journal may hold keys from when the source was
        // write-behind.
        for source in self.replica.attached.iter().filter(|source| source.settings.mode != WriteMode::Never) {
            self.peers.spawn(SourceWriter::new(self, source).write_behind_loop());
            self.peers.spawn(SourceWriter::new(self, source).conflict_loop());
            self.peers.spawn(SourceWriter::new(self, source).purge_loop());
        }
    }

    /// Writes all keys that are pending on this node, regardless of which owner's turn it is, because the
    /// others may be stopping too. Returns the number of keys left unwritten.
    pub(super) async fn write_all_dirty(self: &Arc<Self>) -> usize {
        let writers = self.replica.attached.iter().map(|source| SourceWriter::new(self, source));
        join_all(writers.map(SourceWriter::write_all)).await.into_iter().sum()
    }
}

/// Writes the journal's entries for one source.
struct SourceWriter {
    source: Arc<AttachedSource>,
    replica: Arc<Replica>,
    engine: Engine,
    snapshots: Arc<Snapshots>,
}

impl SourceWriter {
    fn new(runtime: &Arc<Runtime>, source: &Arc<AttachedSource>) -> Self {
        Self {
            source: source.clone(),
            replica: runtime.replica.clone(),
            engine: runtime.engine(),
            snapshots: runtime.snapshots.clone(),
        }
    }

    async fn write_behind_loop(self) {
        let source = &self.source;
        self.snapshots.start_decided().await;
        let mut is_checked = false;
        let mut is_failing = false;
        let mut batch_limit = BATCH_LIMIT;
        loop {
            let due = self.keys_to_write();
            if due.is_empty() {
                sleep(TICK).await;
            }
            let mut left = &due[..];
            while let Some(first) = left.first() {
                // Batch keys by failure count, so that keys that failed before do not make others fail.
                let alike = left.iter().take(batch_limit).take_while(|due| due.failures == first.failures);
                let batch: Vec<Bytes> = alike.map(|due| due.key.clone()).collect();
                left = &left[batch.len()..];
                // The source may have been down when the node started.
                let mut written = if is_checked { Ok(()) } else { source.check().await };
                if written.is_ok() {
                    is_checked = true;
                    written = self.write_dirty(&batch).await;
                }
                let was_failing = std::mem::replace(&mut is_failing, written.is_err());
                // Smaller batches isolate a key that keeps failing, and help with a slow source.
                batch_limit =
                    if is_failing { batch.len().div_ceil(2) } else { BATCH_LIMIT.min(2 * batch_limit) };
                if let Err(error) = written {
                    if !was_failing {
                        let namespace = source.namespace.clone();
                        let queued = source.status().queued;
                        tracing::warn!(namespace, queued, %error, "writes are queued for a failing source");
                        self.replica.emit(Event::SourceFailing {
                            namespace,
                            queued,
                            reason: error.to_string(),
                        });
                    }
                    // Every key gets its first attempt without delay. Retries wait, and follow the keys that
                    // are due by then.
                    if first.failures > 0 || !is_checked {
                        sleep(PAUSE).await;
                        break;
                    }
                }
                worker::yield_between_steps().await;
            }
        }
    }

    /// Retries writes that hit a conflict. It runs as a separate task so that they do not delay other keys.
    async fn conflict_loop(self) {
        let source = &self.source;
        let mut retried_at = Instant::now();
        loop {
            sleep(CONFLICT_TICK).await;
            // The write that resolves a conflict may be stuck in the queue of a source that fails or is slow.
            let now = Instant::now();
            let margin = source.settings.retry_for / 2;
            let mut others = self.replica.attached.iter().filter(|other| !Arc::ptr_eq(other, source));
            if others.any(|other| other.dirty.lock().is_behind(margin, now)) {
                source.dirty.lock().restart_conflicts(now);
            }
            let keys = source.dirty.lock().conflicts(retried_at, Instant::now());
            for keys in keys.chunks(BATCH_LIMIT) {
                // The journal entry may have moved to its owners.
                keys.iter().for_each(|key| self.replica.journal().on_journal_change(key));
                // After a transient failure the keys return to `write_behind_loop`, which reports the
                // failure.
                let _ = self.write_dirty(keys).await;
                retried_at = Instant::now();
                worker::yield_between_steps().await;
            }
        }
    }

    /// Records that a write has met a conflict, and returns whether there is time left to retry it.
    fn retries_conflict(&self, write: &SourceWrite, error: &SourceError) -> bool {
        let source = &self.source;
        let Some(waited) = source.dirty.lock().conflicted(&write.key, write.stamp, Instant::now()) else {
            source.conflicts.add(1);
            let so_far = source.conflicts.get();
            if so_far.is_power_of_two() {
                let namespace = &source.namespace;
                let key = write.key.escape_ascii();
                tracing::info!(namespace, %key, %error, so_far, "a write conflicts with other data and will be retried");
            }
            return true;
        };
        // The write that resolves the conflict may wait that long in another source's queue.
        let delay =
            self.replica.attached.iter().map(|source| source.settings.delay).max().unwrap_or_default();
        let has_time = waited < source.settings.retry_for.saturating_add(delay);
        source.rejected.add((!has_time).into());
        has_time
    }

    /// Returns the keys that are due and that no owner ranked before this node is about to write.
    fn keys_to_write(&self) -> Vec<Due> {
        let source = &self.source;
        let mut due = source.dirty.lock().due(Instant::now());
        due.retain(|Due { key, turns, .. }| {
            // The journal entry may have moved to its owners.
            self.replica.journal().on_journal_change(key);
            let order = self.replica.cluster.lock().grant_order(slot_of(key));
            order.iter().take_while(|owner| **owner != self.replica.incarnation).count() <= *turns
        });
        due
    }

    /// Writes these keys to the source. Fails if any write had a transient error. A conflict does not count
    /// as a failure.
    async fn write_dirty(&self, keys: &[Bytes]) -> Result<(), SourceError> {
        let source = &self.source;
        let unwritten = |key: &Bytes| {
            let entry = self.replica.journal().journal_of(key)?;
            Some((SourceWrite::waiting(key.clone(), &entry)?, entry))
        };
        let (writes, entries): (Vec<_>, Vec<_>) = keys.iter().filter_map(unwritten).unzip();
        let mut outcome = Ok(());
        for ((write @ SourceWrite { key, .. }, entry), result) in
            writes.iter().zip(entries).zip(source.write(&writes).await)
        {
            match result {
                Ok(()) => {}
                Err(error) if error.is_transient() => {
                    source.dirty.lock().failed(key);
                    outcome = Err(error);
                    continue;
                }
                Err(error) if error.is_conflict() && self.retries_conflict(write, &error) => continue,
                Err(error) => {
                    // Drop the cached value, so that readers get the source's value.
                    self.engine.put_at(key, None, None, self.replica.clock.mint(None));
                    let namespace = source.namespace.clone();
                    let key = key.escape_ascii().to_string();
                    tracing::error!(namespace, key, error = ?error.to_string(), "dropped a write that its source rejected permanently");
                    self.replica.emit(Event::SourceRejected { namespace, key, reason: error.to_string() });
                }
            }
            // The queueing delay of a later write to this key starts now.
            source.dirty.lock().remove(key);
            self.engine.close_journal(key, entry, 0);
        }
        outcome
    }

    async fn write_all(self) -> usize {
        let source = &self.source;
        let waiting = |key: &Bytes| {
            Some(SourceWrite::waiting(key.clone(), &self.replica.journal().journal_of(key)?)?.stamp)
        };
        let keys = source.dirty.lock().all();
        let writes: Vec<_> = keys.into_iter().filter_map(|key| Some((waiting(&key)?, key))).collect();
        // Writes that peers make from now on are their responsibility.
        let left = || {
            let left = writes.iter().filter(|(stamp, key)| waiting(key) == Some(*stamp));
            left.map(|(_, key)| key.clone()).collect::<Vec<_>>()
        };
        let write = async {
            let mut batch_limit = BATCH_LIMIT;
            while let keys @ [_, ..] = &left()[..] {
                if source.check().await.is_ok() {
                    for keys in keys.chunks(batch_limit) {
                        // Failed keys are retried in the next round.
                        let _ = self.write_dirty(keys).await;
                    }
                    batch_limit = batch_limit.div_ceil(4);
                }
                sleep(TICK).await;
            }
        };
        let _ = timeout(STOP_LIMIT, write).await;
        left().len()
    }

    async fn purge_loop(self) {
        let source = &self.source;
        loop {
            // All owners have seen the deletes up to `agreed`. Loading an earlier snapshot would bring back
            // older writes, so the latest snapshot also bounds the purge.
            // A node that has not found its cluster yet agrees only with itself.
            let is_established = self.replica.cluster.lock().is_established();
            let agreed = if is_established { self.replica.progress().agreed_until() } else { Hlc::ZERO };
            let saved =
                self.snapshots.status().map(|status| status.latest.map_or(0, |latest| latest.began_ms));
            let skew_ms = self.replica.clock.max_skew().as_millis() as u64;
            let below = saved.map_or(agreed, |saved_ms| {
                agreed.min(Hlc::from_parts(saved_ms.saturating_sub(2 * skew_ms), 0))
            });
            // Wait until the statements that began earlier have finished.
            sleep(PURGE_INTERVAL.max(2 * source.settings.time_limit)).await;
            let is_first =
                self.replica.cluster.lock().grant_order(0).first() == Some(&self.replica.incarnation);
            if is_first
                && below > Hlc::ZERO
                && let Err(error) = source.purge(below).await
            {
                tracing::warn!(namespace = source.namespace, %error, "cannot purge old deletes from a source");
            }
        }
    }
}
