//! Subscriptions of peers that poll this node for changes, because their clients cache keys that those peers
//! do not own.
//!
//! Pure state. A subscriber is notified of changes to keys that it read from this node and to keys with its
//! prefixes. After a gap in its polls, it must drop all cached keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::replica::tracking::{Inbox, ListenerGuard, Reason, Recipient, TrackedKeys};

/// The time after which a subscription without polls expires.
const IDLE_LIMIT: Duration = Duration::from_secs(10);
/// Limits beyond which prefixes are widened, because every change is compared with all prefixes and every
/// poll repeats them.
const PREFIXES_LIMIT: usize = 64;
const PREFIX_BYTES_LIMIT: usize = 256;

/// A request for the next changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Poll {
    /// The poll's number, which is unique for its sender.
    pub(crate) number: u64,
    /// The number of the previous poll, if its reply arrived.
    pub(crate) follows: Option<u64>,
    pub(crate) prefixes: BTreeSet<Bytes>,
}

/// Returns prefixes that fit the limits and cover all of `prefixes`.
pub(crate) fn widened(prefixes: &BTreeSet<Bytes>) -> BTreeSet<Bytes> {
    let bytes = if prefixes.len() > PREFIXES_LIMIT { 0 } else { PREFIX_BYTES_LIMIT };
    prefixes.iter().map(|prefix| prefix.slice(..prefix.len().min(bytes))).collect()
}

/// The subscriptions, by subscriber incarnation.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions(BTreeMap<u64, Subscription>);

#[derive(Debug)]
struct Subscription {
    listening: ListenerGuard,
    inbox: Arc<Inbox>,
    prefixes: BTreeSet<Bytes>,
    /// The number and the arrival time of the latest poll.
    number: u64,
    polled: Instant,
}

impl Subscriptions {
    /// Creates or renews the peer's subscription, and returns the inbox from which to answer the poll.
    pub(crate) fn poll(
        &mut self,
        tracked: &Arc<TrackedKeys>,
        peer: u64,
        poll: &Poll,
        now: Instant,
    ) -> Arc<Inbox> {
        let prefixes = widened(&poll.prefixes);
        if let Some(known) = self.0.get_mut(&peer)
            && poll.follows == Some(known.number)
        {
            if prefixes != known.prefixes {
                known.listening.change_for_peer(Arc::clone(&known.inbox), prefixes.iter().cloned().collect());
                known.prefixes = prefixes;
            }
            known.number = poll.number;
            known.polled = now;
            return Arc::clone(&known.inbox);
        }
        let inbox = Arc::<Inbox>::default();
        let listening = tracked.listen_for_peer(Arc::clone(&inbox), prefixes.iter().cloned().collect());
        inbox.push_everything(Reason::default());
        self.0.insert(
            peer,
            Subscription { listening, inbox: Arc::clone(&inbox), prefixes, number: poll.number, polled: now },
        );
        inbox
    }

    /// Tracks keys that a peer is about to read from this node.
    pub(crate) fn track<'a>(&self, peer: u64, keys: impl Iterator<Item = &'a [u8]>) {
        if let Some(subscription) = self.0.get(&peer) {
            keys.for_each(|key| subscription.listening.track(key));
        }
    }

    pub(crate) fn drop_idle(&mut self, now: Instant) {
        self.0.retain(|_, subscription| now < subscription.polled + IDLE_LIMIT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::tracking::Changed;

    #[test]
    fn subscriber_receives_its_keys_and_everything_after_a_gap() {
        let (tracked, mut all, now) = (Arc::default(), Subscriptions::default(), Instant::now());
        let poll = |all: &mut Subscriptions, number, follows, prefix: &'static str| {
            all.poll(&tracked, 7, &Poll { number, follows, prefixes: [prefix.into()].into() }, now).take()
        };
        assert_eq!(poll(&mut all, 1, None, "a"), Some(Changed::Everything));
        all.track(7, [&b"read"[..]].into_iter());
        ["read", "read", "other", "a1"]
            .iter()
            .for_each(|key| tracked.changed(key.as_bytes(), None, Reason::default));
        assert_eq!(poll(&mut all, 2, Some(1), "a"), Some(Changed::Keys(vec!["read".into(), "a1".into()])));
        assert_eq!(poll(&mut all, 3, Some(2), "a"), None);
        assert_eq!(poll(&mut all, 4, Some(2), "a"), Some(Changed::Everything), "a reply was lost");
        assert_eq!(poll(&mut all, 5, Some(4), "b"), None);
        ["a", "b"].iter().for_each(|key| tracked.changed(key.as_bytes(), None, Reason::default));
        assert_eq!(poll(&mut all, 6, Some(5), "b"), Some(Changed::Keys(vec!["b".into()])));
        all.drop_idle(now + IDLE_LIMIT);
        assert_eq!(poll(&mut all, 7, Some(6), "b"), Some(Changed::Everything));
    }

    #[test]
    fn too_many_prefixes_become_one_that_covers_them() {
        let many = (0..=PREFIXES_LIMIT).map(|number| number.to_string().into()).collect();
        assert_eq!(widened(&many), [Bytes::new()].into());
    }
}
