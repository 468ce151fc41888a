//! Loads missing values, with one load shared by all concurrent callers.

use std::convert::Infallible;
use std::fmt::Display;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;

use super::Cache;
use super::access::basis;
use super::load_steps::Step;
use crate::engine::{LoadTurn, tags_of};
use crate::replica::error::{CacheError, LoadError};
use crate::replica::loads::{Keep, Lifetime, LoadOutcome};

pub(super) const PANICKED: &str = "the loader panicked";

/// The result of a load: a value, or the absence of one. Convert either into it: `"v".into()`,
/// `None::<String>.into()`.
///
/// ```
/// use std::time::Duration;
/// use rumour::Loaded;
///
/// let user = Loaded::from("ada").ttl(Duration::from_secs(60));
/// let nobody = Loaded::from(None::<String>).ttl(Duration::from_secs(5));
/// let once = Loaded::from("partial result").unkept();
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Loaded {
    pub(super) value: Option<Bytes>,
    lifetime: Lifetime,
    tags: Result<Vec<u64>, CacheError>,
    parents: Vec<Bytes>,
    stale_ms: Option<u64>,
    jitter: Duration,
}

impl Loaded {
    /// Sets how long the result is cached, in whole milliseconds. By default a value uses its namespace's
    /// TTL, and an absent value is not cached. An absent value with tags or parents is never cached, because
    /// they could not invalidate it.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.lifetime = Lifetime::Millis(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        self
    }

    /// Extends the result's time-to-live by a random time of up to `max`; see
    /// [`SetRequest::jitter`](crate::cache::SetRequest::jitter).
    pub fn jitter(mut self, max: Duration) -> Self {
        self.jitter = max;
        self
    }

    /// Limits how long the value may be served stale after it expires, in whole milliseconds. The limit of
    /// its [namespace](crate::NamespaceSettings::stale_for) still applies.
    pub fn stale_for(mut self, time: Duration) -> Self {
        self.stale_ms = Some(u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        self
    }

    /// Returns the result to all waiting callers without caching it.
    pub fn unkept(mut self) -> Self {
        self.lifetime = Lifetime::Not;
        self
    }

    /// Attaches tags by which the value can be [invalidated](Cache::invalidate_tag), as
    /// [`SetRequest::tags`](crate::cache::SetRequest::tags) does. Invalid tags fail the load.
    pub fn tags<T: AsRef<[u8]>>(mut self, tags: impl IntoIterator<Item = T>) -> Self {
        self.tags = tags_of(tags);
        self
    }

    /// Declares the keys that the value was derived from; see
    /// [`SetRequest::made_from`](crate::cache::SetRequest::made_from). If one of them has changed since the
    /// load began, the value is returned to its caller but not cached. So if the load itself fills one of
    /// these keys, only the result of the next load is cached.
    pub fn made_from<K: Into<Bytes>>(mut self, keys: impl IntoIterator<Item = K>) -> Self {
        self.parents = keys.into_iter().map(Into::into).collect();
        self
    }
}

impl<V: Into<Bytes>> From<Option<V>> for Loaded {
    fn from(value: Option<V>) -> Self {
        let lifetime = Lifetime::AsUsual;
        let tags = Ok(Vec::new());
        let parents = Vec::new();
        Self { value: value.map(Into::into), lifetime, tags, parents, stale_ms: None, jitter: Duration::ZERO }
    }
}

macro_rules! loaded_from {
    ($($value:ty),*) => {
        $(impl From<$value> for Loaded {
            fn from(value: $value) -> Self {
                Some(value).into()
            }
        })*
    };
}
loaded_from!(Bytes, Vec<u8>, String, &'static str, &'static [u8]);

impl Cache {
    /// Returns the value of a key, calling `load` to fetch it if it is missing. Concurrent callers on any
    /// node wait for that load and share its result, so a thousand readers of an expired value cause one
    /// load. For a borrowed key, write `cache.key(id).get_with(load)`.
    ///
    /// The key's [namespace](crate::NamespaceSettings::load_within) must allow loading, as the default namespace
    /// does after [`Node::local`](crate::Node::local) and `Node::from_env`. `None` means that
    /// `load` found nothing. The namespace also sets whether a [stale
    /// value](crate::NamespaceSettings::stale_for) is served if `load` fails or is slow, and whether a value
    /// is [refreshed](crate::NamespaceSettings::refresh_from) before it expires. The reader that triggers a
    /// refresh waits for it, and receives the current value if `load` fails.
    /// [`get_or_refresh`](Self::get_or_refresh) does not wait.
    ///
    /// Later reads at this node see the loaded value, as they see its own writes, unless replication from the key's
    /// first owner lags.
    /// A write, delete or flush while `load` runs takes precedence over its result, and later callers do not
    /// share that load. The key's first owner coordinates loads, and only one load runs at a time while that
    /// owner is reachable. If it becomes unreachable, or the loading node becomes suspect, a second load may start.
    ///
    /// A value that is too large to be stored is returned to the caller that loaded it, and each waiting caller
    /// then loads for itself.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use rumour::{CacheError, NamespaceSettings};
    ///
    /// async fn from_database(id: u32) -> Result<Option<String>, std::io::Error> {
    ///     Ok((id == 42).then(|| "ada".to_owned()))
    /// }
    ///
    /// let users = NamespaceSettings::new("users", "user:")
    ///     .ttl(Duration::from_secs(300))
    ///     .load_within(Duration::from_secs(5));
    /// # let key = rumour::ClusterKey::generate()?;
    /// # let node = rumour::Node::builder().name("doc").cluster_key(key).listen("127.0.0.1:0").namespace(users).start().await?;
    /// let cache = node.cache();
    /// assert_eq!(cache.get_with("user:42", || from_database(42)).await?, Some("ada".into()));
    /// assert_eq!(cache.get("user:42").await?, Some("ada".into()));
    /// assert_eq!(cache.get_with("user:43", || from_database(43)).await?, None);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`CacheError::LoadFailed`] for all waiting callers if `load` fails or times out,
    /// [`CacheError::NotLoading`], and the errors of [`get`](Self::get). If `load` panics, the panic
    /// propagates to its caller and another waiting caller loads instead.
    pub async fn get_with<F, L, E>(
        &self,
        key: impl Into<Bytes>,
        load: impl FnOnce() -> F,
    ) -> Result<Option<Bytes>, CacheError>
    where
        F: Future<Output = Result<L, E>>,
        L: Into<Loaded>,
        E: Display,
    {
        let key: Bytes = key.into();
        match self.begin_load(&key, None).await? {
            Step::Found(value) => Ok(value),
            Step::Load(own) => {
                let loaded = own.run(load()).await.map(Into::into);
                own.finish(loaded).await
            }
        }
    }

    /// Like [`get_with`](Self::get_with), for a loader that cannot fail. For an expiry, the loader returns
    /// `Loaded::from(value).ttl(time)`.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = rumour::Node::local().await?;
    /// assert_eq!(node.cache().get_or_compute("greeting", async || "hello").await?, Some("hello".into()));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails like `get_with`, for example if `compute` times out.
    pub async fn get_or_compute<F: Future<Output: Into<Loaded>>>(
        &self,
        key: impl AsRef<[u8]>,
        compute: impl FnOnce() -> F,
    ) -> Result<Option<Bytes>, CacheError> {
        self.get_with(Bytes::copy_from_slice(key.as_ref()), || never_failing(compute())).await
    }

    /// Like [`get_with`](Self::get_with), but returns the error of this caller's loader as it is.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = rumour::Node::local().await?;
    /// use std::io::ErrorKind;
    /// use rumour::LoadError;
    ///
    /// let loaded = node.cache().try_get_with("motd", async || std::fs::read("no such file")).await;
    /// assert!(matches!(loaded, Err(LoadError::Loader(error)) if error.kind() == ErrorKind::NotFound));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`LoadError::Loader`] if `load` ran and failed, and otherwise the errors of `get_with`.
    pub async fn try_get_with<F, L, E>(
        &self,
        key: impl Into<Bytes>,
        load: impl FnOnce() -> F,
    ) -> Result<Option<Bytes>, LoadError<E>>
    where
        F: Future<Output = Result<L, E>>,
        L: Into<Loaded>,
        E: Display,
    {
        let mut own = None;
        let loaded = self.get_with(key, || keeping_error(load(), &mut own)).await;
        loaded.map_err(|error| own.map_or(LoadError::Cache(error), LoadError::Loader))
    }

    /// Returns a handle whose [`get_with`](Self::get_with) calls the loader directly, and stores nothing, while
    /// the cache is unavailable: the node is joining or has stopped, or the key's owners do not answer. Its typed
    /// caches do the same. Each caller then loads for itself, so the source must bear that load.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = rumour::Node::local().await?;
    /// let cache = node.cache().load_when_unavailable();
    /// node.stop().await?;
    /// assert_eq!(cache.get_or_compute("k", async || "v").await?, Some("v".into()));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn load_when_unavailable(&self) -> Self {
        Self { loads_when_unavailable: true, ..self.clone() }
    }

    /// Returns whether a caller loads for itself after this error.
    pub(super) fn bypasses(&self, error: &CacheError) -> bool {
        let is_unavailable = error.is_retryable() || *error == CacheError::Closed;
        *error == CacheError::NoCluster || self.loads_when_unavailable && is_unavailable
    }
}

/// Adapts a loader that cannot fail to `get_with`.
pub(super) async fn never_failing<L>(load: impl Future<Output = L>) -> Result<L, Infallible> {
    Ok(load.await)
}

/// Turns the panic of a loader into its error. A task has no caller that the panic could reach.
pub(super) async fn catching_panic<L, E: Display, F: Future<Output = Result<L, E>>>(
    load: impl FnOnce() -> F,
) -> Result<L, String> {
    let loaded = AssertUnwindSafe(async { load().await.map_err(|error| error.to_string()) }).catch_unwind();
    loaded.await.unwrap_or_else(|_| Err(PANICKED.to_owned()))
}

/// Moves the error of a load into `kept`, and leaves its message for the callers that wait.
pub(super) async fn keeping_error<L, E: Display>(
    load: impl Future<Output = Result<L, E>>,
    kept: &mut Option<E>,
) -> Result<L, String> {
    load.await.map_err(|error| kept.insert(error).to_string())
}

/// Ends the turn with the result of its load, and returns the outcome for the caller that loaded.
pub(super) async fn publish(
    turn: Box<LoadTurn>,
    loaded: Result<Loaded, String>,
    ends_by_ms: Option<u64>,
) -> LoadOutcome {
    let (outcome, keep) = match loaded {
        Ok(Loaded { value, lifetime, tags, parents, stale_ms, jitter }) => {
            let basis = match tags {
                Ok(tags) => basis(turn.engine(), turn.key(), tags, &parents, Some(turn.began())).await,
                Err(error) => Err(error),
            };
            let stale_ms = stale_ms.filter(|_| value.is_some());
            let lifetime = match lifetime {
                // The namespace's time-to-live does not apply to an absent value.
                Lifetime::AsUsual if value.is_none() => lifetime,
                _ => turn.engine().jittered(turn.key(), lifetime, jitter),
            };
            let outcome = value.map_or(LoadOutcome::Nothing, LoadOutcome::Value);
            match basis {
                Ok(mut basis) => {
                    basis.ends_by_ms = basis.end(ends_by_ms);
                    (outcome, Keep { lifetime, basis: basis.stale_for(stale_ms) })
                }
                // The load succeeded, but a parent may have changed, so return the value to this caller only.
                Err(CacheError::NoQuorum { .. } | CacheError::Unanswered) => return outcome,
                Err(error) => (LoadOutcome::Failed(error.to_string()), Lifetime::Not.into()),
            }
        }
        Err(reason) => (LoadOutcome::Failed(reason), Lifetime::Not.into()),
    };
    turn.end(outcome, keep).await.0
}
