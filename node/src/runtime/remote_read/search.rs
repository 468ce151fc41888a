//! Looking for keys with those that may hold them: whom to ask next, and whom to wait for no longer.
//!
//! Plain state: answers and the time go in, questions come out.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use rumour_transport::NodeId;
use tokio::time::Instant;

/// An answer is late after so many times what nearly all of a peer's answers take.
const LATE_FACTOR: u32 = 3;
/// It is never late before this: a busy machine is no dead one.
const LATE_MIN: Duration = Duration::from_millis(3);
/// What answers of a peer are taken to need that has given none yet.
const DELAY_FIRST: Duration = Duration::from_millis(10);
const DELAY_MIN: Duration = Duration::from_micros(100);
const DELAY_MAX: Duration = Duration::from_secs(1);
/// For so long a peer whose answer was late is asked after all others.
const SHUNNED_FOR: Duration = Duration::from_secs(1);
/// One question in so many may be put to a second owner as well: more would double the load where there is too much already.
const QUESTIONS_A_SECOND_ONE: u32 = 10;
/// Second questions that may be put at once after a quiet time: so many clients may wait for a peer in the moment in which it dies.
const SECOND_ONES_SAVED: u32 = 128;

/// How soon peers answer.
#[derive(Debug)]
pub(crate) struct Paces {
    peers: BTreeMap<NodeId, Pace>,
    /// Questions that no second one was put for.
    saved: u32,
}

#[derive(Debug, Clone, Copy)]
struct Pace {
    /// Nineteen answers of twenty take less, about.
    delay: Duration,
    late_at: Option<Instant>,
}

impl Default for Paces {
    fn default() -> Self {
        Self { peers: BTreeMap::new(), saved: SECOND_ONES_SAVED * QUESTIONS_A_SECOND_ONE }
    }
}

impl Paces {
    /// A peer answered after so long.
    pub(crate) fn answered(&mut self, peer: &NodeId, after: Duration) {
        let pace = self.pace(peer);
        // Nineteen small steps down are one up: what takes long now and then, as large values do, hardly matters.
        let delay = if after > pace.delay { pace.delay.mul_f64(1.2) } else { pace.delay.mul_f64(0.99) };
        *pace = Pace { delay: delay.clamp(DELAY_MIN, DELAY_MAX), late_at: None };
    }

    /// The connection to a peer is gone.
    pub(crate) fn forget(&mut self, peer: &NodeId) {
        self.peers.remove(peer);
    }

    fn pace(&mut self, peer: &NodeId) -> &mut Pace {
        self.peers.entry(peer.clone()).or_insert(Pace { delay: DELAY_FIRST, late_at: None })
    }

    fn late_after(&self, peer: &NodeId) -> Duration {
        let delay = self.peers.get(peer).map_or(DELAY_FIRST, |pace| pace.delay);
        (delay * LATE_FACTOR).max(LATE_MIN)
    }

    fn is_shunned(&self, peer: &NodeId, now: Instant) -> bool {
        let late_at = self.peers.get(peer).and_then(|pace| pace.late_at);
        late_at.is_some_and(|late_at| now.saturating_duration_since(late_at) < SHUNNED_FOR)
    }

    /// Whom to ask first: those that are late come last.
    pub(crate) fn sort(&self, peers: &mut [NodeId], now: Instant) {
        peers.sort_by_key(|peer| self.is_shunned(peer, now));
    }

    /// A peer did not answer in time.
    pub(crate) fn missed(&mut self, peer: &NodeId, now: Instant) {
        self.pace(peer).late_at = Some(now);
    }

    fn asks(&mut self) {
        self.saved = (self.saved + 1).min(SECOND_ONES_SAVED * QUESTIONS_A_SECOND_ONE);
    }

    /// Whether another owner may be asked because the answers of these are late, which is taken note of.
    fn may_ask_another(&mut self, late: &[Asked], now: Instant) -> bool {
        late.iter().for_each(|asked| self.missed(&asked.node, now));
        let may = self.saved >= QUESTIONS_A_SECOND_ONE;
        if may {
            self.saved -= QUESTIONS_A_SECOND_ONE;
        }
        may
    }
}

/// Keys that are looked for.
#[derive(Debug, Default)]
pub(crate) struct Search {
    keys: BTreeMap<Bytes, Sought>,
}

/// Those that may hold a key.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sources {
    /// Owners within reach, the best one first.
    pub(crate) owners: Vec<NodeId>,
    /// Everybody else within reach: they may have stood in for owners.
    pub(crate) others: Vec<NodeId>,
    /// Whether there is an owner that is neither within reach nor known to be down.
    pub(crate) out_of_sight: bool,
}

#[derive(Debug)]
struct Sought {
    owners: VecDeque<NodeId>,
    others: Vec<NodeId>,
    /// Who has not answered yet.
    asked: Vec<Asked>,
    /// Whether an owner has answered.
    heard: bool,
    /// Whether one that may be alive did not.
    unheard: bool,
}

impl Sought {
    /// Whether an owner may hold more of the key than all that have answered.
    fn is_in_doubt(&self) -> bool {
        self.unheard || !self.heard
    }

    /// Whether all owners have answered, and only those have not that may have stood in for some: they are waited for until they are late.
    fn awaits_stand_ins(&self) -> bool {
        !self.is_in_doubt() && !self.asked.iter().any(|asked| asked.is_owner)
    }
}

#[derive(Debug, Clone)]
struct Asked {
    node: NodeId,
    is_owner: bool,
    late_at: Instant,
}

/// What is to be done next.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Next {
    /// Whom to ask for which keys.
    pub(crate) questions: BTreeMap<NodeId, Vec<Bytes>>,
    /// Keys that nobody knows more of, and whether somebody might who did not answer.
    pub(crate) ended: Vec<(Bytes, bool)>,
}

impl Search {
    pub(crate) fn add(&mut self, key: Bytes, sources: Sources, paces: &Paces, now: Instant) {
        let Sources { mut owners, others, out_of_sight } = sources;
        paces.sort(&mut owners, now);
        let (owners, asked) = (owners.into(), Vec::new());
        self.keys.insert(key, Sought { owners, others, asked, heard: false, unheard: out_of_sight });
    }

    /// Only owners that `may` answer are asked.
    #[cfg(feature = "redis")]
    pub(crate) fn among_owners(mut self, may: impl Fn(&NodeId) -> bool) -> Self {
        for sought in self.keys.values_mut() {
            sought.owners.retain(&may);
            sought.others.clear();
        }
        self
    }

    /// Moves the search on. Call it after each answer, and when [`wakes_at`](Self::wakes_at) says.
    pub(crate) fn next(&mut self, paces: &mut Paces, now: Instant) -> Next {
        let mut next = Next::default();
        // Keys that wait for the same peer are one question.
        let mut decided: BTreeMap<NodeId, bool> = BTreeMap::new();
        self.keys.retain(|key, sought| {
            let is_late = sought.asked.iter().all(|asked| now >= asked.late_at);
            if let Some(first) = sought.asked.first() {
                if !is_late {
                    return true;
                }
                if sought.owners.is_empty() {
                    let is_over = sought.awaits_stand_ins();
                    if is_over {
                        next.ended.push((key.clone(), sought.is_in_doubt()));
                    }
                    return !is_over;
                }
                let decided = decided.entry(first.node.clone());
                if !*decided.or_insert_with(|| paces.may_ask_another(&sought.asked, now)) {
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
                sought.asked.push(Asked { late_at: now + paces.late_after(&node), node, is_owner });
            }
            true
        });
        next.questions.iter().for_each(|_| paces.asks());
        next
    }

    /// When there is something to do although nobody has answered; `None`: never.
    pub(crate) fn wakes_at(&self) -> Option<Instant> {
        let waiting =
            self.keys.values().filter(|sought| !sought.owners.is_empty() || sought.awaits_stand_ins());
        waiting.filter_map(|sought| sought.asked.iter().map(|asked| asked.late_at).max()).min()
    }

    /// Somebody answered. Gives whether that is news: if it `settles` the key, nobody else is asked for it.
    pub(crate) fn answered(&mut self, by: &NodeId, key: &[u8], settles: bool) -> bool {
        if settles {
            return self.keys.remove(key).is_some();
        }
        let Some(sought) = self.keys.get_mut(key) else { return false };
        sought.heard |= sought.asked.iter().any(|asked| asked.is_owner && asked.node == *by);
        sought.asked.retain(|asked| asked.node != *by);
        true
    }

    /// Somebody will not answer any more. What an owner has that is `within_reach` is not known then.
    pub(crate) fn unanswered(&mut self, by: &NodeId, key: &[u8], within_reach: bool) {
        if let Some(sought) = self.keys.get_mut(key) {
            sought.unheard |=
                within_reach && sought.asked.iter().any(|asked| asked.is_owner && asked.node == *by);
            sought.asked.retain(|asked| asked.node != *by);
        }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.keys.is_empty()
    }

    /// The keys that are still looked for.
    pub(crate) fn into_keys(self) -> impl Iterator<Item = Bytes> {
        self.keys.into_keys()
    }
}

#[cfg(test)]
mod tests;
