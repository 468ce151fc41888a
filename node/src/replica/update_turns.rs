//! The order of the read-modify-writes of each key. Callers queue at their own node, and the first caller of each node
//! queues at the key's primary. Without these turns, the callers nearest to the primary would win every race.
//!
//! Turns at the primary only provide fairness. A write compares the value that it has read, so a lost turn merely
//! causes a retry. Updates of CRDT values queue only at their own node, and rely on that to share an actor.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};
use tokio::time::{Instant, timeout_at};
use xxhash_rust::xxh3::xxh3_64;

use crate::base::lock_order::Mutex;

/// The number of keys with a queue at one primary. Callers of further keys do not wait.
const KEYS_LIMIT: usize = 65_536;
const LEASE_LIMIT: Duration = Duration::from_secs(30);
/// How long callers wait behind one caller of their node. A queue that moves may take longer.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(30);

/// The queues of one node, by the hash of their key.
#[derive(Default)]
pub(crate) struct UpdateTurns {
    callers: Mutex<BTreeMap<u64, Callers>>,
    nodes: Mutex<NodeQueues>,
}

#[derive(Default)]
struct Callers {
    count: usize,
    /// When the latest caller got its turn.
    moved_at: Option<Instant>,
    /// Holds the time at which a caller last gave up waiting for a primary.
    lock: Arc<AsyncMutex<Option<Instant>>>,
}

#[derive(Default)]
struct NodeQueues {
    queues: BTreeMap<u64, Vec<Place>>,
    next_sweep: Option<Instant>,
}

struct Place {
    incarnation: u64,
    expires_at: Instant,
}

/// A caller's place at its own node. Dropping it admits the next caller.
pub(crate) struct CallerGuard {
    turns: Arc<UpdateTurns>,
    hash: u64,
    held: Option<OwnedMutexGuard<Option<Instant>>>,
}

impl UpdateTurns {
    /// Waits for the earlier callers of this node. Returns `None` if one of them keeps its turn for too long.
    pub(crate) async fn enter(self: &Arc<Self>, key: &[u8]) -> Option<CallerGuard> {
        let hash = xxh3_64(key);
        let lock = {
            let mut all = self.callers.lock();
            let callers = all.entry(hash).or_default();
            callers.count += 1;
            callers.lock.clone()
        };
        // The guard exists during the wait, so that a cancelled caller leaves too.
        let mut guard = CallerGuard { turns: self.clone(), hash, held: None };
        let mut turn = pin!(lock.lock_owned());
        let mut since = Instant::now();
        while guard.held.is_none() {
            guard.held = timeout_at(since + HOLDER_TIMEOUT, &mut turn).await.ok();
            let mut all = self.callers.lock();
            let moved_at = &mut all.entry(hash).or_default().moved_at;
            match *moved_at {
                _ if guard.held.is_some() => *moved_at = Some(Instant::now()),
                Some(moved_at) if moved_at > since => since = moved_at,
                _ => return None,
            }
        }
        Some(guard)
    }

    /// Queues a node, or renews its place, for `lease`. Returns the number of nodes ahead of it.
    pub(crate) fn request(&self, key: &[u8], incarnation: u64, lease: Duration, now: Instant) -> usize {
        let mut nodes = self.nodes.lock();
        if nodes.next_sweep.is_none_or(|at| at <= now) {
            nodes.next_sweep = Some(now + LEASE_LIMIT);
            nodes.queues.retain(|_, queue| queue.iter().any(|place| place.expires_at > now));
        }
        let hash = xxh3_64(key);
        if nodes.queues.len() >= KEYS_LIMIT && !nodes.queues.contains_key(&hash) {
            return 0;
        }

        let queue = nodes.queues.entry(hash).or_default();
        queue.retain(|place| place.expires_at > now);
        let expires_at = now + lease.min(LEASE_LIMIT);
        let ahead = queue.iter().take_while(|place| place.incarnation != incarnation).count();
        match queue.get_mut(ahead) {
            Some(place) => place.expires_at = expires_at,
            None => queue.push(Place { incarnation, expires_at }),
        }
        ahead
    }

    /// Removes a node from a key's queue.
    pub(crate) fn release(&self, key: &[u8], incarnation: u64) {
        let mut nodes = self.nodes.lock();
        let Entry::Occupied(mut queue) = nodes.queues.entry(xxh3_64(key)) else { return };
        queue.get_mut().retain(|place| place.incarnation != incarnation);
        if queue.get().is_empty() {
            queue.remove();
        }
    }
}

impl CallerGuard {
    /// Records, for the waiting callers, that this one has given up waiting for a primary.
    pub(crate) fn record_no_primary(&mut self, now: Instant) {
        if let Some(failed_at) = self.held.as_deref_mut() {
            *failed_at = Some(now);
        }
    }

    pub(crate) fn had_no_primary_since(&self, since: Instant) -> bool {
        self.held.as_deref().is_some_and(|failed_at| *failed_at > Some(since))
    }
}

impl Drop for CallerGuard {
    fn drop(&mut self) {
        drop(self.held.take());
        let mut all = self.turns.callers.lock();
        let Entry::Occupied(mut callers) = all.entry(self.hash) else { return };
        callers.get_mut().count -= 1;
        if callers.get().count == 0 {
            callers.remove();
        }
    }
}
