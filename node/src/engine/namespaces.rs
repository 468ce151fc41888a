//! The settings and statistics of namespaces.

use std::sync::Arc;

use super::Engine;
use crate::replica::error::CacheError;
use crate::replica::namespace::{Counted, NamespaceSettings, NamespaceStats};

impl Engine {
    /// Counts a lookup of `key`, if this handle counts lookups.
    pub(super) fn looked(&self, key: &[u8], is_there: impl FnOnce() -> bool) {
        if let Some(is_there) = self.lookups.as_ref().and_then(|lookups| lookups.looked(is_there)) {
            self.count_lookup(key, is_there);
        }
    }

    /// Counts a lookup for the namespace of its key.
    #[inline]
    pub(crate) fn count_lookup(&self, key: &[u8], is_there: bool) {
        self.inner.namespaces.now().count(key, if is_there { Counted::Hit } else { Counted::Miss });
    }

    /// Counts an event for the namespace of `key`.
    pub(crate) fn count(&self, key: &[u8], what: Counted) {
        self.inner.namespaces.now().count(key, what);
    }

    /// Counts a value that a typed cache has encoded, with its sizes before and after compression.
    pub(crate) fn count_encoded(&self, key: &[u8], encoded_bytes: usize, stored_bytes: usize) {
        self.inner.namespaces.now().count_encoded(key, encoded_bytes, stored_bytes);
    }

    /// Returns the name and statistics of the namespace of `key`.
    pub(crate) fn namespace(&self, key: &[u8]) -> (Arc<str>, NamespaceStats) {
        (self.inner.namespaces.now().of(key), self.inner.namespaces.now().stats(key))
    }

    /// Creates a namespace, or replaces the settings of the namespace with the same name.
    ///
    /// # Errors
    /// [`CacheError::InvalidNamespace`]. On error, nothing changes.
    pub(crate) fn set_namespace(&self, settings: NamespaceSettings) -> Result<(), CacheError> {
        settings.warn_about_prefix();
        self.check_no_source(&settings.name, &settings.prefix)?;
        self.change_namespaces(|all| match all.iter_mut().find(|one| one.name == settings.name) {
            Some(present) => *present = settings,
            None => all.push(settings),
        })
    }

    /// Enables loading for the keys with this prefix, if necessary in a new namespace called `name`.
    #[cfg(feature = "tower")]
    pub(crate) fn enable_loading(&self, name: &str, prefix: &str) -> Result<(), CacheError> {
        if self.load_within(prefix.as_bytes()).is_ok() {
            return Ok(());
        }
        self.change_namespaces(|all| crate::replica::namespace::enable_loading(all, name, prefix))
    }

    /// Limits the keys with this prefix to one part in `parts` of the node's memory limit, unless they have a limit
    /// of their own. If necessary they get a namespace, which is named like the prefix and keeps their other rules.
    #[cfg(feature = "tower")]
    pub(crate) fn limit_share(&self, prefix: &str, parts: u64) -> Result<(), CacheError> {
        let bytes = self.inner.store.memory_use().max_bytes / parts;
        if bytes == 0 || prefix.is_empty() || self.inner.namespaces.now().limit(prefix.as_bytes()).is_some() {
            return Ok(());
        }
        self.check_no_source(prefix, prefix)?;
        self.change_namespaces(|all| {
            let enclosing = all.iter_mut().filter(|one| prefix.starts_with(&one.prefix));
            match enclosing.max_by_key(|one| one.prefix.len()) {
                Some(own) if own.prefix == prefix => own.max_memory = Some(bytes),
                outer => {
                    let own = NamespaceSettings::new(prefix, prefix);
                    let rules = outer.map_or_else(|| own.clone(), |outer| outer.clone());
                    all.push(
                        NamespaceSettings { name: own.name, prefix: own.prefix, ..rules }.max_memory(bytes),
                    );
                }
            }
        })
    }

    /// Returns whether a loaded value of this size may be cached, and counts it if so. The whole cluster adds at
    /// most a namespace's memory limit in a second, because more would be replicated only to be evicted.
    #[cfg(feature = "tower")]
    pub(crate) fn admits_load(&self, key: &[u8], value_bytes: usize) -> bool {
        use crate::replica::rate_limits::{KeyId, Quota};

        let Some((namespace, limit)) = self.inner.namespaces.now().limit(key) else { return true };
        let quota = Quota::per_second(limit);
        let id = KeyId::of(b"\xffloaded bytes", quota, &namespace.to_be_bytes());
        self.services().rate_limits.check_internal(id, quota, (key.len() + value_bytes) as u64)
    }

    /// Removes a namespace, so that its keys follow the same rules as other keys. Returns whether it existed.
    ///
    /// # Errors
    /// [`CacheError::InvalidNamespace`] if it has a source.
    pub(crate) fn remove_namespace(&self, name: &str) -> Result<bool, CacheError> {
        self.check_no_source(name, "")?;
        self.change_namespaces(|all| {
            let before = all.len();
            all.retain(|one| one.name != name);
            all.len() < before
        })
    }

    /// Fails if the namespace overlaps one with a source. A key must not gain or lose a source while the node
    /// runs, because writes to the source may be in flight.
    fn check_no_source(&self, name: &str, prefix: &str) -> Result<(), CacheError> {
        let present =
            self.inner.namespaces.settings().into_iter().find(|one| one.name == name).map(|one| one.prefix);
        let prefixes = [prefix, &present.unwrap_or_default()];
        match self
            .inner
            .attached
            .iter()
            .find(|source| prefixes.iter().any(|prefix| prefix.starts_with(&source.prefix)))
        {
            Some(source) => Err(CacheError::InvalidNamespace {
                problem: format!(
                    "the namespace {:?} has a source: changing the rules of its keys requires a restart",
                    source.namespace
                ),
            }),
            None => Ok(()),
        }
    }

    fn change_namespaces<R>(
        &self,
        change: impl FnOnce(&mut Vec<NamespaceSettings>) -> R,
    ) -> Result<R, CacheError> {
        let changed = self.inner.namespaces.change(change);
        self.inner.store.namespace_limits().set_shares(&self.inner.namespaces);
        // Keys that were evicted under a limit that no longer exists must be fetched again.
        self.inner.request_repairs();
        changed.map_err(|problem| CacheError::InvalidNamespace { problem })
    }

    /// Returns the settings of every namespace.
    pub(crate) fn namespace_settings(&self) -> Vec<NamespaceSettings> {
        self.inner.namespaces.settings()
    }
}
