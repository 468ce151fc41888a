//! Random extensions of lifetimes, so that values that are written together do not expire together.

use std::time::Duration;

use rand::RngExt;

use super::Engine;
use crate::replica::loads::Lifetime;

impl Engine {
    /// Delays an expiry time by up to `jitter`. `None` stands for the default of the key's namespace.
    pub(crate) fn jittered_end(&self, key: &[u8], ends_at_ms: Option<u64>, jitter: Duration) -> Option<u64> {
        if jitter.is_zero() {
            return ends_at_ms;
        }
        let now_ms = self.now_ms();
        let ttl_ms = ends_at_ms.map(|at_ms| at_ms.saturating_sub(now_ms));
        match self.jittered(key, ttl_ms.map_or(Lifetime::AsUsual, Lifetime::Millis), jitter) {
            Lifetime::Millis(ms) => Some(now_ms.saturating_add(ms)),
            Lifetime::AsUsual | Lifetime::Not => None,
        }
    }

    /// Extends a lifetime by up to `jitter`, unless it is zero, unlimited or sliding.
    pub(crate) fn jittered(&self, key: &[u8], lifetime: Lifetime, jitter: Duration) -> Lifetime {
        let ttl_ms = match lifetime {
            Lifetime::Millis(ms) => Some(ms),
            Lifetime::AsUsual => self.inner.namespaces.now().key_rules(key).fixed_end_ms(0),
            Lifetime::Not => None,
        };
        let Some(ttl_ms) = ttl_ms.filter(|ms| *ms > 0 && !jitter.is_zero()) else { return lifetime };
        let jitter_ms = u64::try_from(jitter.as_millis()).unwrap_or(u64::MAX);
        let added_ms = self.services().peers.rng.lock().random_range(0..=jitter_ms);
        Lifetime::Millis(ttl_ms.saturating_add(added_ms))
    }
}
