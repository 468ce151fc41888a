//! Any state-based CRDT as a value. Its states are the siblings of a multi-value register, and only callers merge them.

use std::any::type_name;
use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use crdts::{CmRDT, CvRDT, Dot, VClock};
use futures_util::FutureExt;
use rumour_transport::codec;

use super::Cache;
use super::call::{Query, Update};
use crate::api::codec::{Bincode, CodecError, Decode, Encode};
use crate::engine::Sibling;
use crate::replica::error::CacheError;
use crate::replica::namespace::Counted;
use crate::replica::update_turns::CallerGuard;

/// The start of a stored state, with the version of its format. `docs/internals/stored-formats.md` specifies it.
const HEADER: &[u8] = b"\xFFC\x01";
const ATTEMPTS_LIMIT: usize = 16;

/// A value of any type that implements [`CvRDT`], returned by [`Cache::crdt`]. Its actors have the type `u64`.
///
/// Every update stores and replicates the whole state, which has at most
/// [`max_value_size`](crate::NodeBuilder::max_value_size) bytes.
///
/// **Concurrent use:** the updates of one node run one after the other, and those of several nodes are merged by the
/// rules of `T`. If an update is later than a delete that has not reached it, its whole state survives the delete.
///
/// Each actor stays in the value, at about 20 bytes, until the key ends, even if `T` does not use actors.
/// A node takes a new actor after a delete, an
/// eviction, a lost write or a restart, and may do so once it has updated 131,072 other keys. Its table of actors
/// takes up to about 10 MB outside the memory limit. A state that cannot be decoded is never overwritten by an
/// update.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = rumour::Node::local().await?;
/// # let cache = node.cache();
/// use rumour::crdts::{CmRDT, PNCounter};
///
/// let likes = cache.crdt::<PNCounter<u64>>("likes");
/// likes.update(|likes, actor| likes.apply(likes.inc(actor))).await?;
/// assert_eq!(likes.get().await?.unwrap_or_default().read().to_string(), "1");
/// # Ok(())
/// # }
/// ```
#[must_use = "nothing happens until one of its methods is awaited"]
pub struct Crdt<'a, T, C = Bincode> {
    cache: &'a Cache,
    key: Bytes,
    codec: C,
    values: PhantomData<fn(T) -> T>,
}

struct State<T> {
    /// The updates that the value contains.
    clock: VClock<u64>,
    value: T,
}

/// One attempt to store a state. If it were cancelled, its outcome would be unknown, and the next update would need a new
/// actor.
struct Write {
    cache: Cache,
    key: Bytes,
    last: Option<Dot<u64>>,
    next: Dot<u64>,
    caller: CallerGuard,
}

impl Write {
    /// Returns the current siblings if the state was refused, and gives the caller its turn back.
    async fn send(self, update: Update<'static>) -> (Result<Option<Vec<Sibling>>, CacheError>, CallerGuard) {
        let actors = &self.cache.engine.replica().crdt_actors;
        // Record the update first, because a write that is unconfirmed may still take effect.
        actors.record(&self.key, self.next);
        let outcome: Result<Option<Vec<Sibling>>, CacheError> = self.cache.update(&self.key, update).await;
        if matches!(outcome, Ok(Some(_)) | Err(CacheError::OutOfMemory | CacheError::KeyFull { .. }))
            && let Some(last) = self.last
        {
            actors.record(&self.key, last);
        }
        (outcome, self.caller)
    }
}

impl Cache {
    /// Returns a handle to the [`Crdt`] stored at `key`, without reading or writing it.
    pub fn crdt<T>(&self, key: impl AsRef<[u8]>) -> Crdt<'_, T> {
        Crdt { cache: self, key: Bytes::copy_from_slice(key.as_ref()), codec: Bincode, values: PhantomData }
    }
}

impl<'a, T, C> Crdt<'a, T, C> {
    /// Sets the [codec](crate::codec), which must be the same for all users of the key. The default is [`Bincode`],
    /// because JSON cannot hold every state of an `Orswot` or a `Map`.
    pub fn codec<D>(self, codec: D) -> Crdt<'a, T, D> {
        Crdt { cache: self.cache, key: self.key, codec, values: PhantomData }
    }
}

impl<T: CvRDT, C: Encode<T> + Decode<T>> Crdt<'_, T, C> {
    /// Returns the merge of all concurrent states, or `None` if the key does not exist.
    ///
    /// # Errors
    /// [`CacheError::Undecodable`], [`CacheError::WrongType`], and the errors of [`Cache::get`].
    pub async fn get(&self) -> Result<Option<T>, CacheError> {
        let siblings: Vec<Sibling> = self.cache.query(&self.key, Query::Siblings).await?;
        Ok(self.merge(&siblings)?.map(|state| state.value))
    }

    /// Calls `change` with the merged state and an actor, stores the new state, and returns the result of `change`.
    /// A missing key starts as `T::default()`, and an existing one keeps its expiry. To set one, call
    /// [`cache.expire(key, ttl)`](Cache::expire) afterwards.
    ///
    /// Use the actor only within that call. `change` runs again on the current state if the key was deleted or has
    /// expired meanwhile, or has gained 64 concurrent states. If the future is dropped, the update is stored once or
    /// not at all.
    ///
    /// # Errors
    /// [`CacheError::Unencodable`], [`CacheError::Contended`], [`CacheError::UpdateBlocked`], and the errors of
    /// [`get`](Self::get) and [`Cache::set`].
    /// Nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn update<R>(&self, change: impl FnMut(&mut T, u64) -> R) -> Result<R, CacheError>
    where
        T: Default,
    {
        self.update_or_else(T::default, change).await
    }

    /// Like [`update`](Self::update), for a type without a default. A missing key starts as `initial()`.
    ///
    /// # Errors
    /// Fails like `update`.
    pub async fn update_or_else<R>(
        &self,
        mut initial: impl FnMut() -> T,
        mut change: impl FnMut(&mut T, u64) -> R,
    ) -> Result<R, CacheError> {
        let actors = &self.cache.engine.replica().crdt_actors;
        let mut caller = self.cache.await_earlier_updates(&self.key).await?;
        let last = actors.last_update(&self.key);
        let mut siblings: Vec<Sibling> = self.cache.query(&self.key, Query::Siblings).await?;

        for _ in 0..ATTEMPTS_LIMIT {
            let merged = self.merge(&siblings)?;
            let mut state = merged.unwrap_or_else(|| State { clock: VClock::new(), value: initial() });
            let next = actors.next_update(last, &state.clock);
            state.clock.apply(next);
            let result = change(&mut state.value, next.actor);
            let stored = self
                .encode(&state)
                .map_err(|error| CacheError::Unencodable { problem: error.to_string() })?;
            self.cache.engine.limits().check_value(stored.len())?;

            let read = siblings.iter().map(|(stamp, _)| *stamp).collect();
            let update = Update::ReplaceSiblings(read, stored);
            let write = Write { cache: self.cache.clone(), key: self.key.clone(), last, next, caller };
            let outcome;
            (outcome, caller) = self.cache.finish_if_dropped(write.send(update).boxed()).await;
            let Some(current) = outcome? else { return Ok(result) };
            siblings = current;
        }
        Err(CacheError::Contended)
    }

    /// Fails if any sibling is undecodable, because the others are only a part of the value.
    fn merge(&self, siblings: &[Sibling]) -> Result<Option<State<T>>, CacheError> {
        let mut merged: Option<State<T>> = None;
        for (_, stored) in siblings {
            let Some(state) = self.decode(stored) else {
                self.cache.engine.count(&self.key, Counted::Undecodable);
                return Err(CacheError::Undecodable { wanted: type_name::<T>() });
            };
            if let Some(merged) = &mut merged {
                merged.clock.merge(state.clock);
                merged.value.merge(state.value);
            } else {
                merged = Some(state);
            }
        }
        Ok(merged)
    }

    fn decode(&self, stored: &[u8]) -> Option<State<T>> {
        let mut rest = stored.strip_prefix(HEADER)?;
        let clock = codec::decode_next(&mut rest).ok()?;
        Some(State { clock, value: self.codec.decode(rest).ok()? })
    }

    fn encode(&self, state: &State<T>) -> Result<Bytes, CodecError> {
        let mut value = Vec::new();
        self.codec.encode(&state.value, &mut value)?;
        // A state that cannot be read back would make every later call on the key fail.
        if self.codec.decode(&value).is_err() {
            return Err(format!("the codec cannot decode this `{}` again", type_name::<T>()).into());
        }
        let clock = codec::encode(&state.clock)?;
        Ok([HEADER, &clock[..], &value[..]].concat().into())
    }
}

impl<T, C: Clone> Clone for Crdt<'_, T, C> {
    fn clone(&self) -> Self {
        Self { key: self.key.clone(), codec: self.codec.clone(), ..*self }
    }
}

impl<T, C> fmt::Debug for Crdt<'_, T, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Crdt").field("cache", &self.cache).field("key", &self.key).finish_non_exhaustive()
    }
}
