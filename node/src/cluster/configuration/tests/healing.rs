//! Tests of batches, leases and suspensions, with event orders that the simulator reaches only by chance.

use super::world::{REBALANCE_AFTER, SOON, World};
use super::*;
use crate::base::consistency::Consistency;
use crate::cluster::agreement::{Ask, Proposal};
use crate::cluster::placement::Suspension;
use crate::cluster::placement::testing::copies;

pub(super) fn configuration(count: u64) -> Configuration {
    founded(Replicas::All, members(0..count))
}

/// Returns the first member of `known`, connected to all other members and caught up.
pub(super) fn first_member_of(known: &Configuration) -> ClusterConfig {
    let settings = ClusterConfigSettings { accept_loss_after: Some(Duration::from_secs(120)), ..settings() };
    let mut cluster = ClusterConfig::new(member(0, 0), settings.clone());
    cluster.found_with_config(known, 1);
    for share in &known.members()[1..] {
        let mut peer = ClusterConfig::new(share.clone(), settings.clone());
        peer.found_with_config(known, 1);
        cluster.met(peer.cluster_state(&name(0), 0), 1);
    }
    cluster
}

/// Three of five owners may hold a write, and the two that missed it are a majority of the three that remain.
#[test]
fn lagging_owners_are_no_quorum_after_batch_removal() {
    let five = configuration(5);
    for (remaining, may_count) in [(4, true), (3, false)] {
        let mut cluster = first_member_of(&five);
        cluster.settings.accept_loss_after = None;
        cluster.announced.insert(0, None);
        let next = five.followed_by(five.members()[..remaining].to_vec()).unwrap();
        cluster.learn(&next, 1);
        let answers = (1..=remaining as u64 / 2).map(|peer| (peer, cluster.progress())).collect();
        // With a third response, the former owners would be a quorum by themselves.
        assert_eq!(cluster.counts(&member(1, 1), 0), may_count);
        assert_eq!(cluster.tally_read(Consistency::Quorum, 0, &answers, true, 0).is_reached(), may_count);
    }
}

#[test]
fn answers_of_all_owners_are_no_quorum_while_none_has_caught_up() {
    let three = configuration(3);
    let mut cluster = first_member_of(&three);
    cluster.settings.accept_loss_after = None;
    cluster.announced.insert(0, None);
    let next = three.followed_by(vec![member(0, 0), member(3, 3), member(4, 4)]).unwrap();
    cluster.learn(&next, 1);
    for (caught_up, is_reached) in [(None, false), (Some(next.epoch()), true)] {
        let answers = [3, 4].map(|peer| (peer, ConfigProgress { caught_up, ..cluster.progress() })).into();
        assert_eq!(cluster.tally_read(Consistency::All, 0, &answers, true, 0).is_reached(), is_reached);
    }
}

/// The successor may have recovered the cluster with others, behind a partition.
#[tokio::test(start_paused = true)]
async fn unreachable_successor_of_a_dead_member_is_reported_as_the_blocker() {
    let two = configuration(2);
    let mut cluster = first_member_of(&two);
    cluster.lost(&name(1), 1);
    cluster.met(ClusterConfig::new(member(1, 7), settings()).cluster_state(&name(0), 0), 1);
    cluster.lost(&name(1), 7);
    let now = Instant::now();
    cluster.record_absences(&BTreeSet::new(), now);
    cluster.note_blocker(now + SOON, 1);
    assert_eq!(cluster.membership_status(1).blocked.map(|blocker| blocker.nodes), Some(vec![name(1)]));
}

/// The only surviving member may have missed both incarnations' ends, and then waits for the node.
#[tokio::test(start_paused = true)]
async fn restarted_node_reports_a_dead_member_that_the_survivor_may_await() {
    let mut restarted = ClusterConfig::new(member(1, 8), settings());
    restarted.met(first_member_of(&configuration(3)).cluster_state(&name(1), 8), 1);
    restarted.met(ClusterConfig::new(member(2, 9), settings()).cluster_state(&name(1), 8), 1);
    restarted.lost(&name(2), 9);
    restarted.left(9, false);
    let now = Instant::now();
    restarted.record_absences(&BTreeSet::new(), now);
    restarted.note_blocker(now + SOON, 1);
    assert_eq!(restarted.membership_status(1).blocked.map(|blocker| blocker.nodes), Some(vec![name(2)]));
}

#[test]
fn new_node_needs_lease_even_without_accept_loss_after() {
    let mut newcomer = ClusterConfig::new(member(9, 9), settings());
    newcomer.met(first_member_of(&configuration(3)).cluster_state(&name(9), 9), 1);
    assert!(!newcomer.has_lease(0));
}

#[tokio::test(start_paused = true)]
async fn loss_timer_starts_when_maintenance_ends() {
    let three = configuration(3);
    let (mut cluster, wait) = (first_member_of(&three), Duration::from_secs(120));
    let suspension = Suspension {
        slots: SlotSet::all(),
        missing: vec![member(2, 2)],
        accept_loss_after: Some(wait),
        is_lost: false,
    };
    cluster.learn(&three.amended(suspension), 1);
    cluster.maintenance.set_window(name(2), 900_000, 1);
    let deadlines = [1_000, 900_000].map(|now_ms| {
        cluster.note_loss_timer(Instant::now(), now_ms);
        cluster.membership_status(now_ms).suspended.unwrap().accept_loss_at_ms
    });
    assert_eq!(deadlines, [None, Some(1_020_000)]);
}

#[test]
fn lease_needs_a_majority_and_runs_from_the_request() {
    let mut cluster = first_member_of(&configuration(5));
    let requests = cluster.lease_requests(1_000);
    assert_eq!((requests.len(), cluster.lease_requests(1_500).len()), (4, 0));
    let [(one, request), (two, _), ..] = requests[..] else { unreachable!() };
    assert!(!cluster.lease_granted(one, request, 1_000) && !cluster.has_lease(2_000));
    assert!(cluster.lease_granted(two, request, 1_200));
    assert_eq!([60_999, 61_000].map(|now_ms| cluster.has_lease(now_ms)), [true, false]);
    assert_eq!([15_999, 17_000].map(|now_ms| cluster.lease_requests(now_ms).len()), [0, 4]);
}

/// A majority may have agreed on the successor and then been partitioned from this node.
#[tokio::test(start_paused = true)]
async fn member_with_accepted_successor_refuses_leases_and_reproposes_it() {
    let three = configuration(3);
    let mut cluster = first_member_of(&three);
    let (_, lease) = cluster.lease_requests(0)[0];
    assert!(cluster.grants_lease(lease));
    let mut proposer = Acceptor::new(1);
    proposer.learn(&three);
    let next = three.followed_by(three.members()[..2].to_vec()).unwrap();
    let promise = Proposal::new(&mut proposer, next.clone()).unwrap().requests().remove(0);
    let accept = Request { ask: Ask::Accept(next.clone()), ..promise };
    assert_eq!(cluster.answer(1, &accept, 1).0, Reply::Accepted);
    assert!(!cluster.grants_lease(lease));
    let now = Instant::now();
    assert_eq!([now, now + ATTEMPT_TIMEOUT].map(|now| cluster.due_proposal(now, 1)), [None, Some(next)]);
}

#[tokio::test(start_paused = true)]
async fn batch_removal_suspends_only_slots_shared_by_dead_members() {
    let mut world = World::replicating(7, 3).at_rest();
    let before = world.cluster(0).owners().cloned().unwrap();
    let [one, other] = [5, 6].map(|node| before.slots_of(world.incarnation(node).unwrap()));
    world.stop(5);
    world.pass(Duration::from_secs(2));
    world.stop(6);
    world.pass(REBALANCE_AFTER);
    world.settle(SOON);
    assert_eq!(world.cluster(0).owners().unwrap().former_members().len(), 7);
    assert_eq!(world.cluster(0).suspension().unwrap().slots, &one & &other);
    let status = world.cluster(0).membership_status(0).suspended.unwrap();
    assert_eq!((status.missing, status.accept_loss_at_ms), (vec![name(5), name(6)], None));
}

/// Two nodes join the founder in one configuration, so the founder alone is a majority of the former owners.
#[tokio::test(start_paused = true)]
async fn former_owner_that_has_moved_on_does_not_keep_a_quorum_possible() {
    let (one, level) = (configuration(1), Consistency::Quorum);
    let three = one.followed_by(configuration(3).members().to_vec()).unwrap();
    let mut cluster = first_member_of(&one);
    cluster.settings.accept_loss_after = None;
    cluster.announced.insert(0, None);
    cluster.learn(&three, 1);
    cluster.record_absences(&BTreeSet::new(), Instant::now());
    assert!(cluster.may_acknowledge(level, 0, &[].into()), "the new members may be about to connect");
    cluster.record_absences(&BTreeSet::new(), Instant::now() + SOON);
    assert!(cluster.may_answer(level, 0, 0));
    assert!(!cluster.may_acknowledge(level, 0, &[].into()));
    assert!(cluster.may_acknowledge(level, 0, &[(1, cluster.progress())].into()), "it answered in time");
    cluster.progress.released = Some(three.placed());
    assert!(!cluster.may_answer(level, 0, 0));
}

/// A node joins, and another leaves before this node has connected to the newcomer.
#[tokio::test(start_paused = true)]
async fn member_that_is_still_being_dialed_is_no_outage_when_slots_move_again() {
    let two = configuration(2);
    let three = two.followed_by(configuration(3).members().to_vec()).unwrap();
    let newcomers = three.followed_by(members([0, 2])).unwrap();
    let (mut cluster, began) = (first_member_of(&two), Instant::now());
    cluster.is_established = true;
    for (known, after_ms) in [(&three, 0), (&newcomers, 300), (&newcomers, 1_500)] {
        cluster.learn(known, 1);
        cluster.record_absences(&[1].into(), began + Duration::from_millis(after_ms));
        assert_eq!(cluster.unexplained_absences(), Vec::<u64>::new(), "after {after_ms} ms");
    }
    cluster.record_absences(&[1].into(), began + Duration::from_millis(2_500));
    assert_eq!(cluster.unexplained_absences(), [2]);
}

#[tokio::test(start_paused = true)]
async fn no_quorum_is_possible_once_the_lease_has_expired_and_most_members_are_down() {
    let (three, replicas) = (configuration(3), copies(1));
    let known = Configuration::new(three.lineage(), RingEpoch::FIRST, replicas, three.members().to_vec());
    let mut cluster = first_member_of(&known.unwrap());
    for (member, request) in cluster.lease_requests(0) {
        cluster.lease_granted(member, request, 0);
    }
    let (slot, expired_ms) = (cluster.slot_state().holds.iter().next().unwrap(), 60_000);
    assert!(cluster.may_answer(Consistency::Quorum, slot, expired_ms), "the lease can be renewed");
    (1..3).for_each(|node| cluster.lost(&name(node), node as u64));
    cluster.record_absences(&BTreeSet::new(), Instant::now());
    assert!(cluster.may_answer(Consistency::Quorum, slot, expired_ms - 1));
    assert!(!cluster.may_answer(Consistency::Quorum, slot, expired_ms));
}
