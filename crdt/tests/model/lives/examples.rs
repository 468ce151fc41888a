//! Concurrent commands with expiries, for which the random histories check only that replicas converge.

use rumour_crdt::{ExpiryPolicy, Kind};

use super::commands::Command::{self, Delete, ExpireField, Increment, IncrementField, Pop, Put, Set};
use super::commands::Shown;
use super::world::{REPLICAS, World};
use super::{EXPIRE_LATE, PUT};

const EXPIRE_SOON: Command = Command::Expire(Some(15), ExpiryPolicy::LastWriter);
const AWAY: usize = 2;

fn execute(world: &mut World, at: usize, commands: &[Command]) {
    commands.iter().for_each(|command| assert!(world.execute(at, *command), "{command:?}"));
}

/// Executes commands that reach every replica, and then partitions one replica from the others.
fn partitioned_after(commands: &[Command]) -> World {
    let mut world = World::new();
    execute(&mut world, 0, commands);
    world.heal();
    world.set_away(Some(AWAY));
    world
}

fn remove_records(world: &mut World, replicas: &[usize]) {
    world.sync(0, 1);
    replicas.iter().for_each(|at| world.remove_record(*at));
    assert!(replicas.iter().all(|at| world.entry(*at).is_none()), "{}", world.story());
}

/// Asserts which commands, counted from 0, the key contains after healing, and whether it has an expiry.
#[track_caller]
fn assert_ends_with(mut world: World, commands: &[u32], expires: bool) {
    world.heal();
    for shown in (0..REPLICAS).map(|at| world.shown(at)) {
        let found = (Shown::writes(shown.as_ref()), shown.is_some_and(|shown| shown.at_ms.is_some()));
        assert_eq!(found, (commands.iter().map(|number| 1 << number).sum(), expires), "{}", world.story());
    }
}

#[test]
fn renewal_keeps_a_key_that_an_isolated_replica_let_expire() {
    for write in [Set(None), Increment, PUT] {
        let mut world = partitioned_after(&[write, EXPIRE_SOON]);
        execute(&mut world, 0, &[EXPIRE_LATE]);
        world.wait(10);
        remove_records(&mut world, &[AWAY]);
        assert_ends_with(world, &[0], true);
    }
}

#[test]
fn replaced_renewal_does_not_bring_back_a_deleted_key() {
    for (write, is_concurrent) in [(Set(None), false), (Set(None), true), (Increment, false), (PUT, true)] {
        let mut world = partitioned_after(&[write]);
        execute(&mut world, AWAY, &[Command::Expire(None, ExpiryPolicy::LastWriter)]);
        if !is_concurrent {
            world.forward(1, 0);
        }
        execute(&mut world, 0, &[EXPIRE_LATE]);
        if is_concurrent {
            world.forward(1, 0);
        }
        execute(&mut world, 0, &[Delete]);
        world.sync(0, 1);
        (0..AWAY).for_each(|at| world.remove_record(at));
        assert_ends_with(world, &[], false);
    }
}

#[test]
fn renewal_keeps_a_field_that_an_isolated_replica_let_expire() {
    let mut world = partitioned_after(&[Put(Kind::Map, Some(15))]);
    execute(&mut world, 0, &[ExpireField(0, None)]);
    world.wait(10);
    remove_records(&mut world, &[AWAY]);
    assert_ends_with(world, &[0], false);
}

#[test]
fn only_increments_that_outlive_a_delete_keep_the_expiry_that_their_writer_saw() {
    let field = IncrementField(Kind::Map);
    let writes =
        [(Increment, Increment, true), (Set(None), Increment, true), (field, field, true), (PUT, PUT, false)];
    for ((first, later, expires), is_removed) in writes.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut world = partitioned_after(&[first, EXPIRE_LATE]);
        execute(&mut world, 0, &[Delete]);
        if is_removed {
            remove_records(&mut world, &[0, 1]);
        }
        execute(&mut world, AWAY, &[later]);
        assert_ends_with(world, &[3], expires);
    }
}

#[test]
fn change_of_the_expiry_applies_to_an_earlier_write_that_it_has_not_seen() {
    for (old, new) in [Set(None), Increment, PUT]
        .into_iter()
        .flat_map(|old| [Set(None), Increment, PUT, Put(Kind::SortedSet, None)].map(|new| (old, new)))
    {
        let mut world = partitioned_after(&[old]);
        execute(&mut world, 0, &[Delete, new]);
        execute(&mut world, AWAY, &[EXPIRE_LATE]);
        assert_ends_with(world, &[2], true);

        let mut world = partitioned_after(&[old, EXPIRE_LATE]);
        execute(&mut world, 0, &[Delete, new, EXPIRE_LATE]);
        execute(&mut world, AWAY, &[Command::Expire(None, ExpiryPolicy::LastWriter)]);
        assert_ends_with(world, &[3], false);
    }
}

#[test]
fn change_of_an_older_expiry_does_not_revive_a_value() {
    for old in [Set(None), Increment, PUT] {
        let mut world = partitioned_after(&[old]);
        execute(&mut world, 0, &[Set(Some(5))]);
        execute(&mut world, AWAY, &[EXPIRE_LATE]);
        world.wait(10);
        assert_ends_with(world, &[], false);
    }
}

#[test]
fn expiry_under_another_policy_does_not_reach_a_later_value() {
    for old in [Set(None), Increment, PUT] {
        let mut world = partitioned_after(&[old]);
        execute(&mut world, 0, &[Set(None)]);
        execute(&mut world, AWAY, &[Command::Expire(Some(1_000), ExpiryPolicy::Longest)]);
        assert_ends_with(world, &[1], false);
    }
}

#[test]
fn write_of_an_isolated_replica_expires_with_its_key() {
    for write in [Increment, PUT] {
        let mut world = partitioned_after(&[write, EXPIRE_SOON]);
        execute(&mut world, AWAY, &[write]);
        world.wait(10);
        remove_records(&mut world, &[0, 1]);
        assert_ends_with(world, &[], false);
    }
}

#[test]
fn expiry_of_a_deleted_key_does_not_end_a_life_that_began_before_it() {
    let mut world = partitioned_after(&[PUT, EXPIRE_LATE]);
    execute(&mut world, 0, &[Delete]);
    remove_records(&mut world, &[0, 1]);
    execute(&mut world, 0, &[PUT]);
    world.wait(30);
    assert_ends_with(world, &[3], false);
}

#[test]
fn stale_copy_of_a_share_does_not_let_its_later_increments_return() {
    for (add, remove) in [(Increment, Delete), (IncrementField(Kind::Map), Pop(0))] {
        let mut world = partitioned_after(&[add]);
        execute(&mut world, 0, &[add]);
        let late = world.entry(0).cloned();
        execute(&mut world, 0, &[remove]);
        remove_records(&mut world, &[0, 1]);
        world.send(AWAY, 0);
        let held = world.entry(0).cloned();
        let (mut held, late) = held.zip(late).expect("both have a state");
        assert_eq!(late.without_removed(Some(&held), world.now_ms, |_| true), None);
        let _ = held.receive(&late, world.now_ms);
        assert!(held.is_dead(world.now_ms), "{held:?}");
    }
}

#[test]
fn collection_keeps_its_expiry_if_only_one_replica_saw_it_empty() {
    let mut world = partitioned_after(&[PUT, EXPIRE_LATE]);
    execute(&mut world, 0, &[Pop(0)]);
    execute(&mut world, AWAY, &[PUT, Pop(0)]);
    assert_ends_with(world, &[3], true);
}

#[test]
fn delta_does_not_end_an_emptied_collection() {
    let mut world = partitioned_after(&[PUT, EXPIRE_LATE]);
    execute(&mut world, 0, &[Pop(0)]);
    execute(&mut world, 1, &[PUT]);
    world.forward(3, 0);
    assert_ends_with(world, &[3], true);
}

#[test]
fn delta_of_a_removal_is_not_taken_for_an_emptied_collection() {
    let mut world = World::new();
    execute(&mut world, 0, &[PUT, PUT, EXPIRE_LATE, Pop(0)]);
    execute(&mut world, 1, &[PUT]);
    world.forward(3, 1);
    assert_ends_with(world, &[1, 4], true);
}

#[test]
fn late_delta_of_an_expired_key_does_not_end_its_next_life() {
    let mut world = World::new();
    execute(&mut world, 0, &[Increment, EXPIRE_SOON, Increment]);
    world.wait(20);
    execute(&mut world, 1, &[Increment]);
    world.forward(2, 1);
    assert_ends_with(world, &[3], false);
}

#[test]
fn write_before_an_unseen_expiry_has_passed_expires_with_the_key() {
    let mut world = World::new();
    execute(&mut world, 0, &[Increment, EXPIRE_SOON]);
    execute(&mut world, 1, &[Increment]);
    world.wait(20);
    execute(&mut world, 1, &[Increment]);
    assert_ends_with(world, &[], false);
}
