//! The keys with a prefix, as a stream over the pages of a scan.

use std::fmt;
use std::future::ready;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};

use super::Cache;
use crate::base::glob;
use crate::engine::{Access, Engine, KEY_BYTES_LIMIT};
use crate::protocols::reads::ScanScope;
use crate::replica::error::CacheError;
use crate::replica::store::{CURSORS_END, KeySelection};

/// The number of keys that a page examines at this node.
const PAGE_KEYS: usize = 1_000;

/// A [`Stream`] of keys, returned by [`Cache::keys`]. It ends after an error.
#[must_use = "nothing is listed until it is polled"]
pub struct KeyStream<K = Bytes>(BoxStream<'static, Result<K, CacheError>>);

impl Cache {
    /// Lists the keys of the whole cluster that start with `prefix`, in no particular order, one page at a time.
    ///
    /// As with `SCAN`, a key that exists throughout is returned, unless only an unreachable node holds it. At level
    /// `One`, a key may also be missing until its write has reached this node. The time depends on the number of
    /// all keys, whatever the prefix.
    pub fn keys(&self, prefix: impl AsRef<[u8]>) -> KeyStream {
        let engine = self.engine.clone();
        let prefix = Bytes::copy_from_slice(prefix.as_ref());
        let scope = engine.scan_scope(self.is_routed);
        let pages =
            stream::try_unfold(0, move |cursor| next_page(engine.clone(), prefix.clone(), scope, cursor));
        let keys = pages.map_ok(|keys| stream::iter(keys).map(Ok::<Bytes, CacheError>)).try_flatten();
        KeyStream(keys.fuse().boxed())
    }
}

/// Returns the keys from `cursor` on and the next cursor, or `None` at the end.
async fn next_page(
    engine: Engine,
    prefix: Bytes,
    scope: ScanScope,
    cursor: u64,
) -> Result<Option<(Vec<Bytes>, u64)>, CacheError> {
    if cursor == CURSORS_END || prefix.len() > KEY_BYTES_LIMIT {
        return Ok(None);
    }
    engine.check_call(&prefix, Access::Read)?;
    // A node that asks no peer may list its pages without ever waiting.
    tokio::task::yield_now().await;

    let pattern = Some(Bytes::from(glob::starting_with(&prefix)));
    let selection = KeySelection { database: 0, cursors: cursor..CURSORS_END, pattern, count: PAGE_KEYS };
    let (next, keys) = engine.list_keys(selection, scope).await?;
    let next = if next == 0 { CURSORS_END } else { next };
    Ok(Some((keys.into_iter().map(|(key, _)| key).collect(), next)))
}

impl KeyStream {
    /// Converts the keys, and skips those for which `convert` returns `None`.
    pub(super) fn converted<K: Send + 'static>(
        self,
        convert: impl Fn(Bytes) -> Option<K> + Send + 'static,
    ) -> KeyStream<K> {
        KeyStream(self.0.try_filter_map(move |key| ready(Ok(convert(key)))).boxed())
    }
}

impl<K> KeyStream<K> {
    /// Returns the next key, or `None` at the end. This method is cancel-safe.
    ///
    /// # Errors
    /// [`CacheError::Unanswered`] if no owner of some keys responds, and [`CacheError::Strong`] for a prefix in a
    /// strong namespace.
    pub async fn try_next(&mut self) -> Result<Option<K>, CacheError> {
        self.0.next().await.transpose()
    }
}

impl<K> Stream for KeyStream<K> {
    type Item = Result<K, CacheError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl<K> fmt::Debug for KeyStream<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyStream").finish_non_exhaustive()
    }
}
