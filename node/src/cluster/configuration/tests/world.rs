//! An in-process cluster of `ClusterConfig` state machines, with a simulated network.

use std::collections::VecDeque;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use super::*;
use crate::cluster::placement::testing::copies;
use crate::cluster::placement::{Lineage, RingEpoch};
use crate::cluster::slot::SLOTS;

/// The number of slots that the tests write to.
pub(super) const SLOTS_WRITTEN: u64 = 24;

/// Returns the slot of a write. The few slots in use are spread over the whole key space.
pub(super) fn slot_of(write: u64) -> u16 {
    (write % SLOTS_WRITTEN * 677 % SLOTS as u64) as u16
}

/// A set of write numbers. It is a bitset because every tick scans the sets of all nodes. Each word holds
/// writes of a single slot.
#[derive(Debug, Clone, Default)]
pub(super) struct Writes(Vec<u64>);

impl Writes {
    fn place(write: u64) -> (usize, u64) {
        let nth = write / SLOTS_WRITTEN;
        ((write % SLOTS_WRITTEN + nth / 64 * SLOTS_WRITTEN) as usize, 1 << (nth % 64))
    }

    pub(super) fn insert(&mut self, write: u64) {
        let (word, bit) = Self::place(write);
        if word >= self.0.len() {
            self.0.resize(word + 1, 0);
        }
        self.0[word] |= bit;
    }

    fn remove(&mut self, write: u64) {
        let (word, bit) = Self::place(write);
        self.0[word] &= !bit;
    }

    pub(super) fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    pub(super) fn extend(&mut self, others: &Self) {
        self.0.resize(self.0.len().max(others.0.len()), 0);
        self.0.iter_mut().zip(&others.0).for_each(|(word, other)| *word |= other);
    }

    /// Returns the writes in the slots for which `which` returns `true`.
    fn of_slots(&self, which: impl Fn(u16) -> bool) -> Self {
        let is_wanted: Vec<bool> = (0..SLOTS_WRITTEN).map(|write| which(slot_of(write))).collect();
        let words = self.0.iter().zip(is_wanted.iter().cycle());
        Self(words.map(|(word, is_wanted)| if *is_wanted { *word } else { 0 }).collect())
    }

    /// Returns the writes in `slot` that `others` lacks.
    pub(super) fn missing_in(&self, others: &Self, slot: u16) -> Vec<u64> {
        let ours = self.of_slots(|of| of == slot);
        let lacking =
            ours.0.iter().enumerate().map(|(at, word)| (at, word & !others.0.get(at).unwrap_or(&0)));
        lacking.filter(|(_, word)| *word != 0).flat_map(|(at, word)| Self::at(at, word)).collect()
    }

    fn iter(&self) -> impl Iterator<Item = u64> {
        self.0.iter().enumerate().filter(|(_, word)| **word != 0).flat_map(|(at, word)| Self::at(at, *word))
    }

    fn at(place: usize, word: u64) -> impl Iterator<Item = u64> {
        let (group, slot) = (place as u64 / SLOTS_WRITTEN, place as u64 % SLOTS_WRITTEN);
        let nth = (0..64).filter(move |bit| word >> bit & 1 == 1);
        nth.map(move |bit| (group * 64 + bit) * SLOTS_WRITTEN + slot)
    }
}

pub(super) const SOON: Duration = Duration::from_secs(15);
pub(super) const TICK: Duration = Duration::from_millis(250);
pub(super) const REBALANCE_AFTER: Duration = Duration::from_secs(30);

/// An in-process cluster. Each message is either delivered immediately or lost.
pub(super) struct World {
    pub(super) nodes: Vec<Node>,
    /// The `(from, to)` pairs between which all messages are dropped.
    pub(super) cut: BTreeSet<(usize, usize)>,
    /// The nodes that never call `release_slots`, and so keep using the former configuration.
    pub(super) lingering: BTreeSet<usize>,
    /// The loss rate: one message in `loss` is dropped. Zero disables loss.
    pub(super) loss: u32,
    pub(super) now: Instant,
    now_ms: u64,
    /// How long a new node waits before it is admitted. Zero in most tests.
    pub(super) trial: Duration,
    starts: u64,
    clock: u64,
    pub(super) rng: SmallRng,
    /// Every configuration that was ever the latest on some node.
    pub(super) seen: BTreeMap<(Lineage, RingEpoch), Configuration>,
    pub(super) foreign: u32,
}

pub(super) struct Node {
    pub(super) founding: Founding,
    pub(super) replicas: Replicas,
    pub(super) cluster: Option<ClusterConfig>,
    /// The incarnation of each connected peer, by node index.
    pub(super) connected: BTreeMap<usize, u64>,
    /// The writes that the node stores.
    pub(super) data: Writes,
    /// For each peer incarnation, the time on its clock up to which this node has received all its data.
    given: BTreeMap<u64, Hlc>,
}

impl World {
    pub(super) fn new(founding: Vec<Founding>) -> Self {
        let node = |founding| Node {
            founding,
            replicas: Replicas::All,
            cluster: None,
            connected: BTreeMap::new(),
            data: Writes::default(),
            given: BTreeMap::new(),
        };
        let nodes: Vec<Node> = founding.into_iter().map(node).collect();
        let mut world = Self {
            nodes,
            cut: BTreeSet::new(),
            lingering: BTreeSet::new(),
            loss: 0,
            now: Instant::now(),
            now_ms: 1_000_000,
            trial: Duration::ZERO,
            starts: 0,
            clock: 0,
            rng: SmallRng::seed_from_u64(7),
            seen: BTreeMap::new(),
            foreign: 0,
        };
        (0..world.nodes.len()).for_each(|node| world.start(node));
        world
    }

    /// Creates a cluster in which the first node has no seeds and the others join it.
    pub(super) fn seeded(nodes: usize) -> Self {
        let others = std::iter::repeat_n(Founding::Others, nodes - 1);
        Self::new([Founding::Alone].into_iter().chain(others).collect())
    }

    /// Like `seeded`, but with `replicas` owners per slot.
    pub(super) fn replicating(nodes: usize, replicas: u16) -> Self {
        let mut world = Self::seeded(nodes);
        let replicas = copies(replicas);
        for node in 0..nodes {
            world.nodes[node].replicas = replicas;
            world.restart(node);
        }
        world
    }

    pub(super) fn settled(mut self) -> Self {
        self.settle(SOON);
        self
    }

    /// Like `settled`, and also lets the former owners of slots hand them over.
    pub(super) fn at_rest(mut self) -> Self {
        self.settle(SOON);
        self.pass(SOON);
        self
    }

    /// Returns the writes that a node stores in the slots assigned to it.
    pub(super) fn held(&mut self, node: usize) -> Writes {
        let slot_state = self.cluster(node).slot_state();
        self.nodes[node].data.of_slots(|slot| slot_state.holds.contains(slot))
    }

    /// Copies the writes of `from` to `to`, for the slots that `to` holds.
    fn give(&mut self, from: usize, to: usize) {
        let slot_state = self.cluster(to).slot_state();
        let given = self.nodes[from].data.of_slots(|slot| slot_state.holds.contains(slot));
        self.nodes[to].data.extend(&given);
    }

    /// Hands the slots that a node gives up over to their owners, and forwards its foreign copies.
    fn release_slots(&mut self, node: usize) {
        let now = self.now;
        if let SlotRelease::ShowFirst(to_show) = self.cluster(node).release_slots(now) {
            for owner in to_show {
                let Some(to) = self.running(owner.incarnation).filter(|to| self.are_linked(node, *to)) else {
                    continue;
                };
                let epochs = (self.epoch(node), self.epoch(to));
                if epochs.0 == epochs.1 && !self.is_lost() {
                    self.give(node, to);
                    self.cluster(node).showed(owner.incarnation, epochs.0.expect("it knows one"));
                }
            }
        }
        let slot_state = self.cluster(node).slot_state();
        let foreign_copies = self.nodes[node].data.of_slots(|slot| !slot_state.holds.contains(slot));
        let foreign_copies: Vec<u64> = foreign_copies.iter().collect();
        for foreign in foreign_copies {
            let owners: Vec<usize> = (0..self.nodes.len())
                .filter(|other| self.are_linked(node, *other))
                .filter(|other| self.nodes[*other].connected.contains_key(&node))
                .collect();
            for owner in owners {
                if self.cluster(owner).slot_state().holds.contains(slot_of(foreign)) && !self.is_lost() {
                    self.nodes[owner].data.insert(foreign);
                    self.nodes[node].data.remove(foreign);
                }
            }
        }
    }

    pub(super) fn start(&mut self, node: usize) {
        self.starts += 1;
        let Node { ref founding, replicas, .. } = self.nodes[node];
        let founding = founding.clone();
        let settings = ClusterConfigSettings { founding, replicas, trial: self.trial, ..settings() };
        self.nodes[node].cluster = Some(ClusterConfig::new(member(node, self.starts), settings));
    }

    pub(super) fn start_stopped(&mut self) {
        for node in 0..self.nodes.len() {
            if self.nodes[node].cluster.is_none() {
                self.start(node);
            }
        }
    }

    pub(super) fn restart(&mut self, node: usize) {
        self.stop(node);
        self.start(node);
    }

    pub(super) fn stop(&mut self, node: usize) {
        self.nodes[node].cluster = None;
        self.nodes[node].connected.clear();
        self.nodes[node].data = Writes::default();
        self.nodes[node].given.clear();
    }

    pub(super) fn leave(&mut self, node: usize) {
        self.send_goodbye(node, true);
    }

    /// Stops a node gracefully, notifying the others whether it leaves permanently.
    pub(super) fn send_goodbye(&mut self, node: usize, for_good: bool) {
        let incarnation = self.incarnation(node).expect("it runs");
        self.stop(node);
        for other in self.nodes.iter_mut().filter_map(|node| node.cluster.as_mut()) {
            other.left(incarnation, for_good);
        }
    }

    pub(super) fn incarnation(&self, node: usize) -> Option<u64> {
        self.nodes[node].cluster.as_ref().map(|cluster| cluster.me.incarnation)
    }

    /// Returns the node that runs this incarnation.
    pub(super) fn running(&self, incarnation: u64) -> Option<usize> {
        (0..self.nodes.len()).find(|node| self.incarnation(*node) == Some(incarnation))
    }

    fn are_linked(&self, a: usize, b: usize) -> bool {
        self.reaches(a, b) && self.reaches(b, a)
    }

    pub(super) fn separate(&mut self, left: &[usize], right: &[usize]) {
        for (a, b) in left.iter().flat_map(|a| right.iter().map(move |b| (*a, *b))) {
            self.cut.extend([(a, b), (b, a)]);
        }
    }

    pub(super) fn reaches(&self, a: usize, b: usize) -> bool {
        a != b && !self.cut.contains(&(a, b)) && self.nodes[b].cluster.is_some()
    }

    pub(super) fn is_lost(&mut self) -> bool {
        self.loss > 0 && self.rng.random_ratio(1, self.loss)
    }

    pub(super) fn cluster(&mut self, node: usize) -> &mut ClusterConfig {
        self.nodes[node].cluster.as_mut().expect("it runs")
    }

    pub(super) fn connect(&mut self) {
        for a in 0..self.nodes.len() {
            for b in 0..self.nodes.len() {
                let (reached, stands) = (self.reaches(a, b), self.nodes[a].connected.get(&b).copied());
                let running = self.nodes[a].cluster.is_some();
                let incarnation = self.incarnation(b);
                if let Some(stands) = stands.filter(|stands| !reached || Some(*stands) != incarnation) {
                    self.nodes[a].connected.remove(&b);
                    if running {
                        self.cluster(a).lost(&name(b), stands);
                    }
                }
                if running && reached && !self.nodes[a].connected.contains_key(&b) && self.exchange(a, b) {
                    self.nodes[a].connected.insert(b, incarnation.expect("it is reached"));
                }
            }
        }
    }

    /// Sends the cluster state of `a` to `b`, and that of `b` back. Returns `false` if a message is lost or `b`
    /// belongs to another cluster.
    pub(super) fn exchange(&mut self, a: usize, b: usize) -> bool {
        self.send_cluster_state(a, b).is_some()
            && self.send_cluster_state(b, a).is_some_and(|outcome| outcome != ConfigOutcome::Foreign)
    }

    /// Returns what `to` makes of the cluster state of `from`, or `None` if the message is lost.
    fn send_cluster_state(&mut self, from: usize, to: usize) -> Option<ConfigOutcome> {
        if self.is_lost() {
            return None;
        }
        let (cluster_state, now_ms) = (self.cluster_state(from, to), self.now_ms);
        let outcome = self.cluster(to).met(cluster_state, now_ms);
        self.handle_outcome(to, outcome);
        Some(outcome)
    }

    pub(super) fn cluster_state(&mut self, from: usize, to: usize) -> ClusterState {
        let (incarnation, clock) = (self.incarnation(to).expect("it runs"), self.clock());
        ClusterState { clock, ..self.cluster(from).cluster_state(&name(to), incarnation) }
    }

    pub(super) fn exchange_with_peers(&mut self, node: usize) {
        for peer in Vec::from_iter(self.nodes[node].connected.keys().copied()) {
            if self.reaches(node, peer) {
                self.exchange(node, peer);
            }
        }
    }

    pub(super) fn handle_outcome(&mut self, node: usize, outcome: ConfigOutcome) {
        self.foreign += u32::from(outcome == ConfigOutcome::Foreign);
        let Some(latest) = self.cluster(node).configuration().cloned() else { return };
        let known = self.seen.entry((latest.lineage(), latest.epoch())).or_insert_with(|| latest.clone());
        assert_eq!(*known, latest, "one configuration of each epoch");
        if outcome == ConfigOutcome::News {
            self.exchange_with_peers(node);
        }
    }

    pub(super) fn send(&mut self, from: usize, requests: Vec<Request>) {
        let mut requests = VecDeque::from(requests);
        while let Some(request) = requests.pop_front() {
            let Some(to) = self.running(request.to).filter(|to| self.reaches(from, *to)) else { continue };
            if self.is_lost() {
                continue;
            }
            let (proposer, now_ms) = (self.incarnation(from).expect("it runs"), self.now_ms);
            let (reply, outcome) = self.cluster(to).answer(proposer, &request, now_ms);
            self.handle_outcome(to, outcome);
            if self.is_lost() {
                continue;
            }
            let cluster = self.nodes[from].cluster.as_mut().expect("it runs");
            let (next, outcome) = cluster.handle_reply(&request, reply, self.now, now_ms, &mut self.rng);
            self.handle_outcome(from, outcome);
            requests.extend(next);
        }
    }

    pub(super) fn tick(&mut self) {
        self.now += TICK;
        self.now_ms += 250;
        self.connect();
        for node in 0..self.nodes.len() {
            if self.nodes[node].cluster.is_none() {
                continue;
            }
            self.propose(node);
            self.campaign(node);
            self.catch_up(node);
            if !self.lingering.contains(&node) {
                self.release_slots(node);
            }
            // Occasionally repeat the exchange with one peer, in case an earlier message was lost.
            let peers: Vec<usize> = self.nodes[node].connected.keys().copied().collect();
            let peer = peers.choose(&mut self.rng).copied().filter(|peer| self.reaches(node, *peer));
            if let Some(peer) = peer.filter(|_| self.rng.random_ratio(1, 8)) {
                self.exchange(node, peer);
            }
        }
    }

    /// Lets a node propose its desired member list, and runs the vote.
    pub(super) fn propose(&mut self, node: usize) {
        let alive = (0..self.nodes.len()).filter(|other| self.reaches(node, *other));
        let alive: BTreeSet<u64> = alive.filter_map(|other| self.incarnation(other)).collect();
        let cluster = self.nodes[node].cluster.as_mut().expect("it runs");
        let (requests, outcome) = cluster.tick(&alive, self.now, self.now_ms, &mut self.rng);
        self.handle_outcome(node, outcome);
        self.send(node, requests);
    }

    /// Returns the next value of a strictly increasing clock that all nodes share.
    pub(super) fn clock(&mut self) -> Hlc {
        self.clock += 1;
        Hlc::from_bits(self.clock)
    }

    /// Copies to a node the data of every member that it may catch up from.
    fn catch_up(&mut self, node: usize) {
        let given = self.nodes[node].given.clone();
        let given_by = |incarnation| given.get(&incarnation).copied().unwrap_or_default();
        for member in self.cluster(node).catch_up_sources(given_by) {
            let from = self.running(member.incarnation).filter(|from| self.are_linked(node, *from));
            let Some(from) = from else { continue };
            if !self.is_lost() {
                let clock = self.clock();
                if self.epoch(from) != self.epoch(node) {
                    continue;
                }
                self.give(from, node);
                self.nodes[node].given.insert(member.incarnation, clock);
            }
        }
        let given = self.nodes[node].given.clone();
        if self.cluster(node).catch_up(|incarnation| given.get(&incarnation).copied().unwrap_or_default()) {
            self.exchange_with_peers(node);
        }
    }

    pub(super) fn campaign(&mut self, node: usize) {
        let Some((candidacy, electors)) = self.cluster(node).electors() else { return };
        for elector in electors {
            let to = self.running(elector.incarnation).filter(|to| self.reaches(node, *to));
            let Some(to) = to else { continue };
            let yes = self.cluster(to).consent(&name(node), candidacy);
            if !self.is_lost() {
                let now_ms = self.now_ms;
                let outcome = self.cluster(node).consented(candidacy, elector.incarnation, yes, now_ms);
                self.handle_outcome(node, outcome);
            }
        }
    }

    pub(super) fn pass(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / TICK.as_millis() {
            self.tick();
        }
    }

    /// Returns the epoch of a node's configuration, if it has one.
    pub(super) fn epoch(&mut self, node: usize) -> Option<RingEpoch> {
        self.cluster(node).configuration().map(Configuration::epoch)
    }

    /// Returns the members that a node's configuration lists.
    pub(super) fn members(&mut self, node: usize) -> Vec<NodeId> {
        let known = self.cluster(node).configuration().map_or_default(Configuration::members);
        known.iter().map(|member| member.node.clone()).collect()
    }

    /// Makes `node` forget every incarnation of `other`, as an operator can.
    pub(super) fn forget(&mut self, node: usize, other: usize) {
        let gone = self.cluster(node).incarnations_of(&name(other));
        self.cluster(node).forget(&gone);
    }

    /// Ticks until all running nodes have caught up with one configuration that lists exactly them.
    pub(super) fn settle(&mut self, within: Duration) {
        let until = self.now + within;
        while self.now < until {
            if self.is_settled() {
                return;
            }
            self.tick();
        }
        let running = self.nodes.iter().filter_map(|node| node.cluster.as_ref());
        let shown = running.map(|cluster| {
            let members = cluster.configuration().map_or_default(Configuration::members);
            let members: Vec<u64> = members.iter().map(|member| member.incarnation).collect();
            let epoch =
                cluster.configuration().map(|known| (known.lineage().founded_ms, known.epoch().to_string()));
            let (ended, wished) = (&cluster.ended, &cluster.wished.is_some());
            let (me, present) = (cluster.me.incarnation, cluster.present());
            format!("{me}: {epoch:?} {members:?} present {present:?} ended {ended:?} wishes {wished}")
        });
        panic!("not settled:\n{}", shown.collect::<Vec<_>>().join("\n"));
    }

    /// Ticks until `nodes` have caught up with one configuration that lists exactly them.
    pub(super) fn settle_among(&mut self, nodes: &[usize]) {
        let until = self.now + SOON;
        while self.now < until && !self.is_settled_among(nodes) {
            self.tick();
        }
        assert!(self.is_settled_among(nodes), "not settled: {nodes:?}");
    }

    pub(super) fn is_settled(&self) -> bool {
        self.is_settled_among(&(0..self.nodes.len()).collect::<Vec<_>>())
    }

    pub(super) fn is_settled_among(&self, nodes: &[usize]) -> bool {
        let clusters: Vec<&ClusterConfig> =
            nodes.iter().filter_map(|node| self.nodes[*node].cluster.as_ref()).collect();
        let running: BTreeSet<u64> = clusters.iter().map(|cluster| cluster.me.incarnation).collect();
        let named = |configuration: &Configuration| {
            configuration.members().iter().map(|member| member.incarnation).collect::<BTreeSet<u64>>()
        };
        let same = clusters.windows(2).all(|pair| pair[0].configuration() == pair[1].configuration());
        let caught_up = clusters.iter().all(|cluster| cluster.has_caught_up());
        let latest = clusters.first().and_then(|cluster| cluster.configuration());
        same && caught_up && latest.is_some_and(|all| named(all) == running)
    }
}
