//! Checks that quorum reads see every acknowledged quorum write while members restart without their data,
//! join, leave and are partitioned.

use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;

use super::world::{SLOTS_WRITTEN, World, Writes, slot_of};
use super::*;
use crate::base::consistency::Consistency;
use crate::base::trials::seeds;

/// A write whose coordinator is still waiting for a quorum.
struct Pending {
    write: u64,
    coordinator: u64,
    holders: BTreeMap<u64, ConfigProgress>,
}

#[derive(Default)]
struct Clients {
    writes: u64,
    pending: Vec<Pending>,
    acknowledged: Writes,
    /// The number of reads that reached a quorum.
    reads: u64,
}

impl Clients {
    fn write(&mut self, world: &mut World, node: usize) {
        let coordinator = world.incarnation(node).expect("it runs");
        let write = self.writes;
        self.writes += 1;
        if world.cluster(node).slot_state().holds.contains(slot_of(write)) {
            world.nodes[node].data.insert(write);
        }
        let mut pending = Pending { write, coordinator, holders: BTreeMap::new() };
        self.spread(world, node, &mut pending);
        self.pending.push(pending);
    }

    /// Sends a write to the nodes that have not acknowledged it.
    fn spread(&mut self, world: &mut World, node: usize, pending: &mut Pending) {
        for other in 0..world.nodes.len() {
            let Some(incarnation) = world.incarnation(other).filter(|_| world.reaches(node, other)) else {
                continue;
            };
            let is_connected = world.nodes[node].connected.get(&other) == Some(&incarnation);
            if !is_connected || pending.holders.contains_key(&incarnation) || world.is_lost() {
                continue;
            }
            if !world.cluster(other).slot_state().holds.contains(slot_of(pending.write)) {
                continue;
            }
            world.nodes[other].data.insert(pending.write);
            let (progress, clock) = (world.cluster(other).progress(), world.clock());
            if !world.is_lost() && world.reaches(other, node) {
                world.cluster(node).reported(incarnation, progress, clock);
                pending.holders.insert(incarnation, progress);
            }
        }
    }

    /// Resends the pending writes, and records those that have reached a quorum.
    fn go_on(&mut self, world: &mut World) {
        for mut pending in std::mem::take(&mut self.pending) {
            // The waiting client is lost together with its coordinator.
            let Some(node) = world.running(pending.coordinator) else { continue };
            self.spread(world, node, &mut pending);
            let slot = slot_of(pending.write);
            if world.cluster(node).tally_write(Consistency::Quorum, slot, &pending.holders, 0).is_reached() {
                self.acknowledged.insert(pending.write);
            } else {
                self.pending.push(pending);
            }
        }
    }

    fn read(&mut self, world: &mut World, node: usize) {
        let slot = slot_of(world.rng.random_range(0..SLOTS_WRITTEN));
        let mut reported = BTreeMap::new();
        let mut read = world.held(node);
        for other in 0..world.nodes.len() {
            let Some(incarnation) = world.incarnation(other).filter(|_| world.reaches(node, other)) else {
                continue;
            };
            if world.is_lost() || !world.reaches(other, node) {
                continue;
            }
            let (progress, clock) = (world.cluster(other).progress(), world.clock());
            read.extend(&world.held(other));
            world.cluster(node).reported(incarnation, progress, clock);
            reported.insert(incarnation, progress);
        }
        if world.cluster(node).tally_read(Consistency::Quorum, slot, &reported, true, 0).is_reached() {
            self.reads += 1;
            let missed = self.acknowledged.missing_in(&read, slot);
            assert!(missed.is_empty(), "{} read without {missed:?}", name(node));
        }
    }
}

/// Counts of the faults and operations in one random schedule.
#[derive(Debug, Default)]
struct Met {
    restarts: usize,
    leaves: usize,
    cuts: usize,
    reads: u64,
    acknowledged: usize,
}

/// Returns how many of `owners` can fail without losing the quorum. A node that has not caught up counts as
/// failed.
fn survivable(owners: usize) -> usize {
    owners - Consistency::Quorum.needed(owners)
}

/// Runs one random schedule. `replicas` is the number of owners per slot, or `None` for all nodes.
fn run(seed: u64, replicas: Option<u16>) -> Met {
    let mut rng = SmallRng::seed_from_u64(seed);
    let count = 2 + (seed % 5) as usize + usize::from(replicas.unwrap_or(0));
    let mut world =
        replicas.map_or_else(|| World::seeded(count), |replicas| World::replicating(count, replicas));
    let owners = replicas.map_or(count, usize::from);
    world.rng = SmallRng::seed_from_u64(seed);
    world.settle(Duration::from_secs(60));
    world.nodes[0].founding = Founding::Others;
    world.loss = [0, 20, 5][(seed % 3) as usize];
    let (mut clients, mut met) = (Clients::default(), Met::default());
    for _ in 0..600 {
        let running: Vec<usize> = (0..count).filter(|node| world.incarnation(*node).is_some()).collect();
        for _ in 0..2 {
            let node = *running.iter().choose(&mut rng).expect("some run");
            clients.write(&mut world, node);
            let node = *running.iter().choose(&mut rng).expect("some run");
            clients.read(&mut world, node);
        }
        world.tick();
        clients.go_on(&mut world);
        let caught_up = running.iter().filter(|node| world.cluster(**node).has_caught_up()).count();
        let node = *running.iter().choose(&mut rng).expect("some run");
        match rng.random_range(0..60) {
            // A crash adds one more node that has lost its data, so the quorum must be able to tolerate it.
            0 if count - caught_up < survivable(owners) => {
                world.restart(node);
                met.restarts += 1;
            }
            1 if running.len() == count && caught_up == count && owners > 2 => {
                world.leave(node);
                met.leaves += 1;
            }
            2 => {
                let split = rng.random_range(1..count);
                let (left, right): (Vec<usize>, Vec<usize>) = (0..count).partition(|node| *node < split);
                world.separate(&left, &right);
                met.cuts += 1;
            }
            3..8 => world.cut.clear(),
            8..12 => world.start_stopped(),
            _ => {}
        }
    }
    (met.reads, met.acknowledged) = (clients.reads, clients.acknowledged.len());
    world.cut.clear();
    world.loss = 0;
    world.start_stopped();
    world.settle(Duration::from_secs(120));
    met
}

#[tokio::test(start_paused = true)]
async fn quorum_reads_see_acknowledged_quorum_writes() {
    let all: Vec<Met> = seeds(8).map(|seed| run(seed, None)).collect();
    let sum = |of: fn(&Met) -> usize| all.iter().map(of).sum::<usize>();
    let (restarts, leaves, cuts) = (sum(|met| met.restarts), sum(|met| met.leaves), sum(|met| met.cuts));
    println!("{restarts} restarts, {leaves} leaves, {cuts} cuts");
    assert!(restarts >= all.len() && leaves > 0 && cuts > 2 * all.len(), "{all:?}");
    assert_operations(&all);
}

#[tokio::test(start_paused = true)]
async fn quorum_reads_see_acknowledged_writes_with_partial_replication() {
    assert_operations(&seeds(1).map(|seed| run(seed, Some(1 + (seed / 3 % 3) as u16))).collect::<Vec<_>>());
}

/// Asserts that on average more than 200 of a run's 1200 reads reached a quorum, and likewise for its writes.
fn assert_operations(all: &[Met]) {
    let reads: usize = all.iter().map(|met| met.reads as usize).sum();
    let acknowledged: usize = all.iter().map(|met| met.acknowledged).sum();
    println!("{reads} reads, {acknowledged} writes");
    assert!(reads > 200 * all.len() && acknowledged > 200 * all.len(), "{all:?}");
}
