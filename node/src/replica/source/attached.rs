//! A source attached to a running node: calls it within its time limit and records the results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{Entry, Hlc, Stamp};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::dirty_keys::DirtyKeys;
use super::{BackingStore, BatchResult, Delete, Source, SourceError, Write, WriteMode, WriteStamp, journal};
use crate::base::counters::Counter;
use crate::base::lock_order::{Mutex, rank};
use crate::replica::namespace::{LOAD_LIMIT, NamespaceSettings};

/// Maximum number of keys in one call to a source.
pub(crate) const BATCH_LIMIT: usize = 256;
/// Maximum total size of the values in one call, unless the call has only one value.
const BATCH_BYTES_LIMIT: usize = 4 * 1024 * 1024;
const DELAY_LIMIT: Duration = Duration::from_secs(3600);

/// Statistics of one node's writes to one source. Loads are counted by their namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SourceStatus {
    /// Number of keys on this node that are waiting to be written to the source.
    pub queued: u64,
    /// How long the oldest queued key has waited on this node, in milliseconds.
    pub oldest_ms: u64,
    /// Number of writes and deletes that this node delivered to the source.
    pub written: u64,
    /// Number of writes and deletes that the source rejected permanently.
    pub rejected: u64,
    /// Number of writes that were refused because the queue was full.
    pub refused: u64,
    /// The source's current error. Cleared when the source works again.
    pub error: Option<String>,
}

/// A write of a value, or a delete, for one key.
#[derive(Debug, Clone)]
pub(crate) struct SourceWrite {
    pub(crate) key: Bytes,
    pub(crate) value: Option<Bytes>,
    pub(crate) stamp: Stamp,
}

impl SourceWrite {
    /// Returns the pending write in a key's journal entry, if there is one.
    pub(crate) fn waiting(key: Bytes, entry: &Entry) -> Option<Self> {
        Some(Self { key, value: journal::unwritten(entry)?, stamp: entry.stamp() })
    }
}

#[derive(Debug)]
pub(crate) struct AttachedSource {
    pub(crate) namespace: String,
    pub(crate) prefix: String,
    pub(crate) settings: Source,
    /// The write-behind queue.
    pub(crate) dirty: Mutex<DirtyKeys, rank::DirtyKeys>,
    pub(crate) refused: Counter,
    /// Number of writes that hit a conflict, each counted once.
    pub(crate) conflicts: Counter,
    pub(crate) rejected: Counter,
    written: Counter,
    error: Mutex<Option<String>>,
    /// The error of the latest writes. Kept separately, because a successful read does not show that writes
    /// work.
    write_error: Mutex<Option<String>>,
}

impl AttachedSource {
    /// Validates `settings`, and enables loading for the named namespace.
    pub(crate) fn attach(
        namespace: String,
        settings: Source,
        all: &mut [NamespaceSettings],
    ) -> Result<Self, String> {
        let Some(rules) = all.iter_mut().find(|one| one.name == namespace) else {
            return Err(format!(
                "a source is configured for the namespace {namespace:?}, but there is no such namespace: add \
                 it, with its prefix"
            ));
        };
        if settings.time_limit.is_zero()
            || settings.time_limit > LOAD_LIMIT
            || settings.delay > DELAY_LIMIT
            || settings.queue_limit == 0
        {
            return Err(format!(
                "the source of {namespace:?} needs a time limit of at most {LOAD_LIMIT:?}, a delay of at \
                 most {DELAY_LIMIT:?}, and a queue limit of at least 1"
            ));
        }
        rules.load_within.get_or_insert(settings.time_limit);
        let prefix = rules.prefix.clone();
        let dirty = Mutex::new(DirtyKeys::new(settings.delay));
        Ok(Self {
            namespace,
            prefix,
            settings,
            dirty,
            refused: Default::default(),
            conflicts: Default::default(),
            written: Default::default(),
            rejected: Default::default(),
            error: Default::default(),
            write_error: Default::default(),
        })
    }

    pub(crate) async fn check(&self) -> Result<(), SourceError> {
        let mode = self.settings.mode;
        self.call(|store| async move { store.check(mode).await }).await
    }

    pub(crate) async fn purge(&self, below: Hlc) -> Result<(), SourceError> {
        self.call(|store| async move { store.purge(WriteStamp::at(below)).await }).await
    }

    /// Returns a result for each key. A batch that is rejected is split.
    pub(crate) async fn load(&self, keys: &[&Bytes]) -> Vec<Result<Option<Bytes>, SourceError>> {
        let mut results = Vec::with_capacity(keys.len());
        let mut batches = vec![keys];
        while let Some(batch) = batches.pop() {
            match self.load_batch(batch).await {
                Ok(values) => results.extend(values.into_iter().map(Ok)),
                // The failure of one key is no outage, unless the key before it has failed too.
                Err(error)
                    if error.is_transient()
                        && (batch.len() > 1 || matches!(results.last(), Some(Err(_)))) =>
                {
                    results.resize(keys.len(), Err(error));
                    break;
                }
                Err(error) if batch.len() == 1 => results.push(Err(error)),
                Err(_) => batches.extend(batch.chunks(batch.len().div_ceil(2).max(1)).rev()),
            }
        }
        results
    }

    async fn load_batch(&self, keys: &[&Bytes]) -> Result<Vec<Option<Bytes>>, SourceError> {
        let names: Vec<Bytes> = keys.iter().map(|key| self.name_of(key)).collect();
        let loaded = self.call(|store| async move {
            match &names[..] {
                [name] => store.load(name).await.map(|value| vec![value]),
                names => store.load_many(names).await,
            }
        });
        check_result_count(keys.len(), loaded.await?)
    }

    /// Writes distinct keys and returns a result for each. A batch that is too large or is rejected is split.
    pub(crate) async fn write(&self, writes: &[SourceWrite]) -> Vec<Result<(), SourceError>> {
        let mut results = vec![Ok(()); writes.len()];
        let (values, deletes): (Vec<usize>, Vec<usize>) =
            (0..writes.len()).partition(|at| writes[*at].value.is_some());
        let mut batches = vec![deletes, values];
        let mut outage = None;
        batches.retain(|batch| !batch.is_empty());
        while let Some(mut batch) = batches.pop() {
            let bytes: usize = batch.iter().flat_map(|at| &writes[*at].value).map(Bytes::len).sum();
            let written = match outage.clone() {
                Some(error) => Err(error),
                None if batch.len() > 1 && bytes > BATCH_BYTES_LIMIT => {
                    Err(SourceError::permanent("the batch is too large"))
                }
                None => self.write_uniform_batch(batch.iter().map(|at| &writes[*at]).collect()).await,
            };
            match written {
                Ok(each) => batch.into_iter().zip(each).for_each(|(at, result)| results[at] = result),
                Err(error) if !error.is_transient() && batch.len() > 1 => {
                    batches.extend([batch.split_off(batch.len() / 2), batch]);
                }
                Err(error) => {
                    batch.into_iter().for_each(|at| results[at] = Err(error.clone()));
                    outage = Some(error).filter(SourceError::is_transient);
                }
            }
        }
        if outage.is_none() {
            self.write_conflicts_together(writes, &mut results).await;
        }
        let mut failure = None;
        for result in &results {
            match result {
                Ok(()) => self.written.add(1),
                Err(error) if error.is_transient() => failure = Some(error),
                // A conflict counts as rejected only once its retries are abandoned.
                Err(error) if error.is_conflict() && self.settings.mode == WriteMode::Behind => {}
                Err(_) => self.rejected.add(1),
            }
        }
        *self.write_error.lock() = failure.map(ToString::to_string);
        results
    }

    /// Retries conflicting writes in groups with the same error. Splitting a batch separates writes that only
    /// succeed together, such as two that swap a unique value.
    async fn write_conflicts_together(
        &self,
        writes: &[SourceWrite],
        results: &mut [Result<(), SourceError>],
    ) {
        let mut groups = BTreeMap::<_, Vec<usize>>::new();
        for (at, (write, result)) in writes.iter().zip(&*results).enumerate() {
            if let Err(error) = result
                && error.is_conflict()
            {
                groups.entry((write.value.is_some(), error.to_string())).or_default().push(at);
            }
        }
        for group in groups.into_values().filter(|group| (2..writes.len()).contains(&group.len())) {
            match self.write_uniform_batch(group.iter().map(|at| &writes[*at]).collect()).await {
                Ok(each) => group.into_iter().zip(each).for_each(|(at, result)| results[at] = result),
                Err(error) if error.is_transient() => {
                    group.into_iter().for_each(|at| results[at] = Err(error.clone()));
                }
                Err(_) => {}
            }
        }
    }

    /// Writes a batch that holds either only values or only deletes.
    async fn write_uniform_batch(&self, batch: Vec<&SourceWrite>) -> BatchResult {
        let mut values = Vec::new();
        let mut deletes = Vec::new();
        for write in &batch {
            let key = self.name_of(&write.key);
            let stamp = WriteStamp::of(write.stamp);
            match write.value.clone() {
                Some(value) => values.push(Write { key, value, stamp }),
                None => deletes.push(Delete { key, stamp }),
            }
        }
        let written = self.call(|store| async move {
            if values.is_empty() {
                store.remove_many(&deletes).await
            } else {
                store.store_many(&values).await
            }
        });
        check_result_count(batch.len(), written.await?)
    }

    /// Calls the source within its time limit. The call runs in its own task, so that a panic in user code
    /// does not end a task of the node.
    async fn call<T: Send + 'static, F>(
        &self,
        call: impl FnOnce(Arc<dyn BackingStore>) -> F,
    ) -> Result<T, SourceError>
    where
        F: Future<Output = Result<T, SourceError>> + Send + 'static,
    {
        let result =
            match tokio::spawn(timeout(self.settings.time_limit, call(self.settings.store.clone()))).await {
                Ok(Ok(result)) => result,
                Ok(Err(_)) => Err(self.timeout_error()),
                Err(panic) => Err(SourceError::transient(panic)),
            };
        *self.error.lock() =
            result.as_ref().err().filter(|error| error.is_transient()).map(ToString::to_string);
        result
    }

    pub(crate) fn timeout_error(&self) -> SourceError {
        SourceError::transient(format_args!("the source took more than {:?}", self.settings.time_limit))
    }

    fn name_of(&self, key: &Bytes) -> Bytes {
        key.slice(self.prefix.len()..)
    }

    pub(crate) fn status(&self) -> SourceStatus {
        let error = self.error.lock().clone();
        let error = error.or_else(|| self.write_error.lock().clone());
        let dirty = self.dirty.lock();
        SourceStatus {
            queued: dirty.len() as u64,
            oldest_ms: dirty.oldest().map_or(0, |since| since.elapsed().as_millis() as u64),
            written: self.written.get(),
            rejected: self.rejected.get(),
            refused: self.refused.get(),
            error,
        }
    }
}

fn check_result_count<T>(keys: usize, results: Vec<T>) -> Result<Vec<T>, SourceError> {
    if results.len() == keys {
        Ok(results)
    } else {
        Err(SourceError::transient(format_args!(
            "the source returned {} results for {keys} keys",
            results.len()
        )))
    }
}
