//! Hedged search for keys among the nodes that may hold them: decides which node to ask next and when to stop
//! waiting.
//!
//! This module does no I/O. It takes answers and the current time, and returns the requests to send.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use rumour_transport::NodeId;
use tokio::time::Instant;

/// An answer is late after this multiple of the peer's estimated 95th percentile latency.
const LATE_FACTOR: u32 = 3;
/// Minimum time before an answer is late, so that a busy machine is not mistaken for a dead one.
const LATE_MIN: Duration = Duration::from_millis(3);
/// Assumed latency of a peer that has not answered yet.
const DELAY_INITIAL: Duration = Duration::from_millis(10);
const DELAY_MIN: Duration = Duration::from_micros(100);
const DELAY_MAX: Duration = Duration::from_secs(1);
/// How long a peer is asked last after one of its answers was late.
const SKIP_DURATION: Duration = Duration::from_secs(1);
/// Number of requests that earn one hedged request to a second owner. Hedging more often would double the
/// load of an overloaded cluster.
const REQUESTS_PER_HEDGE: u32 = 10;
/// Maximum burst of hedged requests after a quiet period. This many clients may be waiting for a peer when it
/// fails.
const HEDGE_BURST: u32 = 128;

/// Latency estimates of peers, and the budget for hedged requests.
#[derive(Debug)]
pub(crate) struct PeerLatencies {
    peers: BTreeMap<NodeId, Pace>,
    /// The hedging budget: the number of requests not yet spent on a hedged request.
    saved: u32,
}

#[derive(Debug, Clone, Copy)]
struct Pace {
    /// Estimated 95th percentile latency.
    delay: Duration,
    late_at: Option<Instant>,
}

impl Default for PeerLatencies {
    fn default() -> Self {
        Self { peers: BTreeMap::new(), saved: HEDGE_BURST * REQUESTS_PER_HEDGE }
    }
}

impl PeerLatencies {
    /// Records the latency of a peer's answer.
    pub(crate) fn answered(&mut self, peer: &NodeId, after: Duration) {
        let pace = self.pace(peer);
        // One step up equals about nineteen steps down, so occasional slow answers, such as large values,
        // barely affect the estimate.
        let delay = if after > pace.delay { pace.delay.mul_f64(1.2) } else { pace.delay.mul_f64(0.99) };
        *pace = Pace { delay: delay.clamp(DELAY_MIN, DELAY_MAX), late_at: None };
    }

    /// Keeps only the latency estimates of the peers for which `is_kept` returns true.
    pub(crate) fn retain(&mut self, is_kept: impl Fn(&NodeId) -> bool) {
        self.peers.retain(|peer, _| is_kept(peer));
    }

    fn pace(&mut self, peer: &NodeId) -> &mut Pace {
        self.peers.entry(peer.clone()).or_insert(Pace { delay: DELAY_INITIAL, late_at: None })
    }

    /// Returns the time after which a peer's answer counts as late.
    pub(crate) fn late_after(&self, peer: &NodeId) -> Duration {
        let delay = self.peers.get(peer).map_or(DELAY_INITIAL, |pace| pace.delay);
        (delay * LATE_FACTOR).max(LATE_MIN)
    }

    /// Returns whether one of a peer's answers was recently late.
    pub(crate) fn is_penalized(&self, peer: &NodeId, now: Instant) -> bool {
        let late_at = self.peers.get(peer).and_then(|pace| pace.late_at);
        late_at.is_some_and(|late_at| now.saturating_duration_since(late_at) < SKIP_DURATION)
    }

    /// Moves the peers that were recently late to the end.
    pub(crate) fn sort(&self, peers: &mut [NodeId], now: Instant) {
        peers.sort_by_key(|peer| self.is_penalized(peer, now));
    }

    /// Records that a peer did not answer in time.
    pub(crate) fn missed(&mut self, peer: &NodeId, now: Instant) {
        self.pace(peer).late_at = Some(now);
    }

    /// Adds a request's share to the hedging budget.
    pub(crate) fn asks(&mut self) {
        self.saved = (self.saved + 1).min(HEDGE_BURST * REQUESTS_PER_HEDGE);
    }

    /// Marks these peers as late, and takes one hedged request from the budget. Returns whether the budget
    /// allowed it.
    pub(crate) fn try_hedge<'a>(&mut self, late: impl IntoIterator<Item = &'a NodeId>, now: Instant) -> bool {
        late.into_iter().for_each(|peer| self.missed(peer, now));
        let may = self.saved >= REQUESTS_PER_HEDGE;
        if may {
            self.saved -= REQUESTS_PER_HEDGE;
        }
        may
    }
}

/// The state of a search for a set of keys.
#[derive(Debug, Default)]
pub(crate) struct Search {
    keys: BTreeMap<Bytes, KeySearch>,
}

/// The nodes that may hold a key.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeySources {
    /// Reachable owners, best first.
    pub(crate) owners: Vec<NodeId>,
    /// All other reachable nodes. They may have accepted writes in place of the owners.
    pub(crate) others: Vec<NodeId>,
    /// Whether an owner is unreachable but not known to be down.
    pub(crate) out_of_sight: bool,
}

#[derive(Debug)]
struct KeySearch {
    owners: VecDeque<NodeId>,
    others: Vec<NodeId>,
    /// The nodes that were asked and have not answered yet.
    asked: Vec<Asked>,
    /// Whether an owner has answered.
    has_owner_reply: bool,
    /// Whether an owner that may be alive failed to answer.
    lacks_owner_reply: bool,
}

impl KeySearch {
    /// Returns whether an owner may hold writes to the key that no answer contained.
    fn is_in_doubt(&self) -> bool {
        self.lacks_owner_reply || !self.has_owner_reply
    }

    /// Returns whether all owners have answered and only non-owners are outstanding. Non-owners are awaited
    /// only until they are late.
    fn awaits_only_non_owners(&self) -> bool {
        !self.is_in_doubt() && !self.asked.iter().any(|asked| asked.is_owner)
    }
}

#[derive(Debug, Clone)]
struct Asked {
    node: NodeId,
    is_owner: bool,
    late_at: Instant,
}

/// The output of one step of a search.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Next {
    /// The keys to request from each node.
    pub(crate) questions: BTreeMap<NodeId, Vec<Bytes>>,
    /// Keys whose search ended unresolved, each with whether a node that did not answer might know more.
    pub(crate) ended: Vec<(Bytes, bool)>,
}

impl Search {
    pub(crate) fn add(&mut self, key: Bytes, sources: KeySources, paces: &PeerLatencies, now: Instant) {
        let KeySources { mut owners, others, out_of_sight } = sources;
        paces.sort(&mut owners, now);
        let owners = owners.into();
        let asked = Vec::new();
        self.keys.insert(
            key,
            KeySearch { owners, others, asked, has_owner_reply: false, lacks_owner_reply: out_of_sight },
        );
    }

    /// Asks for each key first the owner that `preferred` returns.
    pub(crate) fn prefer<'a>(&mut self, preferred: impl Fn(&[u8]) -> Option<&'a NodeId>) {
        for (key, sought) in &mut self.keys {
            if let Some(owner) = preferred(key)
                && let Some(index) = sought.owners.iter().position(|other| other == owner)
            {
                sought.owners.make_contiguous()[..=index].rotate_right(1);
            }
        }
    }

    /// Advances the search. Call it after each answer, and at the time that [`next_wakeup`](Self::next_wakeup)
    /// returns.
    pub(crate) fn next(&mut self, paces: &mut PeerLatencies, now: Instant) -> Next {
        let mut next = Next::default();
        // Keys that wait for the same peer count as one request.
        let mut decided: BTreeMap<NodeId, bool> = BTreeMap::new();
        self.keys.retain(|key, sought| {
            let is_late = sought.asked.iter().all(|asked| now >= asked.late_at);
            if let Some(first) = sought.asked.first() {
                if !is_late {
                    return true;
                }
                if sought.owners.is_empty() {
                    let is_over = sought.awaits_only_non_owners();
                    if is_over {
                        next.ended.push((key.clone(), sought.is_in_doubt()));
                    }
                    return !is_over;
                }
                let decided = decided.entry(first.node.clone());
                if !*decided
                    .or_insert_with(|| paces.try_hedge(sought.asked.iter().map(|asked| &asked.node), now))
                {
                    for asked in &mut sought.asked {
                        asked.late_at = now + paces.late_after(&asked.node);
                    }
                    return true;
                }
            }
            let (turn, is_owner) = match sought.owners.pop_front() {
                Some(owner) => (vec![owner], true),
                None => (std::mem::take(&mut sought.others), false),
            };
            if turn.is_empty() {
                next.ended.push((key.clone(), sought.is_in_doubt()));
                return false;
            }
            for node in turn {
                next.questions.entry(node.clone()).or_default().push(key.clone());
                let late_at = now + paces.late_after(&node);
                sought.asked.push(Asked { late_at, node, is_owner });
            }
            true
        });
        next.questions.iter().for_each(|_| paces.asks());
        next
    }

    /// Returns when to advance the search if no answer arrives, or `None` if no timer is needed.
    pub(crate) fn next_wakeup(&self) -> Option<Instant> {
        let waiting =
            self.keys.values().filter(|sought| !sought.owners.is_empty() || sought.awaits_only_non_owners());
        waiting.filter_map(|sought| sought.asked.iter().map(|asked| asked.late_at).max()).min()
    }

    /// Records an answer. Returns whether the key was still being searched for. If the answer `settles` the
    /// key, no other node is asked for it.
    pub(crate) fn answered(&mut self, by: &NodeId, key: &[u8], settles: bool) -> bool {
        if settles {
            return self.keys.remove(key).is_some();
        }
        let Some(sought) = self.keys.get_mut(key) else { return false };
        sought.has_owner_reply |= sought.asked.iter().any(|asked| asked.is_owner && asked.node == *by);
        sought.asked.retain(|asked| asked.node != *by);
        true
    }

    /// Records a failed request. If the node is an owner and `within_reach` (not known to be down), the key
    /// is in doubt.
    pub(crate) fn unanswered(&mut self, by: &NodeId, key: &[u8], within_reach: bool) {
        if let Some(sought) = self.keys.get_mut(key) {
            sought.lacks_owner_reply |=
                within_reach && sought.asked.iter().any(|asked| asked.is_owner && asked.node == *by);
            sought.asked.retain(|asked| asked.node != *by);
        }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the keys that are still unresolved.
    pub(crate) fn into_keys(self) -> impl Iterator<Item = Bytes> {
        self.keys.into_keys()
    }
}

#[cfg(test)]
mod tests;
