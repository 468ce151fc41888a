//! Restores keys of a snapshot into a running cluster. The keys get new stamps, because the old stamps would
//! lose to the deletes that the restore should undo.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use rumour_crdt::{Entry, Hlc, Stamp};

use super::load::take_libraries;
use super::{Outcome, Snapshots};
use crate::base::database::{JOURNAL, database_of, name_of};
use crate::base::worker;
use crate::cluster::slot::slot_of;
use crate::cluster::slot_set::SlotSet;
use crate::engine::Engine;
use crate::protocols::libraries::Catalog;
use crate::protocols::reads::Access;
use crate::replica::error::CacheError;
use crate::replica::snapshot::protocol::{Reply, Request};
use crate::replica::snapshot::{Activity, Manifest, RestoreOptions, Restored, SnapshotError, plan};
use crate::replica::source::{BATCH_LIMIT, journal};
use crate::replica::store::apply_flush;
use crate::replica::store::invalidations::{Hidden, Invalidations};

const KEYS_PER_BATCH: usize = 256;

impl Snapshots {
    pub(super) async fn rewrite(self: &Arc<Self>, options: &RestoreOptions) -> Outcome<Restored> {
        let manifest = self.archive()?.find(options.number).await?;
        let located = self.locate(&manifest, &self.parties()).await?;
        let readings = plan::readings(&located, &SlotSet::all(), self.peers.me.incarnation)?;
        self.origin().await;
        // The cluster that queued a write has delivered it or still holds it, unless all owners of the key were lost.
        let may_be_undelivered = options.replays_writes || !self.shares_origin(&manifest);
        let mut rewriter = Rewriter {
            engine: self.runtime()?.engine(),
            overwrites: options.overwrites,
            replays_writes: may_be_undelivered && self.is_latest(&manifest).await?,
            flushed: manifest.flushed(),
            invalidations: Invalidations::default(),
            restored: Restored {
                number: manifest.id.number,
                founded: false,
                written: 0,
                skipped: 0,
                withheld_writes: 0,
            },
        };
        // Foreign copies that were in flight to their owners. Each is kept until the owner's entry for the
        // same key is read.
        let mut under_way: BTreeMap<Bytes, Entry> = BTreeMap::new();
        let mut libraries = Catalog::default();
        for (done, reading) in readings.iter().enumerate() {
            self.show(Activity::Reading, done, readings.len());
            let mut part = self.read_part(manifest.id, reading).await?;
            libraries.merge(take_libraries(&mut part)?);
            rewriter.invalidations.note(part.invalidations, Hlc::ZERO);
            rewriter.invalidations.note_folded(part.folded_tags, Hlc::ZERO);
            part.entries.retain(|(key, _)| {
                let name = journal::subject_of(key).unwrap_or(name_of(key));
                reading.slots.contains(slot_of(key)) && name.starts_with(&options.prefix)
            });
            for (key, entry) in &mut part.entries {
                under_way.remove(key).iter().for_each(|other| _ = entry.merge(other));
            }
            match reading.file.slots {
                None => under_way.extend(part.entries),
                Some(_) => rewriter.write(part.entries).await?,
            }
        }
        rewriter.write(under_way.into_iter().collect()).await?;
        if options.prefix.is_empty() {
            self.services.libraries.restore(&libraries, options.overwrites).await.map_err(|error| {
                SnapshotError::Unavailable(format!("the keys are restored, but not the functions: {error}"))
            })?;
        }
        tracing::info!(
            number = manifest.id.number,
            keys = rewriter.restored.written,
            withheld_writes = rewriter.restored.withheld_writes,
            "restored keys from a snapshot as new writes"
        );
        Ok(rewriter.restored)
    }

    /// Returns whether no node knows of a later snapshot; this node's folder may lack some. Only then do
    /// sources still remember all later deletes and refuse older writes.
    async fn is_latest(self: &Arc<Self>, manifest: &Manifest) -> Outcome<bool> {
        let parties = self.parties();
        let replies =
            try_join_all(parties.iter().map(|party| self.call_participant(party, Request::Latest))).await?;
        Ok(replies
            .iter()
            .all(|reply| matches!(reply, Reply::Latest(began_ms) if *began_ms <= Some(manifest.began_ms))))
    }
}

struct Rewriter {
    engine: Engine,
    overwrites: bool,
    /// Whether the writes that are queued in the snapshot go to their sources.
    replays_writes: bool,
    /// The flush stamp and the invalidations recorded while the snapshot was written.
    flushed: Stamp,
    invalidations: Invalidations,
    restored: Restored,
}

impl Rewriter {
    fn failed(&self, error: &CacheError) -> SnapshotError {
        SnapshotError::Unavailable(format!("after {} keys: {error}", self.restored.written))
    }

    async fn write(&mut self, mut entries: Vec<(Bytes, Entry)>) -> Outcome<()> {
        let now_ms = self.engine.now_ms();
        let mut waiting: Vec<_> = entries.extract_if(.., |(key, _)| database_of(key) == JOURNAL).collect();
        waiting.retain(|(_, entry)| journal::unwritten(entry).is_some());
        if !self.replays_writes {
            self.restored.withheld_writes += waiting.len() as u64;
            self.restored.skipped += waiting.len() as u64;
            waiting.clear();
        }
        for waiting in waiting.chunks(BATCH_LIMIT) {
            let taken =
                self.engine.write_saved_journal(waiting).await.map_err(|error| self.failed(&error))?;
            if taken < waiting.len() {
                tracing::warn!(
                    writes = waiting.len() - taken,
                    "sources refused writes that were queued in the snapshot"
                );
            }
            self.restored.written += taken as u64;
            self.restored.skipped += (waiting.len() - taken) as u64;
        }
        entries.retain_mut(|(key, entry)| {
            match self.invalidations.hides_incoming(key, entry.stamp(), entry.tags()) {
                Some(Hidden::ByKey(stamp)) => entry.remove_before(stamp),
                Some(Hidden::ByTag) => return false,
                None => {}
            }
            apply_flush(key, entry, self.flushed) && entry.kind(now_ms).is_some()
        });
        for entries in entries.chunks(KEYS_PER_BATCH) {
            let needed: Vec<&[u8]> =
                entries.iter().filter(|_| !self.overwrites).map(|(key, _)| &key[..]).collect();
            let kept = self.engine.recall(needed, Access::Write).await;
            for (key, entry) in entries {
                let mut written = self.engine.write_as_new(key, entry, self.overwrites);
                // An earlier key of the batch may have caused the first eviction in this key's slot.
                if written == Err(CacheError::Evicted) && kept.check(key).is_ok() {
                    let _recalled = self.engine.recall([&key[..]], Access::Write).await;
                    written = self.engine.write_as_new(key, entry, self.overwrites);
                }
                match written {
                    Ok(true) => self.restored.written += 1,
                    Ok(false) => self.restored.skipped += 1,
                    Err(error) => return Err(self.failed(&error)),
                }
            }
            if let Some(backlog) = self.engine.write_backlog() {
                backlog.await;
            }
            worker::yield_between_steps().await;
        }
        Ok(())
    }
}
