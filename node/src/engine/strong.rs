//! Runs commands on strong keys. The keys are read from the lock group and copied to a scratch engine, the
//! commands run there, and their changes are committed if the keys still have the versions that were read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::offline::offline_replica;
use super::{Engine, SetOptions, Ttl};
use crate::base::env::WallClock;
use crate::base::lock_order::{Mutex, rank};
use crate::cluster::lock_group::command::{Commit, Expiry, KeyState, Write};
use crate::cluster::lock_group::{LockError, bucket_of};
use crate::protocols::locks::PATIENCE;
use crate::replica::ReplicaSettings;
use crate::replica::error::CacheError;

/// How long a request is repeated while other nodes change its keys.
const CONFLICT_PATIENCE: Duration = Duration::from_secs(2);
/// The longest pause that lets other nodes change a contended key.
const YIELD_LIMIT: Duration = Duration::from_millis(200);
const STRIPES: usize = 1024;
/// The size of the tombstones at which a scratch engine is replaced.
const SCRATCH_BYTES_LIMIT: usize = 1 << 20;
const TOMBSTONE_BYTES: usize = 100;
/// No stamp leaves a scratch engine. The node's own incarnation would also say whether the node may own keys.
const SCRATCH_INCARNATION: u64 = 1;

/// What a command, a transaction or a script needs of the strong keys.
#[derive(Debug, Default)]
pub(crate) struct StrongRequest {
    pub(crate) keys: BTreeSet<Bytes>,
    /// The versions that keys must still have. These keys need not be in `keys`.
    pub(crate) watched: BTreeMap<Bytes, u64>,
    /// The keys whose expiry may be set anew. Others keep their running timer.
    pub(crate) may_expire: BTreeSet<Bytes>,
    pub(crate) may_write: bool,
    /// Whether the request replaces all its keys without looking at them.
    pub(crate) is_blind: bool,
}

/// The reason why a request on strong keys failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StrongError {
    #[error(transparent)]
    Group(#[from] LockError),
    #[error(transparent)]
    Scratch(#[from] CacheError),
}

/// The state that a node needs once it runs commands on strong keys.
pub(super) struct StrongState {
    /// One lock for each group of keys, so that this node's requests do not conflict with each other. It holds
    /// the time until which the keys are left to other nodes.
    stripes: Vec<tokio::sync::Mutex<Option<Instant>>>,
    scratch: Mutex<Option<Scratch>, rank::Scratch>,
}

struct Scratch {
    engine: Engine,
    clock: Arc<SetClock>,
    tombstone_bytes: usize,
}

/// A clock that stands still during a request.
struct SetClock(AtomicU64);

impl WallClock for SetClock {
    fn now_ms(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// A node derives its time from the steady clock, so that must stand still too.
    fn steady_ms(&self) -> Option<u64> {
        Some(self.now_ms())
    }
}

impl StrongState {
    fn new() -> Self {
        Self {
            stripes: (0..STRIPES).map(|_| tokio::sync::Mutex::default()).collect(),
            scratch: Mutex::default(),
        }
    }
}

impl Engine {
    /// Returns whether this node or another member declares a strong namespace.
    #[inline]
    pub(crate) fn has_strong_keys(&self) -> bool {
        self.inner.strong.has_any()
    }

    #[inline]
    /// Returns whether the key belongs to a strong namespace.
    #[must_use]
    pub fn is_strong(&self, key: &[u8]) -> bool {
        self.inner.strong.contains(key)
    }

    /// Returns the state of strong keys at one moment during the call.
    pub(crate) async fn read_strong(&self, keys: Vec<Bytes>) -> Result<Vec<KeyState>, LockError> {
        self.locks().read_keys(keys, Instant::now() + PATIENCE).await
    }

    /// Calls `run` with an engine that holds the request's keys, and commits what it has changed. `run` is called
    /// again after each conflict. Returns its last result, or `None` if a watched key has changed. If `run` fails,
    /// nothing is committed.
    pub(crate) async fn run_strong<E>(
        &self,
        request: &StrongRequest,
        mut run: impl FnMut(&Engine) -> Result<(), E>,
    ) -> Result<Option<Result<(), E>>, StrongError> {
        let state = self.links.strong.get_or_init(|| Box::new(StrongState::new()));
        let keys = Vec::from_iter(
            request.keys.iter().chain(request.watched.keys()).collect::<BTreeSet<_>>().into_iter().cloned(),
        );
        let deadline = Instant::now() + PATIENCE;
        let mut stripes = Vec::new();
        if request.may_write && !request.is_blind {
            for stripe in BTreeSet::from_iter(keys.iter().map(|key| usize::from(bucket_of(key)) % STRIPES)) {
                stripes.push(
                    timeout_at(deadline, state.stripes[stripe].lock())
                        .await
                        .map_err(|_| LockError::NoQuorum)?,
                );
            }
        }
        if let Some(until) = stripes.iter_mut().filter_map(|stripe| stripe.take()).max() {
            sleep_until(until).await;
        }
        let mut first_conflict = None;
        loop {
            let began = Instant::now();
            let states = if request.is_blind {
                Vec::new()
            } else {
                self.locks().read_keys(keys.clone(), deadline.max(began + CONFLICT_PATIENCE / 2)).await?
            };
            let states = BTreeMap::from_iter(keys.iter().zip(states));
            if request
                .watched
                .iter()
                .any(|(key, version)| states.get(key).map(|state| state.version) != Some(*version))
            {
                return Ok(None);
            }
            let (result, writes) = self.run_on_scratch(state, request, &states, &mut run)?;
            if writes.is_empty() || result.is_err() {
                return Ok(Some(result));
            }
            let expected = states.iter().map(|(key, state)| ((*key).clone(), state.version)).collect();
            let commit = Commit { expected, writes, quarantine_ms: 0 };
            if let Some((_, is_contended)) = self.locks().commit(commit, Instant::now() + PATIENCE).await? {
                // The leader's own node is the fastest, and would otherwise win every race.
                let until = is_contended.then(|| Instant::now() + (3 * began.elapsed()).min(YIELD_LIMIT));
                stripes.iter_mut().for_each(|stripe| **stripe = until);
                return Ok(Some(result));
            }
            if first_conflict.get_or_insert_with(Instant::now).elapsed() >= CONFLICT_PATIENCE {
                return Err(LockError::Contended.into());
            }
        }
    }

    /// Returns the result of `run` and its changes.
    fn run_on_scratch<R>(
        &self,
        state: &StrongState,
        request: &StrongRequest,
        states: &BTreeMap<&Bytes, KeyState>,
        run: impl FnOnce(&Engine) -> R,
    ) -> Result<(R, Vec<(Bytes, Write)>), StrongError> {
        // A script may hold the scratch engine for seconds.
        let mut kept = state.scratch.lock_blocking();
        let now_ms = self.inner.clock.now_ms().saturating_sub(self.lead_ms());
        // An engine refuses writes after its clock has gone back. After an error it may still hold keys.
        let reusable =
            kept.take().filter(|it| it.tombstone_bytes < SCRATCH_BYTES_LIMIT && it.clock.now_ms() <= now_ms);
        let mut scratch = reusable.unwrap_or_else(|| self.new_scratch(now_ms));
        scratch.clock.0.store(now_ms, Relaxed);
        let engine = &scratch.engine;
        let mut loaded = Vec::new();
        for key in &request.keys {
            if let Some(KeyState { value: Some(value), ttl_ms, .. }) = states.get(key) {
                engine.set(key, value.clone(), SetOptions::default())?;
                engine.expire_at(key, ttl_ms.map(|ttl_ms| now_ms.saturating_add(ttl_ms)))?;
            }
            loaded.push((key, engine.version(key)?, engine.expiry(key)));
        }
        let result = run(engine);
        let mut writes = Vec::new();
        for (key, version, expiry_before) in loaded {
            let is_changed = request.is_blind || version.has_passed_to(engine.version(key)?);
            match (engine.get(key), engine.expiry(key)) {
                _ if !is_changed => {}
                (None, _) if states.get(key).is_some_and(|state| state.value.is_none()) => {}
                (None, _) => writes.push((key.clone(), Write::Delete)),
                (Some(value), expiry) => {
                    let expiry = match expiry {
                        Ttl::At(_) if expiry == expiry_before && !request.may_expire.contains(key) => {
                            Expiry::Keep
                        }
                        Ttl::At(at_ms) => Expiry::AfterMs(at_ms.saturating_sub(now_ms)),
                        _ => Expiry::Never,
                    };
                    writes.push((key.clone(), Write::Set(value, expiry)));
                }
            }
            engine.delete(key)?;
            scratch.tombstone_bytes += TOMBSTONE_BYTES + key.len();
        }
        *kept = Some(scratch);
        Ok((result, writes))
    }

    fn new_scratch(&self, now_ms: u64) -> Scratch {
        let clock = Arc::new(SetClock(now_ms.into()));
        let mut namespaces = self.namespace_settings();
        namespaces.retain(|one| one.strong);
        let settings = ReplicaSettings { namespaces: &namespaces, ..ReplicaSettings::default() };
        let replica = offline_replica(self.inner.node.clone(), SCRATCH_INCARNATION, clock.clone(), settings);
        Scratch { engine: Self::offline(replica), clock, tombstone_bytes: 0 }
    }
}
