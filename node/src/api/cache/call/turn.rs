//! The calls of a read-modify-write, which the key's primary executes under every route.
//!
//! A node polls for its turn. A job that waited at the primary would delay the other jobs of its request.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use rumour_crdt::ValueType;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh3::xxh3_128;

use super::{Call, Reply};
use crate::api::cache::Cache;
use crate::api::cache::access::expiry_ms;
use crate::engine::{Engine, View};
use crate::replica::error::CacheError;
use crate::replica::update_turns::CallerGuard;

/// How long the primary keeps the place of a silent node, unless that node has asked for more.
const LEASE: Duration = Duration::from_secs(1);
const POLL_PAUSE_LIMIT: Duration = Duration::from_millis(100);
/// The length to which an error shortens a key.
const SHOWN_KEY_BYTES: usize = 128;

type Digest = [u8; 16];

#[derive(Serialize, Deserialize)]
pub(in crate::api::cache) enum TurnStep {
    /// Replies with the value, or with the number of nodes that go first.
    Read {
        lease: Duration,
    },
    /// Sets or deletes the value if it is as expected, and ends the turn.
    Write {
        expected: Option<Digest>,
        value: Option<Bytes>,
        ttl: Option<Duration>,
    },
    Release,
}

impl TurnStep {
    /// Executes a step of the node with this incarnation.
    pub(super) fn apply(&self, engine: &Engine, key: &[u8], incarnation: u64) -> Result<Reply, CacheError> {
        let turns = &engine.services().update_turns;
        match self {
            Self::Read { lease } => match turns.request(key, incarnation, *lease, Instant::now()) {
                0 => engine.read(key, plain_value).map(Reply::Text),
                ahead => Ok(Reply::Count(ahead)),
            },
            Self::Write { expected, value, ttl } => {
                engine.limits().check_value(value.as_ref().map_or(0, Bytes::len))?;
                let ends_at_ms = ttl.map(|ttl| expiry_ms(engine, ttl));
                let reply = engine.write(key, |key| -> Result<Reply, CacheError> {
                    if plain_value(key.view())?.as_deref().map(digest) != *expected {
                        return Ok(Reply::Flag(false));
                    }
                    if let Some(value) = value {
                        key.set_computed(value.clone(), ends_at_ms);
                    } else {
                        key.delete();
                    }
                    Ok(Reply::Flag(true))
                })?;
                turns.release(key, incarnation);
                reply
            }
            Self::Release => {
                turns.release(key, incarnation);
                Ok(Reply::Flag(true))
            }
        }
    }
}

fn plain_value(view: Option<View<'_>>) -> Result<Option<Bytes>, CacheError> {
    view.map(|view| view.text().ok_or_else(|| CacheError::wrong_type(ValueType::String))).transpose()
}

fn digest(value: &[u8]) -> Digest {
    xxh3_128(value).to_le_bytes()
}

enum ReadReply {
    Value(Option<Bytes>),
    Behind(usize),
}

impl TryFrom<Reply> for ReadReply {
    type Error = CacheError;

    fn try_from(reply: Reply) -> Result<Self, CacheError> {
        match reply {
            Reply::Text(value) => Ok(Self::Value(value)),
            Reply::Count(ahead) => Ok(Self::Behind(ahead)),
            _ => Err(CacheError::Unanswered),
        }
    }
}

impl Cache {
    /// Waits for the updates of a key that began earlier at this node.
    pub(in crate::api::cache) async fn await_earlier_updates(
        &self,
        key: &[u8],
    ) -> Result<CallerGuard, CacheError> {
        self.engine.services().update_turns.enter(key).await.ok_or_else(|| CacheError::UpdateBlocked {
            key: String::from_utf8_lossy(&key[..key.len().min(SHOWN_KEY_BYTES)]).into_owned(),
        })
    }
}

/// The attempts of one caller, each a `read` and then a `write`. Dropping it releases the caller's places.
pub(in crate::api::cache) struct Turn<'a> {
    cache: &'a Cache,
    key: &'a [u8],
    caller: Option<CallerGuard>,
    /// Whether the primary may have a place for this node.
    is_queued: bool,
    lease: Duration,
    asked_at: Instant,
}

impl<'a> Turn<'a> {
    /// Waits for the earlier callers of this node. Fails with them if they find no primary, because the callers would
    /// otherwise wait for one in sequence.
    pub(in crate::api::cache) async fn enter(cache: &'a Cache, key: &'a [u8]) -> Result<Self, CacheError> {
        let began = Instant::now();
        let caller = cache.await_earlier_updates(key).await?;
        if caller.had_no_primary_since(began) {
            return Err(CacheError::NoPrimary);
        }
        Ok(Self {
            cache,
            key,
            caller: Some(caller),
            is_queued: false,
            lease: LEASE,
            asked_at: Instant::now(),
        })
    }

    async fn send<R: TryFrom<Reply, Error = CacheError>>(&mut self, step: TurnStep) -> Result<R, CacheError> {
        let call = Call::Turn(self.cache.engine.incarnation(), step);
        let result = self.cache.call::<R>(self.key, call).await;
        if matches!(result, Err(CacheError::NoPrimary))
            && let Some(caller) = &mut self.caller
        {
            caller.record_no_primary(Instant::now());
            self.is_queued = false;
        }
        result
    }

    /// Waits for this node's turn, and returns the primary's value.
    pub(in crate::api::cache) async fn read(&mut self) -> Result<Option<Bytes>, CacheError> {
        self.is_queued = true;
        let mut place = 0;
        let mut moved_at = Instant::now();
        loop {
            // With a fixed lease, a caller with a slow link or closure would lose every turn.
            self.lease = self.lease.max(LEASE + self.asked_at.elapsed() * 2);
            self.asked_at = Instant::now();
            let step = TurnStep::Read { lease: self.lease };
            let ahead = match self.send::<ReadReply>(step).boxed().await? {
                ReadReply::Value(value) => return Ok(value),
                ReadReply::Behind(ahead) => ahead,
            };

            if ahead != place {
                place = ahead;
                moved_at = Instant::now();
            }
            let pause = Duration::from_millis(ahead as u64).max(moved_at.elapsed() / 4);
            sleep(pause.min(POLL_PAUSE_LIMIT)).await;
        }
    }

    /// Replaces the value that was `read`, or deletes it. Returns `false` if the primary has another value by now.
    pub(in crate::api::cache) async fn write(
        &mut self,
        read: Option<&[u8]>,
        value: Option<Bytes>,
        ttl: Option<Duration>,
    ) -> Result<bool, CacheError> {
        self.cache.engine.limits().check_value(value.as_ref().map_or(0, Bytes::len))?;
        let step = TurnStep::Write { expected: read.map(digest), value, ttl };
        let is_written = self.send::<bool>(step).boxed().await?;
        self.is_queued = false;
        Ok(is_written)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        if !self.is_queued || Handle::try_current().is_err() {
            return;
        }
        let cache = self.cache.clone();
        let key = self.key.to_vec();
        // The next caller waits, because a late release would remove its place.
        let caller = self.caller.take();
        self.cache.engine.spawn(async move {
            let call = Call::Turn(cache.engine.incarnation(), TurnStep::Release);
            let _ = timeout(LEASE, cache.call::<bool>(&key, call).boxed()).await;
            drop(caller);
        });
    }
}
