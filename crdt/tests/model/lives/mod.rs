//! Checks that a key can end and start again while its replicas remove the dead record at different times.
//!
//! Three replicas with one clock hold one key, and treat it as nodes do. `PROPTEST_CASES` scales the random
//! histories.

mod commands;
mod examples;
mod world;

use std::collections::BTreeMap;

use commands::{Command, Server, Shown};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rumour_crdt::{Entry, ExpiryPolicy, Kind};
use world::{REPLICAS, World};

use crate::contents_laws::{ALL, config};

const WRITES: usize = 14;
/// Times to live, in ticks.
const TTLS: [Option<u64>; 4] = [None, Some(2), Some(5), Some(30)];
const POLICIES: [ExpiryPolicy; 4] =
    [ExpiryPolicy::LastWriter, ExpiryPolicy::LastWriter, ExpiryPolicy::Longest, ExpiryPolicy::Shortest];

/// Runs `history` with many seeds, and checks that replicas removed records in a good share of them.
fn for_seeds(history: impl Fn(&mut SmallRng, &mut World) -> Result<(), String>) {
    let (seeds, mut removals) = (u64::from(config().cases) * 10, 0);
    for seed in 0..seeds {
        let mut world = World::new();
        if let Err(fault) = history(&mut SmallRng::seed_from_u64(seed), &mut world) {
            panic!("seed {seed}: {fault}\n{}", world.story());
        }
        removals += world.removals;
    }
    assert!(removals > seeds / 4, "only {removals} records were removed");
}

fn expect(what: &str, found: &Option<Shown>, expected: &Option<Shown>) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("{what} is {found:?}, expected {expected:?}")) }
}

/// Draws any command on a collection of type `kind`, a counter or a value.
fn any_command(rng: &mut SmallRng, kind: Kind) -> Command {
    let ttl = *TTLS.choose(rng).expect("not empty");
    match rng.random_range(0..18) {
        0..3 => Command::Increment,
        3..5 => Command::Put(kind, None),
        5 => Command::Put(kind, ttl.filter(|_| kind == Kind::Map)),
        6..10 => Command::Pop(rng.random_range(0..9)),
        10..12 => Command::Delete,
        12..15 => Command::Expire(ttl, *POLICIES.choose(rng).expect("not empty")),
        15 => Command::Set(ttl),
        16 if kind == Kind::Map => Command::ExpireField(rng.random_range(0..9), ttl),
        _ if matches!(kind, Kind::Map | Kind::SortedSet) => Command::IncrementField(kind),
        _ => Command::Put(Kind::Set, None),
    }
}

fn any_collection(rng: &mut SmallRng) -> Kind {
    *ALL[1..].choose(rng).expect("not empty")
}

/// One client reads and writes at two of the three replicas, and must see what a single server would show.
fn sequential(rng: &mut SmallRng, world: &mut World, has_partitions: bool) -> Result<(), String> {
    let (mut server, kind) = (Server::default(), any_collection(rng));
    for _ in 0..WRITES {
        world.pass(rng, has_partitions);
        let mut present = world.majority();
        present.shuffle(rng);
        let (at, other, expected) = (present[0], present[1], server.shown(world.now_ms));
        expect("a read elsewhere", &world.read_elsewhere([at, other]), &expected)?;
        world.send(other, at);
        expect("a read at a replica", &world.shown(at), &expected)?;
        let command = any_command(rng, kind);
        server.execute(command, world.turn());
        world.execute(at, command);
        world.send(at, *present[1..].choose(rng).expect("a majority"));
    }
    world.heal();
    (0..REPLICAS).try_for_each(|at| expect("the final state", &world.shown(at), &server.shown(world.now_ms)))
}

#[test]
fn quorums_answer_like_one_server() {
    for_seeds(|rng, world| sequential(rng, world, false));
}

#[test]
fn quorums_answer_like_one_server_while_a_replica_is_left_behind() {
    for_seeds(|rng, world| sequential(rng, world, true));
}

/// Heals the replicas, sometimes after every expiry, and returns the state on which they agree.
fn converge(rng: &mut SmallRng, world: &mut World) -> Result<Option<Shown>, String> {
    world.wait(40 * rng.random_range(0..2));
    world.heal();
    let live = |at: usize| world.entry(at).filter(|entry| !entry.is_dead(world.now_ms)).map(Entry::version);
    for at in 1..REPLICAS {
        expect("a replica", &world.shown(at), &world.shown(0))?;
        if live(at) != live(0) {
            return Err(format!("the versions of replicas 0 and {at} differ"));
        }
    }
    Ok(world.shown(0))
}

/// Both sides of partitions write and remove records. Whatever a client saw being removed must stay removed,
/// and every other write that began after the last replacement of the key must stay.
fn concurrent(rng: &mut SmallRng, world: &mut World, commands: &[Command]) -> Result<(), String> {
    // For each write that must stay unless it is removed: its writer, and the first write of its share.
    let mut made: BTreeMap<u32, (usize, u32)> = BTreeMap::new();
    let (mut removed, mut replaced) = (0, None);
    for _ in 0..WRITES {
        world.pass(rng, true);
        let (at, number) = (rng.random_range(0..REPLICAS), world.turn().number);
        let command = *commands.choose(rng).expect("not empty");
        let before = Shown::writes(world.shown(at).as_ref());
        world.execute(at, command);
        removed |= before & !Shown::writes(world.shown(at).as_ref());
        match command {
            Command::Delete | Command::Set(_) => replaced = Some(number),
            Command::Put(..) => _ = made.insert(number, (at, number)),
            Command::Increment | Command::IncrementField(_) => {
                let own = made
                    .iter()
                    .filter(|(earlier, (writer, _))| *writer == at && before & 1 << **earlier != 0);
                let first = own.map(|(_, (_, first))| *first).min().unwrap_or(number);
                made.insert(number, (at, first));
            }
            _ => {}
        }
    }
    let kept = Shown::writes(converge(rng, world)?.as_ref());
    if kept & removed != 0 {
        return Err(format!("write {} has returned", (kept & removed).trailing_zeros()));
    }
    let is_removed = |number: u32| removed & 1 << number != 0;
    let must_stay =
        |number: u32, first: u32| Some(first) > replaced && !is_removed(number) && !is_removed(first);
    match made.iter().find(|(number, (_, first))| must_stay(**number, *first) && kept & 1 << **number == 0) {
        Some((number, _)) => Err(format!("write {number} is lost")),
        None => Ok(()),
    }
}

#[test]
fn partitions_neither_lose_nor_revive_elements() {
    for_seeds(|rng, world| {
        let put = Command::Put(any_collection(rng), None);
        concurrent(
            rng,
            world,
            &[put, put, Command::Pop(0), Command::Pop(1), Command::Pop(5), Command::Delete],
        )
    });
}

#[test]
fn partitions_neither_lose_nor_revive_increments() {
    let add = Command::Increment;
    for_seeds(|rng, world| concurrent(rng, world, &[add, add, add, Command::Delete, Command::Set(None)]));
}

#[test]
fn partitions_neither_lose_nor_revive_increments_of_a_field() {
    for_seeds(|rng, world| {
        let add = Command::IncrementField(if rng.random() { Kind::Map } else { Kind::SortedSet });
        concurrent(rng, world, &[add, add, add, Command::Pop(0), Command::Delete])
    });
}

#[test]
fn replicas_converge_whatever_both_sides_write() {
    for_seeds(|rng, world| {
        let kind = any_collection(rng);
        for _ in 0..WRITES {
            world.pass(rng, true);
            world.execute(rng.random_range(0..REPLICAS), any_command(rng, kind));
        }
        converge(rng, world).map(drop)
    });
}

const PUT: Command = Command::Put(Kind::Values, None);
const EXPIRE_LATE: Command = Command::Expire(Some(30), ExpiryPolicy::LastWriter);

/// Returns a world for each way to end a key in up to three commands.
fn dead_keys() -> Vec<World> {
    let expire = Command::Expire(Some(2), ExpiryPolicy::LastWriter);
    let starts = [Command::Increment, PUT, Command::Set(None), Command::Set(Some(2))];
    let changes = [Command::Increment, PUT, Command::Pop(0), expire, EXPIRE_LATE];
    let mut histories: Vec<Vec<Command>> = Vec::new();
    for start in starts {
        histories.extend([vec![start], vec![start, Command::Delete]]);
        for second in changes {
            histories.push(vec![start, second]);
            histories
                .extend(changes.into_iter().chain([Command::Delete]).map(|third| vec![start, second, third]));
        }
    }
    let run = |history: Vec<Command>| {
        let mut world = World::new();
        history.into_iter().all(|command| world.execute(0, command)).then_some(())?;
        world.wait(3);
        world.shown(0).is_none().then_some(())?;
        world.heal();
        Some(world)
    };
    histories.into_iter().filter_map(run).collect()
}

/// Tries every way to execute the commands: routed to one replica and sent to all, or at a quorum of any two.
fn reuse(world: &World, server: &Server, commands: &[Command], is_routed: bool) -> Result<(), String> {
    let pairs = || (0..REPLICAS).flat_map(|at| (0..REPLICAS).map(move |other| (at, other)));
    let Some((command, rest)) = commands.split_first() else {
        return pairs().filter(|(at, other)| at != other).try_for_each(|(at, other)| {
            let mut world = world.clone();
            world.send(other, at);
            let read = expect("a read", &world.shown(at), &server.shown(world.now_ms));
            read.map_err(|fault| format!("{fault}\n{}", world.story()))
        });
    };
    pairs().filter(|(at, other)| (at == other) == is_routed).try_for_each(|(at, other)| {
        let (mut world, mut server) = (world.clone(), server.clone());
        if !is_routed {
            world.send(other, at);
        }
        server.execute(*command, world.turn());
        world.execute(at, *command);
        (0..REPLICAS).filter(|to| *to != at && (is_routed || *to == other)).for_each(|to| world.send(at, to));
        reuse(&world, &server, rest, is_routed)
    })
}

#[test]
fn key_is_reused_whichever_replicas_have_removed_its_record() {
    let worlds = dead_keys();
    assert!(worlds.len() > 30, "{}", worlds.len());
    for dead in worlds {
        for removers in [&[0][..], &[1], &[2], &[0, 1], &[0, 2], &[1, 2]] {
            let mut world = dead.clone();
            removers.iter().for_each(|at| world.remove_record(*at));
            assert_eq!(world.removals, removers.len() as u64, "{}", world.story());
            for first in [Command::Increment, PUT] {
                for second in [Command::Increment, PUT, Command::Pop(0), EXPIRE_LATE] {
                    for is_routed in [false, true] {
                        let reused = reuse(&world, &Server::default(), &[first, second], is_routed);
                        reused.unwrap_or_else(|fault| panic!("{fault}"));
                    }
                }
            }
        }
    }
}
