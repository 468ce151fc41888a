//! Finds keys that another node has written and this node has not received yet.
//!
//! An expiry belongs to a value, so a change of expiry has no effect on an absent key. It asks the owners first.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rumour_crdt::Entry;
use tokio::time::Instant;

use crate::base::consistency::Consistency;
use crate::engine::{Access, Engine};
use crate::protocols::reads::ReadKey;

/// A key that is absent here, or lacks some of these hash fields.
#[derive(Debug)]
pub(crate) struct Unseen {
    key: Bytes,
    fields: Vec<Bytes>,
}

impl Engine {
    /// Returns what to [ask the owners](Self::ask_owners) for before a change of a key or of its hash `fields`, if
    /// anything. A write above level `One` reads from the owners anyway.
    pub(crate) fn unseen(&self, key: &[u8], fields: &[&[u8]]) -> Option<Unseen> {
        let may_ask = self.inner.fanout.has_peers() && self.level(key, Access::Write) == Consistency::One;
        (may_ask && !self.shows_fields(key, fields)).then(|| Unseen {
            key: Bytes::copy_from_slice(key),
            fields: fields.iter().copied().map(Bytes::copy_from_slice).collect(),
        })
    }

    /// Merges the reachable owners' copies of the keys that are still unseen, and waits for a second at most, or until
    /// `deadline`. The keys must have been [prepared](Self::prepare) for a write, and their guard must still be held.
    pub(crate) fn ask_owners<'a>(
        &'a self,
        unseen: &'a [Unseen],
        deadline: Option<Instant>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let store = &self.inner.store;
            let is_missing = |one: &Unseen| {
                let was_recalled = store.slots.serves(&one.key) && store.needs_recall(&one.key);
                !was_recalled && !self.shows_fields(&one.key, &one.fields)
            };
            let missing = Vec::from_iter(unseen.iter().filter(|one| is_missing(one)).map(|one| &one.key[..]));
            if !missing.is_empty() {
                let keys = ReadKey::copy_all(store, &missing);
                self.services().reads.fetch_unseen(&keys, deadline, || !unseen.iter().any(is_missing)).await;
            }
        })
    }

    /// Returns whether a key has a value and, if it is a hash, all of these fields.
    fn shows_fields(&self, key: &[u8], fields: &[impl AsRef<[u8]>]) -> bool {
        let has_fields = || {
            let now_ms = self.now_ms();
            let has_all = |entry: &Entry| {
                entry
                    .map()
                    .is_none_or(|map| fields.iter().all(|field| map.member(field.as_ref(), now_ms).is_some()))
            };
            self.inner.store.peek(key, now_ms, has_all) == Some(true)
        };
        self.shows(key) && (fields.is_empty() || has_fields())
    }
}
