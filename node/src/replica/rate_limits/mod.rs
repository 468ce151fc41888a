//! The counts of rate limiters. Pure state, without clock or network.
//!
//! Each key has a grow-only counter for each step of its window. A node adds only to its own share of a counter,
//! and shares merge by maximum, so they can arrive late, twice or out of order. The counts are kept apart from the
//! cache: every node needs all of them to answer locally, and a full cache must not evict them.

mod quota;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use ring::digest;
use serde::{Deserialize, Serialize};

pub use quota::{Decision, InvalidQuota, Quota};

/// The memory for counts without a memory limit, and the least with one.
const BYTES_DEFAULT: usize = 64 << 20;
const BYTES_MIN: usize = 1 << 20;
/// The counts take at most one part in this many of the memory limit, in addition to it.
const MEMORY_SHARE: u64 = 16;
/// The memory of a key in both indexes, without its shares.
const KEY_BYTES: usize = 160;
/// The number of keys among which the least used is evicted.
const EVICTION_SAMPLE: usize = 8;
/// The number of shares at which a batch ends.
pub(crate) const BATCH_SHARES: usize = 4096;

/// The identity of one key of one limiter. It is a cryptographic hash, because clients may choose their keys and
/// must not be able to use up the quota of another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct KeyId([u8; 16]);

impl KeyId {
    pub(crate) fn of(limiter: &[u8], quota: Quota, key: &[u8]) -> Self {
        let mut hash = digest::Context::new(&digest::SHA256);
        for part in [&quota.window_ms.to_le_bytes(), &(limiter.len() as u64).to_le_bytes(), limiter, key] {
            hash.update(part);
        }
        Self(hash.finish().as_ref().first_chunk().copied().unwrap_or_default())
    }
}

/// The requests that one incarnation allowed in one step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RateLimitShare {
    /// The Unix time in milliseconds at which the requests leave the window.
    ends_ms: u64,
    node: u64,
    count: u64,
    /// The number of this node's last change to the share, or zero.
    #[serde(skip)]
    change: u64,
}

/// The statistics of the rate limiters on one node, in its [`Status`](crate::Status).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RateLimitStatus {
    /// The number of keys that are being counted, including those that other nodes count.
    pub keys: u64,
    /// The memory that their counts take.
    pub bytes: u64,
    /// The number of requests that this node has allowed.
    pub allowed: u64,
    /// The number of requests that this node has refused.
    pub refused: u64,
    /// The number of keys whose counts were dropped early for lack of memory.
    pub evicted: u64,
}

#[derive(Debug, Default)]
struct Window {
    /// Ordered by end, and then by node.
    shares: Vec<RateLimitShare>,
    /// The number of this node's last change to any share, or zero.
    change: u64,
}

impl Window {
    fn bytes(&self) -> usize {
        KEY_BYTES + self.shares.capacity() * size_of::<RateLimitShare>()
    }

    /// Returns the share of `node` that ends at `ends_ms`, which starts at zero. Drops those that have ended.
    fn share(&mut self, ends_ms: u64, node: u64, now_ms: u64) -> &mut RateLimitShare {
        self.shares.drain(..self.shares.partition_point(|share| share.ends_ms <= now_ms));
        let found = self.shares.binary_search_by_key(&(ends_ms, node), |share| (share.ends_ms, share.node));
        let at = found.unwrap_or_else(|at| {
            // Most keys only ever have one share.
            self.shares.reserve_exact(usize::from(self.shares.is_empty()));
            self.shares.insert(at, RateLimitShare { ends_ms, node, count: 0, change: 0 });
            at
        });
        &mut self.shares[at]
    }

    fn current(&self, now_ms: u64) -> &[RateLimitShare] {
        &self.shares[self.shares.partition_point(|share| share.ends_ms <= now_ms)..]
    }
}

fn sum(shares: &[RateLimitShare]) -> u64 {
    shares.iter().fold(0, |sum, share| sum.saturating_add(share.count))
}

/// How much of the table a peer has been sent.
#[derive(Debug)]
pub(crate) struct Cursor {
    /// Where the first copy of all counts continues, or `None` once it is complete.
    copy: Option<Bound<KeyId>>,
    /// The peer has all of this node's changes up to this number, apart from those that the copy brings.
    sent: u64,
    /// The last change of the last key that was sent. It runs ahead of `sent` while changes fill several batches.
    position: u64,
}

/// The counts that one node knows.
#[derive(Debug)]
pub(crate) struct RateTable {
    me: u64,
    bytes_limit: usize,
    windows: BTreeMap<KeyId, Window>,
    /// The keys that this node has counted, by the number of its last change.
    changed: BTreeMap<u64, KeyId>,
    last_change: u64,
    /// The key at which the search for ended windows continues.
    swept: KeyId,
    status: RateLimitStatus,
}

impl RateTable {
    /// `max_memory` is the node's memory limit, or zero.
    pub(crate) fn new(me: u64, max_memory: u64) -> Self {
        let share = usize::try_from(max_memory / MEMORY_SHARE).unwrap_or(usize::MAX);
        Self {
            me,
            bytes_limit: if max_memory == 0 { BYTES_DEFAULT } else { share.max(BYTES_MIN) },
            windows: BTreeMap::new(),
            changed: BTreeMap::new(),
            last_change: 0,
            swept: KeyId::default(),
            status: RateLimitStatus::default(),
        }
    }

    /// Decides on a request, and counts it if it is allowed.
    pub(crate) fn check(&mut self, key: KeyId, quota: Quota, cost: u64, now_ms: u64) -> Decision {
        let ends_ms = quota.end_of_request(now_ms);
        let shares = self.windows.get(&key).map_or(&[][..], |window| window.current(now_ms));
        // Shares from a clock that was far ahead must not block the key until then.
        let plausible_ms = ends_ms + quota.window_ms.max(1_000);
        let shares = &shares[..shares.partition_point(|share| share.ends_ms <= plausible_ms)];
        let limit = quota.limit;
        let used = sum(shares);
        let until = |ends_ms: u64| Duration::from_millis(ends_ms - now_ms);
        let last_ms = shares.last().map_or(now_ms, |share| share.ends_ms);
        let remaining = limit.saturating_sub(used);
        if cost > remaining {
            let mut left = used;
            let frees_enough = |share: &&RateLimitShare| {
                left = left.saturating_sub(share.count);
                cost <= limit.saturating_sub(left)
            };
            let retry_after = shares.iter().find(frees_enough).map(|share| until(share.ends_ms));
            self.status.refused += 1;
            return Decision {
                is_allowed: false,
                limit,
                remaining,
                retry_after,
                reset_after: until(last_ms),
            };
        }
        if cost > 0 {
            self.count(key, ends_ms, cost, now_ms);
        }
        let reset_after = until(if cost > 0 { last_ms.max(ends_ms) } else { last_ms });
        Decision { is_allowed: true, limit, remaining: remaining - cost, retry_after: None, reset_after }
    }

    /// Like [`check`](Self::check), but leaves the numbers of allowed and refused requests as they are.
    #[cfg(feature = "tower")]
    pub(crate) fn check_internal(&mut self, key: KeyId, quota: Quota, cost: u64, now_ms: u64) -> bool {
        let before = (self.status.allowed, self.status.refused);
        let is_allowed = self.check(key, quota, cost, now_ms).is_allowed;
        (self.status.allowed, self.status.refused) = before;
        is_allowed
    }

    fn count(&mut self, key: KeyId, ends_ms: u64, cost: u64, now_ms: u64) {
        self.status.allowed += 1;
        self.last_change += 1;
        let me = self.me;
        let change = self.last_change;
        self.changed.insert(change, key);
        let before = self.update(key, now_ms, |window| {
            let share = window.share(ends_ms, me, now_ms);
            share.count = share.count.saturating_add(cost);
            share.change = change;
            std::mem::replace(&mut window.change, change)
        });
        self.changed.remove(&before);
    }

    /// Merges shares from a peer.
    pub(crate) fn merge(&mut self, shares: &[(KeyId, RateLimitShare)], now_ms: u64) {
        for (key, theirs) in shares.iter().filter(|(_, share)| share.ends_ms > now_ms) {
            self.update(*key, now_ms, |window| {
                let share = window.share(theirs.ends_ms, theirs.node, now_ms);
                share.count = share.count.max(theirs.count);
            });
        }
    }

    /// Changes the window of a key, and then evicts others until the table fits its memory.
    fn update<R>(&mut self, key: KeyId, now_ms: u64, change: impl FnOnce(&mut Window) -> R) -> R {
        let window = self.windows.entry(key).or_default();
        let before = if window.shares.capacity() == 0 { 0 } else { window.bytes() };
        let result = change(window);
        self.status.bytes += (window.bytes() - before) as u64;
        while self.status.bytes > self.bytes_limit as u64 {
            // Keys are hashes, so the neighbours are a random sample. A flood of new keys thus evicts its own kind,
            // and not the keys that are near their limits.
            let others = self.windows.range(key..).skip(1).chain(self.windows.range(..key));
            let used = others.take(EVICTION_SAMPLE).map(|(key, window)| (sum(window.current(now_ms)), *key));
            let Some((used, victim)) = used.min() else { break };
            self.status.evicted += u64::from(used > 0);
            self.remove(victim);
        }
        result
    }

    fn remove(&mut self, key: KeyId) {
        if let Some(window) = self.windows.remove(&key) {
            self.status.bytes -= window.bytes() as u64;
            self.changed.remove(&window.change);
        }
    }

    /// Drops the keys whose requests have all left the window, among the next `limit` keys.
    pub(crate) fn sweep(&mut self, limit: usize, now_ms: u64) {
        let mut next = self.windows.range(self.swept..);
        let ended = next.by_ref().take(limit).filter(|(_, window)| window.current(now_ms).is_empty());
        let ended = Vec::from_iter(ended.map(|(key, _)| *key));
        self.swept = next.next().map_or_default(|(key, _)| *key);
        ended.into_iter().for_each(|key| self.remove(key));
    }

    /// Returns the cursor of a peer that may know nothing.
    pub(crate) fn cursor(&self) -> Cursor {
        Cursor { copy: Some(Bound::Unbounded), sent: self.last_change, position: self.last_change }
    }

    /// Returns the next shares for a peer: this node's changes, and then more of the first copy. The copy has the
    /// shares of all nodes, so that they outlive a rolling restart.
    pub(crate) fn next_batch(&self, cursor: &mut Cursor, now_ms: u64) -> Vec<(KeyId, RateLimitShare)> {
        let mut batch = Vec::new();
        for (change, key) in self.changed.range(cursor.position + 1..) {
            let shares = self.windows.get(key).into_iter().flat_map(|window| window.current(now_ms));
            batch.extend(shares.filter(|share| share.change > cursor.sent).map(|share| (*key, *share)));
            cursor.position = *change;
            if batch.len() >= BATCH_SHARES {
                return batch;
            }
        }
        cursor.sent = cursor.position;
        for (key, window) in
            cursor.copy.take().into_iter().flat_map(|from| self.windows.range((from, Bound::Unbounded)))
        {
            batch.extend(window.current(now_ms).iter().map(|share| (*key, *share)));
            if batch.len() >= BATCH_SHARES {
                cursor.copy = Some(Bound::Excluded(*key));
                break;
            }
        }
        batch
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.windows.is_empty()
    }

    pub(crate) fn status(&self) -> RateLimitStatus {
        RateLimitStatus { keys: self.windows.len() as u64, ..self.status }
    }
}

#[cfg(test)]
mod tests;
