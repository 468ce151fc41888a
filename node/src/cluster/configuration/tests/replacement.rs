//! Tests of restarts and replacements: admission, readiness, and the switch to `replicas = all`.

use super::world::{REBALANCE_AFTER, SOON, TICK, World};
use super::*;
use crate::cluster::placement::Lineage;
use crate::cluster::placement::testing::copies;

const FIRST_MINUTE: Duration = Duration::from_secs(60);

/// Returns three members past their first minute, and two stopped nodes with new names.
pub(super) fn three_of_five() -> World {
    let mut world = World::seeded(5);
    world.trial = REBALANCE_AFTER;
    (0..5).for_each(|node| world.stop(node));
    (0..3).for_each(|node| world.start(node));
    world.pass(FIRST_MINUTE + SOON);
    world
}

/// Ticks until a node no longer waits for the members, and returns how long that took.
pub(super) fn time_to_ready(
    world: &mut World,
    node: usize,
    is_oldest: bool,
    limit: Duration,
) -> Option<Duration> {
    let began = world.now;
    while world.cluster(node).awaits_members() && world.now < began + limit {
        world.tick();
        let now = world.now;
        world.cluster(node).fill(|_| Hlc::MAX, now);
        world.cluster(node).note_readiness(is_oldest, now);
    }
    (!world.cluster(node).awaits_members()).then(|| world.now - began)
}

#[tokio::test(start_paused = true)]
async fn gracefully_stopped_name_skips_the_trial_once_and_only_for_five_minutes() {
    let mut world = three_of_five();
    let is_admitted_at_once = |world: &mut World, absence: Duration| {
        world.pass(absence);
        assert_eq!(world.members(0).len(), 2);
        world.start(2);
        world.pass(4 * TICK);
        let is_member = world.cluster(2).is_member();
        world.settle(REBALANCE_AFTER + SOON);
        world.pass(SOON);
        is_member
    };
    world.leave(2);
    assert!(is_admitted_at_once(&mut world, SOON));
    world.stop(2);
    assert!(!is_admitted_at_once(&mut world, REBALANCE_AFTER + SOON), "it crashed");
    world.leave(2);
    assert!(!is_admitted_at_once(&mut world, Duration::from_secs(301)));
}

#[tokio::test(start_paused = true)]
async fn new_name_is_ready_only_once_the_dead_member_is_removed() {
    let mut world = three_of_five();
    // Once it is a member, the first new node admits the second without a trial.
    world.trial = Duration::ZERO;
    world.start(3);
    assert!(time_to_ready(&mut world, 3, false, REBALANCE_AFTER + SOON).is_some());
    world.start(4);
    world.pass(SOON);
    // A restart does not end the wait.
    world.restart(4);
    world.pass(SOON);
    world.stop(0);
    assert_eq!(time_to_ready(&mut world, 4, false, REBALANCE_AFTER - TICK), None);
    assert!(world.cluster(4).is_established());
    assert_eq!(world.cluster(4).unreachable_members(), [name(0)]);
    assert!(time_to_ready(&mut world, 4, false, SOON).is_some());
    assert_eq!((world.members(4).len(), world.cluster(4).is_ready_by_timeout()), (4, false));
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_a_new_name_waits_longest_and_a_restarted_one_not_at_all() {
    let patience = Duration::from_secs(120);
    for (is_oldest, wait) in [(false, patience), (true, 2 * REBALANCE_AFTER)] {
        let mut world = three_of_five();
        world.stop(0);
        world.restart(1);
        world.start(3);
        world.cluster(3).settings.accept_loss_after = Some(patience);
        let waited = time_to_ready(&mut world, 3, is_oldest, patience + SOON).expect("it gives up");
        assert!(wait <= waited && waited < wait + SOON, "{waited:?}");
        assert!(world.cluster(3).is_ready_early() && world.cluster(3).is_ready_by_timeout());
        assert!(time_to_ready(&mut world, 1, false, TICK).is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_of_any_size_adopts_full_replication_once_all_members_ask() {
    for replicas in [3, 2] {
        let mut world = World::replicating(3, replicas).at_rest();
        let members = Vec::from_iter((0..3).filter_map(|node| world.incarnation(node)));
        world.cluster(0).settings.replicas = Replicas::All;
        assert_eq!(world.cluster(0).members_to_ask(), members[1..]);
        world.cluster(0).note_asks_for_all(members[1], true);
        world.cluster(0).note_asks_for_all(members[2], false);
        world.pass(SOON);
        assert_eq!(world.cluster(0).members_without_full_replication(), Some(vec![name(2)]));
        let before = world.cluster(2).configuration().cloned().expect("it is a member");
        assert_eq!(before.precedes(&before.fully_replicated()), replicas == 3);

        world.cluster(0).note_asks_for_all(members[2], true);
        world.pass(3 * SOON);

        assert_eq!(world.cluster(2).configuration().map(Configuration::replicas), Some(Replicas::All));
        assert!(world.is_settled());
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_that_has_run_a_spanning_command_keeps_every_key_on_every_member() {
    for (has_spanned, has_old_peers, replicas) in [(false, false, 3), (true, true, 3), (true, false, 5)] {
        let mut world = World::replicating(5, 3);
        (0..5).for_each(|node| world.stop(node));
        (0..3).for_each(|node| world.start(node));
        world.pass(FIRST_MINUTE + SOON);
        for node in (0..3).filter(|_| has_spanned) {
            world.cluster(node).note_spanning_command();
            world.cluster(node).has_old_peers = has_old_peers;
        }

        (3..5).for_each(|node| world.start(node));
        world.pass(REBALANCE_AFTER + 3 * SOON);

        let replicas_of = |world: &mut World| world.cluster(0).configuration().map(Configuration::replicas);
        assert_eq!((world.members(0).len(), replicas_of(&mut world)), (5, Some(copies(replicas))));
        assert_eq!(world.cluster(0).has_raised_replicas(), replicas == 5);

        // The upgrade ends.
        (0..3).for_each(|node| world.cluster(node).has_old_peers = false);
        world.pass(3 * SOON);
        assert_eq!(replicas_of(&mut world), Some(copies(if has_spanned { 5 } else { 3 })));

        (3..5).for_each(|node| world.stop(node));
        world.pass(2 * REBALANCE_AFTER + 3 * SOON);
        assert_eq!(
            (world.members(0).len(), replicas_of(&mut world)),
            (3, Some(copies(if has_spanned { 5 } else { 3 })))
        );
        assert!(!world.cluster(0).has_raised_replicas());
    }
}

#[tokio::test(start_paused = true)]
async fn spanning_command_does_not_count_in_a_larger_cluster_or_in_another_one() {
    let mut world = World::replicating(5, 3).at_rest();
    let own = world.cluster(0).configuration().expect("it is a member").lineage();
    world.cluster(0).note_spanning_command();
    world.cluster(0).note_spanned(Lineage { founder: own.founder + 1, ..own });
    assert_eq!(world.cluster(0).spanned(), None);
}

#[tokio::test(start_paused = true)]
async fn majority_that_returns_link_by_link_removes_only_the_dead_member() {
    let mut world = World::replicating(5, 3).at_rest();
    world.stop(0);
    world.separate(&[1, 2], &[3, 4]);
    world.pass(2 * REBALANCE_AFTER);
    world.cut.clear();
    world.separate(&[1, 2, 3], &[4]);
    world.pass(4 * TICK);
    assert_eq!(world.members(1).len(), 5);
    world.cut.clear();
    world.settle(SOON);
    assert!(world.cluster(1).suspension().is_none());
}

/// Returns a cluster whose node 2 has just learned of its removal and shown its data, and the former members.
fn after_partition() -> (World, Vec<Share>) {
    let mut world = World::replicating(3, 3).at_rest();
    world.separate(&[2], &[0, 1]);
    world.pass(REBALANCE_AFTER + SOON);
    world.settle_among(&[0, 1]);
    let (now, all) = (world.now, world.cluster(2).configuration().unwrap().members().to_vec());
    world.cut.clear();
    world.connect();
    let removed = world.cluster(2);
    let without = removed.configuration().unwrap().clone();
    assert!(!removed.is_member() && removed.fill(|_| Hlc::MAX, now));
    without.members().iter().for_each(|owner| removed.showed(owner.incarnation, without.epoch()));
    (world, all)
}

#[tokio::test(start_paused = true)]
async fn removed_member_serves_its_slots_until_it_is_readmitted() {
    let (mut world, all) = after_partition();
    let removed = world.cluster(2);
    assert!(matches!(removed.release_slots(Instant::now()), SlotRelease::NotNow));
    assert!(removed.slot_state().serves.is_all());
    removed.learn(&removed.configuration().unwrap().followed_by(all).unwrap(), 1);
    assert!(removed.slot_state().serves.is_all());
}

#[tokio::test(start_paused = true)]
async fn readmitted_member_does_not_serve_the_slots_that_it_has_handed_over() {
    let (mut world, all) = after_partition();
    let removed = world.cluster(2);
    let without = removed.configuration().unwrap().clone();
    removed.depart();
    assert!(matches!(removed.release_slots(Instant::now()), SlotRelease::Done { .. }));
    removed.learn(&without.followed_by(all).unwrap(), 1);
    let slots = removed.slot_state();
    assert!(slots.holds.is_all() && slots.serves.is_empty(), "{slots:?}");
}
