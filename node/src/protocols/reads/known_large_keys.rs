//! Remembers foreign keys that were found to be large, so that their commands are forwarded even where a copy is
//! preferred.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// Maximum number of remembered keys. Forgetting a key costs one extra request.
const KEYS_LIMIT: u64 = 4096;
/// How long a key is assumed to remain large.
const LARGE_KEY_TTL: Duration = Duration::from_secs(10);

/// The hashes of keys that were recently found to be large.
#[derive(Debug, Default)]
pub(crate) struct Large {
    /// A direct-mapped table: each index holds one hash, and a colliding hash replaces it.
    places: BTreeMap<u64, (u64, Instant)>,
}

impl Large {
    pub(crate) fn note(&mut self, hash: u64, now: Instant) {
        self.places.insert(hash % KEYS_LIMIT, (hash, now));
    }

    pub(crate) fn contains(&self, hash: u64, now: Instant) -> bool {
        let noted = self.places.get(&(hash % KEYS_LIMIT));
        noted.is_some_and(|(noted, at)| *noted == hash && now.saturating_duration_since(*at) < LARGE_KEY_TTL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_keys_expire_and_their_number_is_bounded() {
        let (mut large, now) = (Large::default(), Instant::now());
        (0..3 * KEYS_LIMIT).for_each(|hash| large.note(hash, now));
        assert_eq!(large.places.len() as u64, KEYS_LIMIT);
        assert!(large.contains(2 * KEYS_LIMIT, now) && !large.contains(KEYS_LIMIT, now));
        assert!(!large.contains(2 * KEYS_LIMIT, now + LARGE_KEY_TTL), "it may hold little by now");
    }
}
