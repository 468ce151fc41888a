//! Loads that run without a lease, so that they wait for no other caller and none waits for them.

use bytes::Bytes;
use rumour_crdt::Stamp;
use tokio::time::{Instant, sleep};

use crate::engine::{Engine, KEY_BYTES_LIMIT, check_message_value};
use crate::replica::loads::{Keep, Lifetime};
use crate::replica::progress::Transfer;

/// A running load without a lease. As with a lease, any write or invalidation since its start wins over its result.
/// It delays the collection of tombstones, so drop it within the time limit of a load.
pub(crate) struct SoloLoad {
    engine: Engine,
    key: Bytes,
    /// The stamp for the value. `None` if no stamp is certain to be later than the key's latest write.
    start: Option<(Stamp, Transfer)>,
}

impl Engine {
    pub(crate) async fn begin_solo_load(&self, key: &Bytes) -> SoloLoad {
        let mut start = self.inner.loader().begin_load_without_lease(key, Instant::now());
        if let Err(delay) = start {
            sleep(delay).await;
            start = self.inner.loader().begin_load_without_lease(key, Instant::now());
        }
        SoloLoad { engine: self.clone(), key: key.clone(), start: start.ok().flatten() }
    }
}

impl SoloLoad {
    /// Caches the value, unless the key has changed since the start.
    pub(crate) fn end(self, value: &Bytes, Keep { lifetime, basis }: Keep) {
        let keep_ms = match lifetime {
            Lifetime::Not => return,
            Lifetime::AsUsual => None,
            Lifetime::Millis(ms) => Some(ms),
        };
        let fits = self.key.len() <= KEY_BYTES_LIMIT && check_message_value(value.len()).is_ok();
        if let Some((stamp, _hold)) = self.start.filter(|_| fits) {
            self.engine.inner.loader().store_loaded(&self.key, value, keep_ms, stamp, basis);
        }
    }
}
