mod decisions;
mod healing;
mod moves;
mod quorum;
mod replacement;
mod stops;
mod world;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use rumour_crdt::Hlc;

use super::*;
use crate::base::trials::{effort, seeds};
use crate::cluster::placement::testing::{founded, member, members, name};
use crate::cluster::placement::{Lineage, RingEpoch};
use world::{REBALANCE_AFTER, SOON, World};

fn settings() -> ClusterConfigSettings {
    ClusterConfigSettings {
        founding: Founding::Others,
        replicas: Replicas::All,
        rebalance_after: REBALANCE_AFTER,
        trial: Duration::ZERO,
        accept_loss_after: None,
        locks: LockSettings::default(),
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_arrive_together_are_admitted_together() {
    let mut world = World::seeded(25);
    world.trial = REBALANCE_AFTER;
    (0..25).for_each(|node| world.stop(node));
    for node in 0..25 {
        world.start(node);
        world.tick();
    }
    world.settle(SOON);
    let changes: Vec<ConfigurationChange> = world.cluster(0).history().cloned().collect();
    assert_eq!(Vec::from_iter(changes.iter().map(|change| change.added.len())), [1, 1, 17, 6]);
}

#[tokio::test(start_paused = true)]
async fn nodes_that_start_together_found_one_cluster() {
    let mut world = World::new(vec![Founding::Together(3); 5]);
    world.settle(SOON);
    let lineages: BTreeSet<Lineage> = world.seen.keys().map(|(lineage, _)| *lineage).collect();
    assert_eq!(lineages.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn founding_waits_until_enough_nodes_are_reachable() {
    let mut world = World::new(vec![Founding::Together(3); 5]);
    world.separate(&[0, 1], &[2, 3, 4]);
    world.pass(SOON);
    assert_eq!(world.epoch(0), None);
    assert!(world.epoch(3).is_some());
    world.cut.clear();
    world.settle(SOON);
}

/// Each of two candidates has requested votes from nodes that the other candidate cannot reach.
#[tokio::test(start_paused = true)]
async fn candidate_yields_to_the_first_by_name() {
    let mut world = World::new(vec![Founding::Together(3); 4]);
    world.separate(&[0], &[1, 3]);
    world.separate(&[1], &[2]);
    world.pass(SOON);
    assert_eq!(world.epoch(2), None, "neither has enough");
    world.cut.clear();
    world.settle(SOON);
    assert_eq!(world.seen.keys().filter(|(_, epoch)| epoch.number == 1).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn restarted_node_replaces_its_old_incarnation() {
    for (nodes, restarted) in
        [(3, vec![2]), (2, vec![1]), (2, vec![0]), (5, vec![0, 1, 3]), (4, vec![1, 2, 3])]
    {
        let mut world = World::seeded(nodes).settled();
        // The first node is started with seeds from now on.
        world.nodes[0].founding = Founding::Others;
        restarted.iter().for_each(|node| world.stop(*node));
        world.pass(Duration::from_secs(2));
        restarted.iter().for_each(|node| world.start(*node));
        world.settle(SOON);
        let recovered = world.epoch(0).is_some_and(|epoch| epoch.generation > 0);
        assert_eq!(recovered, restarted.len() * 2 >= nodes, "{restarted:?} of {nodes}");
    }
}

/// The member whose turn it is to propose is dead, and its new incarnation proposes nothing.
#[tokio::test(start_paused = true)]
async fn restarted_first_member_is_readmitted_immediately() {
    let mut world = World::seeded(4).settled();
    world.nodes[0].founding = Founding::Others;
    world.stop(0);
    world.pass(Duration::from_secs(2));
    world.start(0);
    world.settle(Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn only_a_majority_removes_silent_members_after_the_timeout() {
    let mut world = World::seeded(5).settled();
    let before = world.epoch(0);
    world.separate(&[0, 1], &[2, 3, 4]);
    world.pass(REBALANCE_AFTER - Duration::from_secs(1));
    assert_eq!((world.epoch(0), world.epoch(4)), (before, before));
    world.pass(Duration::from_secs(10));
    assert_eq!(world.epoch(0), before, "the smaller side changes nothing");
    assert_eq!(world.members(4).len(), 3, "the larger one takes the others out");
    world.cut.clear();
    world.settle(SOON);
}

/// Two owners of some slots are partitioned off while they still use the configuration from before a join.
/// They form a quorum that can serve reads from its own data. The other members remove them without
/// consulting them.
#[tokio::test(start_paused = true)]
#[ignore = "too slow for the gate"]
async fn release_only_long_slots_are_suspended_while_former_owners_may_form_a_quorum() {
    let mut world = World::replicating(5, 3);
    world.stop(4);
    world.settle(SOON);
    world.pass(SOON);
    world.lingering = BTreeSet::from([1, 2]);
    world.start(4);
    world.settle(SOON);
    world.pass(SOON);
    let joined = world.epoch(0);
    world.separate(&[1, 2], &[0, 3, 4]);
    world.pass(REBALANCE_AFTER - Duration::from_secs(1));
    assert_eq!(world.epoch(0), joined);
    let blocker = world.cluster(0).membership_status(0).blocked.expect("the move cannot finish");
    assert_eq!((blocker.reason, blocker.nodes), (BlockReason::OwnersDown, vec![name(1), name(2)]));
    let before = world.cluster(0).owners().cloned().expect("it knows one");
    let [one, other] = [1, 2].map(|node| before.former_slots_of(world.incarnation(node).expect("it runs")));
    world.settle_among(&[0, 3, 4]);
    let suspended = &world.cluster(0).suspension().expect("they may still answer reads").slots;
    assert!((&(&one & &other) & &!suspended).is_empty());
}

/// Guards against a deadlock: former owners wait for new owners that are dead, and the change that would
/// replace the dead owners waits for the former owners.
#[tokio::test(start_paused = true)]
#[ignore = "takes half a minute"]
async fn release_only_long_dead_owners_are_replaced_while_others_wait_for_them() {
    let mut world = World::replicating(5, 2).at_rest();
    world.nodes[0].founding = Founding::Others;
    [0, 1].into_iter().for_each(|node| world.stop(node));
    world.start(0);
    world.pass(SOON);
    world.start(1);
    world.settle(SOON);
    // One member crashes while a new node is being admitted.
    world.stop(4);
    world.pass(REBALANCE_AFTER + SOON);
    world.stop(3);
    world.start(4);
    world.pass(REBALANCE_AFTER + SOON);
    world.settle_among(&[0, 1, 2, 4]);
}

#[tokio::test(start_paused = true)]
async fn leaving_or_forgotten_member_is_removed_immediately() {
    let mut world = World::seeded(3).settled();
    world.leave(1);
    world.settle(Duration::from_secs(1));
    // One of the two members crashes. The survivor cannot tell this from a partition.
    world.stop(2);
    world.pass(REBALANCE_AFTER * 3);
    assert!(!world.is_settled());
    world.forget(0, 2);
    world.settle(Duration::from_secs(1));
    assert_eq!(world.epoch(0).map(|epoch| epoch.generation), Some(1));
}

/// A stopped member keeps its place in the configuration, so the members that would remain are not a
/// majority. A crashed member must not block a departure once it has been unreachable for long enough.
#[tokio::test(start_paused = true)]
async fn departing_member_does_not_wait_for_a_stopped_or_crashed_member() {
    for (has_crashed, within) in [(false, SOON), (true, REBALANCE_AFTER + SOON)] {
        let mut world = World::replicating(3, 3).at_rest();
        if has_crashed {
            world.stop(0);
        } else {
            world.send_goodbye(0, false);
        }
        assert!(world.cluster(1).depart());
        world.pass(within);
        assert!(!world.cluster(1).is_member(), "crashed: {has_crashed}");
    }
}

#[tokio::test(start_paused = true)]
async fn recovery_waits_for_members_with_a_possibly_later_configuration() {
    let mut world = World::seeded(3).settled();
    // Two members remove the partitioned third one, then node 0 restarts.
    world.separate(&[2], &[0, 1]);
    world.pass(REBALANCE_AFTER + SOON);
    world.nodes[0].founding = Founding::Others;
    world.restart(0);
    world.pass(SOON);
    let knows_more = world.epoch(1);
    world.restart(0);
    // The third member connects only to the restarted node, which knows no configuration yet.
    world.separate(&[0], &[1]);
    world.cut.retain(|pair| !matches!(pair, (0, 2) | (2, 0)));
    let before = world.epoch(2);
    world.pass(SOON);
    assert_eq!(world.epoch(2), before);
    world.cut.clear();
    world.settle(SOON);
    assert!(world.epoch(2) > knows_more);
}

#[tokio::test(start_paused = true)]
async fn first_node_restarted_without_seeds_rejoins_its_cluster() {
    let mut world = World::seeded(3).settled();
    world.stop(0);
    world.pass(SOON);
    world.start(0);
    world.settle(SOON);
    assert_eq!(world.foreign, 0);
}

#[tokio::test(start_paused = true)]
async fn separately_founded_clusters_do_not_merge() {
    let mut world = World::new(vec![Founding::Alone, Founding::Others, Founding::Alone, Founding::Others]);
    world.separate(&[0, 1], &[2, 3]);
    world.pass(SOON);
    world.cut.clear();
    world.pass(SOON);
    assert!(world.foreign > 0);
    let lineage = |world: &mut World, node| world.cluster(node).configuration().map(Configuration::lineage);
    assert_ne!(lineage(&mut world, 0), lineage(&mut world, 2));
    assert_eq!(lineage(&mut world, 0), lineage(&mut world, 1));
    assert_eq!(world.members(0).len(), 2);
}

/// A member of the older cluster restarts and connects to the younger cluster first.
#[tokio::test(start_paused = true)]
async fn node_returning_to_its_former_cluster_leaves_the_other() {
    let mut world = World::new(vec![Founding::Alone, Founding::Others, Founding::Others]);
    world.separate(&[2], &[0, 1]);
    world.settle_among(&[0, 1]);
    world.stop(2);
    world.nodes[2].founding = Founding::Alone;
    world.start(2);
    world.restart(1);
    world.cut.clear();
    world.separate(&[0], &[1, 2]);
    world.settle_among(&[1, 2]);
    world.cut.clear();
    world.settle_among(&[0, 1]);
    world.pass(SOON);
    assert!(world.foreign > 0);
    assert_eq!(world.members(2), [name(2)], "it goes on alone");
    assert_eq!(world.members(0), [name(0), name(1)]);
}

#[tokio::test(start_paused = true)]
async fn jointly_founded_cluster_yields_to_an_older_one() {
    let mut world = World::new(vec![Founding::Together(2); 4]);
    world.separate(&[0, 1], &[2, 3]);
    world.pass(SOON);
    let lineages: BTreeSet<Lineage> = world.seen.keys().map(|(lineage, _)| *lineage).collect();
    assert_eq!(lineages.len(), 2);
    world.cut.clear();
    world.settle(SOON);
    assert_eq!(world.foreign, 0);
}

#[tokio::test(start_paused = true)]
async fn stopping_node_does_not_vote() {
    let mut world = World::seeded(3).settled();
    let before = world.epoch(0);
    (1..3).for_each(|node| world.cluster(node).close());
    world.restart(2);
    world.pass(SOON);
    assert_eq!(world.epoch(0), before);
}

/// After any sequence of faults, the nodes converge once they can reach each other.
#[tokio::test(start_paused = true)]
async fn random_partitions_and_restarts_converge_on_one_configuration() {
    let mut recovered = 0;
    for seed in seeds(5) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let nodes = rng.random_range(2..=6);
        let mut world = World::new(vec![Founding::Together(nodes / 2 + 1); nodes]);
        world.rng = SmallRng::seed_from_u64(seed ^ 77);
        world.loss = if rng.random() { 5 } else { 0 };
        world.settle(Duration::from_secs(60));
        for _ in 0..rng.random_range(1..8) {
            match rng.random_range(0..4) {
                0 => {
                    let at = rng.random_range(1..nodes);
                    let all: Vec<usize> = (0..nodes).collect();
                    world.separate(&all[..at], &all[at..]);
                }
                1 => world.cut.clear(),
                2 => {
                    let victim = rng.random_range(0..nodes);
                    // One node must keep running, so that the configuration is not lost.
                    if world.nodes.iter().filter(|node| node.cluster.is_some()).count() > 1 {
                        world.stop(victim);
                    }
                }
                _ => {
                    for node in 0..nodes {
                        if world.nodes[node].cluster.is_none() && rng.random() {
                            world.start(node);
                        }
                    }
                }
            }
            world.pass(Duration::from_secs(rng.random_range(0..60)));
        }
        world.cut.clear();
        world.start_stopped();
        world.settle(Duration::from_secs(120));
        recovered += u32::from(world.epoch(0).is_some_and(|epoch| epoch.generation > 0));
    }
    // About one run in four needs a recovery.
    assert!(recovered > 0 || effort() == 1, "some had to go on without a majority");
}

#[tokio::test(start_paused = true)]
async fn remaining_members_continue_after_others_leave() {
    for leavers in [vec![1], vec![2, 3], vec![1, 2, 3]] {
        let mut world = World::seeded(if leavers.len() == 1 { 2 } else { 4 }).settled();
        leavers.iter().for_each(|node| world.leave(*node));
        world.settle(SOON);
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_settles_after_one_leave_and_one_restart() {
    let mut world = World::seeded(3).settled();
    world.leave(1);
    world.restart(2);
    world.settle(SOON);
}

/// The new incarnations learn the configuration from a running node. In the end, every incarnation that it
/// lists is dead.
#[tokio::test(start_paused = true)]
async fn new_incarnations_of_dead_members_recover_the_cluster() {
    let mut world = World::seeded(3).settled();
    world.nodes[0].founding = Founding::Others;
    (0..2).for_each(|node| world.stop(node));
    world.start(0);
    world.pass(Duration::from_secs(2));
    world.stop(2);
    (1..3).for_each(|node| world.start(node));
    world.settle(SOON);
    assert_eq!(world.epoch(0).map(|epoch| epoch.generation), Some(1));
}

/// The first node by name connects late. The second already has votes, and yields.
#[tokio::test(start_paused = true)]
async fn votes_for_a_withdrawn_candidate_are_released() {
    let mut world = World::new(vec![Founding::Together(3); 5]);
    world.separate(&[0], &[1, 2, 3, 4]);
    world.connect();
    let (candidacy, electors) = world.cluster(1).electors().expect("it is the first that it knows");
    for elector in electors {
        // The electors consent, but their responses are lost.
        assert!(world.cluster(elector.incarnation as usize - 1).consent(&name(1), candidacy));
    }
    world.cut.clear();
    world.connect();
    let (first, _) = world.cluster(0).electors().expect("it is the first");
    assert!(world.cluster(1).consent(&name(0), first));
    world.settle(SOON);
}

#[tokio::test(start_paused = true)]
async fn non_founding_node_does_not_block_founding() {
    let mut world = World::new(vec![Founding::Others, Founding::Together(2), Founding::Together(2)]);
    world.settle(SOON);
}

/// A member that node 3 has never connected to restarts under the same name.
#[tokio::test(start_paused = true)]
async fn new_incarnation_marks_the_old_member_as_ended() {
    let mut world = World::seeded(4);
    world.separate(&[3], &[0, 1, 2]);
    world.settle_among(&[0, 1, 2]);
    world.pass(Duration::from_secs(1));
    world.nodes[0].founding = Founding::Others;
    world.stop(0);
    world.cut.clear();
    // Node 3 is admitted before the dead member is removed.
    world.pass(Duration::from_secs(10));
    assert!(world.cluster(3).is_member());
    world.start(0);
    world.restart(1);
    world.restart(2);
    world.settle(SOON);
}

#[tokio::test(start_paused = true)]
async fn only_one_of_two_mutually_forgotten_nodes_continues() {
    let mut world = World::seeded(2).settled();
    world.separate(&[0], &[1]);
    world.pass(Duration::from_secs(1));
    world.forget(0, 1);
    world.forget(1, 0);
    world.pass(SOON);
    let (of_first, of_second) = (world.cluster_state(0, 1), world.cluster_state(1, 0));
    let forgotten = [world.cluster(1).met(of_first, 1), world.cluster(0).met(of_second, 1)];
    assert_eq!(
        forgotten.iter().filter(|outcome| **outcome == ConfigOutcome::Forgotten).count(),
        1,
        "{forgotten:?}"
    );
}

/// Two sides that are unaware of each other recover the same generation.
#[test]
fn recoveries_from_different_bases_have_different_epochs() {
    let base = |incarnations: &[u64]| founded(Replicas::All, members(incarnations.iter().copied()));
    let one = base(&[1, 2, 3]).survived_by(&BTreeSet::from([1])).expect("it is one");
    let two = base(&[1, 2, 4]).survived_by(&BTreeSet::from([1])).expect("it is one");
    let three = base(&[1, 2, 3]).survived_by(&BTreeSet::from([1, 2])).expect("it is one");
    let epochs = BTreeSet::from([one.epoch(), two.epoch(), three.epoch()]);
    assert_eq!(epochs.len(), 3);
    assert!(base(&[1, 2, 3]).precedes(&three) && !base(&[1, 2, 4]).precedes(&three));
}

#[tokio::test(start_paused = true)]
async fn joiner_follows_first_node_back_to_its_cluster() {
    let mut world = World::new(vec![Founding::Alone, Founding::Others, Founding::Others, Founding::Others]);
    world.separate(&[3], &[0, 1, 2]);
    world.settle_among(&[0, 1, 2]);
    world.cut.clear();
    world.separate(&[1, 2], &[0, 3]);
    world.restart(0);
    world.pass(SOON);
    assert!(world.cluster(3).is_member(), "of the new one");
    world.cut.clear();
    world.settle(SOON);
}

/// A node joined and left while half of the members had neither connected to it nor caught up with the
/// configuration that added it.
#[test]
fn peers_report_the_end_of_an_unseen_member() {
    let with = founded(Replicas::All, members(1..=5));
    let without = with.followed_by(members(1..=4)).expect("it is one");
    for (is_notified, ended) in [(false, BTreeSet::new()), (true, BTreeSet::from([5]))] {
        let mut cluster = ClusterConfig::new(member(4, 4), settings());
        for peer in 1..=3 {
            let cluster_state = ClusterState {
                share: member(peer, peer),
                configuration: Some(without.clone()),
                knows_you: true,
                forgot_you: false,
                campaign: None,
                caught_up: (peer < 3).then_some(with.epoch()),
                released: None,
                departs: false,
                ended: if peer == 1 { ended.clone() } else { BTreeSet::new() },
                clock: Hlc::ZERO,
                announced: BTreeMap::new(),
                has_drained: false,
                declared: Declared::default(),
                quiet: crate::cluster::placement::Quiet::default(),
            };
            cluster.met(cluster_state, 1);
        }
        assert_eq!(cluster.catch_up(|_| Hlc::MAX), is_notified);
        assert_eq!(cluster.cluster_state(&name(3), 3).ended, ended);
    }
}

#[test]
fn new_incarnation_marks_a_former_member_as_ended() {
    let without = founded(Replicas::All, members(1..=3)).followed_by(members(1..=2)).expect("it is one");
    let [mut cluster, later] =
        [member(2, 2), member(3, 9)].map(|share| ClusterConfig::new(share, settings()));
    cluster.handle_peer_config(&without, &member(1, 1), true, 1);
    assert!(!cluster.ended.contains(3));
    cluster.met(later.cluster_state(&name(2), 2), 1);
    assert!(cluster.ended.contains(3));
}

#[test]
fn former_owner_stops_holding_a_slot_after_handover() {
    let mut world = World::replicating(5, 2).at_rest();
    let cluster = world.cluster(0);
    let owners = cluster.owners().expect("it is in a cluster").clone();
    let mut given_up = 0;
    for slot in owners.slots() {
        for member in owners.configuration().members() {
            let owns = cluster.owns(member.incarnation, slot);
            assert_eq!(cluster.is_held_by(slot, member.incarnation), owns, "{slot}: {}", member.node);
            let owned =
                |before: &u8| owners.former_members()[usize::from(*before)].incarnation == member.incarnation;
            given_up += usize::from(!owns && owners.before(slot).iter().any(owned));
        }
    }
    assert!(given_up > 0, "the last one to join took some over");
}

#[test]
fn former_owners_still_hold_their_slots_during_a_join() {
    let mut world = World::replicating(4, 2);
    world.stop(3);
    world.settle(SOON);
    world.pass(SOON);
    assert_eq!(world.members(0).len(), 3);
    world.start(3);
    world.connect();
    (0..4).for_each(|node| world.propose(node));
    assert_eq!(world.members(0).len(), 4);
    let cluster = world.cluster(0);
    let owners = cluster.owners().expect("it is in a cluster").clone();
    assert!(owners.configuration().members().iter().all(|member| !cluster.is_caught_up(member.incarnation)));
    for slot in owners.slots() {
        for former in owners.before(slot).iter().map(|owner| &owners.former_members()[usize::from(*owner)]) {
            assert!(cluster.is_held_by(slot, former.incarnation), "{slot}: {}", former.node);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn new_nodes_are_admitted_after_the_trial_period() {
    let mut world = World::seeded(5);
    world.stop(3);
    world.stop(4);
    world.trial = Duration::from_secs(30);
    (0..3).for_each(|node| world.start(node));
    world.pass(SOON);
    assert_eq!(world.members(0).len(), 3, "nobody waits in the first minute");
    world.pass(Duration::from_secs(60));
    for _ in 0..5 {
        world.start(3);
        world.start(4);
        world.pass(Duration::from_secs(20));
        world.stop(3);
        world.stop(4);
        world.pass(Duration::from_secs(2));
    }
    assert_eq!(world.members(0).len(), 3, "they did not last");
    world.start(3);
    world.pass(Duration::from_secs(25));
    assert_eq!(world.members(0).len(), 3);
    world.pass(SOON);
    assert_eq!(world.members(0).len(), 4);
    // A node that restarts under a member's name has no trial period, even if no majority is left.
    for restarted in [&[3][..], &[2, 3]] {
        restarted.iter().for_each(|&node| world.restart(node));
        world.pass(Duration::from_secs(5 * restarted.len() as u64));
        let is_member = |&node| {
            let incarnation = world.incarnation(node).expect("it runs");
            world.cluster(0).configuration().expect("there is one").names(incarnation)
        };
        assert!(restarted.iter().all(is_member), "{restarted:?}");
    }
}
