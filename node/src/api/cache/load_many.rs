//! Loads the missing keys of a batch with one call of a loader.
//!
//! Each key has its own lease. A batch takes the free leases and loads those keys without waiting for the others, so
//! batches that overlap cannot deadlock.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::load_steps::{Encoded, LoadResult, Plan, Step, Target};
use super::{Cache, Loaded};
use crate::replica::error::CacheError;
use crate::replica::loads::BATCH_FAILED;

/// The maximum number of keys in one call of the loader.
const KEYS_PER_LOAD: usize = 1000;
/// The lease requests of one batch that are in flight together. More could make a granter miss its deadline.
const REQUESTS_LIMIT: usize = 128;

impl Cache {
    /// Returns the values of several keys in the given order, and calls `load` once with those that are missing.
    /// `load` returns pairs of a key and its value, in any order. A key that it omits has no value, and a key that
    /// it was not asked for is ignored.
    ///
    /// Each key is loaded as by [`get_with`](Self::get_with), so the batch waits for the keys that other callers are
    /// loading. `load` is called again if such a load is abandoned or unusable, and for each further 1,000 keys.
    ///
    /// A failed call counts once towards `pause_after`.
    ///
    /// # Errors
    /// Fails like `get_with` if any key fails. The values of other keys may still have been cached.
    pub async fn get_many_with<K, F, I, R, L, E>(
        &self,
        keys: impl IntoIterator<Item = K>,
        mut load: impl FnMut(Vec<K>) -> F,
    ) -> Result<Vec<Option<Bytes>>, CacheError>
    where
        K: AsRef<[u8]> + Clone,
        F: Future<Output = Result<I, E>>,
        I: IntoIterator<Item = (R, L)>,
        R: AsRef<[u8]>,
        L: Into<Loaded>,
        E: Display,
    {
        let names = Vec::from_iter(keys);
        let keys = Vec::from_iter(names.iter().map(|name| Bytes::copy_from_slice(name.as_ref())));
        let plans = self.plan_many(&keys).boxed().await?;
        self.load_many(
            &keys,
            plans,
            |positions| {
                by_key(load(pick(&names, positions)), |name: R| Bytes::copy_from_slice(name.as_ref()))
            },
            |_, row: Option<L>| {
                Encoded::Storable(row.map_or_else(|| Loaded::from(None::<Bytes>), Into::into))
            },
            |_, stored| Ok(stored),
        )
        .await
    }

    /// Looks the keys up, and returns a plan for each.
    pub(super) async fn plan_many(&self, keys: &[Bytes]) -> Result<Vec<Plan<Bytes>>, CacheError> {
        match self.get_many(keys.to_vec()).await {
            Ok(found) => keys.iter().zip(found).map(|(key, found)| self.plan_load(key, Ok(found))).collect(),
            Err(error) => keys.iter().map(|key| self.plan_load(key, Err(error.clone()))).collect(),
        }
    }

    /// Carries out the plan of each key. `load` receives positions in `keys`, and returns its rows by key.
    pub(super) async fn load_many<V: Clone, F, L>(
        &self,
        keys: &[Bytes],
        plans: Vec<Plan<V>>,
        mut load: impl FnMut(&[usize]) -> F,
        encode: impl Fn(&[u8], Option<L>) -> Encoded<V>,
        decode: impl Fn(&[u8], Option<Bytes>) -> LoadResult<V>,
    ) -> Result<Vec<Option<V>>, CacheError>
    where
        F: Future<Output = Result<BTreeMap<Bytes, L>, String>>,
    {
        let (mut answers, missing) = Answers::new(keys, plans);
        for targets in missing.chunks(KEYS_PER_LOAD) {
            let mut steps = Steps::begin(self, targets).boxed().await;
            while let Some(ready) = steps.take_ready().await? {
                let mut positions = Vec::new();
                let mut loads = Vec::new();
                for (position, step) in ready {
                    match step.map(|step| self.decode_step(&keys[position], step, &decode)) {
                        Ok(Step::Found(value)) => answers.record(position, Ok(value)),
                        Ok(Step::Load(own)) => {
                            positions.push(position);
                            loads.push(own);
                        }
                        Err(error) => answers.record(position, Err(error)),
                    }
                }

                let Some(most_urgent) = loads.iter().min_by_key(|own| own.time_left()) else { continue };
                let mut rows = most_urgent.run(load(&positions)).await;

                let mut finishing = Vec::new();
                let mut breakers = BTreeSet::new();
                for (position, own) in positions.into_iter().zip(loads) {
                    let key = &keys[position];
                    let loaded = match rows.as_mut().map(|rows| encode(key, rows.remove(key))) {
                        Ok(Encoded::Storable(loaded)) => Ok(loaded),
                        Ok(Encoded::Unstorable(problem, value)) => {
                            own.discard(&problem);
                            answers.record(position, Ok(value));
                            continue;
                        }
                        Err(reason) => {
                            // Each granter has a circuit breaker for each namespace, which counts the call once.
                            let (namespace, _) = self.engine.namespace(key);
                            let is_first = breakers.insert((own.granter(), namespace));
                            Err(if is_first { reason.clone() } else { format!("{BATCH_FAILED}{reason}") })
                        }
                    };
                    finishing.push(async move { (position, own.finish(loaded).await) }.boxed());
                }
                for (position, stored) in join_all(finishing).await {
                    answers.record(position, stored.and_then(|stored| decode(&keys[position], stored)));
                }
            }
            // Do not fail earlier: while loading is paused, all keys fail except the one that probes the source.
            if let Some(error) = answers.error.take() {
                return Err(error);
            }
        }
        Ok(answers.into_values())
    }
}

/// The results of a batch so far.
struct Answers<V> {
    values: Vec<Option<V>>,
    /// The position of each repetition of a missing key, and the position at which that key is loaded.
    repeats: Vec<(usize, usize)>,
    error: Option<CacheError>,
}

impl<V: Clone> Answers<V> {
    /// Records the hits. Also returns each missing key once, with its position.
    fn new(keys: &[Bytes], plans: Vec<Plan<V>>) -> (Self, Vec<(usize, Target)>) {
        let mut answers = Self { values: vec![None; keys.len()], repeats: Vec::new(), error: None };
        let mut first_positions = BTreeMap::new();
        let mut missing = Vec::new();
        for (position, plan) in plans.into_iter().enumerate() {
            match plan {
                Plan::Hit(value) => answers.values[position] = Some(value),
                Plan::Load(target) => match *first_positions.entry(&keys[position]).or_insert(position) {
                    first if first < position => answers.repeats.push((position, first)),
                    _ => missing.push((position, target)),
                },
            }
        }
        (answers, missing)
    }

    fn record(&mut self, position: usize, result: LoadResult<V>) {
        match result {
            Ok(value) => self.values[position] = value,
            Err(error) => _ = self.error.get_or_insert(error),
        }
    }

    fn into_values(mut self) -> Vec<Option<V>> {
        for (position, first) in self.repeats {
            self.values[position] = self.values[first].clone();
        }
        self.values
    }
}

/// The position of a key in its batch, and its next step.
type KeyStep = (usize, Result<Step, CacheError>);

/// The next steps of a batch's missing keys.
struct Steps {
    ready: Vec<KeyStep>,
    /// One task for each key that another caller is loading. The tasks wait during this batch's own load, or they
    /// would miss results that are not cached.
    waiting: JoinSet<KeyStep>,
}

impl Steps {
    /// Takes the turn of every key that no other caller is loading.
    async fn begin(cache: &Cache, targets: &[(usize, Target)]) -> Self {
        let permits = &Semaphore::new(REQUESTS_LIMIT);
        let mut attempts = Vec::new();
        for (_, target) in targets {
            let attempt = async move {
                let _permit = permits.acquire().await;
                cache.try_step(target).await
            };
            attempts.push(attempt.boxed());
        }
        let tried = join_all(attempts).await;

        let mut steps = Self { ready: Vec::new(), waiting: JoinSet::new() };
        for ((position, target), step) in targets.iter().cloned().zip(tried) {
            if let Some(step) = step {
                steps.ready.push((position, step));
            } else {
                let cache = cache.clone();
                steps.waiting.spawn(async move { (position, cache.await_step(&target).await) });
            }
        }
        steps
    }

    /// Returns the steps that are ready, and waits only if there is none. Returns `None` after the last step.
    async fn take_ready(&mut self) -> Result<Option<Vec<KeyStep>>, CacheError> {
        loop {
            let joined = if self.ready.is_empty() {
                self.waiting.join_next().await
            } else {
                self.waiting.try_join_next()
            };
            match joined {
                Some(step) => self.ready.push(step.map_err(|_| CacheError::Closed)?),
                None if self.ready.is_empty() => return Ok(None),
                None => return Ok(Some(std::mem::take(&mut self.ready))),
            }
        }
    }
}

/// Returns the keys at `positions`, as the caller named them.
pub(super) fn pick<K: Clone>(names: &[K], positions: &[usize]) -> Vec<K> {
    positions.iter().map(|position| names[*position].clone()).collect()
}

/// Awaits a loader, and indexes its rows by their full keys.
pub(super) async fn by_key<I: IntoIterator<Item = (R, L)>, R, L, E: Display>(
    load: impl Future<Output = Result<I, E>>,
    full_key: impl Fn(R) -> Bytes,
) -> Result<BTreeMap<Bytes, L>, String> {
    let rows = load.await.map_err(|error| error.to_string())?;
    Ok(rows.into_iter().map(|(name, row)| (full_key(name), row)).collect())
}
