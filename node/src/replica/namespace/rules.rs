//! An immutable snapshot of the rules of all namespaces, indexed by key prefix.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashTable;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Counted, DEFAULT_NAMESPACE, KeyRules, NamespaceCounts, NamespaceSettings, NamespaceStats};
use crate::base::consistency::Consistency;
use crate::base::database::name_of;
use crate::base::route::Route;
use crate::replica::loads::Breaker;

/// The maximum number of namespaces that are listed with their counts. The rest are summed under `OTHER`.
const LISTED: usize = 32;
const OTHER: &str = "other";

/// The number of prefixes up to which a linear scan is faster than a search.
const FEW: usize = 16;
/// The number of prefixes whose former memory limit is remembered. Beyond it, every key may have had one.
const FREED_LIMIT: usize = 256;

/// The rules that apply to each key.
#[derive(Debug)]
pub(crate) struct Rules {
    /// Sorted by prefix, so that a prefix comes directly before its extensions.
    rules: Vec<Rule>,
    /// The ranges of rules whose prefixes share their first `start_bytes` bytes, by a hash of those bytes.
    /// This keeps lookups fast with many namespaces.
    starts: HashTable<Range<usize>>,
    /// The length of the shortest prefix.
    start_bytes: usize,
    default: Rule,
    /// The prefixes whose keys had a memory limit under earlier rules.
    freed: BTreeSet<Vec<u8>>,
    /// Whether any namespace has a consistency level that involves other owners.
    asks: bool,
    /// Whether any namespace loads keys. `cascades` says whether any namespace cascades changes.
    loads: bool,
    cascades: bool,
    /// Whether any namespace expires keys after idleness.
    slides: bool,
    /// Whether any namespace routes commands to a primary.
    routes: bool,
}

#[derive(Debug)]
struct Rule {
    prefix: Vec<u8>,
    /// The rule with the longest proper prefix of this rule's prefix.
    parent: Option<usize>,
    /// The namespace's position in the configured order.
    place: usize,
    name: Arc<str>,
    hash: u64,
    keys: KeyRules,
    read: Consistency,
    write: Consistency,
    route: Option<Route>,
    loading: LoadRules,
    /// The memory limit for the namespace's keys on this node.
    max_bytes: Option<u64>,
    counts: Arc<NamespaceCounts>,
}

/// The rules for loading keys.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct LoadRules {
    /// The maximum duration of a load. `None` disables loading.
    pub(crate) within: Option<Duration>,
    /// How long a value may be served stale after it expires. `stale_wait` is how long a reader waits before
    /// it takes a stale value.
    pub(crate) stale_for: Option<Duration>,
    pub(crate) stale_wait: Duration,
    /// The fraction of its lifetime after which a value is refreshed.
    pub(crate) refresh_from: Option<f64>,
    /// The circuit breaker for the source.
    pub(crate) breaker: Option<Breaker>,
    /// Whether each node may query the source for its own readers during a pause.
    pub(crate) while_paused: bool,
}

impl Rule {
    fn new(place: usize, settings: &NamespaceSettings, counts: Arc<NamespaceCounts>) -> Self {
        let ttl_ms = settings.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        let ttl_ms = ttl_ms.or(settings.idle.map(|idle| (idle.as_millis() * 9 / 8 + 1) as u64));
        Self {
            prefix: settings.prefix.clone().into_bytes(),
            parent: None,
            place,
            name: settings.name.as_str().into(),
            hash: xxh3_64(settings.name.as_bytes()),
            keys: KeyRules {
                expiry: settings.expiry,
                ttl_ms,
                slides: settings.idle.is_some(),
                loads: settings.load_within.is_some(),
                cascades: settings.cascade,
                compresses: settings.compress,
            },
            read: settings.read,
            write: settings.write,
            route: settings.route,
            loading: LoadRules {
                within: settings.load_within,
                stale_for: settings.stale_for,
                stale_wait: settings.stale_wait,
                refresh_from: settings.refresh_from,
                breaker: settings.breaker,
                while_paused: settings.load_while_paused,
            },
            max_bytes: settings.max_memory,
            counts,
        }
    }
}

impl Rules {
    /// Builds the rules. The counters of `before` are carried over by namespace name.
    pub(super) fn new(namespaces: &[NamespaceSettings], before: Option<&Self>) -> Self {
        let earlier = before.into_iter().flat_map(Self::all);
        let earlier: BTreeMap<&str, _> = earlier.map(|rule| (&*rule.name, &rule.counts)).collect();
        let counts = |name: &str| earlier.get(name).copied().cloned().unwrap_or_default();
        let (others, named): (Vec<_>, Vec<_>) =
            namespaces.iter().partition(|settings| settings.prefix.is_empty());
        let mut rules: Vec<Rule> = { named.into_iter().enumerate() }
            .map(|(place, settings)| Rule::new(place, settings, counts(&settings.name)))
            .collect();
        rules.sort_by(|one, other| one.prefix.cmp(&other.prefix));
        for at in 1..rules.len() {
            rules[at].parent = longest(&rules, 0..at, &rules[at].prefix);
        }
        let start_bytes = rules.iter().map(|rule| rule.prefix.len()).min().unwrap_or(0);
        let start = |rule: &Rule| xxh3_64(&rule.prefix[..start_bytes]);
        let mut starts = HashTable::new();
        let mut first = 0;
        for alike in rules.chunk_by(|one, next| one.prefix[..start_bytes] == next.prefix[..start_bytes]) {
            let range = first..first + alike.len();
            first = range.end;
            starts.insert_unique(start(&alike[0]), range, |range: &Range<usize>| start(&rules[range.start]));
        }
        let default = NamespaceSettings::new(DEFAULT_NAMESPACE, "");
        let default = others.first().copied().unwrap_or(&default);
        let default = Rule::new(rules.len(), default, counts(DEFAULT_NAMESPACE));
        let all = || rules.iter().chain([&default]);
        let asks = all().any(|rule| rule.read.max(rule.write) > Consistency::One);
        let loads = all().any(|rule| rule.keys.loads);
        let cascades = all().any(|rule| rule.keys.cascades);
        let slides = all().any(|rule| rule.keys.slides);
        let routes = all().any(|rule| rule.route > Some(Route::Local));
        let built = Self {
            rules,
            starts,
            start_bytes,
            default,
            freed: BTreeSet::new(),
            asks,
            loads,
            cascades,
            slides,
            routes,
        };
        Self { freed: before.map_or_default(|before| built.freed_since(before)), ..built }
    }

    fn all(&self) -> impl Iterator<Item = &Rule> {
        self.rules.iter().chain([&self.default])
    }

    fn freed_since(&self, before: &Self) -> BTreeSet<Vec<u8>> {
        let prefixes = before.all().chain(self.all()).map(|rule| &rule.prefix);
        let freed = prefixes.filter(|prefix| before.limit(prefix).is_some() && self.limit(prefix).is_none());
        let freed = BTreeSet::from_iter(freed.chain(&before.freed).cloned());
        if freed.len() > FREED_LIMIT { [Vec::new()].into() } else { freed }
    }

    /// Returns whether a key's namespace has a memory limit, or has had one since the node started.
    pub(crate) fn has_had_limit(&self, key: &[u8]) -> bool {
        self.limit(key).is_some() || self.freed.iter().any(|prefix| name_of(key).starts_with(prefix))
    }

    /// Returns a hash of the keys that [have had a limit](Self::has_had_limit), or `None` if there are none.
    pub(crate) fn limits_fingerprint(&self) -> Option<u64> {
        let rules = self.all().map(|rule| (&rule.prefix, 1 + u64::from(rule.max_bytes.is_some())));
        let prefixes = rules.chain(self.freed.iter().map(|prefix| (prefix, 0)));
        let hash = |hash: u64, (prefix, kind): (&Vec<u8>, u64)| xxh3_64_with_seed(prefix, hash ^ kind);
        (self.have_limits() || !self.freed.is_empty()).then(|| prefixes.fold(0, hash))
    }

    /// Returns whether any namespace has a memory limit.
    pub(crate) fn have_limits(&self) -> bool {
        self.all().any(|rule| rule.max_bytes.is_some())
    }

    /// Returns the memory limit of each namespace.
    pub(crate) fn limits(&self) -> impl Iterator<Item = Option<u64>> {
        self.all().map(|rule| rule.max_bytes)
    }

    /// Returns the index of a key's namespace in [`limits`](Self::limits).
    pub(crate) fn index_of(&self, key: &[u8]) -> usize {
        self.longest(key).unwrap_or(self.rules.len())
    }

    /// Returns the name hash and memory limit of a key's namespace, if it has a limit.
    pub(crate) fn limit(&self, key: &[u8]) -> Option<(u64, u64)> {
        let rule = self.rule(key);
        rule.max_bytes.map(|max_bytes| (rule.hash, max_bytes))
    }

    /// Returns the name of a key's namespace.
    pub(crate) fn of(&self, key: &[u8]) -> Arc<str> {
        self.rule(key).name.clone()
    }

    /// Returns the rules for changes of a key.
    #[inline]
    pub(crate) fn key_rules(&self, key: &[u8]) -> KeyRules {
        self.rule(key).keys
    }

    /// Returns whether the key's namespace loads keys.
    #[inline]
    pub(crate) fn loads_key(&self, key: &[u8]) -> bool {
        self.loads && self.rule(key).keys.loads
    }

    /// Returns whether a change of the key invalidates the values derived from it.
    #[inline]
    pub(crate) fn cascades_key(&self, key: &[u8]) -> bool {
        self.cascades && self.rule(key).keys.cascades
    }

    /// Returns whether any namespace expires keys after idleness.
    #[inline]
    pub(crate) fn has_sliding_expiries(&self) -> bool {
        self.slides
    }

    /// Counts a local write of a key, and returns the rules for changes of that key.
    #[inline]
    pub(crate) fn count_write(&self, key: &[u8]) -> KeyRules {
        let rule = self.rule(key);
        rule.counts.count(Counted::Write);
        rule.keys
    }

    /// Returns the rules for loading a key.
    pub(crate) fn loading(&self, key: &[u8]) -> LoadRules {
        if self.loads { self.rule(key).loading } else { LoadRules::default() }
    }

    /// Returns whether any namespace's default consistency level involves other owners.
    pub(crate) fn ask(&self) -> bool {
        self.asks
    }

    /// Returns the read and write consistency levels of a key.
    pub(crate) fn consistency(&self, key: &[u8]) -> (Consistency, Consistency) {
        let rule = self.rule(key);
        (rule.read, rule.write)
    }

    /// Returns whether any namespace routes commands to a primary.
    pub(crate) fn routes_any(&self) -> bool {
        self.routes
    }

    /// Returns the route of a key's namespace, if it has one.
    pub(crate) fn route(&self, key: &[u8]) -> Option<Route> {
        self.rule(key).route
    }

    /// Returns the strictest write consistency level of any namespace.
    pub(crate) fn strictest_write(&self) -> Consistency {
        self.rules.iter().map(|rule| rule.write).fold(self.default.write, Consistency::max)
    }

    /// Counts an event for the key's namespace.
    #[inline]
    pub(crate) fn count(&self, key: &[u8], what: Counted) {
        self.rule(key).counts.count(what);
    }

    /// Counts a value that a typed cache has encoded, with its sizes before and after compression.
    pub(crate) fn count_encoded(&self, key: &[u8], encoded_bytes: usize, stored_bytes: usize) {
        let counts = &self.rule(key).counts;
        counts.count(Counted::Encoded);
        counts.add(Counted::EncodedBytes, encoded_bytes as u64);
        counts.add(Counted::StoredBytes, stored_bytes as u64);
    }

    /// Returns the statistics of the key's namespace.
    pub(crate) fn stats(&self, key: &[u8]) -> NamespaceStats {
        self.rule(key).counts.read()
    }

    /// Returns the statistics by namespace name. If there are too many namespaces, the first configured ones
    /// are listed and the rest are summed.
    pub(crate) fn all_stats(&self) -> BTreeMap<String, NamespaceStats> {
        let mut all: BTreeMap<String, NamespaceStats> = BTreeMap::new();
        let others = self.rules.len() >= LISTED;
        for rule in self.all() {
            let is_listed = !others || rule.place < LISTED - 2 || std::ptr::eq(rule, &raw const self.default);
            let name = if is_listed { &*rule.name } else { OTHER };
            all.entry(name.to_owned()).or_default().add(rule.counts.read());
        }
        all
    }

    #[inline]
    fn rule(&self, key: &[u8]) -> &Rule {
        if self.rules.is_empty() {
            return &self.default;
        }
        self.longest(key).map_or(&self.default, |at| &self.rules[at])
    }

    /// Returns the index of the rule with the longest prefix that matches `key`.
    // Kept apart, so that `rule` is small enough to inline.
    #[inline(never)]
    fn longest(&self, key: &[u8]) -> Option<usize> {
        let key = name_of(key);
        if self.rules.len() <= FEW {
            return self.rules.iter().rposition(|rule| key.starts_with(&rule.prefix));
        }
        let start = key.get(..self.start_bytes)?;
        let is_it = |range: &Range<usize>| self.rules[range.start].prefix.starts_with(start);
        longest(&self.rules, self.starts.find(xxh3_64(start), is_it)?.clone(), key)
    }
}

/// Returns the index of the rule in `among` with the longest prefix that matches `key`. `rules` must be
/// sorted by prefix.
fn longest(rules: &[Rule], among: Range<usize>, key: &[u8]) -> Option<usize> {
    // Every string that sorts between a prefix of the key and the key itself starts with that prefix. The
    // match is therefore the last rule at or before the key, or one of that rule's ancestors.
    let upto = rules[among.clone()].partition_point(|rule| *rule.prefix <= *key).checked_sub(1)?;
    let mut at = among.start + upto;
    let shared = rules[at].prefix.iter().zip(key).take_while(|(one, other)| one == other).count();
    while rules[at].prefix.len() > shared {
        at = rules[at].parent?;
    }
    Some(at)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rumour_crdt::ExpiryPolicy;

    use super::*;
    use crate::replica::namespace::validation::check;

    fn namespace(name: &str, prefix: &str) -> NamespaceSettings {
        NamespaceSettings::new(name, prefix)
    }

    #[test]
    fn a_key_falls_into_the_namespace_of_its_longest_prefix() {
        let sessions = namespace("sessions", "user:session:").ttl(Duration::from_secs(2));
        let sessions = sessions.expiry(ExpiryPolicy::Longest).write(Consistency::Quorum);
        let namespaces = [namespace("users", "user:"), sessions];
        assert_eq!(check(&namespaces), Ok(()));
        let namespaces = Rules::new(&namespaces, None);
        for (key, name) in [("user:1", "users"), ("user:session:1", "sessions"), ("use", "default")] {
            assert_eq!(&*namespaces.of(key.as_bytes()), name);
        }
        let rules = namespaces.key_rules(b"user:session:1");
        assert_eq!((rules.expiry, rules.fixed_end_ms(500)), (ExpiryPolicy::Longest, Some(2_500)));
        let rules = namespaces.key_rules(b"user:1");
        assert_eq!((rules.expiry, rules.fixed_end_ms(500)), (ExpiryPolicy::LastWriter, None));
        assert!(namespaces.ask());
        assert_eq!(namespaces.consistency(b"user:session:1"), (Consistency::One, Consistency::Quorum));
        assert_eq!(namespaces.consistency(b"user:1"), (Consistency::One, Consistency::One));
    }

    proptest! {
        /// The alphabet is small, so that many prefixes are prefixes of each other.
        #[test]
        fn prefix_lookup_matches_a_linear_search(
            prefixes in prop::collection::btree_set("[ab\u{e9}]{1,6}", 0..40),
            keys in prop::collection::vec("[ab\u{e9}]{0,8}", 1..20),
        ) {
            let all: Vec<NamespaceSettings> = prefixes.iter().rev().map(|prefix| namespace(prefix, prefix)).collect();
            prop_assert_eq!(check(&all), Ok(()));
            let namespaces = Rules::new(&all, None);
            for key in keys.iter().chain(&prefixes) {
                let fit = prefixes.iter().filter(|prefix| key.starts_with(*prefix));
                let expected = fit.max_by_key(|prefix| prefix.len()).map_or(DEFAULT_NAMESPACE, |prefix| prefix);
                prop_assert_eq!(&*namespaces.of(key.as_bytes()), expected);
            }
        }
    }

    #[test]
    fn stats_list_first_namespaces_and_sum_the_rest() {
        let all: Vec<_> = (0..100).map(|at| namespace(&format!("n{at}"), &format!("n{at}:"))).collect();
        let namespaces = Rules::new(&all, None);
        for key in ["n0:a", "n0:b", "n50:a", "n99:a", "x"] {
            namespaces.count(key.as_bytes(), Counted::Hit);
        }
        namespaces.count(b"n0:c", Counted::Miss);
        assert_eq!(namespaces.stats(b"n50:"), NamespaceStats { lookups: 1, hits: 1, ..Default::default() });
        let namespaces = Rules::new(&all[..90], Some(&namespaces));
        let listed = namespaces.all_stats();
        assert_eq!(listed.len(), LISTED);
        let counts = |name: &str| (listed[name].lookups, listed[name].hits, listed[name].misses);
        assert_eq!([counts("n0"), counts("other"), counts("default")], [(3, 2, 1), (1, 1, 0), (1, 1, 0)]);
    }
}
