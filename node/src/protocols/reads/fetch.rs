//! Fetches keys for requests at consistency `One`. Requests that need the same key at the same time share one fetch.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture};
use rumour_crdt::Hlc;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::evicted::RecallState;
use super::{Fetched, Intent, RECHECK_INTERVAL, ReadKey, ReadService, TRANSFER_GRACE, Wanted};
use crate::base::timeouts::{QUICK_REPLY_TIMEOUT, SLOW_REPLY_TIMEOUT};
use crate::replica::tracking::Notices;

/// How long a fetch may take, over all peers, unless large keys are arriving.
const FETCH_TIMEOUT: Duration = SLOW_REPLY_TIMEOUT;
/// How long a fetch waits for this node to catch up if no other node answers. Catching up is quick in a new
/// cluster.
const CATCH_UP_TIMEOUT: Duration = QUICK_REPLY_TIMEOUT;
/// The purpose of a fetch.
type Need = (Wanted, Intent);
/// Fetches in flight, by their keys' hashes. Requests with the same key and need wait for the same answer.
pub(super) type Fetches = BTreeMap<(u64, Need), watch::Receiver<Option<Fetched>>>;

/// The keys that this fetch requests, and those that other fetches already request. Dropping it unregisters
/// its keys, so cancellation is safe.
struct Asking<'a> {
    service: &'a ReadService,
    wanted: Need,
    keys: Vec<ReadKey>,
    answer: watch::Sender<Option<Fetched>>,
    others: Vec<(Bytes, watch::Receiver<Option<Fetched>>)>,
}

impl<'a> Asking<'a> {
    fn begin(service: &'a ReadService, keys: Vec<ReadKey>, wanted: Need) -> Self {
        let (answer, answered) = watch::channel(None);
        let mut asking =
            Self { service, wanted, keys: Vec::with_capacity(keys.len()), answer, others: Vec::new() };
        let mut fetches = service.fetches.lock();
        for key in keys {
            match fetches.entry((key.at.hash, wanted)) {
                Entry::Occupied(other) => asking.others.push((key.name, other.get().clone())),
                Entry::Vacant(place) => {
                    place.insert(answered.clone());
                    asking.keys.push(key);
                }
            }
        }
        asking
    }
}

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        let mut fetches = self.service.fetches.lock();
        for key in &self.keys {
            fetches.remove(&(key.at.hash, self.wanted));
        }
    }
}

impl ReadService {
    pub(crate) fn has_fetches(&self) -> bool {
        !self.fetches.lock().is_empty()
    }

    /// Keeps later reads of changed keys from sharing a fetch that began before the change.
    pub(crate) fn mark_fetches_stale(&self, changed: &Notices) {
        let mut fetches = self.fetches.lock();
        let Notices::Keys(keys) = changed else { return fetches.clear() };
        for (key, _) in keys {
            let hash = self.replica.store.position(key).hash;
            for intent in [Intent::Read, Intent::ReadCollection, Intent::Write] {
                for wanted in [Wanted::Latest, Wanted::Small] {
                    fetches.remove(&(hash, (wanted, intent)));
                }
            }
        }
    }

    /// Asks peers until no key is missing. If only [small](Wanted::Small) keys are wanted, large foreign keys
    /// are not fetched.
    pub(crate) fn fetch<'a>(
        self: &'a Arc<Self>,
        keys: Vec<Bytes>,
        wanted: Wanted,
        intent: Intent,
    ) -> BoxFuture<'a, Fetched> {
        self.fetch_until(keys, wanted, intent, Instant::now() + FETCH_TIMEOUT)
    }

    fn fetch_until<'a>(
        self: &'a Arc<Self>,
        keys: Vec<Bytes>,
        wanted: Wanted,
        intent: Intent,
        deadline: Instant,
    ) -> BoxFuture<'a, Fetched> {
        Box::pin(async move {
            let store = &self.replica.store;
            let keys = keys.into_iter().map(|name| ReadKey::new(store, name)).collect();
            let mut asking = Asking::begin(self, keys, (wanted, intent));
            let asked = self.replica.clock.send_time();
            let is_served = |key: &ReadKey| store.slots.serves_slot(key.at.slot.into());
            let (served, foreign): (Vec<ReadKey>, Vec<ReadKey>) =
                asking.keys.iter().cloned().partition(is_served);
            let foreign = OptionFuture::from(
                (!foreign.is_empty())
                    .then(|| Box::pin(self.fetch_foreign(foreign, wanted, intent, asked, deadline))),
            );
            let (foreign, mut fetched) =
                tokio::join!(foreign, self.recall(RecallState::new(served, asked), intent, deadline));
            fetched.join(foreign.unwrap_or_default());
            let answer = asking.answer.clone();
            let others = std::mem::take(&mut asking.others);
            // Unregister first, so that other requests do not wait while this one waits for other fetches.
            drop(asking);
            if !answer.is_closed() {
                answer.send_replace(Some(fetched.clone()));
            }
            let mut abandoned = Vec::new();
            for (key, mut answered) in others {
                let answer =
                    match timeout_at(deadline + TRANSFER_GRACE, answered.wait_for(Option::is_some)).await {
                        Ok(Ok(answer)) => answer.clone(),
                        // The other fetch was cancelled, which says nothing about the owners.
                        Ok(Err(_)) if Instant::now() < deadline => {
                            abandoned.push(key);
                            continue;
                        }
                        Ok(Err(_)) | Err(_) => None,
                    };
                let unanswered = || Fetched { unsure: BTreeSet::from([key.clone()]), ..Fetched::default() };
                let answer = answer.unwrap_or_else(unanswered);
                fetched.copies.extend(answer.copies.iter().filter(|(copy, _)| *copy == key).cloned());
                if answer.unsure.contains(&key) {
                    fetched.unsure.insert(key);
                } else if answer.absent.contains(&key) {
                    fetched.absent.insert(key);
                } else if answer.stale.contains(&key) {
                    fetched.stale.insert(key);
                } else if answer.large.contains(&key) {
                    fetched.large.insert(key);
                }
            }
            if !abandoned.is_empty() {
                fetched.join(self.fetch_until(abandoned, wanted, intent, deadline).await);
            }
            fetched
        })
    }

    /// Fetches keys that this node does not serve. `asked` is its clock before the fetch.
    async fn fetch_foreign(
        self: &Arc<Self>,
        keys: Vec<ReadKey>,
        wanted: Wanted,
        intent: Intent,
        asked: Hlc,
        deadline: Instant,
    ) -> Fetched {
        let store = &self.replica.store;
        let keys = BTreeSet::from_iter(keys.into_iter().map(|key| key.name));
        let (mut fetched, mut evicted) = self.fetch_from_owners(keys.clone(), wanted, deadline).await;
        if intent != Intent::Read {
            // In a slot that this node is still copying, an owner's copy is stored only once a recall has found it
            // current.
            let is_settled = |key: &Bytes| {
                [&fetched.absent, &fetched.unsure, &fetched.large].iter().any(|keys| keys.contains(key))
            };
            let is_unproven =
                |key: &Bytes| !store.slots.is_foreign(key) && !is_settled(key) && store.needs_recall(key);
            evicted.extend(keys.into_iter().filter(is_unproven));
        }
        // One owner's miss is enough for a plain read, unless a copy here still waits for another owner and may have
        // been replaced.
        let is_open = |key: &Bytes| intent != Intent::Read || store.version(key).is_some();
        let (open, missing): (Vec<Bytes>, Vec<Bytes>) = evicted.into_iter().partition(is_open);
        fetched.absent.extend(missing);
        let state = RecallState::new(open.into_iter().map(|name| ReadKey::new(store, name)), asked);
        fetched.join(self.recall(state, intent, deadline).await);
        self.wait_until_serving(&fetched.unsure, deadline.min(Instant::now() + CATCH_UP_TIMEOUT)).await;
        fetched
    }

    /// Waits until this node serves those of the keys that it holds itself.
    async fn wait_until_serving(&self, keys: &BTreeSet<Bytes>, until: Instant) {
        let store = &self.replica.store;
        let cluster = &self.replica.cluster;
        while keys.iter().any(|key| !store.slots.is_foreign(key) && !store.slots.serves(key))
            && Instant::now() < until
            && !cluster.lock().has_caught_up()
        {
            sleep(RECHECK_INTERVAL).await;
        }
    }
}
