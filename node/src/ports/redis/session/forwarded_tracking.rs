//! Client-side caching of what a primary or an owner has executed.
//!
//! The client's own node tracks the keys, so that a failover loses no invalidation. It can do so only if it has the
//! version that the primary has shown: otherwise it may have applied the next change already. A foreign key
//! needs no comparison if the node that has read it reports its next change.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rumour_transport::codec;

use super::invalidations::Hold;
use super::key_log::{KeyUse, KeyUses};
use super::tracking::track_key;
use super::{Session, ShownVersion, TrackingMode};
use crate::engine::Access;
use crate::replica::tracking::{Reason, Recipient};

/// The number of foreign keys whose versions are remembered for one client. Its own writes to other foreign keys
/// are reported to it despite `NOLOOP`.
const FOREIGN_READS_LIMIT: usize = 1024;

/// The tracking state of one forwarded job. It stays empty for a client without tracking.
#[derive(Debug, Default)]
pub(crate) struct ForwardedTracking {
    /// With `NOLOOP`, invalidations wait until the primary has reported which changes were the client's own.
    hold: Option<Hold>,
    /// For the keys that the job may write, the versions whose changes the client has been notified of.
    known: BTreeMap<Bytes, ShownVersion>,
    /// The number of change notices that this node had received before the job.
    notices: u64,
    read: BTreeSet<Bytes>,
    /// The keys of the executed commands that may write.
    written: BTreeSet<Bytes>,
    /// The declared keys of the scripts whose replies the client caches, if there are such scripts.
    declared: Option<BTreeSet<Bytes>>,
}

impl ForwardedTracking {
    /// Records the keys of a command whose reply the client caches.
    pub(crate) fn note_read<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) {
        self.read.extend(keys.map(Bytes::copy_from_slice));
    }

    /// Records the keys of a command that may have changed them.
    pub(crate) fn note_write<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) {
        self.written.extend(keys.map(Bytes::copy_from_slice));
    }

    /// Records a script whose reply the client caches.
    pub(crate) fn note_script<'a>(&mut self, declared: impl Iterator<Item = &'a [u8]>) {
        self.declared.get_or_insert_default().extend(declared.map(Bytes::copy_from_slice));
    }
}

impl Session {
    /// Must be called before a job is forwarded that may write the `written` keys.
    pub(crate) fn begin_forwarded<'a>(&self, written: impl Iterator<Item = &'a [u8]>) -> ForwardedTracking {
        let notices = self.engine.replica().tracked.notices();
        let Some(tracking) = self.tracking.as_ref().filter(|tracking| tracking.skips_own) else {
            return ForwardedTracking { notices, ..ForwardedTracking::default() };
        };
        let version = |key: &[u8]| {
            if self.engine.serves_key(key) {
                Some(ShownVersion::of(&self.engine, key))
            } else {
                tracking.foreign_reads.get(key).copied()
            }
        };
        let known =
            BTreeMap::from_iter(written.filter_map(|key| Some((Bytes::copy_from_slice(key), version(key)?))));
        let hold = (!known.is_empty()).then(|| tracking.invalidations.hold());
        ForwardedTracking { hold, known, notices, ..ForwardedTracking::default() }
    }

    /// Tracks what a job has read, and delivers the invalidations that it has delayed. `record` is what follows the
    /// job's replies. It is empty if the primary was lost.
    pub(crate) async fn finish_forwarded(&mut self, job: ForwardedTracking, mut record: &[u8]) {
        let Some(tracking) = &mut self.tracking else {
            return;
        };
        let ForwardedTracking { hold, known, notices, mut read, mut written, declared } = job;
        let uses = codec::decode_next::<KeyUses>(&mut record).ok();
        let reported = codec::decode::<BTreeSet<Bytes>>(record).unwrap_or_default();
        if let Some(uses) = &uses {
            written.retain(|key| uses.keys.get(key).is_some_and(|used| used.is_written));
        }
        // The owner of a foreign key reports the change too, but the client could read its old copy until then.
        self.engine.forget_copies(written.iter().map(|key| &key[..]));
        let own_change = |key: &[u8]| uses.as_ref()?.keys.get(key)?.own_change;
        if let Some(hold) = hold {
            // Other modes stop tracking a key at the client's own write, so that later changes do not matter.
            let is_broadcast = tracking.mode == TrackingMode::Broadcast;
            hold.release(|key| {
                own_change(key).is_some_and(|change| {
                    known.get(key) == Some(&change.before)
                        && (!is_broadcast || ShownVersion::of(&self.engine, key) == change.after)
                })
            });
            written.iter().for_each(|key| _ = tracking.foreign_reads.remove(key));
        }
        match (declared, &uses) {
            (None, _) => {}
            (Some(declared), None) => read.extend(declared),
            (Some(_), Some(uses)) if uses.lacks_script_reads => {
                return tracking.invalidations.push_everything(Reason::default());
            }
            (Some(_), Some(uses)) => {
                read.extend(
                    uses.keys.iter().filter(|(_, used)| used.is_read_by_script).map(|(key, _)| key.clone()),
                );
            }
        }
        let mut cached = Vec::new();
        for key in read.into_iter().filter(|key| own_change(key).is_none_or(|change| change.is_read_again)) {
            match uses.as_ref().and_then(|uses| uses.keys.get(&key)).and_then(KeyUse::cached_version) {
                Some(version) => cached.push((key, version)),
                None => tracking.invalidations.invalidate(&key),
            }
        }
        self.track_versions(cached, &reported, notices).await;
    }

    /// Tracks keys that an owner has read after this many `notices`, and whose next change it reports.
    pub(crate) fn track_relayed<'a>(&self, keys: impl Iterator<Item = &'a [u8]>, notices: u64) {
        let Some(tracking) = &self.tracking else { return };
        for key in keys {
            // A key whose slot has just moved here may have changed since the owner read it.
            if self.engine.serves_key(key)
                || !track_key(&self.engine, key, Some(notices), &tracking.listening)
            {
                tracking.invalidations.invalidate(key);
            }
        }
    }

    /// Tracks the keys that have these versions here or whose changes are `reported`, and invalidates the others.
    async fn track_versions(
        &mut self,
        cached: Vec<(Bytes, ShownVersion)>,
        reported: &BTreeSet<Bytes>,
        notices_before: u64,
    ) {
        let Some(tracking) = &mut self.tracking else { return };
        let engine = &self.engine;
        // An owner sends change notices only for the keys that were read from it.
        let notices = engine.replica().tracked.notices();
        let is_reported = |key: &[u8]| reported.contains(key) && !engine.serves_key(key);
        let keys = Vec::from_iter(cached.iter().map(|(key, _)| &key[..]).filter(|key| !is_reported(key)));
        let pins = engine.recall(keys, Access::Read).await;
        for (key, version) in cached {
            if tracking.foreign_reads.contains_key(&key) && !tracking.listening.tracks(&key) {
                // The client has been notified of a change since it read that version.
                tracking.foreign_reads.remove(&key);
            }
            // Track the key before the comparison, so that no change is missed.
            let is_current = if is_reported(&key) {
                track_key(engine, &key, Some(notices_before), &tracking.listening)
            } else {
                track_key(engine, &key, Some(notices), &tracking.listening)
                    && pins.check(&key).is_ok()
                    && ShownVersion::of(engine, &key) == version
            };
            if !is_current {
                tracking.listening.untrack(&key);
                tracking.invalidations.invalidate(&key);
            } else if tracking.skips_own && !engine.serves_key(&key) {
                if tracking.foreign_reads.len() == FOREIGN_READS_LIMIT {
                    tracking.foreign_reads.clear();
                }
                // The notice of a change between two reads may still be on its way, so the first version counts.
                tracking.foreign_reads.entry(key).or_insert(version);
            }
        }
    }
}
