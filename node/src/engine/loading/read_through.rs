//! Read-through: loads missing keys from their source.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join, join_all};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::engine::{Access, Engine, LoadAttempt, LoadTurn, check_message_value};
use crate::replica::error::CacheError;
use crate::replica::loads::{Lifetime, LoadOutcome};
use crate::replica::source::{AttachedSource, BATCH_LIMIT, SourceError, WriteMode, journal};

/// A key whose turn to load has come, and the channel for its result.
struct Question<'a> {
    source: &'a Arc<AttachedSource>,
    key: &'a Bytes,
    answer: oneshot::Sender<Result<Option<Bytes>, SourceError>>,
}

impl Engine {
    /// Returns whether any namespace has a source. This is cheap.
    #[inline]
    pub(crate) fn has_sources(&self) -> bool {
        !self.inner.attached.is_empty()
    }

    /// Returns whether a reader must query the key's source. `found` says whether the cache had a value.
    #[inline]
    pub(crate) fn needs_source(&self, key: &[u8], found: bool) -> bool {
        self.inner.journal().source_of(key).is_some() && (!found || self.is_due_for_refresh(key))
    }

    /// Completes the results of cache lookups by loading missing or nearly expired values from their sources.
    pub(crate) fn read_through(
        &self,
        found: Vec<(Bytes, Option<Bytes>)>,
    ) -> BoxFuture<'_, Result<Vec<Option<Bytes>>, CacheError>> {
        Box::pin(async move {
            let mut values = Vec::with_capacity(found.len());
            for found in found.chunks(BATCH_LIMIT) {
                values.extend(self.load_from_sources(found, Lifetime::AsUsual, Duration::ZERO).await?);
            }
            Ok(values)
        })
    }

    /// Loads a batch of keys. Each key waits for its own turn, and the keys that have theirs are loaded
    /// together. Two readers that each waited for all their turns first could deadlock.
    pub(in crate::engine) async fn load_from_sources(
        &self,
        found: &[(Bytes, Option<Bytes>)],
        lifetime: Lifetime,
        jitter: Duration,
    ) -> Result<Vec<Option<Bytes>>, CacheError> {
        let (questions, asked) = mpsc::channel(found.len().max(1));
        let reads: Vec<_> = found
            .iter()
            .map(move |(key, value)| {
                self.load_one(key, value.clone(), self.jittered(key, lifetime, jitter), questions.clone())
            })
            .collect();
        join(join_all(reads), answer(asked)).await.0.into_iter().collect()
    }

    async fn load_one<'a>(
        &'a self,
        key: &'a Bytes,
        found: Option<Bytes>,
        lifetime: Lifetime,
        questions: mpsc::Sender<Question<'a>>,
    ) -> Result<Option<Bytes>, CacheError> {
        let Some(source) = self.inner.journal().source_of(key) else { return Ok(found) };
        // Check the journal before requesting a turn. The source may be paused, and a journal hit is not a
        // load that could show whether the source is healthy.
        match self.unwritten(source, key).await {
            Ok(None) => {}
            Ok(Some(value)) => return Ok(value),
            Err(error) => return found.map(Some).ok_or(error),
        }
        let load = |turn: Box<LoadTurn>| async move {
            let loaded = timeout(turn.time_left(), ask(source, key, &questions)).await;
            let outcome = match loaded.unwrap_or_else(|_| Err(source.timeout_error())) {
                Ok(value) => value.map_or(LoadOutcome::Nothing, LoadOutcome::Value),
                Err(error) if error.is_transient() => LoadOutcome::Failed(error.to_string()),
                // The error is specific to the key. A dropped turn does not count towards pausing the source.
                Err(error) => {
                    self.count_load(key, false);
                    return LoadOutcome::Failed(error.to_string());
                }
            };
            turn.end(outcome, lifetime.into()).await.0
        };
        let outcome = match self.await_turn(key, found.is_some()).await {
            Ok(LoadAttempt::Loads(turn)) => load(turn).await,
            Ok(LoadAttempt::Ended(outcome)) => outcome,
            Err(CacheError::WrongType { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        self.value_after_load(key, found, outcome)
    }

    /// Returns the value, or the deletion, that write-behind has not yet written to the source.
    pub(in crate::engine) async fn unwritten(
        &self,
        source: &AttachedSource,
        key: &[u8],
    ) -> Result<Option<Option<Bytes>>, CacheError> {
        if source.settings.mode != WriteMode::Behind {
            return Ok(None);
        }
        let journal_key = journal::key_for(key);
        let kept = self.prepare([&journal_key[..]], Access::Read, self.level(key, Access::Read)).await?;
        kept.check(&journal_key)?;
        Ok(self.inner.journal().journal_of(key).as_ref().and_then(journal::unwritten))
    }

    /// Waits for this reader's turn to load a key, or for the outcome of another reader's load. If the key
    /// `is_cached`, the turn is for a refresh, and the outcome is [`LoadOutcome::Lost`] if none is due.
    pub(crate) async fn await_turn(&self, key: &Bytes, is_cached: bool) -> Result<LoadAttempt, CacheError> {
        if is_cached {
            return Ok(self
                .turn_to_refresh(key)
                .await
                .map_or(LoadAttempt::Ended(LoadOutcome::Lost), LoadAttempt::Loads));
        }
        loop {
            match self.turn_to_load(key).await? {
                LoadAttempt::Ended(LoadOutcome::Lost) => {}
                wanted => return Ok(wanted),
            }
        }
    }

    /// Returns the value for a reader that `found` this in the cache, and then got the outcome of a load.
    pub(crate) fn value_after_load(
        &self,
        key: &[u8],
        found: Option<Bytes>,
        outcome: LoadOutcome,
    ) -> Result<Option<Bytes>, CacheError> {
        match outcome {
            LoadOutcome::Value(value) => Ok(Some(value)),
            LoadOutcome::Nothing => Ok(None),
            // The cached value is still valid, so a later read can retry the refresh.
            _ if found.is_some() => Ok(found),
            LoadOutcome::Stale(value) => {
                self.count_stale(key);
                Ok(Some(value))
            }
            LoadOutcome::Failed(reason) => Err(CacheError::LoadFailed { reason }),
            LoadOutcome::Lost => Err(CacheError::Unanswered),
        }
    }
}

async fn ask<'a>(
    source: &'a Arc<AttachedSource>,
    key: &'a Bytes,
    questions: &mpsc::Sender<Question<'a>>,
) -> Result<Option<Bytes>, SourceError> {
    let closed = || SourceError::transient(CacheError::Closed);
    let (answer, answered) = oneshot::channel();
    questions.try_send(Question { source, key, answer }).map_err(|_| closed())?;
    let value = answered.await.map_err(|_| closed())??;
    check_message_value(value.as_ref().map_or(0, Bytes::len)).map_err(SourceError::permanent)?;
    Ok(value)
}

/// Loads the waiting keys in one batch per source, until all senders are dropped.
async fn answer(mut asked: mpsc::Receiver<Question<'_>>) {
    let mut waiting = Vec::new();
    while asked.recv_many(&mut waiting, BATCH_LIMIT).await > 0 {
        waiting.retain(|question| !question.answer.is_closed());
        while let Some(source) = waiting.first().map(|first| first.source) {
            let batch: Vec<Question<'_>> =
                waiting.extract_if(.., |question| Arc::ptr_eq(question.source, source)).collect();
            let keys: Vec<&Bytes> = batch.iter().map(|question| question.key).collect();
            let loaded = source.load(&keys).await;
            for (question, result) in batch.into_iter().zip(loaded) {
                // The requester may have timed out.
                let _ = question.answer.send(result);
            }
        }
    }
}
