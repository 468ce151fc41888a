//! Decides when to repeat the session that each new peer needs.
//!
//! Until one succeeds, the peer may lack writes that its log never had, so it does not count for `WAIT`. The first
//! attempt often fails, because the peer's admission changes the configuration. Periodic sessions cannot replace it,
//! because they skip recent writes.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// The pause after each attempt doubles, from `PAUSE_MIN` up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// For each incarnation, the time of the latest attempt and the pause after it.
#[derive(Default)]
pub(crate) struct SessionRetries(BTreeMap<u64, (Instant, Duration)>);

impl SessionRetries {
    /// Forgets the peers that no longer need a session.
    pub(crate) fn retain(&mut self, needs_session: impl Fn(u64) -> bool) {
        self.0.retain(|peer, _| needs_session(*peer));
    }

    /// Returns whether an attempt with `peer` is due, and records it if so.
    pub(crate) fn try_begin(&mut self, peer: u64, now: Instant) -> bool {
        let pause = match self.0.get(&peer) {
            Some(&(latest, pause)) if now < latest + pause => return false,
            Some(&(_, pause)) => PAUSE_MAX.min(2 * pause),
            None => PAUSE_MIN,
        };
        self.0.insert(peer, (now, pause));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_become_rarer_until_one_succeeds() {
        let mut retries = SessionRetries::default();
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let attempts = Vec::from_iter((0..100).filter(|second| retries.try_begin(1, at(*second))));
        assert_eq!(attempts, [0, 1, 2, 4, 8, 16, 32, 62, 92]);

        assert!(retries.try_begin(2, at(100)));
        retries.retain(|peer| peer == 2);
        assert!(retries.try_begin(1, at(100)));
        assert!(!retries.try_begin(2, at(100)));
    }
}
