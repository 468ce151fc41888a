//! The keys from which large results are being built. A write would outdate that work, so writers wait for it.
//!
//! A reservation is only advice: its holder still checks that the keys are unchanged. It never waits for a request
//! that it holds up, so there is no deadlock.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::base::lock_order::Mutex;

/// The reservations of one node. Each thread has at most one.
#[derive(Default)]
pub(crate) struct ReservedKeys {
    groups: Mutex<Vec<Arc<KeyGroup>>>,
    count: AtomicUsize,
}

/// Releases its keys when it is dropped.
pub(crate) struct Reservation<'a> {
    all: &'a ReservedKeys,
    group: Arc<KeyGroup>,
}

/// The keys of one reservation.
#[derive(Debug)]
pub(crate) struct KeyGroup {
    keys: BTreeSet<Bytes>,
    released: CancellationToken,
}

impl ReservedKeys {
    #[inline]
    pub(crate) fn has_any(&self) -> bool {
        self.count.load(Relaxed) > 0
    }

    /// Reserves keys, even if others have reserved them too.
    pub(crate) fn reserve<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> Reservation<'_> {
        let keys = keys.map(Bytes::copy_from_slice).collect();
        let group = Arc::new(KeyGroup { keys, released: CancellationToken::new() });
        self.groups.lock().push(Arc::clone(&group));
        self.count.fetch_add(1, Relaxed);
        Reservation { all: self, group }
    }

    /// Waits for the present reservations of these keys, but not for later ones. Returns how long that took.
    #[cold]
    pub(crate) fn await_keys(&self, keys: &[&[u8]]) -> BoxFuture<'static, Duration> {
        let groups = self.groups_with(keys);
        Box::pin(async move {
            let began = Instant::now();
            for group in groups {
                group.await_release().await;
            }
            began.elapsed()
        })
    }

    /// Returns the groups that have one of these keys.
    pub(crate) fn groups_with(&self, keys: &[&[u8]]) -> Vec<Arc<KeyGroup>> {
        let groups = self.groups.lock();
        groups.iter().filter(|group| keys.iter().any(|key| group.keys.contains(*key))).cloned().collect()
    }
}

impl KeyGroup {
    pub(crate) async fn await_release(&self) {
        self.released.cancelled().await;
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.all.groups.lock().retain(|group| !Arc::ptr_eq(group, &self.group));
        self.all.count.fetch_sub(1, Relaxed);
        self.group.released.cancel();
    }
}
