//! The prefixes of the keys that the lock group keeps instead of the cache.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use rumour_transport::NodeId;

use super::{LockError, with_margin};
use crate::base::database::name_of;

/// The strong prefixes of this node, and those that members declare differently.
#[derive(Debug, Default)]
pub(crate) struct StrongPrefixes {
    /// Each prefix with its lease limit in milliseconds. No prefix extends another.
    own: Vec<(String, u64)>,
    disputed: ArcSwap<BTreeMap<String, NodeId>>,
    /// Whether there is any prefix. It is all that most requests need to read.
    has_any: AtomicBool,
}

impl StrongPrefixes {
    pub(crate) fn new(own: &BTreeMap<String, u64>) -> Self {
        Self { own: own.clone().into_iter().collect(), has_any: (!own.is_empty()).into(), ..Self::default() }
    }

    #[inline]
    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Relaxed)
    }

    /// Returns whether this node or another member declares the key strong.
    #[inline]
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.has_any() && self.lease_limit_ms(key) != Ok(None)
    }

    /// Returns the lease limit of the key's strong namespace, or `None` for an ordinary key.
    pub(crate) fn lease_limit_ms(&self, key: &[u8]) -> Result<Option<u64>, LockError> {
        let matches = |prefix: &str| name_of(key).starts_with(prefix.as_bytes());
        if let Some((prefix, node)) = self.disputed.load().iter().find(|(prefix, _)| matches(prefix)) {
            return Err(LockError::Disputed { prefix: prefix.clone(), node: node.clone() });
        }
        Ok(self.own.iter().find(|(prefix, _)| matches(prefix)).map(|(_, limit_ms)| *limit_ms))
    }

    /// Returns whether the key is in a strong namespace that is meant for locks.
    pub(super) fn is_lock(&self, key: &[u8]) -> bool {
        self.own.iter().any(|(prefix, limit_ms)| *limit_ms > 0 && name_of(key).starts_with(prefix.as_bytes()))
    }

    /// Returns the prefixes whose writes are refused `quiet_ms` after the last unknown lease, each with the
    /// milliseconds that are left.
    pub(crate) fn in_quarantine(&self, quiet_ms: u64) -> BTreeMap<String, u64> {
        let waiting = self.own.iter().filter(|(_, limit_ms)| with_margin(*limit_ms) > quiet_ms);
        waiting.map(|(prefix, limit_ms)| (prefix.clone(), with_margin(*limit_ms) - quiet_ms)).collect()
    }

    pub(crate) fn disputed(&self) -> BTreeMap<String, NodeId> {
        (**self.disputed.load()).clone()
    }

    pub(crate) fn set_disputed(&self, disputed: BTreeMap<String, NodeId>) {
        if **self.disputed.load() != disputed {
            self.has_any.store(!self.own.is_empty() || !disputed.is_empty(), Ordering::Relaxed);
            self.disputed.store(Arc::new(disputed));
        }
    }
}
