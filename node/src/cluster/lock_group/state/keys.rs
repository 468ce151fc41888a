//! Registers and strong keys: versioned strings that change by conditional commits.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{STATE_BYTES_LIMIT, State, quarantine};
use crate::cluster::lock_group::command::{Commit, Expiry, LeaderStamp, Leased, Outcome, Write};

/// The memory that a key takes besides its name and value.
const KEY_BYTES: usize = 256;
/// The number of buckets. A missing key has the version of the last deletion in its bucket, so that no
/// tombstones are needed.
const BUCKETS: u64 = 16_384;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Key {
    pub(super) value: Bytes,
    version: u64,
    /// The number of the lease with which the key expires.
    pub(super) lease: Option<u64>,
    /// Whether a commit has failed on this version.
    is_contended: bool,
}

pub(crate) fn bucket_of(name: &[u8]) -> u16 {
    (xxh3_64(name) % BUCKETS) as u16
}

fn key_bytes(name: &[u8], value: Option<&Bytes>) -> usize {
    value.map_or(0, |value| KEY_BYTES + name.len() + value.len())
}

impl State {
    pub(super) fn version(&self, name: &[u8]) -> u64 {
        let deleted = || self.head.deletions.get(&bucket_of(name)).copied().unwrap_or(0);
        self.keys.get(name).map_or_else(deleted, |key| key.version)
    }

    pub(super) fn commit(&mut self, commit: &Commit, stamp: LeaderStamp) -> Outcome {
        if let Some(refusal) = quarantine(commit.quarantine_ms, stamp) {
            return refusal;
        }
        if let Some((name, _)) = commit.expected.iter().find(|(name, version)| self.version(name) != *version)
        {
            if let Some(key) = self.keys.get_mut(name) {
                key.is_contended = true;
            }
            return Outcome::Conflict;
        }
        let mut freed = 0;
        let mut added = 0;
        for (name, write) in &commit.writes {
            freed += key_bytes(name, self.keys.get(name).map(|key| &key.value));
            added += key_bytes(name, write.value());
        }
        if added > freed && self.bytes + (added - freed) > STATE_BYTES_LIMIT {
            return Outcome::Full;
        }
        let is_contended = |(name, _): &(Bytes, u64)| self.keys.get(name).is_some_and(|key| key.is_contended);
        let is_contended = commit.expected.iter().any(is_contended);
        let version = self.next_token(stamp.now_us);
        commit.writes.iter().for_each(|(name, write)| self.write(name, write, version));
        Outcome::Committed { version, is_contended }
    }

    pub(super) fn expire_key(&mut self, name: &Bytes, lease: u64, now_us: u64) {
        if self.keys.get(name).is_some_and(|key| key.lease == Some(lease)) {
            let version = self.next_token(now_us);
            self.write(name, &Write::Delete, version);
        }
    }

    fn write(&mut self, name: &Bytes, write: &Write, version: u64) {
        let before = self.keys.remove(name);
        self.bytes -= key_bytes(name, before.as_ref().map(|key| &key.value));
        let mut lease = before.and_then(|key| key.lease);
        if let Some(ended) = lease.take_if(|_| !matches!(write, Write::Set(_, Expiry::Keep))) {
            self.timers.cancel(ended);
        }
        let Write::Set(value, expiry) = write else {
            self.head.deletions.insert(bucket_of(name), version);
            return;
        };
        if let Expiry::AfterMs(lease_ms) = expiry {
            lease = Some(self.start_lease(Leased::Key(name.clone()), *lease_ms));
        }
        self.insert_key(name.clone(), Key { value: value.clone(), version, lease, is_contended: false });
    }

    pub(super) fn insert_key(&mut self, name: Bytes, key: Key) {
        self.bytes += key_bytes(&name, Some(&key.value));
        self.keys.insert(name, key);
    }
}
