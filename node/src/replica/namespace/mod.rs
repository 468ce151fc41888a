//! Namespaces: groups of keys that share a prefix, each with a name for statistics and its own rules.

#[cfg(feature = "redis")]
mod by_name;
mod counts;
#[cfg(feature = "settings")]
mod descriptions;
mod key_rules;
mod rules;
mod settings;
mod validation;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Acquire, Ordering::Release};

use arc_swap::{ArcSwapOption, Guard};

#[cfg(feature = "redis")]
pub use by_name::InvalidRule;
pub(crate) use counts::Counted;
use counts::NamespaceCounts;

use crate::base::lock_order::Mutex;
pub use counts::NamespaceStats;
#[cfg(feature = "settings")]
pub(crate) use descriptions::{RuleValues, described_rules};
pub(crate) use key_rules::KeyRules;
pub(crate) use rules::Rules;
pub(crate) use settings::{LEASE_LIMIT, LEASE_LIMIT_MAX, enable_loading};
pub use settings::{Namespace, NamespaceSettings};
pub(crate) use validation::LOAD_LIMIT;

/// The name of the namespace that holds all keys that match no other namespace's prefix.
pub const DEFAULT_NAMESPACE: &str = "default";

/// The number of namespaces up to which more can be added at run time. Each change takes time proportional to
/// their number.
const CHANGED_LIMIT: usize = 10_000;

/// All namespaces of a node, which may change while it runs.
#[derive(Debug)]
pub(crate) struct Namespaces {
    /// The rules at startup. They are read without synchronization until the first change.
    first: Rules,
    changes: AtomicUsize,
    changed: ArcSwapOption<Rules>,
    /// Copies of two facts in the current rules. Every request needs them, and loading `changed` takes two atomic writes.
    asks: AtomicBool,
    slides: AtomicBool,
    settings: Mutex<Vec<NamespaceSettings>>,
}

/// A reference to the current rules.
pub(crate) enum Present<'a> {
    First(&'a Rules),
    Changed(Guard<Option<Arc<Rules>>>, &'a Rules),
}

impl Deref for Present<'_> {
    type Target = Rules;

    fn deref(&self) -> &Rules {
        match self {
            Self::First(rules) => rules,
            Self::Changed(rules, first) => rules.as_deref().unwrap_or(first),
        }
    }
}

impl Namespaces {
    pub(crate) fn new(settings: &[NamespaceSettings]) -> Self {
        let first = Rules::new(settings, None);
        Self {
            asks: AtomicBool::new(first.ask()),
            slides: AtomicBool::new(first.has_sliding_expiries()),
            first,
            changes: AtomicUsize::new(0),
            changed: ArcSwapOption::empty(),
            settings: Mutex::new(settings.to_vec()),
        }
    }

    /// Fails if two namespaces share a name or a prefix, or if one lacks either or has invalid rules.
    pub(crate) fn check(settings: &[NamespaceSettings]) -> Result<(), String> {
        validation::check(settings)
    }

    #[inline]
    pub(crate) fn now(&self) -> Present<'_> {
        if self.changes() > 0 {
            Present::Changed(self.changed.load(), &self.first)
        } else {
            Present::First(&self.first)
        }
    }

    /// Returns whether any namespace has a consistency level that involves other owners.
    #[inline]
    pub(crate) fn ask(&self) -> bool {
        self.asks.load(Acquire)
    }

    /// Returns whether any namespace expires idle keys.
    #[inline]
    pub(crate) fn has_sliding_expiries(&self) -> bool {
        self.slides.load(Acquire)
    }

    /// Returns how often the list of namespaces has changed.
    #[inline]
    pub(crate) fn changes(&self) -> usize {
        self.changes.load(Acquire)
    }

    /// Changes the list of namespaces, unless the new list is invalid or has grown too long. Statistics are
    /// kept by name.
    pub(crate) fn change<R>(
        &self,
        change: impl FnOnce(&mut Vec<NamespaceSettings>) -> R,
    ) -> Result<R, String> {
        let mut settings = self.settings.lock();
        let mut changed = settings.clone();
        let outcome = change(&mut changed);
        if changed.len() > settings.len().max(CHANGED_LIMIT) {
            return Err(format!(
                "the limit of {CHANGED_LIMIT} namespaces is reached: remove some, or combine them"
            ));
        }
        Self::check(&changed)?;
        if strong(&changed) != strong(&settings) {
            return Err("adding, changing or removing a strong namespace requires a restart".to_owned());
        }
        let rules = Rules::new(&changed, Some(&self.now()));
        // A connection that sees the new count must also see these.
        self.asks.store(rules.ask(), Release);
        self.slides.store(rules.has_sliding_expiries(), Release);
        self.changed.store(Some(Arc::new(rules)));
        self.changes.fetch_add(1, Release);
        *settings = changed;
        Ok(outcome)
    }

    /// Passes a copy of the current rules, without statistics, to `adopt`. The rules do not change meanwhile.
    pub(crate) fn with_copy(&self, adopt: impl FnOnce(Rules)) {
        let settings = self.settings.lock();
        adopt(Rules::new(&settings, None));
    }

    /// Returns the settings of every namespace.
    pub(crate) fn settings(&self) -> Vec<NamespaceSettings> {
        self.settings.lock().clone()
    }
}

fn strong(namespaces: &[NamespaceSettings]) -> BTreeMap<&str, &NamespaceSettings> {
    namespaces.iter().filter(|one| one.strong).map(|one| (one.name.as_str(), one)).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::consistency::Consistency;

    #[test]
    fn namespaces_may_be_added_up_to_a_limit_and_always_removed() {
        let all: Vec<_> = (0..CHANGED_LIMIT).map(|at| format!("n{at}:")).collect();
        let all: Vec<_> = all.iter().map(|name| NamespaceSettings::new(name, name)).collect();
        let namespaces = Namespaces::new(&all);
        let add = || namespaces.change(|all| all.push(NamespaceSettings::new("more", "more:")));
        assert!(add().is_err_and(|problem| problem.contains("10000")));
        assert_eq!(&*namespaces.now().of(b"more:1"), DEFAULT_NAMESPACE);
        assert!(namespaces.change(Vec::pop).is_ok() && add().is_ok());
        assert_eq!(&*namespaces.now().of(b"more:1"), "more");
    }

    #[test]
    fn keys_count_as_evictable_after_their_limit_is_removed() {
        let namespaces = Namespaces::new(&[NamespaceSettings::new("a", "a:").max_memory(1 << 20)]);
        let before = namespaces.now().limits_fingerprint();
        namespaces.change(|all| all.push(NamespaceSettings::new("inner", "a:b:"))).unwrap();
        assert!(namespaces.now().has_had_limit(b"a:b:1"));
        namespaces.change(Vec::clear).unwrap();
        let rules = namespaces.now();
        assert!(rules.has_had_limit(b"a:1") && !rules.has_had_limit(b"b:1") && !rules.have_limits());
        assert!(rules.limits_fingerprint().is_some_and(|now| Some(now) != before));
    }

    #[test]
    fn copied_facts_follow_each_change() {
        let mut settings = NamespaceSettings::new("a", "a:");
        settings.read = Consistency::Quorum;
        settings.idle = Some(Duration::from_secs(60));
        let namespaces = Namespaces::new(std::slice::from_ref(&settings));
        assert!(namespaces.ask() && namespaces.has_sliding_expiries());
        namespaces.change(Vec::clear).unwrap();
        assert!(!namespaces.ask() && !namespaces.has_sliding_expiries());
        namespaces.change(|all| all.push(settings)).unwrap();
        assert!(namespaces.ask() && namespaces.has_sliding_expiries());
    }

    #[test]
    fn zero_max_memory_means_no_limit() {
        let namespaces = Namespaces::new(&[NamespaceSettings::new("a", "a").max_memory(0)]);
        assert!(!namespaces.now().have_limits());
    }
}
