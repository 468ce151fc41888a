//! Cache warming: loading keys before they are requested.

use std::fmt::{self, Display};
use std::future::IntoFuture;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use super::{Cache, Loaded};
use crate::replica::error::CacheError;

type Load<'a> = BoxFuture<'a, Result<Option<Bytes>, CacheError>>;

/// A batch of loads prepared by [`Cache::warm`]. Add options, then await it.
#[must_use = "nothing is loaded until it is awaited"]
pub struct WarmRequest<'a> {
    loads: Box<dyn Iterator<Item = Load<'a>> + Send + 'a>,
    concurrency: usize,
    progress: Box<dyn FnMut(&Warmed) + Send + 'a>,
}

/// The progress or final result of cache warming.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "some loads may have failed"]
pub struct Warmed {
    /// The number of keys that were loaded or already cached.
    pub found: u64,
    /// The number of keys for which the loader returned no value.
    pub missing: u64,
    /// The number of keys that failed to load.
    pub failed: u64,
    /// The error of the first failed load.
    pub error: Option<CacheError>,
}

impl Cache {
    /// Loads each of `keys` that is missing, like [`get_with`](Self::get_with). Nodes that warm the same keys
    /// share the loads. A failed load is counted and does not stop the others.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let users = rumour::NamespaceSettings::new("users", "user:").load_within(std::time::Duration::from_secs(5));
    /// # let key = rumour::ClusterKey::generate()?;
    /// # let node = rumour::Node::builder().name("doc").cluster_key(key).listen("127.0.0.1:0").namespace(users).start().await?;
    /// # let cache = node.cache();
    /// async fn from_database(key: rumour::Bytes) -> Result<Option<String>, std::io::Error> {
    ///     Ok((key != "user:0").then(|| "ada".to_owned()))
    /// }
    ///
    /// let keys = (0..100).map(|id| format!("user:{id}"));
    /// let warmed = cache.warm(keys, from_database).concurrency(8).progress(|so_far| println!("{}", so_far.found)).await;
    /// assert_eq!((warmed.found, warmed.missing, warmed.error), (99, 1, None));
    /// assert_eq!(cache.get("user:42").await?, Some("ada".into()));
    /// # Ok(())
    /// # }
    /// ```
    pub fn warm<'a, K, F, L, E>(
        &'a self,
        keys: K,
        load: impl FnOnce(Bytes) -> F + Clone + Send + 'a,
    ) -> WarmRequest<'a>
    where
        K: IntoIterator<Item: Into<Bytes>, IntoIter: Send + 'a>,
        F: Future<Output = Result<L, E>> + Send + 'a,
        L: Into<Loaded> + Send + 'a,
        E: Display + Send + 'a,
    {
        let loads = keys.into_iter().map(move |key| -> Load<'a> {
            let key: Bytes = key.into();
            let load = load.clone();
            Box::pin(self.get_with(key.clone(), move || load(key)))
        });
        WarmRequest { loads: Box::new(loads), concurrency: 16, progress: Box::new(|_| ()) }
    }
}

impl<'a> WarmRequest<'a> {
    /// Sets the maximum number of concurrent loads. The minimum is 1 and the default is 16.
    pub fn concurrency(mut self, loads: usize) -> Self {
        self.concurrency = loads.max(1);
        self
    }

    /// Sets a callback that receives the progress after each key.
    pub fn progress(mut self, on_progress: impl FnMut(&Warmed) + Send + 'a) -> Self {
        self.progress = Box::new(on_progress);
        self
    }
}

impl fmt::Debug for WarmRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WarmRequest").field("concurrency", &self.concurrency).finish_non_exhaustive()
    }
}

impl<'a> IntoFuture for WarmRequest<'a> {
    type Output = Warmed;
    type IntoFuture = BoxFuture<'a, Warmed>;

    fn into_future(mut self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut running: FuturesUnordered<_> = self.loads.by_ref().take(self.concurrency).collect();
            let mut warmed = Warmed::default();
            while let Some(loaded) = running.next().await {
                match loaded {
                    Ok(Some(_)) => warmed.found += 1,
                    Ok(None) => warmed.missing += 1,
                    Err(error) => {
                        warmed.failed += 1;
                        warmed.error.get_or_insert(error);
                    }
                }
                (self.progress)(&warmed);
                running.extend(self.loads.next());
                // Cached keys complete without yielding, so let other tasks run.
                tokio::task::consume_budget().await;
            }
            warmed
        })
    }
}
