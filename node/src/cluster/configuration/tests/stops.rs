//! Tests of the decisions of nodes that stop, and of those that succeed them.

use super::replacement::{three_of_five, time_to_ready};
use super::world::{SOON, TICK, World};
use super::*;

fn send_notices(world: &mut World, node: usize) {
    let from = world.incarnation(node).expect("it runs");
    for to in world.cluster(node).unnotified_peers() {
        let Some(peer) = world.running(to).filter(|peer| world.reaches(node, *peer)) else { continue };
        let notice = world.cluster(node).stop_notice();
        world.cluster(peer).handle_stop_notice(from, &notice);
        let reply = world.cluster(peer).stop_notice();
        world.cluster(node).handle_stop_reply(to, &notice, &reply);
    }
}

/// Announces the stops of these nodes together, and returns their next steps.
fn steps<const N: usize>(world: &mut World, nodes: [usize; N]) -> [StopStep; N] {
    for node in nodes {
        if !world.cluster(node).is_stopping() {
            world.cluster(node).set_stop_stage(StopStage::Announced);
        }
    }
    nodes.into_iter().for_each(|node| send_notices(world, node));
    let now = world.now;
    nodes.map(|node| world.cluster(node).stop_step(false, now, 0))
}

fn ask_for_removal(world: &mut World, nodes: &[usize]) {
    for node in nodes {
        world.cluster(*node).depart();
        world.exchange_with_peers(*node);
    }
}

fn depart(world: &mut World, nodes: &[usize]) {
    ask_for_removal(world, nodes);
    world.pass(SOON);
}

#[tokio::test(start_paused = true)]
async fn first_stop_exits_and_the_second_hands_over_without_the_first() {
    let mut world = World::replicating(3, 3).at_rest();
    assert_eq!(steps(&mut world, [0]), [StopStep::Exit]);
    world.send_goodbye(0, false);
    assert_eq!(steps(&mut world, [1]), [StopStep::HandOver]);
    depart(&mut world, &[1]);
    assert_eq!(steps(&mut world, [1]), [StopStep::Exit]);
    assert_eq!(world.members(2).len(), 1);
    assert_eq!(world.epoch(2).map(|epoch| epoch.generation), Some(0));
}

#[tokio::test(start_paused = true)]
async fn members_that_stop_together_are_removed_in_one_change() {
    // The first member is the proposer.
    for late in [0, 2] {
        let mut world = World::replicating(5, 3).at_rest();
        assert_eq!(steps(&mut world, [late, 3, 4]), [StopStep::HandOver; 3]);
        ask_for_removal(&mut world, &[3, 4]);
        world.pass(4 * TICK);
        depart(&mut world, &[late]);
        let change = world.cluster(1).history().last().cloned().expect("it is a member");
        assert_eq!((change.members.len(), change.removed.len()), (2, 3));
    }
}

#[tokio::test(start_paused = true)]
async fn restart_shares_the_change_that_waits_for_an_undecided_stop() {
    let mut world = World::replicating(5, 3).at_rest();
    let before = world.epoch(0).expect("it is a member").number;
    world.send_goodbye(2, false);
    steps(&mut world, [3, 4]);
    ask_for_removal(&mut world, &[4]);
    world.start(2);
    world.pass(4 * TICK);
    depart(&mut world, &[3]);
    assert_eq!(world.members(0), [0, 1, 2].map(name));
    assert_eq!(world.epoch(0).map(|epoch| epoch.number), Some(before + 1));
}

#[tokio::test(start_paused = true)]
async fn undecided_stop_delays_other_departures_only_briefly() {
    let mut world = World::replicating(5, 3).at_rest();
    steps(&mut world, [3, 4]);
    ask_for_removal(&mut world, &[4]);
    world.pass(Duration::from_secs(3));
    assert_eq!(world.members(0).len(), 4);
}

#[tokio::test(start_paused = true)]
async fn stop_waits_for_a_restarted_member_instead_of_moving_slots() {
    let mut world = World::replicating(3, 3).at_rest();
    world.send_goodbye(2, false);
    world.start(2);
    world.connect();
    assert_eq!(steps(&mut world, [1]), [StopStep::AwaitCatchUp]);
    world.pass(SOON);
    assert_eq!(steps(&mut world, [1]), [StopStep::Exit]);
    assert_eq!(world.members(0).len(), 3);
}

#[tokio::test(start_paused = true)]
async fn stop_removes_a_crashed_member_that_would_cost_the_majority() {
    let mut world = World::replicating(3, 3).at_rest();
    world.stop(0);
    world.tick();
    assert_eq!(steps(&mut world, [1]), [StopStep::HandOver]);
    depart(&mut world, &[1]);
    assert_eq!(world.members(2).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn stop_in_a_minority_does_not_wait_for_a_handover() {
    let mut world = World::seeded(5).at_rest();
    world.separate(&[0, 1], &[2, 3, 4]);
    world.tick();
    assert_eq!(steps(&mut world, [1]), [StopStep::Exit]);
}

#[tokio::test(start_paused = true)]
async fn all_members_hand_over_to_a_newcomer_on_trial_in_one_change() {
    let mut world = three_of_five();
    world.start(3);
    world.tick();
    assert_eq!(steps(&mut world, [0, 1, 2]), [StopStep::HandOver; 3]);
    assert!(world.cluster(0).sole_slots().is_all());
    depart(&mut world, &[0, 1, 2]);
    let change = world.cluster(3).history().last().cloned().expect("it is a member");
    assert_eq!((change.members, change.removed.len()), (vec![name(3)], 3));
    assert_eq!(steps(&mut world, [0, 1, 2]), [StopStep::Exit; 3]);
    assert!(world.cluster(0).sole_slots().is_empty());
}

#[tokio::test(start_paused = true)]
async fn newcomers_that_arrive_after_the_seals_succeed_the_members() {
    let mut world = three_of_five();
    assert_eq!(steps(&mut world, [0, 1, 2]), [StopStep::AwaitSeals; 3]);
    world.start(3);
    world.start(4);
    world.tick();
    assert_eq!(steps(&mut world, [0, 1, 2]), [StopStep::StopAll; 3]);
    (0..3).for_each(|node| world.send_goodbye(node, true));
    assert!(time_to_ready(&mut world, 3, true, SOON).is_some());
    assert_eq!(world.members(4).len(), 2);
}

#[tokio::test(start_paused = true)]
async fn cluster_ends_only_while_no_member_can_hand_over_or_has_restarted() {
    let mut world = World::replicating(3, 3).at_rest();
    world.cluster(0).set_stop_stage(StopStage::Exiting { abandons_slots: false });
    send_notices(&mut world, 0);
    steps(&mut world, [1, 2]);
    assert!(!world.cluster(0).is_cluster_ending(), "it has not heard of the seals");
    steps(&mut world, [1, 2]);
    assert!(world.cluster(0).is_cluster_ending());
    world.send_goodbye(2, false);
    world.start(2);
    world.connect();
    assert!(!world.cluster(0).is_cluster_ending());
}

#[tokio::test(start_paused = true)]
async fn newcomer_is_not_ready_before_the_restarted_members_admit_it() {
    let mut world = three_of_five();
    world.start(3);
    world.pass(4 * TICK);
    (0..3).for_each(|node| world.send_goodbye(node, false));
    world.start(0);
    world.connect();
    let now = world.now;
    world.cluster(3).fill(|_| Hlc::MAX, now);
    world.cluster(3).note_readiness(true, now);
    assert!(!world.cluster(3).is_ready_early());
    (1..3).for_each(|node| world.start(node));
    assert!(time_to_ready(&mut world, 3, true, REBALANCE_AFTER + SOON).is_some());
    assert!(world.cluster(3).is_established());
}

#[tokio::test(start_paused = true)]
async fn newcomer_stays_unready_until_its_silent_predecessors_are_forgotten() {
    let mut world = three_of_five();
    world.start(3);
    world.pass(4 * TICK);
    (0..3).for_each(|node| world.stop(node));
    assert_eq!(time_to_ready(&mut world, 3, true, Duration::from_secs(90)), None);
    (0..3).for_each(|node| world.forget(3, node));
    assert!(time_to_ready(&mut world, 3, true, SOON).is_some());
    assert!(world.cluster(3).is_established());
}

#[tokio::test(start_paused = true)]
async fn nodes_that_join_together_rely_only_on_earlier_members_to_be_ready() {
    let mut world = World::seeded(5).at_rest();
    world.restart(3);
    world.restart(4);
    world.pass(SOON);
    let predecessors = world.cluster(4).predecessors();
    steps(&mut world, [0, 1]);
    assert!(world.cluster(4).does_any_stay(&predecessors));
    steps(&mut world, [2]);
    assert!(!world.cluster(4).does_any_stay(&predecessors));
}

#[tokio::test(start_paused = true)]
async fn only_a_node_with_the_name_of_a_member_must_catch_up() {
    let mut world = World::seeded(4).at_rest();
    world.leave(3);
    world.pass(SOON);
    world.restart(2);
    world.start(3);
    world.connect();
    assert!(!world.cluster(3).has_caught_up());
    assert_eq!([0, 2, 3].map(|node| world.cluster(node).must_catch_up()), [false, true, false]);
}
