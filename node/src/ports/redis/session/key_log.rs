//! A primary's record of the keys that a job has read and written, for a client that tracks them at another node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use rumour_transport::codec;
use serde::{Deserialize, Serialize};

use super::ShownVersion;
use crate::engine::Engine;
use crate::replica::tracking::{Changed, Inbox, ListenerGuard};

/// The size of a record above which further keys are left out, and the size that a key adds besides its name.
const BYTES_LIMIT: usize = 2 * 1024 * 1024;
const KEY_OVERHEAD_BYTES: usize = 64;

/// The record that follows the replies of a job.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct KeyUses {
    pub(super) keys: BTreeMap<Bytes, KeyUse>,
    /// Whether a script has read a key that was left out.
    pub(super) lacks_script_reads: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct KeyUse {
    first_read: Option<ShownVersion>,
    /// Whether a reply may show something other than the recorded version, as after a change during a read.
    is_unsteady: bool,
    pub(super) is_read_by_script: bool,
    /// Whether a write of the job may have changed the key.
    pub(super) is_written: bool,
    /// The job's writes, if the client has chosen `NOLOOP` and nothing else has changed the key meanwhile.
    pub(super) own_change: Option<OwnChange>,
    /// The version before the current command.
    #[serde(skip)]
    latest: ShownVersion,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct OwnChange {
    pub(super) before: ShownVersion,
    pub(super) after: ShownVersion,
    /// Whether a read followed the last write.
    pub(super) is_read_again: bool,
}

impl KeyUse {
    /// Returns the version that the client's copies are up to date with, if that is known.
    pub(super) fn cached_version(&self) -> Option<ShownVersion> {
        self.own_change.map(|change| change.after).or(self.first_read).filter(|_| !self.is_unsteady)
    }
}

/// The record of a running job.
#[derive(Debug, Default)]
pub(crate) struct KeyLog {
    uses: KeyUses,
    bytes: usize,
    /// The incarnation of the client's node, if it can take a list of `reported` keys.
    pub(crate) subscriber: Option<u64>,
    /// The keys whose next change this node reports to the subscriber.
    reported: BTreeSet<Bytes>,
    /// With `NOLOOP`, the changes that are not the job's.
    others: Option<(ListenerGuard, Arc<Inbox>)>,
}

impl KeyLog {
    /// Starts a record for the job that uses `engine`. Its own changes are identified only if `skips_own` is set.
    pub(crate) fn new(engine: &mut Engine, skips_own: bool) -> Self {
        let others = skips_own.then(Arc::<Inbox>::default);
        Self {
            others: others.map(|inbox| {
                let listening = engine.replica().tracked.listen_to_others(Arc::clone(&inbox));
                engine.write_as(Some(&listening));
                (listening, inbox)
            }),
            ..Self::default()
        }
    }

    /// Must be called for each key before its command runs.
    pub(crate) fn begin(&mut self, key: &[u8], version: ShownVersion) {
        if let Some(known) = self.uses.keys.get_mut(key) {
            known.latest = version;
        } else if self.bytes < BYTES_LIMIT {
            self.bytes += key.len() + KEY_OVERHEAD_BYTES;
            self.uses
                .keys
                .insert(Bytes::copy_from_slice(key), KeyUse { latest: version, ..KeyUse::default() });
        }
    }

    /// Must be called after [`begin`](Self::begin), if the command reads the key.
    pub(crate) fn begin_read(&mut self, key: &[u8], engine: &Engine) {
        if let Some(subscriber) = self.subscriber.filter(|_| engine.serves_key(key))
            && let Some((key, _)) = self.uses.keys.get_key_value(key)
        {
            engine.replica().subscriptions.lock().track(subscriber, std::iter::once(&key[..]));
            self.reported.insert(key.clone());
        }
    }

    pub(crate) fn end_read(&mut self, key: &[u8], version: ShownVersion, in_script: bool) {
        let Some(used) = self.uses.keys.get_mut(key) else {
            self.uses.lacks_script_reads |= in_script;
            return;
        };
        used.first_read.get_or_insert(version);
        used.is_unsteady |= version != used.latest;
        used.is_read_by_script |= in_script;
        used.own_change.iter_mut().for_each(|change| change.is_read_again = true);
    }

    /// Records that a reply shows a value from the key's source, which may not be stored.
    pub(crate) fn mark_unsteady(&mut self, key: &[u8]) {
        self.uses.keys.get_mut(key).into_iter().for_each(|used| used.is_unsteady = true);
    }

    /// `is_deferred` says that the write has yet to happen, as for a key with a source.
    pub(crate) fn end_write(&mut self, key: &[u8], after: ShownVersion, is_deferred: bool) {
        let Some(used) = self.uses.keys.get_mut(key) else { return };
        let has_changed = used.latest != after;
        used.is_written |= has_changed || is_deferred;
        if has_changed && self.others.is_some() {
            let before = used.own_change.map_or(used.latest, |change| change.before);
            used.own_change = Some(OwnChange { before, after, is_read_again: false });
        }
    }

    /// Returns the encoded record.
    pub(crate) fn finish(mut self, engine: &Engine) -> Bytes {
        if let Some((_, inbox)) = &self.others {
            let keys = &mut self.uses.keys;
            // A write is visible before its listeners are notified.
            let changing = keys.iter_mut().filter(|(key, _)| engine.has_unqueued_change(key));
            changing.for_each(|(_, used)| used.own_change = None);
            match inbox.take() {
                Some(Changed::Keys(changed)) => {
                    for key in changed {
                        keys.entry(key).and_modify(|used| used.own_change = None);
                    }
                }
                Some(Changed::Everything) => keys.values_mut().for_each(|used| used.own_change = None),
                None => {}
            }
        }
        // Without a record, the client is told to drop what it has read.
        let record = if self.reported.is_empty() {
            codec::encode(&self.uses)
        } else {
            codec::encode(&(&self.uses, &self.reported))
        };
        record.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::SetOptions;
    use crate::engine::testing::engine_at;

    #[test]
    fn write_is_the_jobs_own_only_if_nothing_else_has_changed_the_key() {
        let other = Engine::offline(engine_at(1, 1_000_000));
        let mut engine = other.clone();
        let mut log = KeyLog::new(&mut engine, true);
        for key in [b"a", b"b"] {
            log.begin(key, ShownVersion::of(&engine, key));
            engine.set(key, "own".into(), SetOptions::default()).unwrap();
            log.end_write(key, ShownVersion::of(&engine, key), false);
        }
        other.set(b"b", "other".into(), SetOptions::default()).unwrap();
        let uses: KeyUses = codec::decode(&log.finish(&engine)).unwrap();
        assert!(
            uses.keys.values().map(KeyUse::cached_version).eq([Some(ShownVersion::of(&engine, b"a")), None])
        );
    }
}
