use std::collections::BTreeMap;
use std::num::NonZeroU16;

use proptest::prelude::*;
use proptest::strategy::ValueTree;

use super::*;
use crate::base::trials::effort;
use crate::cluster::placement::testing::member;
use crate::cluster::placement::{Lineage, Replicas, RingEpoch, Share};

/// Incarnations with the same last digit are restarts of the same node.
fn share(incarnation: u64, weight: u16) -> Share {
    Share { weight: NonZeroU16::new(weight).expect("a weight"), ..member(incarnation % 10, incarnation) }
}

fn shares(incarnations: impl IntoIterator<Item = u64>) -> Vec<Share> {
    incarnations.into_iter().map(|incarnation| share(incarnation, 1)).collect()
}

fn first(members: u64) -> Configuration {
    of_lineage(7, 1, shares(1..=members))
}

fn of_lineage(founder: u64, number: u64, members: Vec<Share>) -> Configuration {
    let epoch = RingEpoch { number, ..RingEpoch::FIRST };
    let lineage = Lineage { founded_ms: 1, founder, alone: false };
    Configuration::new(lineage, epoch, Replicas::All, members).expect("it is one")
}

/// Returns the successor of `base` with these members.
fn after(base: &Configuration, members: impl IntoIterator<Item = u64>) -> Configuration {
    base.followed_by(shares(members)).expect("it is one")
}

/// One step of a random schedule.
#[derive(Debug, Clone)]
enum Event {
    /// An incarnation proposes to add or remove `member`.
    Propose {
        by: u8,
        member: u8,
    },
    /// An incarnation attempts recovery after the loss of a majority.
    Recover(u8),
    /// `Deliver` delivers a message, `Lose` drops it, and `Repeat` delivers it and keeps a duplicate in
    /// flight.
    Deliver(prop::sample::Index),
    Lose(prop::sample::Index),
    Repeat(prop::sample::Index),
    /// An incarnation dies, and the node restarts with no state.
    Restart(u8),
    /// An incarnation sends its latest agreed configuration to another.
    SendAgreed {
        from: u8,
        to: u8,
    },
}

fn event() -> impl Strategy<Value = Event> {
    let index = any::<prop::sample::Index>;
    prop_oneof![
        3 => (0..7_u8, 0..7_u8).prop_map(|(by, member)| Event::Propose { by, member }),
        2 => (0..7_u8).prop_map(Event::Recover),
        30 => index().prop_map(Event::Deliver),
        3 => index().prop_map(Event::Lose),
        4 => index().prop_map(Event::Repeat),
        1 => (0..7_u8).prop_map(Event::Restart),
        2 => (0..7_u8, 0..7_u8).prop_map(|(from, to)| Event::SendAgreed { from, to }),
    ]
}

#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "only a few exist at a time")]
enum Message {
    /// A request from this incarnation, delivered to the current incarnation of the target node.
    Request(u64, Request),
    /// A reply to this incarnation.
    Reply(u64, Request, Reply),
}

/// One running incarnation.
struct Node {
    acceptor: Acceptor,
    proposal: Option<Proposal>,
}

/// Seven nodes and the messages in flight between them.
struct World {
    /// The running incarnation of each node.
    nodes: Vec<u64>,
    running: BTreeMap<u64, Node>,
    messages: Vec<Message>,
    /// The configuration agreed for each epoch, as learned by any node.
    agreed: BTreeMap<RingEpoch, Configuration>,
}

impl World {
    fn new(members: u64) -> Self {
        let mut world = Self {
            nodes: (1..=7).collect(),
            running: BTreeMap::new(),
            messages: Vec::new(),
            agreed: BTreeMap::new(),
        };
        for incarnation in 1..=7 {
            world.start(incarnation);
        }
        for incarnation in 1..=members {
            world.learn(incarnation, &first(members));
        }
        world
    }

    fn start(&mut self, incarnation: u64) {
        self.running.insert(incarnation, Node { acceptor: Acceptor::new(incarnation), proposal: None });
    }

    fn learn(&mut self, incarnation: u64, configuration: &Configuration) {
        let known = self.agreed.entry(configuration.epoch()).or_insert_with(|| configuration.clone());
        assert_eq!(known, configuration, "one configuration for each epoch");
        if let Some(node) = self.running.get_mut(&incarnation) {
            assert_ne!(node.acceptor.learn(configuration), Learned::Foreign);
        }
    }

    /// Makes node `by` propose to add the incarnation `member`, or to remove it if it is already a member.
    fn propose(&mut self, by: u64, member: u64) {
        let Some(node) = self.running.get_mut(&by) else { return };
        let Some(base) = node.acceptor.agreed().cloned() else { return };
        let named = base.names(member);
        let mut members = base.members().to_vec();
        members.retain(|present| present.node != share(member, 1).node);
        if !named || members.is_empty() {
            members.push(share(member, if named { 2 } else { 1 }));
        }
        let wish = base.followed_by(members).expect("it is one");
        node.proposal = Proposal::new(&mut node.acceptor, wish);
        self.ask(by);
    }

    /// Makes node `by` propose a recovery if the majority is lost. Incarnations that no longer run count as
    /// known to be dead.
    fn recover(&mut self, by: u64) {
        let Some(node) = self.running.get(&by) else { return };
        let Some(base) = node.acceptor.agreed().cloned() else { return };
        let alive = self.running.keys().copied().collect();
        if base.is_majority(&alive) {
            return;
        }
        let survives = |member: &&Share| alive.contains(&member.incarnation);
        let wish = if base.members().iter().any(|member| survives(&member)) {
            if !base.names(by) {
                return;
            }
            base.survived_by(&alive)
        } else {
            let successors = self.nodes.iter().map(|running| share(*running, 1));
            let successors: Vec<Share> =
                successors.filter(|running| base.incarnation_of(&running.node).is_some()).collect();
            if !successors.iter().any(|running| running.incarnation == by) {
                return;
            }
            base.succeeded_by(successors)
        };
        let wish = wish.expect("it is one");
        let Some(node) = self.running.get_mut(&by) else { return };
        node.proposal = Proposal::new(&mut node.acceptor, wish);
        self.ask(by);
    }

    fn ask(&mut self, by: u64) {
        let proposal = self.running.get(&by).and_then(|node| node.proposal.as_ref());
        let requests = proposal.map_or_default(Proposal::requests);
        self.messages.extend(requests.into_iter().map(|request| Message::Request(by, request)));
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Request(from, request) => {
                // Messages are routed by node name, not by incarnation.
                let running = self.nodes.iter().find(|running| **running % 10 == request.to % 10);
                let Some(node) = running.and_then(|running| self.running.get_mut(running)) else { return };
                let reply = node.acceptor.answer(from, &request);
                self.messages.push(Message::Reply(from, request, reply));
            }
            Message::Reply(to, request, reply) => {
                let Some(node) = self.running.get_mut(&to) else { return };
                let Some(proposal) = &mut node.proposal else { return };
                match proposal.handle_reply(&request, reply) {
                    ProposalProgress::Waits => {}
                    ProposalProgress::Asks => self.ask(to),
                    ProposalProgress::Agreed(configuration) => self.learn(to, &configuration),
                    ProposalProgress::Outbid(by) => node.acceptor.outbid(by),
                }
            }
        }
    }

    fn take(&mut self, index: prop::sample::Index) -> Option<Message> {
        (!self.messages.is_empty()).then(|| self.messages.swap_remove(index.index(self.messages.len())))
    }

    fn happen(&mut self, event: &Event) {
        match *event {
            Event::Propose { by, member } => {
                self.propose(self.nodes[usize::from(by)], self.nodes[usize::from(member)]);
            }
            Event::Recover(by) => self.recover(self.nodes[usize::from(by)]),
            Event::Deliver(index) => {
                if let Some(message) = self.take(index) {
                    self.deliver(message);
                }
            }
            Event::Lose(index) => drop(self.take(index)),
            Event::Repeat(index) => {
                if let Some(message) = self.take(index) {
                    self.messages.push(message.clone());
                    self.deliver(message);
                }
            }
            Event::Restart(node) => {
                let incarnation = &mut self.nodes[usize::from(node)];
                self.running.remove(incarnation);
                // The new incarnation has the same name and no state.
                *incarnation += 10;
                let incarnation = *incarnation;
                self.start(incarnation);
            }
            Event::SendAgreed { from, to } => {
                let (from, to) = (self.nodes[usize::from(from)], self.nodes[usize::from(to)]);
                let reported = self.running.get(&from).and_then(|node| node.acceptor.agreed().cloned());
                if let Some(reported) = reported {
                    self.learn(to, &reported);
                }
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64 * effort() as u32, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn one_configuration_is_agreed_on_for_each_number(
        members in 1..=5_u64,
        events in prop::collection::vec(event(), 1..400),
    ) {
        let mut world = World::new(members);
        events.iter().for_each(|event| world.happen(event));
        for next in world.agreed.values().skip(1) {
            prop_assert!(world.agreed.values().any(|base| base.precedes(next)), "{:?}", world.agreed);
        }
        // Liveness: if a running member knows the latest configuration, agreement makes progress once
        // messages are delivered.
        let latest = world.agreed.values().next_back().expect("the first").clone();
        let alive: Vec<u64> = latest.members().iter().map(|member| member.incarnation)
            .filter(|incarnation| world.running.contains_key(incarnation)).collect();
        let successors = world.nodes.iter().copied().filter(|running| {
            latest.members().iter().any(|member| member.incarnation % 10 == running % 10)
        });
        // If no member is running, their new incarnations take over.
        let alive = if alive.is_empty() { successors.collect() } else { alive };
        world.learn(alive[0], &latest);
        let newcomer = world.nodes.iter().find(|node| !latest.names(**node)).copied();
        for turn in 0..30 {
            let by = alive[turn % alive.len()];
            world.propose(by, newcomer.unwrap_or(alive[alive.len() - 1]));
            world.recover(by);
            let mut under_way = std::mem::take(&mut world.messages);
            while !under_way.is_empty() {
                let message = under_way.remove(0);
                world.deliver(message);
                under_way.append(&mut world.messages);
            }
        }
        let last = world.agreed.keys().next_back();
        prop_assert!(last > Some(&latest.epoch()), "nothing more is agreed on");
    }
}

#[test]
fn random_schedules_agree_on_something() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let (mut agreed, mut contested) = (0, 0);
    let runs = 60 * effort() as usize;
    for _ in 0..runs {
        let events = prop::collection::vec(event(), 400).new_tree(&mut runner).expect("a tree").current();
        let mut world = World::new(3);
        events.iter().for_each(|event| world.happen(event));
        agreed += world.agreed.len() - 1;
        contested +=
            usize::from(world.running.values_mut().any(|node| node.acceptor.next_ballot().round > 8));
    }
    assert!(agreed > runs && contested > runs / 10, "{agreed} agreed, {contested} contested");
}

/// Returns the proposal's request for the incarnation `from`.
fn asked(proposal: &Proposal, from: u64) -> Request {
    proposal.requests().into_iter().find(|request| request.to == from).expect("it is asked")
}

fn member_of(configuration: &Configuration, incarnation: u64) -> Acceptor {
    let mut acceptor = Acceptor::new(incarnation);
    assert_eq!(acceptor.learn(configuration), Learned::News);
    acceptor
}

#[test]
fn proposal_needs_a_majority_in_both_phases() {
    let base = first(4);
    let wish = after(&base, 1..=3);
    let mut proposal = Proposal::new(&mut member_of(&base, 1), wish.clone()).expect("it follows");
    let promises = [1, 2, 1, 2].map(|from| asked(&proposal, from));
    for asked in promises {
        assert_eq!(proposal.handle_reply(&asked, Reply::Promised(None)), ProposalProgress::Waits);
    }
    let promise = asked(&proposal, 3);
    assert_eq!(proposal.handle_reply(&promise, Reply::Promised(None)), ProposalProgress::Asks);
    let acceptances = [1, 2, 1, 2].map(|from| asked(&proposal, from));
    for asked in acceptances {
        assert_eq!(proposal.handle_reply(&asked, Reply::Accepted), ProposalProgress::Waits);
    }
    assert_eq!(proposal.handle_reply(&promise, Reply::Accepted), ProposalProgress::Waits, "of another step");
    let accept = asked(&proposal, 3);
    assert_eq!(proposal.handle_reply(&accept, Reply::Accepted), ProposalProgress::Agreed(wish));
}

#[test]
fn newcomer_promises_but_cannot_accept() {
    let base = first(3);
    let next = after(&base, 1..=4);
    let mut proposal = Proposal::new(&mut member_of(&base, 1), next.clone()).expect("it follows");
    let mut newcomer = Acceptor::new(4);
    let request = asked(&proposal, 4);
    assert_eq!(newcomer.answer(1, &request), Reply::Promised(None));
    assert_eq!(
        newcomer.answer(1, &Request { ask: Ask::Accept(next.clone()), ..request.clone() }),
        Reply::NoVote
    );
    assert_eq!(newcomer.agreed(), Some(&base));
    for (from, progress) in
        [(1, ProposalProgress::Waits), (2, ProposalProgress::Waits), (4, ProposalProgress::Asks)]
    {
        assert_eq!(proposal.handle_reply(&asked(&proposal, from), Reply::Promised(None)), progress);
    }
    assert_eq!((newcomer.learn(&next), newcomer.learn(&base)), (Learned::News, Learned::Known));
    assert_eq!(newcomer.answer(1, &request), Reply::Agreed(next));
}

#[test]
fn restarted_node_does_not_vote_for_old_incarnation() {
    let base = first(3);
    let wish = after(&base, [1, 12, 3]);
    let proposal = Proposal::new(&mut member_of(&base, 1), wish).expect("it follows");
    let mut anew = Acceptor::new(12);
    assert_eq!(anew.answer(1, &asked(&proposal, 2)), Reply::NoVote);
    assert_eq!(anew.answer(1, &asked(&proposal, 12)), Reply::Promised(None));
}

#[test]
fn next_proposer_adopts_the_accepted_value() {
    let base = first(3);
    let (one, two) = (after(&base, 1..=2), after(&base, [1, 3]));
    let mut proposal = Proposal::new(&mut member_of(&base, 1), one.clone()).expect("it follows");
    for from in [1, 2] {
        proposal.handle_reply(&asked(&proposal, from), Reply::Promised(None));
    }
    let mut witness = member_of(&base, 3);
    assert_eq!(witness.answer(1, &asked(&proposal, 3)), Reply::Accepted);
    let mut other = Proposal::new(&mut witness, two.clone()).expect("it follows");
    let promise = asked(&other, 3);
    let promised = witness.answer(3, &promise);
    assert!(matches!(&promised, Reply::Promised(Some((_, accepted))) if *accepted == one), "{promised:?}");
    other.handle_reply(&promise, promised);
    let promise = asked(&other, 2);
    assert_eq!(other.handle_reply(&promise, Reply::Promised(None)), ProposalProgress::Asks);
    assert_eq!(asked(&other, 2).ask, Ask::Accept(one), "and not its own wish");
    // Replies to the previous attempt are ignored.
    let mut again = Proposal::new(&mut witness, two).expect("it follows");
    assert_eq!(again.handle_reply(&promise, Reply::Promised(None)), ProposalProgress::Waits);
}

#[test]
fn accepted_value_with_highest_ballot_is_proposed() {
    let base = first(3);
    let (early, late) = (after(&base, 1..=2), after(&base, [1, 3]));
    let accepted =
        |round, next: &Configuration| Reply::Promised(Some((Ballot { round, proposer: 2 }, next.clone())));
    for replies in [[accepted(1, &early), accepted(2, &late)], [accepted(2, &late), accepted(1, &early)]] {
        let wish = after(&base, [2, 3]);
        let mut proposal = Proposal::new(&mut member_of(&base, 1), wish).expect("it follows");
        for (from, reply) in [2, 3].into_iter().zip(replies) {
            proposal.handle_reply(&asked(&proposal, from), reply);
        }
        assert_eq!(asked(&proposal, 1).ask, Ask::Accept(late.clone()));
    }
}

#[test]
fn recovery_ignores_previously_accepted_values() {
    let base = first(3);
    let wish = base.survived_by(&[1, 2].into()).expect("two survive");
    let ballot = Ballot { round: 1, proposer: 3 };
    // One value comes from the dead member, the other from a recovery with a different set of survivors.
    let others = [after(&base, 1..=2), base.survived_by(&[2].into()).expect("one survives")];
    for accepted in others {
        let mut proposal = Proposal::new(&mut member_of(&base, 1), wish.clone()).expect("it follows");
        for (from, progress) in [(1, ProposalProgress::Waits), (2, ProposalProgress::Asks)] {
            let promised = Reply::Promised(Some((ballot, accepted.clone())));
            assert_eq!(proposal.handle_reply(&asked(&proposal, from), promised), progress);
        }
        assert_eq!(asked(&proposal, 2).ask, Ask::Accept(wish.clone()));
    }
}

#[test]
fn two_clusters_do_not_mix() {
    let (ours, theirs) = (first(3), of_lineage(8, 5, shares(1..=3)));
    let mut member = member_of(&ours, 1);
    assert_eq!(member.learn(&theirs), Learned::Foreign);
    assert_eq!(member.learn(&first(2)), Learned::Foreign, "it contradicts ours");
    assert_eq!(member.agreed(), Some(&ours));
    let wish = after(&theirs, 1..=2);
    let proposal = Proposal::new(&mut member_of(&theirs, 2), wish.clone()).expect("it follows");
    assert_eq!(member.answer(2, &asked(&proposal, 1)), Reply::NoVote);
    assert!(Proposal::new(&mut member, wish).is_none());
}

#[test]
fn implausible_ballots_do_not_block_agreement() {
    let base = first(3);
    let wish = after(&base, 1..=2);
    let mut member = member_of(&base, 2);
    let proposal = Proposal::new(&mut member_of(&base, 1), wish.clone()).expect("it follows");
    let request = asked(&proposal, 2);
    let far = Ballot { round: u64::MAX, proposer: 1 };
    assert_eq!(member.answer(1, &Request { ballot: far, ..request.clone() }), Reply::NoVote);
    assert_eq!(member.answer(3, &request), Reply::NoVote, "under the name of another");
    member.outbid(far);
    assert_eq!(member.next_ballot(), Ballot { round: 1, proposer: 2 });
    assert_eq!(member.answer(1, &request), Reply::Promised(None));
    assert_eq!(member.next_ballot(), Ballot { round: 2, proposer: 2 });
}
