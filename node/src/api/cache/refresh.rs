//! Loads that continue in the background while their reader uses the current or the stale value.

use std::fmt::Display;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::access::prepare;
use super::call::Call;
use super::load_steps::{Load, LoadResult, Plan, Step, Target};
use super::loading::{PANICKED, catching_panic};
use super::{Cache, Loaded};
use crate::engine::{Access, Intent, PinGuard};
use crate::replica::error::CacheError;

impl Cache {
    /// Like [`get_with`](Self::get_with), but runs `load` in its own task, so that the reader need not wait for it:
    ///
    /// - A value that is due for a [refresh](crate::NamespaceSettings::refresh_from) is returned immediately.
    /// - A [stale](crate::NamespaceSettings::stale_for) value is returned if the load takes longer than the soft
    ///   timeout, which is the namespace's [`stale_wait`](crate::NamespaceSettings::stale_wait).
    /// - Without either, the reader waits for the load.
    ///
    /// The load continues if the reader is cancelled, until it times out or the node stops.
    ///
    /// The soft timeout limits the wait for the loader, not the round trips to the key's owners.
    ///
    /// # Errors
    /// Fails like `get_with`. A panic of `load` counts as its error.
    pub async fn get_or_refresh<F, L, E>(
        &self,
        key: impl Into<Bytes>,
        load: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Option<Bytes>, CacheError>
    where
        F: Future<Output = Result<L, E>> + Send + 'static,
        L: Into<Loaded> + Send + 'static,
        E: Display + Send + 'static,
    {
        let key: Bytes = key.into();
        let (plan, pin) = self.plan_refresh(&key).await?;
        let target = match plan {
            Plan::Hit(value) => return Ok(Some(value)),
            Plan::Load(target) => target,
        };
        let complete = move |own: Load| async move {
            let loaded = own.run(catching_panic(load)).await.map(Into::into);
            own.finish(loaded).await
        };
        self.load_in_background(target, pin, |_, stored| Ok(stored), complete).await
    }

    /// Looks a key up and pins it. A node that does not own the key needs a copy to see that a refresh is due.
    pub(super) async fn plan_refresh(
        &self,
        key: &Bytes,
    ) -> Result<(Plan<Bytes>, Option<PinGuard>), CacheError> {
        match self.get_pinned(key).await {
            Ok((found, pin)) => Ok((self.plan_load(key, Ok(found))?, Some(pin))),
            Err(error) => Ok((self.plan_load(key, Err(error))?, None)),
        }
    }

    async fn get_pinned(&self, key: &Bytes) -> Result<(Option<Bytes>, PinGuard), CacheError> {
        if self.routes(key, &Call::GET) {
            // The local copy may lag behind the primary's, so it only decides whether a refresh is due.
            let found = self.get(key.clone()).boxed().await?;
            return Ok((found, prepare(&self.engine, key, Intent::Read).await?));
        }
        let _span = self.engine.span(key, Access::Read);
        self.engine.check_serving()?;
        let pin = prepare(&self.engine, key, Intent::Read).await?;
        let mut found = {
            let _guard = self.engine.borrow_execution_lock().await_shared().await;
            self.engine.get(key)
        };
        self.engine.count_lookup(key, found.is_some());
        if self.engine.needs_source(key, found.is_some()) {
            found = self.engine.read_through(vec![(key.clone(), found)]).await?.pop().flatten();
        }
        Ok((found, pin))
    }

    /// Starts the load of `target`, and returns the first usable value. `complete` runs and finishes the load.
    pub(super) async fn load_in_background<V, F>(
        &self,
        target: Target,
        pin: Option<PinGuard>,
        decode: impl Fn(&[u8], Option<Bytes>) -> LoadResult<V>,
        complete: impl FnOnce(Load) -> F + Send + 'static,
    ) -> LoadResult<V>
    where
        V: Send + 'static,
        F: Future<Output = LoadResult<V>> + Send + 'static,
    {
        let key = target.key.clone();
        if let Some(found) = target.found.clone() {
            if let Some(turn) = self.engine.begin_refresh(&key) {
                self.engine.spawn(async move {
                    let Some(turn) = turn.await else { return };
                    // A failure is counted, and a later reader tries again.
                    let _ = complete(Load::in_turn(turn, target)).await;
                });
            }
            return decode(&key, Some(found));
        }
        drop(pin);

        // Ask for the turn first. If every reader left with the stale value before that, none would load.
        let began = Instant::now();
        let tried = self.try_step(&target).boxed().await;
        let fresh = async {
            let step = match tried {
                Some(step) => step?,
                None => self.await_step(&target).boxed().await?,
            };
            match self.decode_step(&key, step, &decode) {
                Step::Found(value) => Ok(value),
                // Leases limit the number of tasks, and a load without one could not cache its value.
                Step::Load(own) if own.granter().is_some() => self.in_task(complete(own).boxed()).await,
                Step::Load(own) => complete(own).boxed().await,
            }
        };
        let stale = async {
            let stored = self.engine.await_stale(&key, began).boxed().await?;
            decode(&key, Some(stored)).ok()
        };
        tokio::select! {
            biased;
            value = fresh => value,
            Some(value) = stale, if target.is_shared => {
                self.engine.count_stale(&key);
                Ok(value)
            }
        }
    }

    /// Awaits a load that continues if this future is dropped.
    async fn in_task<V: Send + 'static>(&self, load: BoxFuture<'static, LoadResult<V>>) -> LoadResult<V> {
        let (sender, receiver) = oneshot::channel();
        self.engine.spawn(async move { _ = sender.send(load.await) });
        receiver.await.unwrap_or_else(|_| {
            self.engine.check_serving()?;
            Err(CacheError::LoadFailed { reason: PANICKED.to_owned() })
        })
    }
}
