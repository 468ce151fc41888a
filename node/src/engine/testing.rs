//! Engines with a fixed clock, for tests.

use std::sync::Arc;

use rumour_crdt::{ActorId, Hlc};

use super::offline::{OfflineSettings, offline_replica};
use super::{Engine, SetOptions};
use crate::base::env::WallClock;
use crate::caching::namespace::NamespaceSettings;
use crate::replica::Replica;
use crate::store::{Delivery, EvictionPolicy, MemoryLimit, Sender};

/// A wall clock that is stopped at a fixed time.
struct At {
    now_ms: u64,
    steady_ms: Option<u64>,
}

impl At {
    /// Steady time stands still too, unless a runtime lets the test control it. Otherwise an engine would be ahead of
    /// those that were created later, and on a busy machine they would refuse its writes.
    fn new(now_ms: u64) -> Self {
        Self { now_ms, steady_ms: tokio::runtime::Handle::try_current().is_err().then_some(0) }
    }
}

impl WallClock for At {
    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn steady_ms(&self) -> Option<u64> {
        self.steady_ms
    }
}

/// Returns an engine without a network, whose wall clock is fixed at `now_ms`.
pub(crate) fn engine_at(actor: u64, now_ms: u64) -> Arc<Replica> {
    engine_in(actor, now_ms, &[])
}

/// Like `engine_at`, with namespaces.
pub(crate) fn engine_in(actor: u64, now_ms: u64, namespaces: &[NamespaceSettings]) -> Arc<Replica> {
    engine_of(actor, now_ms, OfflineSettings { namespaces, ..OfflineSettings::default() })
}

/// Like `engine_at`, with LRU eviction above a memory limit of `bytes`.
pub(crate) fn engine_within(actor: u64, now_ms: u64, bytes: u64) -> Arc<Replica> {
    engine_limited(actor, now_ms, MemoryLimit { bytes: Some(bytes), policy: EvictionPolicy::AllKeysLru })
}

pub(crate) fn engine_limited(actor: u64, now_ms: u64, limit: MemoryLimit) -> Arc<Replica> {
    engine_of(actor, now_ms, OfflineSettings { limit, ..OfflineSettings::default() })
}

/// Like `engine_at`, with messages that carry no entry larger than `whole_entry_bytes`.
pub(crate) fn engine_with(actor: u64, now_ms: u64, whole_entry_bytes: usize) -> Arc<Replica> {
    engine_of(actor, now_ms, OfflineSettings { whole_entry_bytes, ..OfflineSettings::default() })
}

fn engine_of(actor: u64, now_ms: u64, settings: OfflineSettings<'_>) -> Arc<Replica> {
    offline_replica(
        (format!("n{actor}").parse().expect("a name"), actor),
        Arc::new(At::new(now_ms)),
        settings,
    )
}

/// The origin of an entry that arrived by replication, with no eviction since it was sent.
pub(crate) const JUST_SENT: Delivery =
    Delivery::ByReplication(Sender { actor: ActorId::new(u64::MAX), read: Hlc::MAX });

/// Writes other keys until `key` is evicted.
pub(crate) fn evict(engine: &Engine, key: &[u8]) {
    for n in 0..10_000 {
        if engine.key_use(key).is_none() {
            return;
        }
        let filler = format!("filler {n}");
        engine.set(filler.as_bytes(), vec![b'x'; 500].into(), SetOptions::default()).expect("it serves");
    }
    panic!("it was not evicted");
}
