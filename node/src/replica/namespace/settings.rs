//! The settings of a namespace.

use std::time::Duration;

use rumour_crdt::ExpiryPolicy;
use serde::{Deserialize, Serialize};

use crate::base::consistency::Consistency;
use crate::base::prefix;
use crate::base::route::Route;
use crate::replica::loads::Breaker;

/// The default and the maximum of the longest lease, for locks and for strong namespaces.
pub(crate) const LEASE_LIMIT: Duration = Duration::from_secs(60);
pub(crate) const LEASE_LIMIT_MAX: Duration = Duration::from_secs(3600);
const IDLE_LIMIT: Duration = Duration::from_secs(10 * 366 * 24 * 3600);
/// The time limit of a load where loading is enabled without one.
const LOAD_WITHIN: Duration = Duration::from_secs(30);

/// A group of keys that share a prefix, and the rules that they follow. Pass it to
/// [`NodeBuilder::namespace`](crate::NodeBuilder::namespace). [`NamespaceSettings`] has more rules.
///
/// Configure the same namespaces on every node.
///
/// ```
/// use rumour::{Consistency, ExpiryPolicy, Namespace};
///
/// let orders = Namespace {
///     name: "orders".to_owned(),
///     prefix: "order:".to_owned(),
///     expiry: ExpiryPolicy::Longest,
///     read: Consistency::One,
///     write: Consistency::Quorum,
/// };
/// # let key = rumour::ClusterKey::generate().unwrap();
/// let node = rumour::Node::builder().name("checkout-1").cluster_key(key).namespace(orders);
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Namespace {
    /// The name in the status and the metrics. It must be unique, and must not be empty or `default`.
    pub name: String,
    /// The prefix of the namespace's keys. It must not be empty. If several prefixes match a key, the longest
    /// wins.
    pub prefix: String,
    /// The policy that decides which expiry wins if several nodes set one for the same key concurrently. Must
    /// be the same on every node.
    #[serde(default)]
    pub expiry: ExpiryPolicy,
    /// The consistency level for reads, unless the [handle](crate::Cache::with) or the Redis connection
    /// overrides it.
    #[serde(default)]
    pub read: Consistency,
    /// The consistency level for writes, unless the operation, the handle or the connection overrides it.
    #[serde(default)]
    pub write: Consistency,
}

/// All rules of a namespace: those of [`Namespace`] and more.
/// [`NodeBuilder::namespace`](crate::NodeBuilder::namespace) accepts either type.
///
/// ```
/// use std::time::Duration;
/// use rumour::NamespaceSettings;
///
/// let sessions = NamespaceSettings::new("sessions", "session:").ttl(Duration::from_secs(1800));
/// # let key = rumour::ClusterKey::generate().unwrap();
/// let node = rumour::Node::builder().name("checkout-1").cluster_key(key).namespace(sessions);
/// ```
#[derive(Debug, Clone, PartialEq)]
#[must_use]
pub struct NamespaceSettings {
    pub(crate) name: String,
    pub(crate) prefix: String,
    pub(crate) expiry: ExpiryPolicy,
    pub(crate) read: Consistency,
    pub(crate) write: Consistency,
    pub(crate) route: Option<Route>,
    pub(crate) ttl: Option<Duration>,
    pub(crate) idle: Option<Duration>,
    pub(crate) load_within: Option<Duration>,
    pub(crate) stale_for: Option<Duration>,
    pub(crate) stale_wait: Duration,
    pub(crate) refresh_from: Option<f64>,
    pub(crate) breaker: Option<Breaker>,
    pub(crate) load_while_paused: bool,
    pub(crate) cascade: bool,
    pub(crate) compress: bool,
    pub(crate) max_memory: Option<u64>,
    pub(crate) strong: bool,
    pub(crate) lease_limit: Option<Duration>,
}

impl NamespaceSettings {
    /// Creates a namespace for the keys that start with `prefix`. `name` identifies it in the status and the
    /// metrics. Both must be non-empty and unique. The exception is the name `default` with an empty prefix,
    /// which holds all other keys. The prefix is matched literally, and a node logs a warning if it has a
    /// wildcard, a stray space or the like.
    pub fn new(name: impl Into<String>, prefix: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            prefix: prefix.into(),
            expiry: ExpiryPolicy::default(),
            read: Consistency::default(),
            write: Consistency::default(),
            route: None,
            ttl: None,
            idle: None,
            load_within: None,
            stale_for: None,
            stale_wait: Duration::ZERO,
            refresh_from: None,
            breaker: None,
            load_while_paused: false,
            cascade: false,
            compress: false,
            max_memory: None,
            strong: false,
            lease_limit: None,
        }
    }

    /// Sets the time-to-live of keys that are written without an expiry. It is counted in whole milliseconds,
    /// and must be at least one. By default such keys do not expire. A key can still be made
    /// [persistent](crate::Cache::persist) afterwards.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Makes keys that are written without an expiry expire once no node has read or changed them for this long,
    /// or up to an eighth longer. It must be at least 100 ms, and excludes [`ttl`](Self::ttl),
    /// [`refresh_from`](Self::refresh_from) and
    /// [`expiry`](Self::expiry). Use the same setting on every node.
    ///
    /// A use extends the expiry by a replicated write, at most once in an eighth of the time. Asking whether the
    /// key exists or when it expires is no use.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// let carts = rumour::NamespaceSettings::new("carts", "cart:").expire_after_idle(Duration::from_secs(1800));
    /// ```
    pub fn expire_after_idle(mut self, time: Duration) -> Self {
        self.idle = Some(time);
        self
    }

    /// Enables [`get_with`](crate::Cache::get_with) for the namespace, with a time limit per load of at most
    /// ten minutes. A delete then leaves a tombstone for a while even if the key did not exist, because a
    /// load may be running. Use the same setting on every node.
    pub fn load_within(mut self, limit: Duration) -> Self {
        self.load_within = Some(limit);
        self
    }

    /// Sets how long an expired value may still be served while it is being reloaded or its source is
    /// failing. Only [loading reads](crate::Cache::get_with) and `RUMOUR.FETCH` return such a stale value, and
    /// all other reads see the key as expired. A deleted value is never served, and an invalidated value only
    /// if the invalidation was soft.
    pub fn stale_for(mut self, time: Duration) -> Self {
        self.stale_for = Some(time);
        self
    }

    /// Sets how long a reader waits for the load before it takes a stale value. By default it takes the stale
    /// value immediately. This applies to the reader that loads only with
    /// [`get_or_refresh`](crate::Cache::get_or_refresh).
    pub fn stale_wait(mut self, time: Duration) -> Self {
        self.stale_wait = time;
        self
    }

    /// Sets the fraction of a value's lifetime, such as 0.8, after which one reader reloads it while the
    /// others keep using the cached value. A frequently read value therefore never expires.
    pub fn refresh_from(mut self, share: f64) -> Self {
        self.refresh_from = Some(share);
        self
    }

    /// Pauses loading for `pause` after `failures` consecutive failed loads. During the pause, readers
    /// immediately get a stale value or an error. A single load then probes whether the source has recovered.
    /// The keys that have not failed are paused only once that many different keys have, and at least two.
    /// Each node counts the failures for the keys of which it is the first owner.
    pub fn pause_after(mut self, failures: u32, pause: Duration) -> Self {
        self.breaker = Some(Breaker { failures, pause });
        self
    }

    /// Lets each node load for its own readers during a pause, instead of returning an error when there is no
    /// stale value. The results are not cached.
    pub fn load_while_paused(mut self) -> Self {
        self.load_while_paused = true;
        self
    }

    /// Allows values to be derived from the namespace's keys. A derived value is
    /// [invalidated](crate::cache::SetRequest::made_from) when one of those keys changes. Each change is sent
    /// to all nodes, like a tag invalidation. Reads hide the derived values immediately, and a paced
    /// background task finds them in the tag index and reclaims their memory. Use the same setting on every
    /// node.
    pub fn cascade(mut self) -> Self {
        self.cascade = true;
        self
    }

    /// Makes this node compress values over 1 KiB with LZ4 when they are set or loaded, if that saves at
    /// least an eighth. All owners store them compressed, and each read decompresses them.
    pub fn compress(mut self) -> Self {
        self.compress = true;
        self
    }

    /// Sets the maximum memory in bytes for the namespace's keys on this node, independently of the node's
    /// [total limit](crate::NodeBuilder::max_memory). Zero means no separate limit. The least frequently or
    /// least recently used keys are evicted first. The limit can be exceeded by a quarter while other owners
    /// have not yet received the keys.
    pub fn max_memory(mut self, bytes: u64) -> Self {
        self.max_memory = (bytes > 0).then_some(bytes);
        self
    }

    /// Sets which expiry wins if several nodes set one for the same key concurrently. Use the same setting on
    /// every node.
    pub fn expiry(mut self, policy: ExpiryPolicy) -> Self {
        self.expiry = policy;
        self
    }

    /// Sets the consistency level for reads. The [handle](crate::Cache::with) or the Redis connection can
    /// override it.
    pub fn read(mut self, level: Consistency) -> Self {
        self.read = level;
        self
    }

    /// Sets the consistency level for writes. The operation, the handle or the connection can override it.
    pub fn write(mut self, level: Consistency) -> Self {
        self.write = level;
        self
    }

    /// Sets which Redis commands on the namespace's keys are executed by their primary, instead of the
    /// [node's route](crate::NodeBuilder::route). A connection can override it.
    pub fn route(mut self, route: Route) -> Self {
        self.route = Some(route);
        self
    }

    /// Makes the namespace *strong*: the lock group keeps its keys instead of the cache, and Redis commands on
    /// them are linearizable through any node. The keys hold only strings, and a service reaches them as
    /// [registers](crate::Cache::register). Only [`ttl`](Self::ttl) and [`lease_limit`](Self::lease_limit) apply
    /// to such a namespace, and no other namespace may lie within it. Use the same settings on every node.
    pub fn strong(mut self) -> Self {
        self.strong = true;
        self
    }

    /// Sets the longest expiry in a [strong](Self::strong) namespace, at most one hour. A cluster that is new or
    /// has lost most of its voters refuses the namespace's writes for 1.03 times this long. Zero disables both,
    /// for data that holds no locks. Default 60 s.
    pub fn lease_limit(mut self, limit: Duration) -> Self {
        self.lease_limit = Some(limit);
        self
    }

    /// Returns the lease limit in milliseconds if the namespace is strong.
    pub(crate) fn strong_limit_ms(&self) -> Option<u64> {
        self.strong.then(|| self.lease_limit.unwrap_or(LEASE_LIMIT).as_millis() as u64)
    }

    /// Returns a warning if the prefix looks like a mistake.
    pub(crate) fn prefix_warning(&self) -> Option<String> {
        let kind = if self.strong { "strong namespace" } else { "namespace" };
        prefix::warning(&format!("the {kind} {:?}", self.name), &self.prefix)
    }

    pub(crate) fn warn_about_prefix(&self) {
        if let Some(warning) = self.prefix_warning() {
            tracing::warn!("{warning}");
        }
    }

    /// Fails if the idle time is invalid, or contradicts another rule.
    pub(super) fn check_idle(&self) -> Result<(), String> {
        let problem = match self.idle {
            Some(idle) if !(Duration::from_millis(100)..=IDLE_LIMIT).contains(&idle) => {
                "must be from 100ms to 10 years"
            }
            Some(_) if self.ttl.is_some() => "excludes ttl: a key has only one expiry",
            Some(_) if self.refresh_from.is_some() => {
                "excludes refresh_from: a value that is used never nears its expiry"
            }
            Some(_) if self.expiry != ExpiryPolicy::LastWriter => "needs the expiry policy last-writer",
            _ => return Ok(()),
        };
        Err(format!("namespace {:?}: expire_after_idle {problem}", self.name))
    }

    /// Fails if the namespace has rules that do not fit its being strong or not.
    pub(super) fn check_strong(&self, all: &[Self]) -> Result<(), String> {
        let plain = Self {
            strong: true,
            ttl: self.ttl,
            lease_limit: self.lease_limit,
            ..Self::new(&self.name, &self.prefix)
        };
        let limit = self.lease_limit.unwrap_or(LEASE_LIMIT);
        let problem = if !self.strong {
            self.lease_limit.map(|_| "lease_limit applies only with strong = true".to_owned())
        } else if *self != plain {
            Some("a strong namespace takes only ttl and lease_limit, and has no source".to_owned())
        } else if limit > LEASE_LIMIT_MAX || !limit.is_zero() && limit < Duration::from_secs(1) {
            Some("lease_limit must be from 1s to 1h, or 0s for data that holds no locks".to_owned())
        } else if !limit.is_zero() && self.ttl > Some(limit) {
            Some("ttl must not exceed lease_limit".to_owned())
        } else {
            let inner =
                all.iter().find(|other| other.name != self.name && other.prefix.starts_with(&self.prefix));
            inner.map(|inner| format!("the namespace {:?} must not lie within a strong one", inner.name))
        };
        problem.map_or(Ok(()), |problem| Err(format!("namespace {:?}: {problem}", self.name)))
    }
}

/// Enables loading for the namespace with this prefix. If there is none, it is added under `name`.
pub(crate) fn enable_loading(all: &mut Vec<NamespaceSettings>, name: &str, prefix: &str) {
    match all.iter_mut().find(|one| one.prefix == prefix) {
        Some(present) => _ = present.load_within.get_or_insert(LOAD_WITHIN),
        None => all.push(NamespaceSettings::new(name, prefix).load_within(LOAD_WITHIN)),
    }
}

impl From<Namespace> for NamespaceSettings {
    fn from(namespace: Namespace) -> Self {
        let Namespace { name, prefix, expiry, read, write } = namespace;
        Self { expiry, read, write, ..Self::new(name, prefix) }
    }
}
