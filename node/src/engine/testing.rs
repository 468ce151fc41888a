//! Engines with a fixed clock, for tests.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::{ActorId, Fields, Hlc};

use super::offline::offline_replica;
use super::{Engine, SetOptions};
use crate::base::env::WallClock;
use crate::cluster::placement::testing::name;
use crate::replica::Replica;
use crate::replica::ReplicaSettings;
use crate::replica::config::Tuning;
use crate::replica::namespace::NamespaceSettings;
use crate::replica::store::{Delivery, EntrySender, EvictionPolicy, MemoryLimit};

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

/// Returns engines with the actors 1, 2 and so on, whose wall clocks agree.
pub(crate) fn engines<const N: usize>() -> [Arc<Replica>; N] {
    std::array::from_fn(|index| engine_at(index as u64 + 1, 1_000_000))
}

/// Like `engine_at`, with namespaces.
pub(crate) fn engine_in(actor: u64, now_ms: u64, namespaces: &[NamespaceSettings]) -> Arc<Replica> {
    engine_of(actor, now_ms, ReplicaSettings { namespaces, ..ReplicaSettings::default() })
}

/// Like `engine_at`, with LRU eviction above a memory limit of `bytes`.
pub(crate) fn engine_within(actor: u64, now_ms: u64, bytes: u64) -> Arc<Replica> {
    engine_sharing(actor, now_ms, bytes, &[])
}

/// Like `engine_within`, with namespaces.
pub(crate) fn engine_sharing(
    actor: u64,
    now_ms: u64,
    bytes: u64,
    namespaces: &[NamespaceSettings],
) -> Arc<Replica> {
    let limit = MemoryLimit { bytes: Some(bytes), policy: EvictionPolicy::AllKeysLru };
    engine_of(actor, now_ms, ReplicaSettings { memory: limit, namespaces, ..ReplicaSettings::default() })
}

/// Like `engine_at`, with messages that carry no entry larger than `whole_entry_bytes`.
pub(crate) fn engine_with(actor: u64, now_ms: u64, whole_entry_bytes: usize) -> Arc<Replica> {
    let tuning = Tuning { whole_entry_bytes, ..Tuning::default() };
    engine_of(actor, now_ms, ReplicaSettings { tuning, ..ReplicaSettings::default() })
}

fn engine_of(actor: u64, now_ms: u64, settings: ReplicaSettings<'_>) -> Arc<Replica> {
    offline_replica(name(actor), actor, Arc::new(At::new(now_ms)), settings)
}

/// The origin of an entry that arrived by replication, with no eviction since it was sent.
pub(crate) const JUST_SENT: Delivery =
    Delivery::ByReplication(EntrySender { actor: ActorId::new(u64::MAX), read: Hlc::MAX });

/// Writes other keys until `key` is evicted.
pub(crate) fn evict(engine: &Engine, key: &[u8]) {
    for n in 0..10_000 {
        if engine.key_use(key).is_none() {
            return;
        }
        engine.set_plain(format!("filler {n}"), [b'x'; 500]);
    }
    panic!("it was not evicted");
}

impl Replica {
    pub(crate) fn engine(self: &Arc<Self>) -> Engine {
        Engine::offline(self.clone())
    }
}

impl Engine {
    /// Sets a value without options, and expects that to succeed.
    pub(crate) fn set_plain(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.set(key.as_ref(), Bytes::copy_from_slice(value.as_ref()), SetOptions::default())
            .expect("it serves");
    }

    /// Adds numbered members to a set.
    pub(crate) fn add_members(&self, key: impl AsRef<[u8]>, numbers: Range<u32>) {
        let added = self.write(key.as_ref(), |key| {
            let mut set = key.members().expect("it is a set or nothing");
            numbers.for_each(|number| set.put(format!("member-{number:09}").as_bytes(), (), None));
        });
        added.expect("it serves");
    }

    pub(crate) fn member_count(&self, key: impl AsRef<[u8]>) -> Option<usize> {
        self.read(key.as_ref(), |view| view?.members().map(Fields::len))
    }
}
