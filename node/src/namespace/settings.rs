//! What is said of a namespace.

use std::time::Duration;

use rumour_crdt::ExpiryPolicy;
use serde::{Deserialize, Serialize};

use crate::consistency::Consistency;
use crate::loads::Breaker;

/// Keys that share a prefix, and the rules that they follow. [`NodeBuilder::namespace`](crate::NodeBuilder::namespace) takes it.
/// [`NamespaceSettings`] has further rules.
///
/// Give every node the same namespaces.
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
    /// Its name in the status and the metrics. Neither empty nor `default`, and different for each namespace.
    pub name: String,
    /// What its keys begin with; not empty. If the prefixes of several namespaces fit a key, the longest counts.
    pub prefix: String,
    /// Which expiry stays if several nodes set one for the same key at the same time. Must be the same on every node.
    #[serde(default)]
    pub expiry: ExpiryPolicy,
    /// How many owners take part in a read of its keys, unless the [handle](crate::Cache::with) or the Redis connection says otherwise.
    #[serde(default)]
    pub read: Consistency,
    /// How many owners take part in a write of its keys, unless the operation, the handle or the connection says otherwise.
    #[serde(default)]
    pub write: Consistency,
}

/// All rules of a namespace: those of [`Namespace`] and more. [`NodeBuilder::namespace`](crate::NodeBuilder::namespace) takes either.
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
    pub(crate) ttl: Option<Duration>,
    pub(crate) load_within: Option<Duration>,
    pub(crate) stale_for: Option<Duration>,
    pub(crate) stale_wait: Duration,
    pub(crate) refresh_from: Option<f64>,
    pub(crate) breaker: Option<Breaker>,
    pub(crate) load_while_paused: bool,
    pub(crate) cascade: bool,
    pub(crate) compress: bool,
    pub(crate) max_memory: Option<u64>,
}

impl NamespaceSettings {
    /// A namespace of the keys that begin with `prefix`. The name is what it is called in the status and the metrics. Neither may be empty, and no two
    /// namespaces may share one. `default` with an empty prefix is the one that has all other keys.
    pub fn new(name: impl Into<String>, prefix: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            prefix: prefix.into(),
            expiry: ExpiryPolicy::default(),
            read: Consistency::default(),
            write: Consistency::default(),
            ttl: None,
            load_within: None,
            stale_for: None,
            stale_wait: Duration::ZERO,
            refresh_from: None,
            breaker: None,
            load_while_paused: false,
            cascade: false,
            compress: false,
            max_memory: None,
        }
    }

    /// Sets for how long its keys live that are written without an expiry, in whole milliseconds and at least one. By default they stay. Making a key
    /// [persistent](crate::Cache::persist) afterwards has it stay all the same.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Has [`get_with`](crate::Cache::get_with) load its keys, each within this time, ten minutes at most. A key that is deleted is remembered then
    /// for a while even if there was none, as it may be loaded at that moment. Give every node the same.
    pub fn load_within(mut self, limit: Duration) -> Self {
        self.load_within = Some(limit);
        self
    }

    /// Has a value stand in for so long after its end, while it is loaded anew or its source fails. Only [`get_with`](crate::Cache::get_with) and `RUMOUR.FETCH`
    /// give it; for all others it has ended. What was deleted or invalidated never stands in.
    pub fn stale_for(mut self, time: Duration) -> Self {
        self.stale_for = Some(time);
        self
    }

    /// Sets how long a reader waits for the load before it takes such a value. By default it takes that at once.
    pub fn stale_wait(mut self, time: Duration) -> Self {
        self.stale_wait = time;
        self
    }

    /// Has one reader load a value anew once this share of its time has passed, such as 0.8, while the others go on with it. So a value that many ask for does
    /// not end.
    pub fn refresh_from(mut self, share: f64) -> Self {
        self.refresh_from = Some(share);
        self
    }

    /// After so many failed loads in a row nobody loads for `pause`: readers get an older value or an error at once. Then one load tries whether the source is
    /// well again. Each node counts for the keys of which it is the first owner.
    pub fn pause_after(mut self, failures: u32, pause: Duration) -> Self {
        self.breaker = Some(Breaker { failures, pause });
        self
    }

    /// Has each node load for its own readers during such a pause where there is no older value, in place of an error. What they get is not
    /// kept.
    pub fn load_while_paused(mut self) -> Self {
        self.load_while_paused = true;
        self
    }

    /// Lets values be made from its keys: they [go](crate::cache::SetRequest::made_from) when a key changes. Each change is told to all nodes, which search all
    /// they hold for such values: right for what changes now and then, and wrong for what changes many times a second. Give every node the same.
    pub fn cascade(mut self) -> Self {
        self.cascade = true;
        self
    }

    /// Has this node compress values over 1 KiB with LZ4 when they are set or loaded, where that saves an eighth. All owners keep them so,
    /// and each read expands them.
    pub fn compress(mut self) -> Self {
        self.compress = true;
        self
    }

    /// Sets how many bytes its keys may take at this node, 0 for no limit of its own, whatever the node [may take](crate::NodeBuilder::max_memory) in all. Those that were used least or
    /// longest ago go first. It is looked at every second, or less often where a node holds millions of keys: until then they may take more.
    pub fn max_memory(mut self, bytes: u64) -> Self {
        self.max_memory = (bytes > 0).then_some(bytes);
        self
    }

    /// Sets which expiry stays if several nodes set one for the same key at the same time. Give every node the same.
    pub fn expiry(mut self, policy: ExpiryPolicy) -> Self {
        self.expiry = policy;
        self
    }

    /// Sets how many owners take part in a read of its keys, unless the [handle](crate::Cache::with) or the Redis connection says otherwise.
    pub fn read(mut self, level: Consistency) -> Self {
        self.read = level;
        self
    }

    /// Sets how many owners take part in a write of its keys, unless the operation, the handle or the connection says otherwise.
    pub fn write(mut self, level: Consistency) -> Self {
        self.write = level;
        self
    }
}

impl From<Namespace> for NamespaceSettings {
    fn from(namespace: Namespace) -> Self {
        let Namespace { name, prefix, expiry, read, write } = namespace;
        Self { expiry, read, write, ..Self::new(name, prefix) }
    }
}
