//! Peers that poll this node for changes, because their clients keep copies of keys that they do not own.
//!
//! Plain state. A subscriber hears of the keys that it has read here, and of all with its prefixes. After a gap it is told to drop everything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::tracked_keys::{Inbox, Listening, TrackedKeys};

/// A subscription ends when nobody has polled it for so long.
const IDLE_LIMIT: Duration = Duration::from_secs(10);
/// More prefixes, or longer ones, are widened: each change is compared with all, and each poll repeats them.
const PREFIXES_LIMIT: usize = 64;
const PREFIX_BYTES_LIMIT: usize = 256;

/// A request for the next changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Poll {
    /// No other poll of its sender has this one.
    pub(crate) number: u64,
    /// That of the poll before, if its reply has arrived.
    pub(crate) follows: Option<u64>,
    pub(crate) prefixes: BTreeSet<Bytes>,
}

/// Prefixes within the limits that cover these.
pub(crate) fn widened(prefixes: &BTreeSet<Bytes>) -> BTreeSet<Bytes> {
    let bytes = if prefixes.len() > PREFIXES_LIMIT { 0 } else { PREFIX_BYTES_LIMIT };
    prefixes.iter().map(|prefix| prefix.slice(..prefix.len().min(bytes))).collect()
}

/// By the incarnations that poll.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions(BTreeMap<u64, Subscription>);

#[derive(Debug)]
struct Subscription {
    listening: Listening,
    inbox: Arc<Inbox>,
    prefixes: BTreeSet<Bytes>,
    /// The latest poll, and when it came.
    number: u64,
    polled: Instant,
}

impl Subscriptions {
    /// Gives the inbox from which a poll is answered.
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
            (known.number, known.polled) = (poll.number, now);
            return Arc::clone(&known.inbox);
        }
        let inbox = Arc::<Inbox>::default();
        let listening = tracked.listen_for_peer(Arc::clone(&inbox), prefixes.iter().cloned().collect());
        inbox.push_everything();
        self.0.insert(
            peer,
            Subscription { listening, inbox: Arc::clone(&inbox), prefixes, number: poll.number, polled: now },
        );
        inbox
    }

    /// A peer is about to read these keys here.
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
    use crate::tracked_keys::Changed;

    #[test]
    fn a_subscriber_hears_of_its_keys_and_of_everything_after_a_gap() {
        let (tracked, mut all, now) = (Arc::default(), Subscriptions::default(), Instant::now());
        let poll = |all: &mut Subscriptions, number, follows, prefix: &'static str| {
            all.poll(&tracked, 7, &Poll { number, follows, prefixes: [prefix.into()].into() }, now).take()
        };
        assert_eq!(poll(&mut all, 1, None, "a"), Some(Changed::Everything));
        all.track(7, [&b"read"[..]].into_iter());
        ["read", "read", "other", "a1"].iter().for_each(|key| tracked.changed(key.as_bytes(), None));
        assert_eq!(poll(&mut all, 2, Some(1), "a"), Some(Changed::Keys(vec!["read".into(), "a1".into()])));
        assert_eq!(poll(&mut all, 3, Some(2), "a"), None);
        assert_eq!(poll(&mut all, 4, Some(2), "a"), Some(Changed::Everything), "a reply was lost");
        assert_eq!(poll(&mut all, 5, Some(4), "b"), None);
        ["a", "b"].iter().for_each(|key| tracked.changed(key.as_bytes(), None));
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
