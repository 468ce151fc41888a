//! Upgrading a cluster that holds a small part of its keys.

use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::{quorum_client, replace_under_load, start_released_cluster, wait_collected};
use crate::support::{Client, Node, PATIENCE, Reply, Spec, TempDir, check_replies, local, write_keys};

const MAX_MEMORY: &str = "4mb";
/// About five times as many keys as fit in memory.
const KEYS: u32 = 150_000;
const HOT_KEYS: u32 = 2_000;
const COUNTERS: usize = 1_000;
const HASHES: u32 = 1_000;
/// One key in this many is deleted, and never read by the load.
const DELETED_ONE_IN: u32 = 40;
/// Some keys are written again this many rounds before they are deleted, so that the owners still hold them.
const REWRITE_ROUNDS_AHEAD: u32 = 20;
/// How long each mix of versions runs under load.
const MIX_DURATION: Duration = Duration::from_secs(12);

/// The results that the client of one node observed.
#[derive(Default)]
struct Outcome {
    /// Keys whose deletion was acknowledged.
    deleted: Vec<u32>,
    errors: Vec<String>,
    hits: u32,
    misses: u32,
}

/// One round of commands at consistency `One`.
struct Round<'a> {
    client: Client,
    outcome: &'a mut Outcome,
}

impl Round<'_> {
    /// Returns the reply unless it is an error.
    fn call(&mut self, command: &str) -> Option<Reply> {
        match self.client.say(command) {
            Reply::Error(error) => {
                self.outcome.errors.push(format!("{command}: {error}"));
                None
            }
            reply => Some(reply),
        }
    }

    fn set(&mut self, number: u32) {
        self.call(&format!("SET key:{number} value:{number}:x"));
    }

    fn read_through(&mut self, number: u32) {
        match self.call(&format!("GET key:{number}")) {
            Some(Reply::Nil) => {
                self.outcome.misses += 1;
                self.set(number);
            }
            Some(value) => {
                assert_eq!(value, Reply::bulk(&format!("value:{number}:x")));
                self.outcome.hits += 1;
            }
            None => {}
        }
    }

    /// An evicted counter starts again at zero, but no increment may count twice.
    fn increment(&mut self, counter: usize, sent: &AtomicI64) {
        sent.fetch_add(1, SeqCst);
        if let Some(reply) = self.call(&format!("INCR counter:{counter}")) {
            let possible = 1..=sent.load(SeqCst);
            let is_possible = matches!(reply, Reply::Number(count) if possible.contains(&count));
            assert!(is_possible, "counter:{counter} is {reply:?}, which is not in {possible:?}");
        }
    }

    /// Fields are written in pairs, so a reader sees both of a pair or neither.
    fn change_hash(&mut self, hash: u32, pair: u32) {
        self.call(&format!("HSET hash:{hash} left:{pair} {hash} right:{pair} {hash}"));
        if let Some(reply) = self.call(&format!("HGETALL hash:{}", (hash + 1) % HASHES)) {
            assert!(matches!(&reply, Reply::Many(items) if items.len() % 4 == 0), "{reply:?}");
        }
    }

    fn delete(&mut self, number: u32) {
        if self.call(&format!("DEL key:{number}")).is_some() {
            self.outcome.deleted.push(number);
        }
    }
}

/// The client of one node.
struct Load {
    at: u32,
    rounds: u32,
    rng: SmallRng,
    outcome: Outcome,
}

impl Load {
    /// Sends one round of commands. `increments` counts those that all clients have sent for each counter.
    fn round(&mut self, port: u16, increments: &[AtomicI64]) {
        let Self { at, rounds, rng, outcome } = self;
        let deleted_in = |round: u32| (round * 3 + *at) * DELETED_ONE_IN;
        let client = Client::connect(local(port));
        let mut round = Round { client, outcome };
        for range in [HOT_KEYS, KEYS].repeat(20) {
            // Odd keys are never deleted.
            round.read_through(rng.random_range(0..range) | 1);
        }
        for _ in 0..3 {
            let counter = rng.random_range(0..COUNTERS);
            round.increment(counter, &increments[counter]);
            round.change_hash(rng.random_range(0..HASHES), rng.random_range(0..4));
        }
        if rounds.is_multiple_of(2) {
            round.set(deleted_in(*rounds + REWRITE_ROUNDS_AHEAD));
        }
        round.delete(deleted_in(*rounds));
        *rounds += 1;
    }
}

fn assert_deleted(nodes: &[Node], deleted: &[u32]) {
    let checks = Vec::from_iter(deleted.iter().map(|number| (format!("GET key:{number}"), Reply::Nil)));
    for node in nodes {
        for (level, mut client) in [("ONE", node.client()), ("QUORUM", quorum_client(node.spec.redis()))] {
            assert_eq!(check_replies(&mut client, &checks), Ok(()), "at {} with {level}", node.spec.name);
        }
    }
}

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_full_cluster_is_upgraded_under_load() {
    let dir = TempDir::new();
    let (specs, mut nodes) = start_released_cluster(&dir, ("--max-memory", MAX_MEMORY));
    write_keys(local(specs[0].redis()), 0..KEYS, "x");
    for node in &nodes {
        node.wait_status(PATIENCE, |status| status["memory"]["evicted"].as_u64() > Some(0));
    }

    let increments: [AtomicI64; COUNTERS] = std::array::from_fn(|_| AtomicI64::new(0));
    let mut loads = [0, 1, 2].map(|at| Load {
        at,
        rounds: 0,
        rng: SmallRng::seed_from_u64(at.into()),
        outcome: Outcome::default(),
    });
    let round = |load: &mut Load, port| load.round(port, &increments);
    replace_under_load((&specs, &mut nodes), &[Spec::start], (&mut loads, round), |_| {
        std::thread::sleep(MIX_DURATION);
    });
    let outcomes = loads.map(|load| load.outcome);

    for (node, Outcome { errors, hits, misses, .. }) in nodes.iter().zip(&outcomes) {
        let name = &node.spec.name;
        assert!(errors.is_empty(), "{} errors at {name}, the first: {}", errors.len(), errors[0]);
        assert!(*hits > 100 && *misses > 100, "{hits} hits and {misses} misses at {name}");
        assert_eq!(node.refused("messages"), 0, "{name}");
    }
    let deleted: Vec<u32> = outcomes.into_iter().flat_map(|outcome| outcome.deleted).collect();
    assert!(deleted.len() > 100, "{}", deleted.len());
    // The last deletes may still be in flight.
    std::thread::sleep(Duration::from_secs(2));
    assert_deleted(&nodes, &deleted);
    wait_collected(&nodes);
    assert_deleted(&nodes, &deleted);
}
