//! Batch loads of typed values.

use std::fmt::Display;

use futures_util::FutureExt;

use super::{TypedCache, TypedKey};
use crate::api::cache::Loaded;
use crate::api::cache::load_many::{by_key, pick};
use crate::api::codec::{Decode, Encode};
use crate::replica::error::CacheError;

impl<T: Clone, C: Encode<T> + Decode<T>, K> TypedCache<T, C, K> {
    /// Returns several values in the order of their keys, and calls `load` once with the keys that are missing:
    /// `users.get_many_with([1, 2], |ids| database.users(ids)).await?`. `load` returns pairs of a key and its value.
    ///
    /// # Errors
    /// Fails like [`Cache::get_many_with`](crate::Cache::get_many_with).
    pub async fn get_many_with<Q, F, I, R, E>(
        &self,
        keys: impl IntoIterator<Item = Q>,
        load: impl FnMut(Vec<Q>) -> F,
    ) -> Result<Vec<Option<T>>, CacheError>
    where
        Q: TypedKey<K> + Clone,
        F: Future<Output = Result<I, E>>,
        I: IntoIterator<Item = (R, T)>,
        R: TypedKey<K>,
        E: Display,
    {
        self.get_many_with_options(keys, load, |loaded, _| loaded).await
    }

    /// Like [`get_many_with`](Self::get_many_with), but `options` receives each loaded value and sets how it is cached.
    ///
    /// # Errors
    /// Fails like [`Cache::get_many_with`](crate::Cache::get_many_with).
    pub async fn get_many_with_options<Q, F, I, R, E>(
        &self,
        keys: impl IntoIterator<Item = Q>,
        mut load: impl FnMut(Vec<Q>) -> F,
        options: impl Fn(Loaded, Option<&T>) -> Loaded,
    ) -> Result<Vec<Option<T>>, CacheError>
    where
        Q: TypedKey<K> + Clone,
        F: Future<Output = Result<I, E>>,
        I: IntoIterator<Item = (R, T)>,
        R: TypedKey<K>,
        E: Display,
    {
        let names = Vec::from_iter(keys);
        let keys = Vec::from_iter(names.iter().map(|name| self.full(name.clone())));
        let stored_plans = self.cache.plan_many(&keys).boxed().await?;
        let mut plans = Vec::with_capacity(keys.len());
        for (key, plan) in keys.iter().zip(stored_plans) {
            plans.push(self.decode_plan(key, plan).await?);
        }
        self.cache
            .load_many(
                &keys,
                plans,
                |positions| by_key(load(pick(&names, positions)), move |name: R| self.full(name)),
                |key, value| self.encode_loaded(key, value, &options),
                |key, stored| self.decode_loaded(key, stored),
            )
            .await
    }
}
