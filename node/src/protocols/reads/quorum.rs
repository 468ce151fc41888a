//! Quorum reads: fetches keys from a majority of their owners, or from all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use rumour_crdt::{ActorId, Entry, Hlc};
use rumour_transport::{NodeId, Peer};
use tokio::time::{Instant, timeout_at};

use super::evicted::RecallState;
use super::{Fetched, Given, Intent, QuorumRead, ReadKey, ReadKeys, ReadService, Wanted};
use crate::base::consistency::{Consistency, Shortfalls, Tally};
use crate::cluster::configuration::ClusterConfig;
use crate::replica::store::PREFETCH_LIMIT;

/// Initial delay before retrying owners whose answers did not count because they are still catching up.
/// Doubles with each retry.
const RETRY_DELAY: Duration = Duration::from_millis(50);
const ASK_AGAIN_MAX: Duration = Duration::from_millis(400);
/// How much longer owners are waited for if they have all replied, and this node is waiting for replication. Other
/// owners would report the same writes.
const CATCH_UP_PATIENCE: Duration = Duration::from_millis(500);
/// Maximum entry size for read repair. Larger entries are left to sync, because replication is usually
/// already delivering the missing writes.
const REPAIR_BYTES_LIMIT: usize = 64 * 1024;

/// A node to query, with the keys that it holds.
type Holder = (Peer, ReadKeys);

/// A peer's answer: its identity, the requested keys, its configuration progress and its version of each key.
struct QuorumAnswer {
    node: NodeId,
    incarnation: u64,
    keys: ReadKeys,
    given: Given,
    /// The slots in which the peer's copy of a key may be incomplete.
    incomplete: BTreeSet<u16>,
}

impl QuorumAnswer {
    /// Returns whether this answer counts in the same way for two of the `keys` of a read.
    fn treats_alike(&self, keys: &[ReadKey], one: &ReadKey, other: &ReadKey) -> bool {
        // Slots may have become alike only after their owners were asked.
        let was_asked_alike =
            self.keys.len() == keys.len() || self.keys.contains(one) == self.keys.contains(other);
        was_asked_alike && self.incomplete.contains(&one.at.slot) == self.incomplete.contains(&other.at.slot)
    }
}

impl ReadService {
    /// Fetches and merges these keys from as many owners as `level` requires, and repairs the owners that are
    /// behind. Returns the keys on which an owner was behind.
    ///
    /// The error has at least one slot. A read without the keys of those slots may succeed.
    pub(crate) fn read_quorum<'a>(
        self: &'a Arc<Self>,
        keys: &'a ReadKeys,
        level: Consistency,
        intent: Intent,
    ) -> BoxFuture<'a, Result<QuorumRead, Shortfalls>> {
        Box::pin(async move {
            let mut deadline = Instant::now() + self.replica.consistency_patience;
            let asked = self.replica.clock.send_time();
            let mut best = BTreeMap::new();
            let mut pause = RETRY_DELAY;
            loop {
                let (tally, answers) = self.ask_owners(keys, level, deadline, pause).await;
                if tally.is_reached() {
                    let fetched = match self.doubtful_copies(keys, &answers, asked, intent) {
                        Some(state) => {
                            // The transfer of a large key may have used up the time.
                            if Instant::now() > deadline && !self.quorum_grace().is_zero() {
                                deadline = Instant::now() + self.replica.consistency_patience;
                            }
                            // Boxed, so that it does not enlarge the future of every read.
                            Box::pin(self.check_copies_current(state, intent, deadline)).await
                        }
                        None => Fetched { asked, ..Fetched::default() },
                    };
                    return Ok((self.repair(&answers), fetched));
                }
                self.repair(&answers);
                self.keep_best_tallies(keys, level, &answers, &mut best);
                let unreachable = self.out_of_reach(&best, level);
                if !unreachable.is_empty() {
                    return Err(unreachable);
                }
                // An owner that catches up or becomes reachable may count in the next attempt.
                let changed = self.replica.progress_changed.notified();
                let _ = timeout_at((Instant::now() + pause).min(deadline), changed).await;
                if Instant::now() >= deadline {
                    return Err(never_reached(best, tally));
                }
                pause = (2 * pause).min(ASK_AGAIN_MAX);
            }
        })
    }

    /// Raises the `best` tally of each slot to that of a failed attempt. The last attempt alone would blame healthy
    /// owners, because the deadline cuts it short.
    fn keep_best_tallies(
        &self,
        keys: &ReadKeys,
        level: Consistency,
        answers: &[QuorumAnswer],
        best: &mut BTreeMap<u16, Tally>,
    ) {
        let tallies = self.tallies(keys, level, answers);
        let by_slot = BTreeMap::from_iter(keys.iter().map(|key| (key.at.slot, key)));
        let cluster = self.replica.cluster.lock();
        for (slot, key) in by_slot {
            let alike = tallies.iter().find(|(other, _)| {
                cluster.are_alike(slot, other.at.slot)
                    && answers.iter().all(|answer| answer.treats_alike(keys, key, other))
            });
            let tally = alike
                .map_or_else(|| self.tally_slot(&cluster, slot, key, level, answers), |(_, tally)| *tally);
            let best = best.entry(slot).or_default();
            if tally.answered >= best.answered {
                *best = tally;
            }
        }
    }

    /// Returns the slots that have not reached `level`, and cannot because too many of their owners are down.
    fn out_of_reach(&self, tallies: &BTreeMap<u16, Tally>, level: Consistency) -> Shortfalls {
        let steady_ms = self.replica.clock.steady_ms();
        let mut shortfalls = tallies.clone();
        let cluster = self.replica.cluster.lock();
        shortfalls.retain(|slot, tally| !tally.is_reached() && !cluster.may_answer(level, *slot, steady_ms));
        shortfalls
    }

    /// Returns the keys whose copies may not be current because of an eviction, with the answers about them. An
    /// owner that lacks a key still counts, so the other owners' copies must contain the writes that it evicted.
    fn doubtful_copies(
        &self,
        keys: &ReadKeys,
        answers: &[QuorumAnswer],
        asked: Hlc,
        intent: Intent,
    ) -> Option<RecallState> {
        let store = &self.replica.store;
        if !store.has_evicted_keys() {
            return None;
        }
        let held = answers.iter().flat_map(|by| by.keys.iter().zip(&by.given.held));
        let doubted =
            BTreeSet::from_iter(held.filter(|(_, held)| held.doubts.is_some()).map(|(key, _)| key.at));
        let is_doubtful = |key: &&ReadKey| {
            doubted.contains(&key.at)
                || !store.serves_slot(key.at.slot.into())
                || store.version_at(key.at).is_none()
        };
        let mut doubtful = keys.iter().filter(is_doubtful).cloned().peekable();
        doubtful.peek()?;
        let mut state = RecallState::new(doubtful, asked);
        state.grace = self.quorum_grace();
        answers
            .iter()
            .for_each(|answer| state.take(ActorId::new(answer.incarnation), &answer.keys, &answer.given));
        state.close(
            &self.replica,
            intent == Intent::Read || answers.len() == self.connected_holders(keys).len(),
        );
        Some(state)
    }

    /// Recalls the doubtful copies. A write, or a read of a collection, also asks the remaining owners before it
    /// treats a key as empty.
    async fn check_copies_current(
        self: &Arc<Self>,
        state: RecallState,
        intent: Intent,
        deadline: Instant,
    ) -> Fetched {
        let mut fetched = self.recall(state, intent, deadline).await;
        if intent == Intent::Read {
            // A cache miss is always a valid answer to a read.
            fetched.stale.append(&mut fetched.unsure);
        }
        fetched
    }

    /// Returns whether enough owners of each key can still answer to reach `level`. Owners that are down
    /// cannot.
    fn can_reach_level(&self, keys: &[ReadKey], level: Consistency) -> bool {
        let steady_ms = self.replica.clock.steady_ms();
        let cluster = self.replica.cluster.lock();
        let distinct = cluster.distinct(keys.iter().map(|key| (key.at.slot, ())), |(), ()| true);
        distinct.iter().all(|(slot, ())| cluster.may_answer(level, *slot, steady_ms))
    }

    /// Asks as many owners as are needed, and the others once an answer is late or does not count. After
    /// enough owners have answered, waits at most `pause` for the rest, because answers that did not count may
    /// count on a retry.
    async fn ask_owners(
        self: &Arc<Self>,
        keys: &ReadKeys,
        level: Consistency,
        deadline: Instant,
        pause: Duration,
    ) -> (Tally, Vec<QuorumAnswer>) {
        let mut answers: Vec<QuorumAnswer> = Vec::new();
        let tallies = self.tallies(keys, level, &answers);
        let mut tally = Tally::least(tallies.iter().map(|(_, tally)| *tally));
        if tally.is_reached() {
            return (tally, answers);
        }
        let (needed, mut spare) = self.choose_owners(keys, tallies);
        let replies = AtomicUsize::new(0);
        let late_after = needed.iter().map(|(peer, _)| self.paces.lock().late_after(peer.node())).max();
        let late_at = Instant::now() + late_after.unwrap_or_default();
        let mut awaited = Vec::from_iter(needed.iter().map(|(peer, _)| peer.node().clone()));
        let ask = |(peer, keys)| self.ask_owner(peer, keys, &replies, deadline);
        let mut asking: FuturesUnordered<_> = needed.into_iter().map(ask).collect();
        let first_asked = asking.len();
        let mut hedge_at = late_at;
        // Each request ends at the deadline by itself, unless its large keys are arriving.
        let limit = deadline + self.quorum_grace();
        // If the level is out of reach, the answers serve only read repair and the error's tally.
        let mut until =
            if self.can_reach_level(keys, level) { limit } else { deadline.min(Instant::now() + pause) };
        loop {
            match timeout_at(if spare.is_empty() { until } else { hedge_at.min(until) }, asking.next()).await
            {
                Ok(Some(Some(answer))) => {
                    awaited.retain(|node| *node != answer.node);
                    answers.push(answer);
                    tally = self.tally(keys, level, &answers);
                    if tally.is_reached() {
                        return (tally, answers);
                    }
                }
                Ok(Some(None)) if spare.is_empty() => {}
                Err(_)
                    if spare.is_empty()
                        && until < limit
                        && self.lacks_only_answers(keys, level, &answers, asking.len()) =>
                {
                    until = limit;
                }
                Ok(None) | Err(_) if spare.is_empty() => return (tally, answers),
                Err(_) if hedge_at == late_at && replies.load(Relaxed) == first_asked => {
                    hedge_at += CATCH_UP_PATIENCE;
                }
                Ok(_) | Err(_) => {
                    awaited.iter().for_each(|node| self.paces.lock().missed(node, Instant::now()));
                    asking.extend(spare.drain(..).map(ask));
                }
            }
            // With this node's own answer, these may be enough. That is checked for each key after the pause.
            if spare.is_empty() && !answers.is_empty() && answers.len() + 1 >= tally.needed {
                until = until.min(Instant::now() + pause);
            }
        }
    }

    /// Returns whether a key needs one of the `pending` answers, and a retry would ask no other owner. A retry would
    /// only begin the wait for a slow owner again.
    fn lacks_only_answers(
        &self,
        keys: &ReadKeys,
        level: Consistency,
        answers: &[QuorumAnswer],
        pending: usize,
    ) -> bool {
        if !self.can_reach_level(keys, level) || self.usable_holders(keys).len() > answers.len() + pending {
            return false;
        }
        let tallies = self.tallies(keys, level, answers);
        let cluster = self.replica.cluster.lock();
        let me = cluster.place_of(self.replica.incarnation);
        tallies.iter().any(|(key, tally)| {
            let answered = answers.iter().filter(|answer| answer.keys.contains(key)).count();
            answered + usize::from(cluster.is_held_by(key.at.slot, me)) < tally.needed
        })
    }

    /// Splits the nodes to query into those whose answers are enough if they all count, and the rest.
    fn choose_owners(
        &self,
        keys: &ReadKeys,
        mut tallies: Vec<(&ReadKey, Tally)>,
    ) -> (Vec<Holder>, Vec<Holder>) {
        self.usable_holders(keys).into_iter().partition(|(_, held)| {
            let open = tallies.iter_mut().filter(|(key, tally)| !tally.is_reached() && held.contains(key));
            open.map(|(_, tally)| tally.answered += 1).count() > 0
        })
    }

    /// Returns the nodes that may be queried together, in the order of preference.
    fn usable_holders(&self, keys: &ReadKeys) -> Vec<Holder> {
        let mut holders = self.connected_holders(keys);
        self.sort_by_preference(&mut holders, |(peer, _)| peer);
        self.replica.retain_compatible(&mut holders, |(peer, _)| ActorId::new(peer.info().incarnation));
        holders
    }

    /// Returns the connected nodes that hold any of the keys, each with the keys that it holds. A node that
    /// has dropped a slot is left out: its answer would not count, and read repair would send it the keys
    /// again.
    pub(super) fn connected_holders(&self, keys: &ReadKeys) -> Vec<Holder> {
        let peers = self.peers.connected();
        let cluster = self.replica.cluster.lock();
        let peers = peers.into_iter().filter(|peer| cluster.is_met(peer.node()));
        let asked = peers.filter_map(|peer| {
            let place = cluster.place_of(peer.info().incarnation);
            let held = || keys.iter().filter(|key| cluster.is_held_by(key.at.slot, place));
            match held().count() {
                0 => None,
                count if count == keys.len() => Some((peer, keys.clone())),
                _ => Some((peer, held().cloned().collect())),
            }
        });
        asked.collect()
    }

    /// Returns the tally of the key that is furthest from reaching `level`.
    fn tally(&self, keys: &[ReadKey], level: Consistency, answers: &[QuorumAnswer]) -> Tally {
        Tally::least(self.tallies(keys, level, answers).into_iter().map(|(_, tally)| tally))
    }

    /// Returns one key of each set of owners, with its tally.
    fn tallies<'a>(
        &self,
        keys: &'a [ReadKey],
        level: Consistency,
        answers: &[QuorumAnswer],
    ) -> Vec<(&'a ReadKey, Tally)> {
        let cluster = self.replica.cluster.lock();
        let are_alike = |one: &&ReadKey, other: &&ReadKey| {
            answers.iter().all(|answer| answer.treats_alike(keys, one, other))
        };
        let distinct = cluster.distinct(keys.iter().map(|key| (key.at.slot, key)), are_alike).into_iter();
        distinct.map(|(slot, key)| (key, self.tally_slot(&cluster, slot, key, level, answers))).collect()
    }

    /// Returns the tally for one slot. An owner whose copy may be incomplete counts only if all
    /// owners have answered, because no better answer exists then.
    fn tally_slot(
        &self,
        cluster: &ClusterConfig,
        slot: u16,
        key: &ReadKey,
        level: Consistency,
        answers: &[QuorumAnswer],
    ) -> Tally {
        let asked = answers.iter().filter(|answer| answer.keys.contains(key));
        let mut by = BTreeMap::new();
        by.extend(asked.clone().map(|answer| (answer.incarnation, answer.given.progress)));
        let steady_ms = self.replica.clock.steady_ms();
        let everyone = cluster.tally_read(Consistency::All, slot, &by, true, steady_ms);
        if everyone.is_reached() {
            return everyone;
        }
        asked
            .filter(|answer| answer.incomplete.contains(&slot))
            .for_each(|answer| _ = by.remove(&answer.incarnation));
        cluster.tally_read(level, slot, &by, true, steady_ms)
    }

    /// Counts the owner's reply in `replies` as soon as it arrives. Its answer may take longer.
    async fn ask_owner(
        self: &Arc<Self>,
        peer: Peer,
        keys: ReadKeys,
        replies: &AtomicUsize,
        deadline: Instant,
    ) -> Option<QuorumAnswer> {
        let node = peer.node().clone();
        let incarnation = peer.info().incarnation;
        let asked_at = Instant::now();
        let mut given = self.request_batched(&peer, &keys, Wanted::Latest, deadline).await;
        if let Ok(reply) = &given {
            replies.fetch_add(1, Relaxed);
            self.paces.lock().answered(&node, asked_at.elapsed());
            let completed = self.complete(&peer, &keys, reply, deadline).await;
            given = completed.and(given);
        }
        match given {
            Ok(given) => {
                let incomplete = keys.iter().zip(&given.held).filter(|(_, held)| !held.whole);
                let incomplete = incomplete.map(|(key, _)| key.at.slot).collect();
                Some(QuorumAnswer { node, incarnation, keys, given, incomplete })
            }
            Err(error) => {
                tracing::debug!(peer = %node, %error, "an owner did not answer");
                None
            }
        }
    }

    /// Queues the merged state for owners that answered with a different version. Returns the keys on which
    /// any owner differed.
    fn repair(&self, answers: &[QuorumAnswer]) -> BTreeSet<Bytes> {
        let store = &self.replica.store;
        let mut differing = BTreeSet::new();
        let held = answers.iter().flat_map(|by| by.given.held.iter().enumerate().map(move |one| (by, one)));
        for (answer, (index, held)) in held {
            // Another thread may have sent the request. The commands that follow need these records too.
            if index.is_multiple_of(PREFETCH_LIMIT) {
                ReadKey::prefetch(store, &answer.keys[index..]);
            }
            let key = &answer.keys[index];
            let at = key.at;
            let key = &key.name;
            if store.version_at(at).or_else(|| store.disk().and_then(|_| store.version(key))) == held.version
            {
                continue;
            }
            differing.insert(key.clone());
            // An owner that holds a large key usually lacks only the deltas that replication is delivering.
            if held.has_positions || !self.replica.may_repair(key) {
                continue;
            }
            let bytes = store.peek(key, self.replica.clock.due_ms(), Entry::payload_bytes);
            if bytes.is_some_and(|bytes| bytes <= REPAIR_BYTES_LIMIT) {
                self.replica.counters.read_repairs.add(1);
                self.replica.fanout.enqueue_for(&answer.node, key, None);
            }
        }
        differing
    }
}

/// Returns the slots that no attempt has reached. If the slots took turns to fail, all get the `last` attempt's tally.
fn never_reached(mut best: BTreeMap<u16, Tally>, last: Tally) -> Shortfalls {
    if best.values().all(Tally::is_reached) {
        return best.into_keys().map(|slot| (slot, last)).collect();
    }
    best.retain(|_, tally| !tally.is_reached());
    best
}
