//! Reads of the replicated state. `now_ms` is the voter's steady time.

use bytes::Bytes;

use super::locks::Lock;
use super::{EarlierGuards, State};
use crate::cluster::lock_group::command::{
    Answer, ClaimId, KeyState, Leased, Name, Query, REQUEST_BYTES_LIMIT,
};
use crate::cluster::lock_group::timers::without_margin;
use crate::cluster::lock_group::{ClaimInfo, LockInfo, LockList, LockTable, StrongPrefixes};

const LISTED_LOCKS_LIMIT: usize = 1000;
const LISTED_CLAIMS_LIMIT: usize = 32;
/// The maximum number of leases in one expiry, and of grants in one reply.
const ITEMS_LIMIT: usize = 1024;

impl State {
    pub(crate) fn answer(&self, query: &Query, now_ms: u64) -> Answer {
        match query {
            Query::Keys(names) => {
                let keys = Vec::from_iter(names.iter().map(|name| self.key_state(name, now_ms)));
                let bytes = keys.iter().filter_map(|key| key.value.as_ref()).map(Bytes::len).sum();
                if bytes > REQUEST_BYTES_LIMIT { Answer::TooLarge(bytes) } else { Answer::Keys(keys) }
            }
            Query::Leader(key) => {
                let election = self.locks.by_name.get(&Name { is_election: true, key: key.clone() });
                let claim = election.and_then(|lock| self.locks.claims.get(&lock.holders.first()?.1));
                Answer::Leader(claim.and_then(|claim| Some((claim.info.clone(), claim.token?))))
            }
            Query::Locks => Answer::Locks(self.list(now_ms)),
        }
    }

    fn key_state(&self, name: &[u8], now_ms: u64) -> KeyState {
        let key = self.keys.get(name);
        // A key stays until its expiry is committed, so some time is always left.
        let ttl_ms = key.and_then(|key| key.lease).map(|lease| self.remaining_ms(lease, now_ms).max(1));
        KeyState { value: key.map(|key| key.value.clone()), version: self.version(name), ttl_ms }
    }

    fn remaining_ms(&self, lease: u64, now_ms: u64) -> u64 {
        without_margin(self.timers.remaining_ms(lease, now_ms))
    }

    fn list(&self, now_ms: u64) -> LockList {
        let claim = |id: &ClaimId| {
            let claim = self.locks.claims.get(id)?;
            let session = self.sessions.get(&id.0);
            Some(ClaimInfo {
                node: session.map_or_else(|| format!("{:016x}", id.0), |session| session.name.to_string()),
                number: claim.order,
                is_shared: claim.is_shared,
                fence: claim.token,
                remaining_ms: self.remaining_ms(claim.lease, now_ms),
            })
        };
        let info = |(name, lock): (&Name, &Lock)| LockInfo {
            name: name.key.escape_ascii().to_string(),
            is_election: name.is_election,
            holders: lock.holders.iter().filter_map(|(_, id)| claim(id)).take(LISTED_CLAIMS_LIMIT).collect(),
            waiters: lock.waiters.values().filter_map(claim).take(LISTED_CLAIMS_LIMIT).collect(),
            waiting: lock.waiters.len() as u64,
        };
        let all = || self.locks.by_name.iter();
        let awaited = all().filter(|(_, lock)| !lock.waiters.is_empty());
        let others = all().filter(|(_, lock)| lock.waiters.is_empty());
        let locks = awaited.chain(others).take(LISTED_LOCKS_LIMIT).map(info).collect();
        LockList { total: self.locks.by_name.len() as u64, locks }
    }

    /// Returns the number and token of a node's claims that were granted after waiting, with tokens above
    /// `after`.
    pub(crate) fn grants(&self, node: u64, after: u64) -> Vec<(u64, u64)> {
        let grants = self.locks.grants.range((node, after.saturating_add(1))..=(node, u64::MAX));
        grants.map(|((_, token), number)| (*number, *token)).take(ITEMS_LIMIT).collect()
    }

    pub(crate) fn due_leases(&self, now_ms: u64) -> Vec<(Leased, u64)> {
        self.timers.due(now_ms).take(ITEMS_LIMIT).collect()
    }

    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        self.timers.next_ms()
    }

    /// Returns how long ago the last lease that this state does not know can have been granted, at least.
    pub(crate) fn quiet_ms(&self, now_ms: u64) -> u64 {
        self.timers.quiet_ms(now_ms)
    }

    /// Returns whether guards that this state does not know may exist.
    pub(crate) fn may_lack_guards(&self, has_all_nodes: bool) -> bool {
        match self.head.guards {
            EarlierGuards::Anywhere => true,
            EarlierGuards::OutsideCluster => !has_all_nodes,
            EarlierGuards::Nowhere => false,
        }
    }

    /// Returns the latest fencing token or version.
    pub(crate) fn token(&self) -> u64 {
        self.head.token
    }

    pub(crate) fn table(&self, strong: &StrongPrefixes) -> LockTable {
        let waiters = self.locks.waits.len() as u64;
        let without_expiry =
            self.keys.iter().filter(|(name, key)| key.lease.is_none() && strong.is_lock(name));
        LockTable {
            holders: self.locks.claims.len() as u64 - waiters,
            waiters,
            keys: self.keys.len() as u64,
            keys_without_expiry: if strong.has_any() { without_expiry.count() as u64 } else { 0 },
            bytes: self.bytes as u64,
        }
    }
}
