//! The steps that all loading reads share: a lookup gives a [`Plan`], whose [`Target`] leads to a [`Step`], which may
//! be a [`Load`].

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use super::loading::publish;
use super::{Cache, Loaded};
use crate::engine::{Engine, LoadAttempt, LoadTurn, check_message_value};
use crate::replica::error::CacheError;
use crate::replica::loads::{IfBusy, LoadOutcome};
use crate::replica::namespace::Counted;

/// The value of a key, its absence, or the reason why it could not be loaded.
pub(super) type LoadResult<V> = Result<Option<V>, CacheError>;

/// The decision after the lookup of a key.
pub(super) enum Plan<V> {
    Hit(V),
    Load(Target),
}

/// A key that needs a load.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) key: Bytes,
    /// Whether the result is cached and sent to other callers.
    pub(super) is_shared: bool,
    /// The cached value that the load refreshes.
    pub(super) found: Option<Bytes>,
    /// The latest expiry in Unix milliseconds, whatever the lifetime is.
    pub(super) ends_by_ms: Option<u64>,
}

impl Target {
    pub(super) fn shared(key: Bytes) -> Self {
        Self { key, is_shared: true, found: None, ends_by_ms: None }
    }

    pub(super) fn unshared(key: Bytes) -> Self {
        Self { is_shared: false, ..Self::shared(key) }
    }
}

/// The next step for a caller that has asked for its turn.
pub(super) enum Step<V = Bytes> {
    /// The caller returns this value.
    Found(Option<V>),
    Load(Load),
}

/// A loader's value after encoding.
pub(super) enum Encoded<V> {
    Storable(Loaded),
    /// Only the caller that loaded the value receives it.
    Unstorable(CacheError, Option<V>),
}

impl Cache {
    /// Decides from the result of a lookup whether a key needs a load.
    pub(super) fn plan_load(&self, key: &Bytes, found: LoadResult<Bytes>) -> Result<Plan<Bytes>, CacheError> {
        match found {
            Ok(Some(value)) if !self.engine.is_due_for_refresh(key) => Ok(Plan::Hit(value)),
            Ok(found) => Ok(Plan::Load(Target { found, ..Target::shared(key.clone()) })),
            Err(error) if self.bypasses(&error) => Ok(Plan::Load(Target::unshared(key.clone()))),
            Err(error) => Err(error),
        }
    }

    /// Returns the cached value or the result of another caller's load, or else has this caller load.
    pub(super) async fn begin_load(&self, key: &Bytes, ends_by_ms: Option<u64>) -> Result<Step, CacheError> {
        let found = self.get(key).await;
        match self.plan_load(key, found)? {
            Plan::Hit(value) => Ok(Step::Found(Some(value))),
            Plan::Load(target) => self.await_step(&Target { ends_by_ms, ..target }).await,
        }
    }

    /// Waits for this caller's turn, or for the result of another caller's load.
    pub(super) async fn await_step(&self, target: &Target) -> Result<Step, CacheError> {
        if !target.is_shared {
            return Ok(Step::Load(self.unshared_load(&target.key)));
        }
        let attempt = self.engine.await_turn(&target.key, target.found.is_some()).await;
        self.step_after(target, attempt)
    }

    /// Like [`await_step`](Self::await_step), but returns `None` instead of waiting for another caller's load.
    pub(super) async fn try_step(&self, target: &Target) -> Option<Result<Step, CacheError>> {
        // Unshared loads and refreshes never wait for another load.
        if !target.is_shared || target.found.is_some() {
            return Some(self.await_step(target).await);
        }
        match self.engine.turn_to_replace(&target.key, None, IfBusy::Return).await {
            Ok(LoadAttempt::Ended(LoadOutcome::Lost)) => None,
            attempt => Some(self.step_after(target, attempt)),
        }
    }

    fn step_after(
        &self,
        target: &Target,
        attempt: Result<LoadAttempt, CacheError>,
    ) -> Result<Step, CacheError> {
        let key = &target.key;
        let step = attempt.and_then(|attempt| match attempt {
            LoadAttempt::Loads(turn) => Ok(Step::Load(Load::in_turn(turn, target.clone()))),
            LoadAttempt::Ended(outcome) if outcome.is_unstorable() => Ok(Step::Load(self.unshared_load(key))),
            LoadAttempt::Ended(outcome) => {
                self.engine.value_after_load(key, target.found.clone(), outcome).map(Step::Found)
            }
        });
        match step {
            Err(error) if self.bypasses(&error) => Ok(Step::Load(self.unshared_load(key))),
            step => step,
        }
    }

    /// Decodes the value of a step. If that fails, another release has loaded it, and this caller loads for itself.
    pub(super) fn decode_step<V>(
        &self,
        key: &Bytes,
        step: Step,
        decode: impl Fn(&[u8], Option<Bytes>) -> LoadResult<V>,
    ) -> Step<V> {
        match step {
            Step::Found(stored) => {
                decode(key, stored).map_or_else(|_| Step::Load(self.unshared_load(key)), Step::Found)
            }
            Step::Load(own) => Step::Load(own),
        }
    }

    /// Returns a load for one caller, whose result is not cached.
    pub(super) fn unshared_load(&self, key: &Bytes) -> Load {
        Load { engine: self.engine.clone(), target: Box::new(Target::unshared(key.clone())), turn: None }
    }
}

/// A load by this caller. [`run`](Self::run) it, then [`finish`](Self::finish) or [`discard`](Self::discard) it.
pub(super) struct Load {
    engine: Engine,
    target: Box<Target>,
    /// `None` if the result is neither shared nor cached.
    turn: Option<Box<LoadTurn>>,
}

impl Load {
    pub(super) fn in_turn(turn: Box<LoadTurn>, target: Target) -> Self {
        Self { engine: turn.engine().clone(), target: Box::new(target), turn: Some(turn) }
    }

    pub(super) fn granter(&self) -> Option<u64> {
        self.turn.as_deref().and_then(LoadTurn::granter)
    }

    pub(super) fn time_left(&self) -> Duration {
        self.turn.as_deref().map_or(Duration::MAX, LoadTurn::time_left)
    }

    /// Awaits the loader until the turn's deadline. The error is the reason that all callers receive.
    pub(super) async fn run<L, E: Display>(
        &self,
        load: impl Future<Output = Result<L, E>>,
    ) -> Result<L, String> {
        let loaded = match &self.turn {
            Some(turn) => {
                let within = turn.time_left();
                timeout(within, load).await.map_err(|_| format!("the loader took more than {within:.1?}"))?
            }
            None => load.await,
        };
        loaded.map_err(|error| error.to_string())
    }

    /// Caches the result and sends it to the waiting callers. Returns the value for this caller.
    pub(super) async fn finish(self, loaded: Result<Loaded, String>) -> Result<Option<Bytes>, CacheError> {
        if let Ok(Loaded { value: Some(value), .. }) = &loaded
            && let Err(problem) = check_message_value(value.len())
        {
            self.discard(&problem);
            return Ok(Some(value.clone()));
        }
        let Some(turn) = self.turn else {
            return loaded.map(|loaded| loaded.value).map_err(|reason| CacheError::LoadFailed { reason });
        };
        let outcome = publish(turn, loaded, self.target.ends_by_ms).await;
        self.engine.value_after_load(&self.target.key, self.target.found, outcome)
    }

    /// Ends a load whose value cannot be stored. The caller keeps the value, so the log must show the problem.
    pub(super) fn discard(self, problem: &CacheError) {
        self.engine.count(&self.target.key, Counted::Unencodable);
        // Log each time the count doubles.
        let (namespace, stats) = self.engine.namespace(&self.target.key);
        if stats.unencodable.is_power_of_two() {
            tracing::warn!(%namespace, %problem, "a loaded value cannot be cached, so every caller loads it");
        }
        if let Some(turn) = self.turn {
            turn.end_unstorable(problem);
        }
    }
}
