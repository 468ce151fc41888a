//! Background loads of typed values.

use std::fmt::Display;

use super::{TypedCache, TypedKey};
use crate::api::cache::Loaded;
use crate::api::cache::load_steps::{Load, Plan};
use crate::api::cache::loading::catching_panic;
use crate::api::codec::{Decode, Encode};
use crate::replica::error::CacheError;

impl<T: Send + 'static, C: Encode<T> + Decode<T> + Send + Sync + 'static, K: 'static> TypedCache<T, C, K> {
    /// Like [`get_with`](Self::get_with), but loads in the background while there is a current or a stale value.
    ///
    /// # Errors
    /// Fails like [`Cache::get_or_refresh`](crate::Cache::get_or_refresh).
    pub async fn get_or_refresh<F, L, E>(
        &self,
        key: impl TypedKey<K>,
        load: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Option<T>, CacheError>
    where
        F: Future<Output = Result<L, E>> + Send + 'static,
        L: Into<Option<T>> + Send + 'static,
        E: Display + Send + 'static,
    {
        self.get_or_refresh_with_options(key, load, |loaded, _| loaded).await
    }

    /// Like [`get_or_refresh`](Self::get_or_refresh), but `options` receives the loaded value and sets how it is cached.
    ///
    /// # Errors
    /// Fails like [`Cache::get_or_refresh`](crate::Cache::get_or_refresh).
    pub async fn get_or_refresh_with_options<F, L, E>(
        &self,
        key: impl TypedKey<K>,
        load: impl FnOnce() -> F + Send + 'static,
        options: impl FnOnce(Loaded, Option<&T>) -> Loaded + Send + 'static,
    ) -> Result<Option<T>, CacheError>
    where
        F: Future<Output = Result<L, E>> + Send + 'static,
        L: Into<Option<T>> + Send + 'static,
        E: Display + Send + 'static,
    {
        let key = self.full(key);
        let (plan, pin) = self.cache.plan_refresh(&key).await?;
        let target = match self.decode_plan(&key, plan).await? {
            Plan::Hit(value) => return Ok(Some(value)),
            Plan::Load(target) => target,
        };
        let typed = self.clone();
        let complete = move |own: Load| async move {
            typed.complete_load(&key, own, catching_panic(load), options).await
        };
        self.cache
            .load_in_background(target, pin, |key, stored| self.decode_loaded(key, stored), complete)
            .await
    }
}
