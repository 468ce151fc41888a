//! Fetches keys from a majority of their owners, or from all of them, in one [attempt](super::attempt) after another.
//!
//! A read gives up, with the best tally that each slot has had, in two cases:
//!
//! - **After a failed attempt,** if so many owners are known to be down that the level is out of reach. The same holds
//!   for a suspended slot, and for a node that has lost its lease.
//! - **At its deadline,** `consistency_patience` after its start. Only a large key that is still arriving extends it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use rumour_crdt::{ActorId, Hlc};
use rumour_transport::Peer;
use tokio::time::{Instant, timeout_at};

use super::QuorumAnswer;
use super::attempt::{Action, Attempt, Plan};
use super::tallies::never_reached;
use crate::base::consistency::{Consistency, Shortfalls, Tally};
use crate::protocols::reads::evicted::RecallState;
use crate::protocols::reads::{Fetched, Intent, QuorumRead, ReadKey, ReadKeys, ReadService, Wanted};

/// Initial delay before retrying owners whose answers did not count because they are still catching up.
/// Doubles with each retry.
const RETRY_DELAY: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(400);

impl ReadService {
    /// Fetches and merges these keys from as many owners as `level` requires, and repairs the owners that are
    /// behind. Returns the keys on which an owner was behind.
    ///
    /// The error lists the slots in which too few owners answered. A read of the other keys may succeed.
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
                pause = (2 * pause).min(RETRY_DELAY_MAX);
            }
        })
    }

    /// Makes one attempt: sends the requests and sets the timers that [`Attempt`] asks for.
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
        let late_after = needed.iter().map(|(peer, _)| self.paces.lock().late_after(peer.node())).max();
        let plan = Plan {
            needed: needed.len(),
            spare: spare.len(),
            late_after: late_after.unwrap_or_default(),
            pause,
            deadline,
            grace: self.quorum_grace(),
            is_within_reach: self.can_reach_level(keys, level),
        };
        let mut attempt = Attempt::new(&plan, Instant::now());
        let mut awaited = Vec::from_iter(needed.iter().map(|(peer, _)| peer.node().clone()));
        let replies = AtomicUsize::new(0);
        let ask = |(peer, keys)| self.ask_owner(peer, keys, &replies, deadline);
        let mut asking: FuturesUnordered<_> = needed.into_iter().map(ask).collect();
        loop {
            match attempt.poll(Instant::now()) {
                Action::End => return (tally, answers),
                Action::AskSpareOwners => {
                    awaited.iter().for_each(|node| self.paces.lock().missed(node, Instant::now()));
                    asking.extend(spare.drain(..).map(ask));
                }
                Action::WaitUntil(wake_at) => match timeout_at(wake_at, asking.next()).await {
                    Ok(Some(Some(answer))) => {
                        awaited.retain(|node| *node != answer.node);
                        answers.push(answer);
                        tally = self.tally(keys, level, &answers);
                        attempt.handle_answer(tally, Instant::now());
                    }
                    Ok(_) => attempt.handle_failure(Instant::now()),
                    Err(_) => {
                        let needs_pending = || self.lacks_only_answers(keys, level, &answers, asking.len());
                        attempt.handle_timeout(replies.load(Relaxed), needs_pending, Instant::now());
                    }
                },
            }
        }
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
                || !store.slots.serves_slot(key.at.slot.into())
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
}
