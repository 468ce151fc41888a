//! Recalling keys that may have been evicted: all owners are asked at once, and their copies count if they are provably current.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use rumour_crdt::{ActorId, Hlc};
use rumour_transport::Peer;
use smallvec::SmallVec;
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    Fetched, Given, Intent, KeyAnswer, RECHECK_INTERVAL, ReadKey, ReadKeys, ReadService, TRANSFER_GRACE,
    Wanted, is_transferring,
};
use crate::base::timeouts::{LAG_LIMIT, QUICK_REPLY_TIMEOUT};
use crate::cluster::gossip::MemberState;
use crate::cluster::slot::slot_of;
use crate::protocols::peers::{Probe, Rpc, actor_of};
use crate::replica::Replica;
use crate::replica::progress::{OwnerCopy, RecallAnswers, RecallVerdict};

/// How long a suspect owner may take to answer, in addition to three round trips. A plain read waits no longer for
/// any owner, because a miss does no harm.
const OWNER_TIMEOUT: Duration = LAG_LIMIT;
/// How long confirmations may take to show that a copy is current, in addition to six round trips.
const CONFIRMATION_TIMEOUT: Duration = LAG_LIMIT.saturating_mul(3);

type Answers = SmallVec<(ActorId, KeyAnswer), 2>;

/// The owners' answers about some keys, until each key is held or found to be lost.
pub(super) struct RecallState {
    /// The keys that are not held yet, ordered by name, with each owner's latest answer.
    open: Vec<(ReadKey, Answers)>,
    /// The latest clock among the owners' first answers. Every write acknowledged before the request is
    /// older.
    until: Hlc,
    fetched: Fetched,
    /// How long a transfer that makes progress may exceed the deadline.
    pub(super) grace: Duration,
}

impl RecallState {
    pub(super) fn new(keys: impl IntoIterator<Item = ReadKey>, asked: Hlc) -> Self {
        let mut keys = Vec::from_iter(keys);
        keys.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        keys.dedup();
        let open = keys.into_iter().map(|key| (key, SmallVec::new())).collect();
        Self { open, until: asked, fetched: Fetched { asked, ..Fetched::default() }, grace: TRANSFER_GRACE }
    }

    pub(super) fn take(&mut self, owner: ActorId, keys: &[ReadKey], given: &Given) {
        for (key, answer) in keys.iter().zip(&given.held) {
            let Ok(index) = self.open.binary_search_by(|(open, _)| open.name.cmp(&key.name)) else {
                continue;
            };
            let answers = &mut self.open[index].1;
            if let Some((_, earlier)) = answers.iter_mut().find(|(other, _)| *other == owner) {
                earlier.clone_from(answer);
            } else {
                answers.push((owner, answer.clone()));
                self.until = self.until.max(answer.read);
            }
        }
    }

    fn has_copies(&self) -> bool {
        self.open.iter().flat_map(|(_, answers)| answers).any(|(_, answer)| answer.version.is_some())
    }

    /// Stores the copies that are current. Closes the keys whose verdict satisfies `ends`, and returns them
    /// with their verdicts and the owners that have said whether they have a copy.
    fn conclude(
        &mut self,
        replica: &Replica,
        ends: impl Fn(RecallVerdict) -> bool,
    ) -> Vec<(Bytes, RecallVerdict, SmallVec<ActorId, 4>)> {
        let mut ended = Vec::new();
        let now_ms = replica.clock.due_ms();
        let mut evidence = RecallAnswers { until: self.until, ..RecallAnswers::default() };
        self.open.retain(|(ReadKey { name: key, at }, answers)| {
            let copy = |(owner, answer): &(ActorId, KeyAnswer)| {
                Some(OwnerCopy { owner: *owner, read: answer.read, version: answer.version? })
            };
            evidence.copies.clear();
            evidence.copies.extend(answers.iter().filter_map(copy));
            evidence.doubts.clear();
            evidence
                .doubts
                .extend(answers.iter().flat_map(|(_, answer)| answer.doubts.iter().flatten().cloned()));
            evidence.answered.clear();
            evidence.answered.extend(answers.iter().map(|(owner, _)| *owner));
            let verdict = replica.store.conclude(key, &evidence, now_ms);
            if verdict == RecallVerdict::Held && !replica.store.slots.serves_slot(at.slot.into()) {
                let same = replica
                    .store
                    .version(key)
                    .filter(|own| evidence.copies.iter().any(|copy| copy.version == *own));
                self.fetched.copies.extend(same.map(|version| (key.clone(), version)));
            } else if verdict != RecallVerdict::Held && ends(verdict) {
                // An owner that is still being filled may withhold its copy.
                let known = answers.iter().filter(|(_, answer)| answer.whole || answer.version.is_some());
                ended.push((key.clone(), verdict, known.map(|(owner, _)| *owner).collect()));
            }
            verdict != RecallVerdict::Held && !ends(verdict)
        });
        ended
    }

    /// Stores the copies that are current. With `accepts_misses`, keys without any copy are not asked for again.
    pub(super) fn close(&mut self, replica: &Replica, accepts_misses: bool) {
        for (key, verdict, _) in self.conclude(replica, |verdict| accepts_misses && !verdict.is_stale()) {
            let missing = if verdict == RecallVerdict::Absent {
                &mut self.fetched.absent
            } else {
                &mut self.fetched.stale
            };
            missing.insert(key);
        }
    }
}

impl ReadService {
    /// Queries the owners until each key is held or it is clear that no current copy is reachable.
    pub(super) async fn recall(
        self: &Arc<Self>,
        mut state: RecallState,
        intent: Intent,
        deadline: Instant,
    ) -> Fetched {
        let mut first_round_ended = None;
        let asked = Instant::now();
        while !state.open.is_empty() {
            let (rtt, is_complete) = self.recall_round(&mut state, intent, deadline).await;
            // A slow first answer must not use up the time for confirmations.
            let began = *first_round_ended.get_or_insert_with(Instant::now);
            // Copies take longer to prove current during a move, and a write that gave up would reset the key.
            let is_patient =
                intent == Intent::Write && self.replica.store.move_protection().is_protecting_keys();
            let ends_at =
                if is_patient { deadline } else { deadline.min(began + CONFIRMATION_TIMEOUT + 6 * rtt) };
            let is_last = Instant::now() >= ends_at;
            let ends = |verdict: RecallVerdict| {
                is_last
                    || !verdict.is_stale()
                    || is_complete && !is_patient && verdict == RecallVerdict::Overdue
            };
            for (key, verdict, answered) in state.conclude(&self.replica, ends) {
                if verdict.is_stale() {
                    self.replica.store.drop_stale(&key);
                }
                let may_retry = || {
                    is_patient || verdict == RecallVerdict::Unproven || self.is_any_silent(&key, &answered)
                };
                state.fetched.keys_for(verdict, intent, may_retry).insert(key.clone());
                if let Some(observer) = &self.peers.observer
                    && intent == Intent::Write
                    && !state.fetched.unsure.contains(&key)
                {
                    observer.reset(&self.replica.node, &key, &answered, asked);
                }
            }
            if !state.open.is_empty() {
                sleep(RECHECK_INTERVAL).await;
            }
        }
        state.fetched
    }

    /// Asks every connected holder once, and waits until all keys are held, or each holder has answered, is suspect
    /// or has let the request time out. Returns the longest round trip, and whether all have answered.
    async fn recall_round(
        self: &Arc<Self>,
        state: &mut RecallState,
        intent: Intent,
        deadline: Instant,
    ) -> (Duration, bool) {
        let mut holders =
            self.connected_holders(&ReadKeys::from_iter(state.open.iter().map(|(key, _)| key.clone())));
        holders.retain(|(peer, _)| !self.probes.is_running(actor_of(peer)));
        let rtt = holders.iter().map(|(peer, _)| peer.rtt()).max().unwrap_or_default();
        let patience = OWNER_TIMEOUT + 3 * rtt;
        let mut late: BTreeSet<usize> = (0..holders.len()).collect();
        let limit = deadline + state.grace;
        let ask = async |index: usize| {
            let (peer, keys) = &holders[index];
            (index, self.fetch_batched(peer, keys, Wanted::Latest, deadline).await)
        };
        let mut asking: FuturesUnordered<_> = (0..holders.len()).map(ask).collect();
        let late_at = Instant::now() + patience;
        let parts = &self.replica.counters.replication_parts_received;
        let mut until = late_at.min(deadline);
        let mut parts_before = parts.get();
        let mut answers = 0;
        while !state.open.is_empty() {
            match timeout_at(until.min(limit), asking.next()).await {
                Ok(Some((index, given))) => {
                    late.remove(&index);
                    if let Ok(given) = given {
                        answers += 1;
                        state.take(actor_of(&holders[index].0), &holders[index].1, &given);
                        // Most recalls find nothing, and their keys are concluded once, after the last answer.
                        if !late.is_empty() && state.has_copies() {
                            state.conclude(&self.replica, |_| false);
                        }
                    } else if Instant::now() >= late_at {
                        self.probe(&holders[index].0);
                    }
                }
                Ok(None) => break,
                // A large entry comes in parts before the answer.
                Err(_)
                    if std::mem::replace(&mut parts_before, parts.get()) != parts_before
                        && until < deadline =>
                {
                    until += patience;
                }
                Err(_)
                    if until < limit
                        && late.iter().any(|index| is_transferring(&holders[*index].0, patience)) =>
                {
                    until = Instant::now() + patience;
                }
                // An owner that is merely busy may hold the only copy, and the key would start empty without it.
                Err(_)
                    if intent != Intent::Read
                        && until < deadline
                        && late.iter().any(|index| !self.is_suspect(&holders[*index].0)) =>
                {
                    until = Instant::now() + RECHECK_INTERVAL;
                }
                Err(_) => {
                    late.iter().for_each(|index| self.probe(&holders[*index].0));
                    break;
                }
            }
        }
        (rtt, answers == holders.len())
    }

    pub(crate) fn is_suspect(&self, peer: &Peer) -> bool {
        matches!(self.peers.view.lock().state(peer.node()), Some(MemberState::Suspect | MemberState::Down))
    }

    /// Probes an owner until it answers. Recalls skip the owner until then.
    fn probe(self: &Arc<Self>, peer: &Peer) {
        let service = Arc::clone(self);
        let peer = peer.clone();
        self.probes.spawn(&self.peers, actor_of(&peer), async move {
            service.await_probe(peer.info().incarnation).await;
            // Keys that the owner holds may have been recreated from empty in the meantime.
            service.replica.request_repairs();
        });
    }

    /// Waits until a peer answers a probe, or is disconnected.
    async fn await_probe(&self, incarnation: u64) {
        while let Some(peer) = self.peers.by_incarnation(incarnation)
            && Probe.send(&peer, QUICK_REPLY_TIMEOUT).await.is_err()
        {
            sleep(RECHECK_INTERVAL).await;
        }
    }

    /// Whether a holder of the key has not answered although it is not known to be down.
    fn is_any_silent(&self, key: &Bytes, answered: &[ActorId]) -> bool {
        let is_silent = |(peer, _): &(Peer, ReadKeys)| {
            !answered.contains(&actor_of(peer))
                && self.peers.view.lock().state(peer.node()) != Some(MemberState::Down)
        };
        self.connected_holders(&ReadKey::locate_all(&self.replica.store, [key])).iter().any(is_silent)
            || self.replica.cluster.lock().has_unknown_holder(slot_of(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::configuration::ConfigProgress;
    use crate::cluster::slot_set::SlotSet;
    use crate::engine::testing::engine_at;

    fn answer(version: Option<u64>) -> KeyAnswer {
        KeyAnswer {
            version,
            whole: true,
            is_omitted: false,
            has_contents: false,
            read: Hlc::ZERO,
            doubts: None,
            has_positions: false,
            lag: None,
        }
    }

    #[test]
    fn owner_that_withholds_its_copy_counts_as_silent() {
        let replica = engine_at(1, 1_000_000);
        let keys = [ReadKey::new(&replica.store, "set".into())];
        let mut state = RecallState::new(keys.clone(), Hlc::ZERO);
        for (owner, whole) in [(2, true), (3, false)] {
            let held = vec![KeyAnswer { whole, ..answer(None) }];
            state.take(ActorId::new(owner), &keys, &Given { progress: ConfigProgress::default(), held });
        }
        assert_eq!(state.conclude(&replica, |_| true)[0].2[..], [ActorId::new(2)]);
    }

    #[test]
    fn foreign_keys_end_as_copies_or_as_absent() {
        let replica = engine_at(1, 1_000_000);
        replica.engine().set_plain("held", "value");
        replica.store.slots.hold(&SlotSet::none(), &SlotSet::none());
        let version = replica.store.version(b"held").expect("it was written");
        let keys = ["held", "missing"].map(|name| ReadKey::new(&replica.store, name.into()));
        let held = vec![answer(Some(version)), answer(None)];
        let mut state = RecallState::new(keys.clone(), Hlc::ZERO);
        state.take(ActorId::new(2), &keys, &Given { progress: ConfigProgress::default(), held });
        state.close(&replica, true);
        assert_eq!(state.fetched.copies, [(Bytes::from("held"), version)]);
        assert_eq!(state.fetched.absent, BTreeSet::from([Bytes::from("missing")]));
    }
}
