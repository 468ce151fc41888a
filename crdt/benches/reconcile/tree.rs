//! A hash tree in which each node has 16 children, for comparison.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rumour_crdt::DigestKey;

use crate::replicas::Memory;

const CHILDREN: usize = 16;
const HASH_BYTES: usize = 8;
/// Maximum average number of keys per leaf.
const KEYS_PER_LEAF: usize = 16;

/// A tree of summed (key, version) hashes, updated on every write.
pub(crate) struct Tree {
    digest_key: DigestKey,
    /// The levels, from the root's children down to the leaves.
    levels: Vec<Vec<u64>>,
}

/// A replica's tree and its (key hash, version) pairs, sorted by hash.
pub(crate) struct Planted {
    tree: Tree,
    keys: Vec<(u64, u64)>,
}

/// The cost and result of one comparison.
#[derive(Default)]
pub(crate) struct Course {
    pub(crate) bytes: usize,
    /// Round trips, including the exchange of entries.
    pub(crate) round_trips: f64,
    pub(crate) found: usize,
    pub(crate) cpu: [Duration; 2],
}

impl Tree {
    /// Creates an empty tree sized for `keys` keys.
    pub(crate) fn new(keys: usize) -> Self {
        let (mut levels, mut nodes) = (Vec::new(), 1);
        while levels.is_empty() || nodes * KEYS_PER_LEAF < keys {
            nodes *= CHILDREN;
            levels.push(vec![0; nodes]);
        }
        Self { digest_key: DigestKey::new(&[7; 32]), levels }
    }

    /// Adds a key at a version.
    pub(crate) fn insert(&mut self, hash: u64, version: u64) {
        self.add(hash, self.digest_key.entry_hash(hash, version));
    }

    /// Moves a key from one version to another.
    pub(crate) fn replace(&mut self, hash: u64, old: u64, new: u64) {
        let [old, new] = [old, new].map(|version| self.digest_key.entry_hash(hash, version));
        self.add(hash, new.wrapping_sub(old));
    }

    fn add(&mut self, hash: u64, change: u64) {
        for level in &mut self.levels {
            let index = node(hash, level.len());
            level[index] = level[index].wrapping_add(change);
        }
    }
}

impl Planted {
    pub(crate) fn new(replica: &Memory) -> Self {
        let mut keys = replica.slots.concat();
        keys.sort_unstable();
        let mut tree = Tree::new(keys.len());
        keys.iter().for_each(|(hash, version)| tree.insert(*hash, *version));
        Self { tree, keys }
    }

    fn keys(&self, leaf: usize, leaves: usize) -> &[(u64, u64)] {
        let first = |leaf| self.keys.partition_point(|(hash, _)| node(*hash, leaves) < leaf);
        &self.keys[first(leaf)..first(leaf + 1)]
    }
}

/// Returns the index of the node that covers `hash` on a level with `nodes` nodes.
fn node(hash: u64, nodes: usize) -> usize {
    (hash >> (64 - nodes.ilog2())) as usize
}

/// Compares two trees, with the replicas taking turns. Each replica reports which of the received nodes
/// differ and sends the hashes of their children. For leaves it sends the key hashes and versions.
pub(crate) fn compare(ends: &[Planted; 2]) -> Course {
    let mut course = Course::default();
    let mut differing = vec![0];
    let (mut speaker, mut messages) = (0, 0);
    for (first, second) in ends[0].tree.levels.iter().zip(&ends[1].tree.levels) {
        let [told, known] = if speaker == 0 { [first, second] } else { [second, first] };
        let started = Instant::now();
        let children = differing.iter().flat_map(|node| node * CHILDREN..(node + 1) * CHILDREN);
        let message: Vec<(usize, u64)> = children.map(|child| (child, told[child])).collect();
        course.cpu[speaker] += started.elapsed();
        course.bytes += message.len() * HASH_BYTES + differing.len() * CHILDREN / 8;
        let started = Instant::now();
        differing =
            message.iter().filter(|(child, hash)| known[*child] != *hash).map(|(child, _)| *child).collect();
        speaker = 1 - speaker;
        course.cpu[speaker] += started.elapsed();
        messages += 1;
        if differing.is_empty() {
            return Course { bytes: course.bytes + 1, round_trips: 1.0, ..course };
        }
    }
    let leaves = ends[0].tree.levels.last().map_or(0, Vec::len);
    let started = Instant::now();
    let message: Vec<&[(u64, u64)]> =
        differing.iter().map(|leaf| ends[speaker].keys(*leaf, leaves)).collect();
    course.cpu[speaker] += started.elapsed();
    course.bytes +=
        message.iter().map(|keys| 1 + keys.len() * 2 * HASH_BYTES).sum::<usize>() + differing.len() / 8;
    speaker = 1 - speaker;
    let started = Instant::now();
    for (leaf, theirs) in differing.iter().zip(message) {
        let mut mine: BTreeMap<u64, u64> = ends[speaker].keys(*leaf, leaves).iter().copied().collect();
        course.found += theirs.iter().filter(|(hash, version)| mine.remove(hash) != Some(*version)).count();
        course.found += mine.len();
    }
    course.cpu[speaker] += started.elapsed();
    // Add one message for the key list and two for the exchange of entries.
    course.round_trips = f64::from(messages + 3) / 2.0;
    course
}
