//! Keys are reused while their tombstones are being removed, and every reply is compared with a map.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::{QUORUM, REMOVAL_LIMIT, Step, check, tombstones, wait_no_tombstones};
use crate::slots::settled_cluster;
use crate::support::{Client, Reply, TempDir, Type};

const KEYS_PER_TYPE: usize = 100;
/// The time between the ends of two groups of keys, so that their tombstones go in several rounds.
const END_INTERVAL: Duration = Duration::from_millis(30);
/// The time between two reuses while all nodes hold the same tombstones.
const REUSE_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The contents of one server: each key's type and elements.
#[derive(Default)]
struct Model(BTreeMap<String, (Type, Vec<String>)>);

fn number(count: usize) -> Reply {
    Reply::Number(count.try_into().unwrap())
}

impl Model {
    /// Adds a new element, which must sort after the key's other elements.
    fn add(&mut self, key: &str, kind: Type, element: &str) -> Step {
        let (_, elements) = self.0.entry(key.to_owned()).or_insert((kind, Vec::new()));
        elements.push(element.to_owned());
        let count = elements.len();
        match kind {
            Type::String => (format!("APPEND {key} {element}"), number(elements.concat().len())),
            Type::Counter => (format!("INCR {key}"), number(count)),
            Type::Hash => (format!("HSET {key} {element} {element}"), number(1)),
            Type::Set => (format!("SADD {key} {element}"), number(1)),
            Type::SortedSet => (format!("ZADD {key} {count} {element}"), number(1)),
            Type::List => (format!("RPUSH {key} {element}"), number(count)),
            Type::Stream => {
                (format!("XADD {key} {count}-0 name {element}"), Reply::bulk(&format!("{count}-0")))
            }
            Type::HyperLogLog => (format!("PFADD {key} {element}"), number(1)),
        }
    }

    fn read(&self, key: &str) -> Step {
        let (kind, elements) = &self.0[key];
        let all = Reply::Many(elements.iter().map(|element| Reply::bulk(element)).collect());
        match kind {
            Type::String => (format!("GET {key}"), Reply::bulk(&elements.concat())),
            Type::Counter => (format!("GET {key}"), Reply::bulk(&elements.len().to_string())),
            Type::Hash => (format!("HLEN {key}"), number(elements.len())),
            Type::Set => (format!("SORT_RO {key} ALPHA"), all),
            Type::SortedSet => (format!("ZRANGE {key} 0 -1"), all),
            Type::List => (format!("LRANGE {key} 0 -1"), all),
            Type::Stream => (format!("XLEN {key}"), number(elements.len())),
            Type::HyperLogLog => (format!("PFCOUNT {key}"), number(elements.len())),
        }
    }

    /// Reads every key, and checks that none has kept the expiry of its earlier life.
    fn read_all(&self) -> impl Iterator<Item = Step> {
        self.0.keys().flat_map(|key| [self.read(key), (format!("TTL {key}"), Reply::Number(-1))])
    }

    /// Deletes, expires or empties a key, depending on its group.
    fn end(&mut self, key: &str, group: usize) -> Step {
        let (_, contents) = self.read(key);
        let (kind, elements) = self.0.remove(key).unwrap();
        let (names, count) = (elements.join(" "), elements.len());
        match (group % 3, kind) {
            (0, _) | (2, Type::Stream | Type::HyperLogLog) => (format!("DEL {key}"), number(1)),
            (1, _) => (format!("PEXPIRE {key} 1"), number(1)),
            (_, Type::String | Type::Counter) => (format!("GETDEL {key}"), contents),
            (_, Type::Hash) => (format!("HDEL {key} {names}"), number(count)),
            (_, Type::Set) => (format!("SREM {key} {names}"), number(count)),
            (_, Type::SortedSet) => (format!("ZREM {key} {names}"), number(count)),
            (_, _) => (format!("LPOP {key} {count}"), contents),
        }
    }
}

/// Returns the keys of a group, one of each type. Their types in this life are rotated by `shift`.
fn keys(group: usize, shift: usize) -> impl Iterator<Item = (String, Type)> {
    (0..Type::ALL.len())
        .map(move |at| (format!("{:?}:{group}", Type::ALL[at]), Type::ALL[(at + shift) % Type::ALL.len()]))
}

/// A client of each node, and the contents that they must find.
struct Clients {
    clients: Vec<Client>,
    model: Model,
}

impl Clients {
    fn check(&mut self, turn: usize, steps: Vec<Step>) {
        let at = turn % self.clients.len();
        check(&mut self.clients[at], steps);
    }

    fn create(&mut self, group: usize) {
        for turn in 0..2 {
            let add = |(key, kind): (String, Type)| self.model.add(&key, kind, &format!("old{turn}"));
            let mut steps = Vec::from_iter(keys(group, 0).map(add));
            if turn == 1 && group.is_multiple_of(4) {
                steps.extend(keys(group, 0).map(|(key, _)| (format!("EXPIRE {key} 3600"), number(1))));
            }
            self.check(group + turn, steps);
        }
    }

    fn end(&mut self, group: usize) {
        let steps = keys(group, 0).map(|(key, _)| self.model.end(&key, group)).collect();
        self.check(group / 3, steps);
    }

    /// Writes and reads the group's keys through each node in turn. Every other group changes its types.
    fn reuse(&mut self, group: usize, first: usize) {
        let shift = if group.is_multiple_of(2) { 0 } else { 1 + group % (Type::ALL.len() - 1) };
        for turn in 0..self.clients.len() {
            let steps = keys(group, shift).flat_map(|(key, kind)| {
                [self.model.add(&key, kind, &format!("new{turn}")), self.model.read(&key)]
            });
            let steps = steps.collect();
            self.check(first + turn, steps);
        }
    }
}

fn reuse_while_tombstones_go(setting: &str) {
    let nodes = settled_cluster(&TempDir::new(), 3, |spec| spec);
    let clients = nodes.iter().map(|node| node.client_with(setting)).collect();
    let mut clients = Clients { clients, model: Model::default() };
    (0..KEYS_PER_TYPE).for_each(|group| clients.create(group));
    for group in 0..KEYS_PER_TYPE {
        clients.end(group);
        std::thread::sleep(END_INTERVAL);
    }

    let (mut dead, began) = (Vec::from_iter(0..KEYS_PER_TYPE), Instant::now());
    let mut reused_at = began;
    while !dead.is_empty() {
        let counts = tombstones(&nodes);
        assert!(began.elapsed() < REMOVAL_LIMIT, "tombstones remain: {counts:?}");
        let groups =
            Vec::from_iter(counts.iter().map(|count| usize::try_from(*count).unwrap() / Type::ALL.len()));
        let (fewest, most) = (*groups.iter().min().unwrap(), *groups.iter().max().unwrap());
        if fewest == most && most > 0 && reused_at.elapsed() < REUSE_INTERVAL {
            std::thread::sleep(POLL_INTERVAL);
            continue;
        }
        // Tombstones go in the order of their ends, so this is the oldest group that some node still holds.
        let group = dead.remove(dead.len().saturating_sub(most.max(1)));
        // Mostly begin at a node that has removed the tombstones.
        let ahead = groups.iter().position(|held| *held == fewest).unwrap();
        clients.reuse(group, ahead + usize::from(group.is_multiple_of(5)));
        reused_at = Instant::now();
    }

    wait_no_tombstones(&nodes, REMOVAL_LIMIT);
    clients.clients.iter_mut().for_each(|client| check(client, clients.model.read_all()));
}

#[test]
#[ignore = "takes half a minute"]
fn release_only_reused_keys_lose_no_quorum_write() {
    reuse_while_tombstones_go(QUORUM);
}

#[test]
#[ignore = "too slow for the gate"]
fn release_only_reused_keys_lose_no_routed_write() {
    reuse_while_tombstones_go("RUMOUR.ROUTE ALL");
}

#[test]
#[ignore = "too slow for the gate"]
fn release_only_pushes_to_reused_lists_survive_a_graceful_stop_of_their_primary() {
    // With more nodes than copies, every node is the primary of some lists.
    let mut nodes = settled_cluster(&TempDir::new(), 4, |spec| spec);
    let (lists, mut model) = (Vec::from_iter((0..100).map(|list| format!("queue:{list}"))), Model::default());
    let mut client = nodes[0].client_with("RUMOUR.CONSISTENCY READ ALL WRITE ALL");
    check(&mut client, lists.iter().map(|key| model.add(key, Type::List, "old")));
    check(&mut client, lists.iter().enumerate().map(|(group, key)| model.end(key, group)));

    let (mut held, began) = (tombstones(&nodes), Instant::now());
    let first = loop {
        let counts = tombstones(&nodes);
        // A few records may also go because they were foreign copies.
        if let Some(first) = counts.iter().zip(&held).position(|(count, held)| 2 * count <= *held) {
            break first;
        }
        assert!(began.elapsed() < REMOVAL_LIMIT, "tombstones remain: {counts:?}");
        held.iter_mut().zip(counts).for_each(|(held, count)| *held = count.max(*held));
        std::thread::sleep(POLL_INTERVAL);
    };
    let mut client = nodes[first].client();
    for job in ["new0", "new1"] {
        check(&mut client, lists.iter().map(|key| model.add(key, Type::List, job)));
    }
    let mut stopped = nodes.remove(first);
    assert_eq!(stopped.terminate(), Some(0));
    for node in &nodes {
        check(&mut node.client_with(QUORUM), model.read_all());
    }
}
