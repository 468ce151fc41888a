mod appointments;
mod handovers;
mod holding;
mod undrained;

use std::time::Duration;

use super::grants::GRANT_MS;
use super::syncing::ISOLATION_MS;
use super::tenure::LEASE_MS;
use super::*;
use crate::cluster::placement::RingEpoch;
use crate::cluster::placement::testing::name;
use crate::protocols::routing::Capability::{Commands, Lists, Scripts};
use crate::replica::clock::{PAUSE_MS, Pulse};

const TICK_MS: u64 = 100;

/// Nodes whose messages arrive at once. Each node's incarnation is its index.
struct Net {
    now_ms: u64,
    began: Instant,
    nodes: Vec<Primaries>,
    pulses: Vec<Pulse>,
    voters: Vec<Voters>,
    owners: Option<Arc<Owners>>,
    evicts: bool,
    /// The time at which each link was established, for both directions.
    links: BTreeMap<(usize, usize), Instant>,
    paused: BTreeSet<usize>,
    /// The links whose probes report a round trip of a second, each with the lower index first.
    slow_links: BTreeSet<(usize, usize)>,
    resigned: BTreeSet<usize>,
    /// The slots that the resigned nodes still offer.
    retained: SlotSet,
    /// Whether sync sessions and releases make no progress.
    syncs_stall: bool,
    releases_stall: bool,
    /// Whether claims wait for their answers, and the nodes whose claims do so.
    claims_stall: bool,
    claimants: BTreeSet<usize>,
    /// Whether every answer reports writes that its log could not deliver.
    is_undrained: bool,
    /// The sessions so far, each with the node that started it.
    sessions: Vec<(usize, usize)>,
}

fn voters(number: u64, members: &[u64]) -> Voters {
    let (placed, members) = (Some(RingEpoch { number, ..RingEpoch::FIRST }), members.to_vec());
    Voters { placed, sources: vec![(members.clone(), members.len() / 2 + 1)], members, ..Voters::default() }
}

impl Net {
    fn of(capabilities: &[Capability], partition: Partition) -> Self {
        let count = capabilities.len();
        let node = |me: usize| Primaries::new(name(me), me as u64, capabilities[me], partition, 0);
        let mut net = Self {
            now_ms: 0,
            began: Instant::now(),
            nodes: (0..count).map(node).collect(),
            pulses: (0..count).map(|_| Pulse::default()).collect(),
            voters: vec![voters(1, &Vec::from_iter(0..count as u64)); count],
            owners: None,
            evicts: false,
            links: BTreeMap::new(),
            paused: BTreeSet::new(),
            slow_links: BTreeSet::new(),
            resigned: BTreeSet::new(),
            retained: SlotSet::none(),
            syncs_stall: false,
            releases_stall: false,
            claims_stall: false,
            claimants: BTreeSet::new(),
            is_undrained: false,
            sessions: Vec::new(),
        };
        (0..count).for_each(|one| (0..one).for_each(|other| net.link(one, other)));
        net.nodes[0].handle_need();
        net.run(GRANT_MS + 1_000);
        net.sessions.clear();
        net
    }

    fn three(partition: Partition) -> Self {
        let net = Self::of(&[Scripts; 3], partition);
        assert_eq!(net.leaders(), [0]);
        net
    }

    fn link(&mut self, one: usize, other: usize) {
        let since = self.began + Duration::from_millis(self.now_ms);
        self.links.extend([((one, other), since), ((other, one), since)]);
    }

    fn cut(&mut self, one: usize, other: usize) {
        self.links.retain(|link, _| *link != (one, other) && *link != (other, one));
    }

    fn isolate(&mut self, node: usize) {
        self.links.retain(|(one, other), _| *one != node && *other != node);
    }

    /// Returns the nodes that would execute a command now, even if none of their timers has fired.
    fn leaders(&self) -> Vec<usize> {
        let executes = |me: &usize| {
            let node = &self.nodes[*me];
            node.choose(0) == Choice::Here && node.tenure.honours(node.tenure.mandate(), self.time(*me))
        };
        (0..self.nodes.len()).filter(executes).collect()
    }

    fn time(&self, me: usize) -> SteadyTime {
        self.pulses[me].read(self.now_ms)
    }

    /// Lets time pass. Returns the highest number of simultaneous leaders.
    fn run(&mut self, time_ms: u64) -> usize {
        let mut leaders_max = 0;
        for _ in 0..time_ms / TICK_MS {
            self.now_ms += TICK_MS;
            let running = Vec::from_iter((0..self.nodes.len()).filter(|me| !self.paused.contains(me)));
            running.iter().for_each(|me| self.refresh(*me));
            for me in running {
                self.step(me);
                leaders_max = leaders_max.max(self.leaders().len());
            }
        }
        leaders_max
    }

    fn others(&self, me: usize) -> Vec<usize> {
        self.links.keys().filter(|(one, _)| *one == me).map(|(_, other)| *other).collect()
    }

    fn connection(&self, me: usize, other: usize) -> Connection {
        (self.nodes[other].incarnation, self.links[&(me, other)])
    }

    fn refresh(&mut self, me: usize) {
        let surroundings = Surroundings {
            connected: self
                .others(me)
                .into_iter()
                .map(|other| (name(other), self.connection(me, other)))
                .collect(),
            owners: self.owners.clone(),
            voters: self.voters[me].clone(),
            servable: if self.resigned.contains(&me) { self.retained.clone() } else { SlotSet::all() },
            is_serving: true,
            evicts: self.evicts,
            writes: 0,
        };
        self.pulses[me].start(self.now_ms);
        self.pulses[me].beat(self.now_ms);
        let time = self.time(me);
        self.nodes[me].handle_time(time);
        self.nodes[me].handle_surroundings(surroundings);
    }

    /// Does what the tasks of one node do in a tick.
    fn step(&mut self, me: usize) {
        let (others, releasing) = (self.others(me), self.nodes[me].releasing().clone());
        let running = Vec::from_iter(others.iter().copied().filter(|other| !self.paused.contains(other)));
        if !releasing.is_empty() && !self.releases_stall {
            self.nodes[me].finish_release(&releasing, true);
        }
        let heartbeat = self.nodes[me].poll_heartbeat(self.now_ms);
        let (due, incarnation) = (self.nodes[me].due_sessions(), self.nodes[me].incarnation);
        for &other in &running {
            self.probe(me, other);
            if let Some(heartbeat) =
                heartbeat.filter(|it| self.nodes[other].handle_heartbeat(incarnation, it))
            {
                let from = self.nodes[other].incarnation;
                self.nodes[me].handle_grant(from, &heartbeat);
            }
            if let Some(session) = due.iter().find(|it| it.node == name(other) && !self.syncs_stall) {
                self.sessions.push((me, other));
                self.nodes[me].handle_synced(session);
            }
        }
        let round = if self.claimants.remove(&me) { Some(true) } else { self.nodes[me].poll_round() };
        if round == Some(true) && self.claims_stall {
            self.claimants.insert(me);
        } else if round.is_some() {
            let mut kept = SlotSet::none();
            for &other in &running {
                self.announce(me, other);
                kept = &kept | &self.announce(other, me);
            }
            self.nodes[me].finish_round((running == others).then_some(kept));
        }
    }

    fn probe(&mut self, me: usize, other: usize) {
        let is_slow = self.slow_links.contains(&(me.min(other), me.max(other)));
        let sent_ms = if is_slow { self.now_ms - 1_000 } else { self.now_ms };
        let from = self.nodes[other].incarnation;
        self.nodes[me].handle_probe_reply(from, sent_ms);
    }

    fn announce(&mut self, from: usize, to: usize) -> SlotSet {
        let (mut candidacy, on) = (self.nodes[from].candidacy_for(&name(to)), self.connection(to, from));
        candidacy.is_undrained = self.is_undrained;
        let keeps = candidacy.keeps.clone();
        self.nodes[to].handle_candidacy(&name(from), on, candidacy);
        if self.nodes[to].ignores(&name(from)) { SlotSet::none() } else { keeps }
    }
}

const MODES: [Partition; 2] = [Partition::Continue, Partition::Majority];

#[test]
fn repeated_claim_is_no_reason_for_a_round() {
    let mut net = Net::three(Partition::Continue);
    net.run(1_000);
    let reasons = [true, false].map(|is_claim| {
        let (mut candidacy, on) = (net.nodes[2].candidacy_for(&name(1)), net.connection(1, 2));
        candidacy.is_claim = is_claim;
        net.nodes[1].handle_candidacy(&name(2), on, candidacy)
    });
    assert_eq!(reasons, [false, true]);
}

#[test]
fn a_higher_capability_precedes_an_earlier_name() {
    for (capabilities, resigned, primary) in [
        ([Lists, Lists, Lists], None, 0),
        ([Lists, Commands, Commands], None, 1),
        ([Lists, Commands, Scripts], None, 2),
        ([Lists, Commands, Scripts], Some(2), 1),
    ] {
        let mut net = Net::of(&capabilities, Partition::Continue);
        net.resigned.extend(resigned);
        net.run(1_000);
        for node in &net.nodes {
            assert_eq!(node.primary_of_all(), Some(&name(primary)), "{capabilities:?}");
        }
    }
}

#[test]
fn the_receiver_executes_what_the_primary_cannot() {
    let mut net = Net::of(&[Lists, Commands, Scripts], Partition::Continue);
    net.resigned.insert(2);
    net.run(1_000);
    assert_eq!(net.nodes[2].choose_for(0, Commands), Choice::Other(&name(1)));
    assert_eq!(net.nodes[2].choose_for(0, Scripts), Choice::Here);
}

#[test]
fn resumed_node_defers_its_sync_before_it_knows_the_offers() {
    let mut net = Net::three(Partition::Continue);
    net.paused.insert(2);
    net.run(2 * PAUSE_MS);
    net.link(2, 0);
    net.link(2, 1);
    net.refresh(2);
    assert_eq!(net.nodes[2].due_sessions().len(), 2);
    assert!(net.nodes[2].may_defer_sync());
}

#[test]
fn paused_primary_executes_and_answers_nothing_until_it_has_synced() {
    for partition in MODES {
        let mut net = Net::three(partition);
        let mandate = net.nodes[0].tenure.mandate();
        net.paused.insert(0);
        net.run(PAUSE_MS);
        assert!(net.leaders().is_empty(), "no timer has to fire first");
        assert!(!net.nodes[0].may_answer(mandate, &[1, 2], net.time(0)));
        (net.paused, net.syncs_stall) = (BTreeSet::new(), true);
        net.resigned.extend([1, 2]);
        assert_eq!(net.run(20_000), 0, "it reaches members, although they offer nothing");
        net.syncs_stall = false;
        net.run(1_000);
        assert_eq!(net.leaders(), [0]);
        assert!(!net.nodes[0].may_answer(mandate, &[1, 2], net.time(0)));
    }
}

#[test]
fn paused_follower_serves_alone_only_after_it_has_reached_nobody() {
    let mut net = Net::three(Partition::Continue);
    net.paused.insert(2);
    net.isolate(2);
    net.run(14_000);
    net.paused.clear();
    assert_eq!(net.run(ISOLATION_MS), 1);
    net.run(1_000);
    assert_eq!(net.leaders(), [0, 2]);
}

#[test]
fn broken_link_is_relayed_and_the_successor_syncs_first() {
    for partition in MODES {
        let mut net = Net::three(partition);
        net.cut(0, 1);
        assert_eq!(net.run(10_000), 1);
        assert_eq!((net.leaders(), net.nodes[1].choose(0)), (vec![0], Choice::Other(&name(2))));
        assert_eq!(net.nodes[1].primary_of_all(), Some(&name(0)));
        assert!(net.nodes[1].watched() == [&name(2)] && net.nodes[2].watched().contains(&&name(0)));
        net.paused.insert(0);
        net.isolate(0);
        net.syncs_stall = true;
        net.run(GRANT_MS + 500);
        assert!(net.leaders().is_empty(), "only n2 has the latest writes");
        net.syncs_stall = false;
        net.run(500);
        assert_eq!((net.leaders(), &net.sessions[..]), (vec![1], &[(1, 2)][..]));
    }
}

#[test]
fn earlier_candidate_behind_a_broken_link_waits_for_the_release() {
    for partition in MODES {
        let mut net = Net::three(partition);
        net.resigned.insert(0);
        net.cut(0, 1);
        net.run(GRANT_MS + 1_500);
        assert_eq!(net.leaders(), [1]);
        (net.resigned, net.sessions, net.releases_stall) = (BTreeSet::new(), Vec::new(), true);
        if partition == Partition::Majority {
            net.nodes[0].appoint(name(0), 1);
        }
        assert!(net.run(5_000) <= 1 && net.leaders().is_empty());
        net.releases_stall = false;
        net.run(1_500);
        assert_eq!((net.leaders(), &net.sessions[..]), (vec![0], &[(0, 2)][..]));
    }
}

#[test]
fn death_of_the_relay_splits_the_cluster_unless_it_needs_a_majority() {
    for (partition, leaders) in [(Partition::Continue, vec![0, 1]), (Partition::Majority, vec![])] {
        let mut net = Net::three(partition);
        net.cut(0, 1);
        net.run(1_000);
        net.paused.insert(2);
        net.isolate(2);
        net.run(ISOLATION_MS + 500);
        assert_eq!(net.leaders(), leaders);
        assert_eq!(net.nodes[1].is_cut_off(), partition == Partition::Majority);
    }
}

#[test]
fn resignation_needs_no_timeout() {
    for partition in MODES {
        let mut net = Net::three(partition);
        net.resigned.insert(0);
        assert_eq!(net.run(5 * TICK_MS), 1);
        assert_eq!(net.leaders(), [1]);
        assert_eq!(net.sessions.is_empty(), partition == Partition::Continue);
    }
}

#[test]
fn successor_waits_for_the_lease_of_a_primary_that_has_noticed_nothing() {
    let mut net = Net::three(Partition::Majority);
    let (mandate, lease_end_ms) = (net.nodes[0].tenure.mandate(), net.now_ms + LEASE_MS);
    assert!(net.nodes[0].may_answer(mandate, &[2], net.time(0)));
    assert!(!net.nodes[0].may_answer(mandate, &[], net.time(0)));
    // Only the others close their ends of the links.
    net.links.retain(|(_, other), _| *other != 0);
    for _ in 0..(GRANT_MS + 500) / TICK_MS {
        net.paused = BTreeSet::from([0]);
        net.run(TICK_MS);
        net.refresh(0);
        assert!(net.leaders().len() <= 1);
    }
    assert_eq!(net.leaders(), [1]);
    assert!(!net.nodes[0].may_answer(mandate, &[1, 2], net.time(0)), "the acknowledgements come too late");
    assert_eq!(net.nodes[0].tenure.lease_end_ms(), Some(lease_end_ms), "its clock stays held");
    assert_eq!(net.nodes[2].poll_deposed_stamps_end_ms(), Some(lease_end_ms));
}

#[test]
fn successor_does_not_count_a_member_that_has_lost_its_data() {
    let mut net = Net::three(Partition::Majority);
    net.isolate(0);
    net.voters[1].sources = vec![(vec![0, 1], 2)];
    net.run(20_000);
    assert!(net.leaders().is_empty());
}

#[test]
fn restarted_member_grants_no_new_lease_while_its_earlier_grant_may_last() {
    let mut net = Net::three(Partition::Majority);
    let renewal = net.nodes[0].poll_heartbeat(0).expect("it leads");
    let restart = || Primaries::new(name(2), 9, Scripts, Partition::Majority, 10_000);
    assert!(restart().handle_heartbeat(0, &renewal));
    let (mut restarted, mut heartbeat) = (restart(), renewal);
    heartbeat.is_renewal = false;
    restarted.handle_time(SteadyTime { now_ms: 10_000 + GRANT_MS - 1, ..SteadyTime::default() });
    assert!(!restarted.handle_heartbeat(0, &heartbeat));
    restarted.handle_time(SteadyTime { now_ms: 10_000 + GRANT_MS, ..SteadyTime::default() });
    assert!(restarted.handle_heartbeat(0, &heartbeat) && !restarted.handle_heartbeat(1, &heartbeat));
}

#[test]
fn release_that_a_heartbeat_has_overtaken_is_ignored() {
    let mut net = Net::three(Partition::Majority);
    let heartbeat = net.nodes[0].poll_heartbeat(0).expect("it leads");
    assert!(net.nodes[2].handle_heartbeat(0, &heartbeat));
    net.nodes[2].grant.handle_release(0, heartbeat.sequence - 1);
    assert!(!net.nodes[2].handle_heartbeat(1, &heartbeat));
    net.nodes[0].finish_release(&SlotSet::all(), true);
    [1, 2].into_iter().for_each(|member| net.nodes[0].handle_grant(member, &heartbeat));
    assert!(!net.nodes[0].tenure.has_lease(), "grants from before a release do not count");
}

#[test]
fn lease_of_an_outdated_configuration_ends_before_one_of_the_next_begins() {
    let mut net = Net::of(&[Scripts; 5], Partition::Majority);
    net.voters.fill(voters(2, &[0, 1, 2]));
    net.run(GRANT_MS + 500);
    assert_eq!(net.leaders(), [0]);
    // n0 never learns that n3 and n4 are members. Only n1 grants its heartbeats.
    [0, 1].into_iter().for_each(|left| (2..5).for_each(|right| net.cut(left, right)));
    net.run(GRANT_MS);
    assert_eq!(net.leaders(), [0]);
    net.voters[1..].fill(Voters { former: vec![0, 1, 2], ..voters(3, &[0, 1, 2, 3, 4]) });
    assert_eq!(net.run(GRANT_MS + 1_000), 1);
    assert_eq!(net.leaders(), [2]);
}

#[test]
fn write_needs_both_majorities_while_the_members_change() {
    let voters = Voters { former: vec![0, 1, 2], needs_former: true, ..voters(2, &[0, 1, 2, 3, 4]) };
    let is_majority = |holders: &[u64]| voters.is_majority(|voter| holders.contains(&voter));
    assert!(is_majority(&[0, 1, 3]) && !is_majority(&[0, 3, 4]) && !is_majority(&[0, 1]));
}

#[test]
fn majority_applies_only_while_every_member_asks_for_it() {
    let mut net = Net::three(Partition::Majority);
    net.nodes[2].partition = Partition::Continue;
    net.nodes[2].has_news = true;
    net.run(1_000);
    net.isolate(0);
    net.run(1_000);
    assert_eq!((net.leaders(), net.nodes[0].continuing()), (vec![0, 1], vec![name(2)]));
}

#[test]
fn node_without_the_setting_neither_leads_nor_ends_the_mode_before_it_is_a_member() {
    let mut net = Net::of(&[Scripts; 4], Partition::Majority);
    net.voters.fill(voters(2, &[1, 2, 3]));
    net.resigned.insert(0);
    net.run(1_000);
    (net.nodes[0].partition, net.resigned) = (Partition::Continue, BTreeSet::new());
    net.run(1_000);
    assert_eq!(net.leaders(), [1]);
    [1, 2].into_iter().for_each(|other| [0, 3].into_iter().for_each(|one| net.cut(one, other)));
    assert_eq!(net.run(10_000), 1);
    assert_eq!(net.nodes[3].choose(0), Choice::Undecided);
}
