//! Rules out most keys of a sweep without the table's lock, and without reading their entries.

use super::Scope;

/// A filter that accepts every key covered by some prefixes and patterns. Patterns cause false positives.
#[derive(Debug)]
pub(crate) struct ScopeFilter {
    /// Sorted, and none starts with another, so only the last one at or before a key can be its prefix.
    prefixes: Vec<Box<[u8]>>,
    first_bytes: [bool; 256],
}

impl ScopeFilter {
    pub(crate) fn new(scopes: &[Scope]) -> Self {
        let mut prefixes: Vec<Box<[u8]>> = scopes.iter().map(|scope| scope.literal_prefix().into()).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
        let mut first_bytes = [false; 256];
        for prefix in &prefixes {
            match prefix.first() {
                Some(byte) => first_bytes[usize::from(*byte)] = true,
                None => first_bytes.fill(true),
            }
        }
        Self { prefixes, first_bytes }
    }

    /// Returns the items whose keys are accepted.
    ///
    /// A sweep mostly waits for memory. Each step is therefore a short loop of its own, in which the processor overlaps the cache misses.
    pub(crate) fn select<'a, T>(
        &self,
        items: impl Iterator<Item = &'a T>,
        key_of: impl Fn(&'a T) -> &'a [u8],
    ) -> impl Iterator<Item = &'a T>
    where
        T: 'a,
    {
        let mut keyed: Vec<_> = items.map(|item| (key_of(item), item)).collect();
        keyed.retain(|(key, _)| key.first().is_none_or(|byte| self.first_bytes[usize::from(*byte)]));
        keyed.retain(|(key, _)| self.accepts(key));
        keyed.into_iter().map(|(_, item)| item)
    }

    fn accepts(&self, key: &[u8]) -> bool {
        let before = self.prefixes.partition_point(|prefix| **prefix <= *key);
        self.prefixes[..before].last().is_some_and(|prefix| key.starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [&str; 8] = ["", "a", "page:1", "user", "user:", "user:41", "user:5", "users"];

    fn selected(scopes: &[Scope]) -> Vec<&'static str> {
        ScopeFilter::new(scopes).select(KEYS.iter(), |key| key.as_bytes()).copied().collect()
    }

    #[test]
    fn a_longer_prefix_does_not_shadow_a_shorter_one() {
        let scopes = ["user:4", "user:", "page:2", "b"].map(|prefix| Scope::Prefix(prefix.into()));
        assert_eq!(selected(&scopes), ["user:", "user:41", "user:5"]);
    }

    #[test]
    fn a_pattern_selects_by_its_literal_prefix() {
        assert_eq!(selected(&[Scope::Pattern("p*:feed".into())]), ["page:1"]);
        assert_eq!(selected(&[Scope::Prefix("a".into()), Scope::Pattern("*:feed".into())]), KEYS);
    }
}
