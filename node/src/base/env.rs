//! The node's external dependencies, which the simulator replaces.

use std::sync::Arc;
use std::time::Duration;

use rumour_crdt::{ActorId, Entry, Stamp};
use rumour_transport::{Binding, NodeId};
use tokio::time::Instant;

use super::fault_points::{FaultPoint, Limit};

/// A source of wall time for stamps and expiry. Timers use `tokio::time` instead.
pub trait WallClock: Send + Sync + 'static {
    /// Returns the milliseconds since the Unix epoch. The value may jump and may be wrong.
    fn now_ms(&self) -> u64;

    /// Returns the milliseconds since an arbitrary point, from a monotonic clock that keeps running while the
    /// machine is suspended. The default returns `None`; the node then uses `tokio::time`, which may pause
    /// during suspension.
    fn steady_ms(&self) -> Option<u64> {
        None
    }

    /// Like [`steady_ms`](Self::steady_ms), in microseconds. If its milliseconds begin together with those of
    /// [`now_ms`](Self::now_ms), the writes of different nodes are ordered within a millisecond too.
    fn steady_us(&self) -> Option<u64> {
        self.steady_ms().map(|steady_ms| steady_ms.saturating_mul(1_000))
    }
}

/// The clock of the operating system.
#[derive(Debug, Default, Clone, Copy)]
pub struct SystemClock;

impl WallClock for SystemClock {
    fn now_ms(&self) -> u64 {
        unix_us() / 1_000
    }

    fn steady_ms(&self) -> Option<u64> {
        self.steady_us().map(|steady_us| steady_us / 1_000)
    }

    #[cfg(target_os = "linux")]
    #[inline]
    fn steady_us(&self) -> Option<u64> {
        // The kernel adjusts the rates of both clocks alike, so only a jump of the wall clock changes their distance.
        static SHIFT_US: std::sync::LazyLock<u64> = std::sync::LazyLock::new(|| {
            // A pause between the two readings can only make the distance look shorter.
            let distances = (0..8).filter_map(|_| unix_us().checked_sub(boot_us()?));
            distances.max().unwrap_or(0) % 1_000
        });
        Some(*SHIFT_US + boot_us()?)
    }
}

#[expect(clippy::disallowed_methods, reason = "this is the one place where wall time enters a real node")]
fn unix_us() -> u64 {
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |since| u64::try_from(since.as_micros()).unwrap_or(u64::MAX))
}

/// Reads `CLOCK_BOOTTIME`, which is as cheap as the clock of `tokio::time`.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "no safe function of the standard library reads this clock")]
#[inline]
fn boot_us() -> Option<u64> {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `now` is valid for writes, and the call writes to nothing else.
    let failed = unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut now) };
    let seconds = u64::try_from(now.tv_sec).ok()?;
    let nanoseconds = u64::try_from(now.tv_nsec).ok()?;
    (failed == 0).then_some(seconds * 1_000_000 + nanoseconds / 1_000)
}

/// The reason why a record was removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removal {
    /// The record was deleted or expired, and every owner knows that.
    Collected,
    /// The record was deleted or expired, and some member may not know that.
    Forced,
    /// A peer that had already removed the record reported it as deleted or expired.
    Gone,
    /// This node does not own the record's slot, and the owners have the record.
    Released,
}

/// Observes every change of a node's state. Called synchronously, under the lock of the key's shard.
///
/// Implementations must be fast and must not call back into the node.
pub trait Observer: Send + Sync + 'static {
    /// A local write was stamped and stored.
    fn minted(&self, node: &NodeId, key: &[u8], before: Option<&Entry>, after: &Entry);
    /// An entry from another node was merged.
    fn merged(&self, node: &NodeId, key: &[u8], before: Option<&Entry>, incoming: &Entry, after: &Entry);
    /// Parts of an entry from another node had been removed here before, so that only `kept` is merged.
    fn fenced(&self, _node: &NodeId, _key: &[u8], _sent: &Entry, _kept: &Entry) {}
    /// An entry was invalidated. `before` is the stored entry, or `None` if the entry has just arrived from
    /// another node.
    fn invalidated(&self, _node: &NodeId, _key: &[u8], _before: Option<&Entry>, _after: &Entry) {}
    /// A value was dropped because its expiry took effect.
    fn expired(&self, node: &NodeId, key: &[u8], after: &Entry);
    /// An entry, which may be a tombstone, was evicted to make room or purged as possibly stale.
    /// `unacknowledged` is true if its latest change was still in flight to a connected peer.
    fn evicted(&self, node: &NodeId, key: &[u8], entry: &Entry, unacknowledged: bool);
    /// An entry is about to be [evicted](Self::evicted), because it may lack a write for which a debt stands.
    fn purged(&self, _node: &NodeId, _key: &[u8], _entry: &Entry) {}
    /// A recall for a write has found no current copy, so the key starts empty. These owners have answered, each to a
    /// request that was sent at `asked` or later.
    fn reset(&self, _node: &NodeId, _key: &[u8], _answered: &[ActorId], _asked: Instant) {}
    /// An entry from another node was not stored, because it may be older than an evicted entry or a part of one.
    fn discarded(&self, _node: &NodeId, _key: &[u8], _entry: &Entry) {}
    /// The flush watermark advanced; entries stamped at or before it are deleted.
    fn flushed(&self, node: &NodeId, watermark: Stamp);
    /// A rollback has replaced a key by its state at the new primary, apart from unrouted writes.
    fn restored(&self, _node: &NodeId, _key: &[u8], _before: Option<&Entry>, _after: Option<&Entry>) {}
    /// Like [`restored`](Self::restored), which it calls by default, with a test for the writes that were routed.
    fn restored_routed(
        &self,
        node: &NodeId,
        key: &[u8],
        before: Option<&Entry>,
        after: Option<&Entry>,
        _is_routed: &dyn Fn(Stamp) -> bool,
    ) {
        self.restored(node, key, before, after);
    }
    /// A rollback has lowered the flush watermark.
    fn flush_undone(&self, _node: &NodeId, _watermark: Stamp) {}
    /// The node has rolled back to the state that the incarnation `source` had at `began` or later. `is_routed`
    /// recognises the writes that it may have undone.
    fn rolled_back(
        &self,
        _node: &NodeId,
        _source: ActorId,
        _began: Instant,
        _is_routed: &dyn Fn(Stamp) -> bool,
    ) {
    }
    /// A record was removed, and the node no longer stores anything for its key.
    fn removed(&self, node: &NodeId, key: &[u8], entry: &Entry, why: Removal);
    /// The node has reported that these slots may have lost writes which a quorum acknowledged.
    fn slots_lost(&self, _node: &NodeId, _slots: &[u16]) {}
    /// The node made progress with a configuration, a purge or a repair. The text is a human-readable trace
    /// message.
    fn progress(&self, _node: &NodeId, _what: std::fmt::Arguments<'_>) {}
    /// A peer has sent the node a large purge debt with this hash.
    fn large_debt_received(&self, _node: &NodeId, _fingerprint: u128) {}
    /// The node has added this many evicted writes to its debts.
    fn debts_recorded(&self, _node: &NodeId, _writes: u64) {}
    /// The node has searched this many of its keys for those that a debt names.
    fn debt_applied(&self, _node: &NodeId, _searched_keys: u64) {}
    /// A timer of the node fired.
    fn timer(&self, node: &NodeId, name: &'static str);
    /// Returns how long the node waits at a fault point that it has reached.
    fn delay_at(&self, _point: FaultPoint) -> Duration {
        Duration::ZERO
    }
    /// Returns whether the operation at a fault point fails.
    fn fails_at(&self, _point: FaultPoint) -> bool {
        false
    }
    /// Returns a lower value for a limit, at least 1, or `None` to keep the normal value.
    fn lowered(&self, _limit: Limit) -> Option<usize> {
        None
    }
}

/// Returns the bytes that a node may use, if that is known.
pub(crate) type AvailableMemory = Arc<dyn Fn() -> Option<u64> + Send + Sync>;

/// Everything that differs between a real node and a simulated one.
#[derive(Clone)]
pub struct Environment {
    /// The source of wall time.
    pub wall: Arc<dyn WallClock>,
    /// An optional observer of the node's state.
    pub observer: Option<Arc<dyn Observer>>,
    /// Seed of the node's random numbers; `None` takes one from the operating system.
    pub seed: Option<u64>,
    /// The datagram socket to use in place of one bound to the listen address.
    pub binding: Option<Binding>,
    /// The memory of the node's container or machine.
    pub memory: AvailableMemory,
}

impl Default for Environment {
    fn default() -> Self {
        let memory = Arc::new(super::process::memory_limit_bytes);
        Self { wall: Arc::new(SystemClock), observer: None, seed: None, binding: None, memory }
    }
}

impl std::fmt::Debug for Environment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Environment").field("seed", &self.seed).finish_non_exhaustive()
    }
}
