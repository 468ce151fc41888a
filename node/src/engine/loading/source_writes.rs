//! Client writes of keys that have a source: write-through, and write-behind via the journal.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rumour_crdt::{Entry, Stamp};
use tokio::time::{Instant, timeout_at};

use crate::engine::write::WriteEffect;
use crate::engine::{Access, Engine, PinGuard, check_message_value};
use crate::replica::error::CacheError;
use crate::replica::loads::Lifetime;
use crate::replica::outbox::OutboundChange;
use crate::replica::source::{AttachedSource, BATCH_LIMIT, SourceWrite, WriteMode, journal};
use crate::replica::state::limits::Shortage;

/// Pending writes cannot be evicted, so together they may use only this fraction (1/n) of the memory limit.
const JOURNAL_SHARE: usize = 4;

/// A key and its new value. `None` deletes the key.
pub(crate) type KeyChange = (Bytes, Option<Bytes>);

impl Engine {
    /// Returns whether writes of a key go to a source.
    #[inline]
    pub(crate) fn goes_to_source(&self, key: &[u8]) -> bool {
        self.inner.journal().written_source_of(key).is_some()
    }

    /// Sets and deletes keys whose writes go to a source. Each cached value expires up to `jitter` after `ends_at_ms`.
    /// Returns how many of the keys were cached before.
    pub(crate) fn write_to_sources(
        &self,
        changes: Vec<KeyChange>,
        ends_at_ms: Option<u64>,
        jitter: Duration,
    ) -> BoxFuture<'_, Result<usize, CacheError>> {
        Box::pin(async move {
            if changes.iter().any(|(_, value)| value.is_some()) {
                self.check_memory()?;
            }
            for (key, value) in &changes {
                self.check_any_key(key)?;
                check_message_value(value.as_ref().map_or(0, Bytes::len))?;
                self.inner.journal().written_source_of(key).ok_or(CacheError::NotForSource)?;
            }
            // Only the last write of each key counts.
            let mut changes: Vec<KeyChange> = BTreeMap::from_iter(changes).into_iter().collect();
            let mut cached = 0;
            for source in &self.inner.attached {
                let is_its = |(key, _): &mut KeyChange| self.inner.journal().is_source_of(source, key);
                let its: Vec<KeyChange> = changes.extract_if(.., is_its).collect();
                for changes in its.chunks(BATCH_LIMIT) {
                    // Journal entries belong to no namespace, so use the consistency level of the key.
                    let mut own = self.at(self.level(&changes[0].0, Access::Write).into());
                    let kept = own.prepare_with_journal(changes).await?;
                    cached += changes.iter().filter(|(key, _)| own.exists(key)).count();
                    match source.settings.mode {
                        WriteMode::Behind => own.write_behind(source, changes, ends_at_ms, jitter).await?,
                        _ => own.write_through(source, changes, ends_at_ms, jitter).await?,
                    }
                    drop(kept);
                }
            }
            Ok(cached)
        })
    }

    async fn prepare_with_journal(&self, changes: &[KeyChange]) -> Result<PinGuard, CacheError> {
        let keys: Vec<Bytes> =
            changes.iter().flat_map(|(key, _)| [key.clone(), journal::key_for(key)]).collect();
        let keys: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
        let kept = self.prepare(keys, Access::Read, self.levels.write.unwrap_or_default()).await?;
        self.check_accepts_writes().map(|()| kept)
    }

    async fn write_behind(
        &mut self,
        source: &AttachedSource,
        changes: &[KeyChange],
        ends_at_ms: Option<u64>,
        jitter: Duration,
    ) -> Result<(), CacheError> {
        let writes = changes.iter().map(|(key, value)| (&key[..], value.as_ref().map_or(0, Bytes::len)));
        if self.inner.is_lite() && self.inner.owner_reports(&Shortage::Queue(source.namespace.clone()))
            || !source.dirty.lock().has_room(writes, source.settings.queue_limit, self.queue_bytes_limit())
        {
            source.refused.add(1);
            return Err(CacheError::SourceBehind { namespace: source.namespace.clone() });
        }
        for (key, value) in changes {
            let _open = self.inner.store.open_writes().begin();
            // The clock has already observed every stamp that is stored here.
            let stamp = self.inner.clock.mint(None);
            // Write the journal entry first. A value that reached an owner without it would never be written
            // to the source.
            self.write_journal(key, &journal::dirty(value.as_deref(), stamp));
            self.put_at(key, value.clone(), self.jittered_end(key, ends_at_ms, jitter), stamp);
            self.inner.journal().on_journal_change(key);
        }
        self.confirm().await
    }

    /// Returns the write-behind queues that have no room for even the smallest write.
    pub(crate) fn full_queues(&self) -> impl Iterator<Item = Shortage> {
        let full = self.inner.attached.iter().filter(move |source| {
            let smallest = std::iter::once((&b""[..], 0));
            !source.dirty.lock().has_room(smallest, source.settings.queue_limit, self.queue_bytes_limit())
        });
        full.map(|source| Shortage::Queue(source.namespace.clone()))
    }

    /// Returns the memory limit for the pending writes of one source. Each source has its own share, so one
    /// that is down does not block the others.
    fn queue_bytes_limit(&self) -> usize {
        let sources =
            self.inner.attached.iter().filter(|source| source.settings.mode == WriteMode::Behind).count();
        self.inner.store.bytes_limit() / JOURNAL_SHARE / sources.max(1)
    }

    async fn write_through(
        &mut self,
        source: &AttachedSource,
        changes: &[KeyChange],
        ends_at_ms: Option<u64>,
        jitter: Duration,
    ) -> Result<(), CacheError> {
        let limit = source.settings.time_limit;
        let mark_ms = 2 * limit.as_millis() as u64;
        let deadline = Instant::now() + limit;
        let until_ms = self.now_ms() + mark_ms;
        let mut writes = Vec::new();
        let mut others_until = Vec::new();
        for (key, value) in changes.iter().cloned() {
            // This mark replaces that of another writer, whose statement may still be running.
            others_until.push(
                self.inner.journal().journal_of(&key).and_then(|mark| mark.expiry().at_ms).unwrap_or(0),
            );
            let _open = self.inner.store.open_writes().begin();
            let stamp = self.inner.clock.mint(None);
            self.write_journal(&key, &journal::mark(until_ms, stamp));
            self.put_at(&key, None, None, stamp);
            writes.push(SourceWrite { key, value, stamp });
        }
        self.confirm().await?;
        let results = timeout_at(deadline, source.write(&writes)).await;
        let results = results.unwrap_or_else(|_| vec![Err(source.timeout_error()); writes.len()]);
        for ((SourceWrite { key, stamp, .. }, result), others_ms) in
            writes.iter().zip(&results).zip(others_until)
        {
            let _open = self.inner.store.open_writes().begin();
            match result {
                // The write may still take effect. Set a new mark that runs from now, because the call may
                // have started late and the mark replaces those of other writers.
                Err(error) if error.is_transient() => {
                    self.write_journal(
                        key,
                        &journal::mark(self.now_ms() + mark_ms, self.inner.clock.mint(None)),
                    );
                }
                _ => self.close_journal(key, journal::mark(until_ms, *stamp), others_ms),
            }
            self.put_at(key, None, None, self.inner.clock.mint(None));
        }
        results.into_iter().collect::<Result<(), _>>().map_err(CacheError::SourceFailed)?;
        self.confirm().await?;
        // Read the values back rather than cache them directly, because concurrent writers cannot know which
        // write the source applied last.
        let written: Vec<_> =
            writes.into_iter().filter(|write| write.value.is_some()).map(|write| (write.key, None)).collect();
        let lifetime = ends_at_ms
            .map_or(Lifetime::AsUsual, |at_ms| Lifetime::Millis(at_ms.saturating_sub(self.now_ms())));
        // If this fails, the next reader loads the value.
        let _ = self.load_from_sources(&written, lifetime, jitter).await;
        Ok(())
    }

    /// Sends the pending writes in a snapshot's journal `entries` to their sources. Their stamps keep them
    /// from replacing later writes. Returns the number of writes that a source has accepted or that will be
    /// retried.
    pub(crate) async fn write_saved_journal(&self, entries: &[(Bytes, Entry)]) -> Result<usize, CacheError> {
        let mut taken = 0;
        for source in self.inner.attached.iter().filter(|source| source.settings.mode == WriteMode::Behind) {
            let waits = |(key, entry): &(Bytes, Entry)| {
                let key =
                    journal::subject_of(key).filter(|key| self.inner.journal().is_source_of(source, key))?;
                SourceWrite::waiting(Bytes::copy_from_slice(key), entry)
            };
            let writes: Vec<SourceWrite> = entries.iter().filter_map(waits).collect();
            for (write, result) in writes.iter().zip(source.write(&writes).await) {
                match result {
                    Ok(()) => taken += 1,
                    Err(error) if error.is_transient() => return Err(CacheError::SourceFailed(error)),
                    // The row that this write needs may come later in the snapshot, so queue the write unless
                    // the key is already queued.
                    Err(error) if error.is_conflict() => {
                        if self.unwritten(source, &write.key).await?.is_none() {
                            let change = (write.key.clone(), write.value.clone());
                            self.write_to_sources(vec![change], None, Duration::ZERO).await?;
                        }
                        taken += 1;
                    }
                    Err(_) => {}
                }
                // A value that was loaded in the meantime may be older than this write.
                self.put_at(&write.key, None, None, self.inner.clock.mint(None));
            }
        }
        Ok(taken)
    }

    /// Sets or deletes a key in the cache with a previously issued stamp, unless a later write is already
    /// there.
    pub(crate) fn put_at(&self, key: &[u8], value: Option<Bytes>, ends_at_ms: Option<u64>, stamp: Stamp) {
        let store = &self.inner.store;
        let now_ms = self.now_ms();
        let rules = self.inner.namespaces.now().key_rules(key);
        let ends_at_ms = ends_at_ms.or_else(|| rules.ends_at_ms(now_ms, stamp));
        let changing = store.changing(key);
        store.modify(key, now_ms, |present, _| {
            if present.as_ref().is_none_or(|entry| entry.newest() < stamp) && store.floor(key) < stamp {
                let entry = match value {
                    Some(value) => rules.stored(Entry::value(value, ends_at_ms, stamp, present.as_ref())),
                    None => Entry::tombstone(stamp, present.as_ref()),
                };
                store.replace_entry(key, present, entry);
            }
        });
        self.finish_write(key, WriteEffect::Change(Some(OutboundChange::Whole)), changing);
    }

    /// Writes a key's journal entry, unless the journal has a later one.
    pub(in crate::engine) fn write_journal(&self, key: &[u8], entry: &Entry) {
        let key = journal::key_for(key);
        let store = &self.inner.store;
        let changing = store.changing(&key);
        store.modify(&key, self.now_ms(), |present, _| match present {
            Some(present) => store.change_entry(&key, present, |present| _ = present.merge(entry)),
            None => *present = Some(entry.clone()),
        });
        self.finish_write(&key, WriteEffect::Silent(Some(OutboundChange::Whole)), changing);
    }

    /// Notifies the owners that the source has applied the write in `entry`, and that no other write changes
    /// the source after `settled_ms`.
    pub(crate) fn close_journal(&self, key: &[u8], mut entry: Entry, settled_ms: u64) {
        let _open = self.inner.store.open_writes().begin();
        let stamp = self.inner.clock.mint(Some(entry.newest()));
        entry.set_expiry(Some(stamp.time.millis().max(settled_ms)), stamp);
        entry.expire(stamp.time.millis());
        self.write_journal(key, &entry);
        self.inner.journal().on_journal_change(key);
    }
}
