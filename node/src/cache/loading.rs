//! Loading what is not in the cache, once for all who ask.

use std::fmt::Display;
use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use super::{Cache, basis};
use crate::engine::{LoadTurn, tags_of};
use crate::error::CacheError;
use crate::loads::{Keep, Lifetime, Outcome};

/// What a load gives: a value, or the word that there is none. Made from either: `"v".into()`, `None::<String>.into()`.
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
    value: Option<Bytes>,
    lifetime: Lifetime,
    tags: Result<Vec<u64>, CacheError>,
    parents: Vec<Bytes>,
    stale_ms: Option<u64>,
}

impl Loaded {
    /// Sets for how long it is kept, in whole milliseconds. By default a value lives as long as its namespace says, and that there is none is not
    /// remembered. Nor is that remembered with tags or parents, as these could not end it.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.lifetime = Lifetime::Millis(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        self
    }

    /// Limits for how long it may stand in after its end, in whole milliseconds. It never does for longer than its
    /// [namespace](crate::NamespaceSettings::stale_for) allows.
    pub fn stale_for(mut self, time: Duration) -> Self {
        self.stale_ms = Some(u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        self
    }

    /// Has it go to those who wait for it, and not be kept.
    pub fn unkept(mut self) -> Self {
        self.lifetime = Lifetime::Not;
        self
    }

    /// Gives the value tags by which it can be [invalidated](Cache::invalidate_tag), as [`SetRequest::tags`](crate::cache::SetRequest::tags) does. If they are not as they
    /// may be, the load fails.
    pub fn tags<T: AsRef<[u8]>>(mut self, tags: impl IntoIterator<Item = T>) -> Self {
        self.tags = tags_of(tags);
        self
    }

    /// Says from which keys the value was made; see [`SetRequest::made_from`](crate::cache::SetRequest::made_from). If one of them has changed since the load began, the
    /// value goes to its caller and is not kept. So if the load itself fills one of them, only the next one is.
    pub fn made_from<K: Into<Bytes>>(mut self, keys: impl IntoIterator<Item = K>) -> Self {
        self.parents = keys.into_iter().map(Into::into).collect();
        self
    }
}

impl<V: Into<Bytes>> From<Option<V>> for Loaded {
    fn from(value: Option<V>) -> Self {
        let (lifetime, tags, parents) = (Lifetime::AsUsual, Ok(Vec::new()), Vec::new());
        Self { value: value.map(Into::into), lifetime, tags, parents, stale_ms: None }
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
    /// Returns the value of a key, and has `load` fetch it from where it comes from if there is none. Whoever asks for the key meanwhile, at any node, waits
    /// for that load and gets what it gives: a thousand readers of an expired value cause one.
    ///
    /// The [namespace](crate::NamespaceSettings::load_within) of the key has to allow it. `None` means that `load` found nothing. The namespace also says whether an
    /// [older value](crate::NamespaceSettings::stale_for) stands in where `load` fails or takes long, and whether a value is [loaded
    /// anew](crate::NamespaceSettings::refresh_from) before it ends: the reader that does so waits for it, and keeps the value that there is if `load` fails.
    ///
    /// What is written, deleted or flushed while `load` runs wins over what it gives: whoever asks after that gets a new load. Only one runs as long as the
    /// member that decides stays within reach, which is the key's first owner. When it goes another one decides, and a second load may begin.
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
    /// [`CacheError::LoadFailed`] to all who wait if `load` fails or takes too long; [`CacheError::NotLoading`]; and those of [`get`](Self::get). If `load`
    /// panics its caller does, and another one that waits loads in its place.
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
        let key = key.into();
        let found = self.get(&key).await?;
        self.engine.load_once(&key, found, |turn| run(turn, load)).await
    }
}

/// Loads, and says what came of it to all who wait.
async fn run<F, L, E>(turn: Box<LoadTurn>, load: impl FnOnce() -> F) -> Outcome
where
    F: Future<Output = Result<L, E>>,
    L: Into<Loaded>,
    E: Display,
{
    let within = turn.time_left();
    let (outcome, keep) = match timeout(within, load()).await {
        Ok(Ok(loaded)) => {
            let Loaded { value, lifetime, tags, parents, stale_ms } = loaded.into();
            let basis = match tags {
                Ok(tags) => basis(turn.engine(), tags, &parents, Some(turn.began())).await,
                Err(error) => Err(error),
            };
            let stale_ms = stale_ms.filter(|_| value.is_some());
            let outcome = value.map_or(Outcome::Nothing, Outcome::Value);
            match basis {
                Ok(basis) => (outcome, Keep { lifetime, basis: basis.stale_for(stale_ms) }),
                // The source is well, but a parent may have changed: the value is for this caller alone.
                Err(CacheError::NoQuorum { .. } | CacheError::Unanswered) => return outcome,
                Err(error) => (Outcome::Failed(error.to_string()), Lifetime::Not.into()),
            }
        }
        Ok(Err(error)) => (Outcome::Failed(error.to_string()), Lifetime::Not.into()),
        Err(_) => (Outcome::Failed(format!("it took more than {within:.1?}")), Lifetime::Not.into()),
    };
    turn.end(outcome, keep).await.0
}
