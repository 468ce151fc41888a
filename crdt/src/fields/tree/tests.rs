use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// Whether each record is whole, and its tail or attachment.
type Model = BTreeMap<(u64, Vec<u8>), (bool, Vec<u8>)>;

impl Attachment for Vec<u8> {
    fn attached_bytes(&self, name: &[u8]) -> usize {
        name.len() + self.len()
    }
}

fn read(record: Record<'_, Vec<u8>>) -> ((u64, Vec<u8>), (bool, Vec<u8>)) {
    let contents = match record.stored() {
        Stored::Packed { tail, .. } => (false, tail.to_vec()),
        Stored::Whole(_, attached) => (true, attached.clone()),
    };
    ((record.key(), record.name().to_vec()), contents)
}

fn assert_matches(tree: &Tree<Vec<u8>>, model: &Model, rng: &mut SmallRng) {
    let (len, all) = (model.len(), Vec::from_iter(model.clone()));
    assert_eq!(tree.len(), len);
    tree.root.iter().for_each(|root| _ = root.assert_balanced(true));
    assert!(tree.between(0..len, read).eq(all.iter().cloned()));
    assert!(tree.between(0..len, read).rev().eq(all.iter().rev().cloned()));
    for rank in (0..len).step_by(37) {
        let (key, name) = &all[rank].0;
        assert_eq!((tree.rank(*key, name, false), tree.rank(*key, name, true)), (rank, rank + 1));
        assert_eq!(tree.rank_of_key(*key, false), all.partition_point(|((other, _), _)| other < key));
        assert_eq!(tree.rank_of_key(*key, true), all.partition_point(|((other, _), _)| other <= key));
        let end = rng.random_range(rank..=len);
        let (mut ours, mut theirs) = (tree.between(rank..end, read), all[rank..end].iter().cloned());
        for skip in [0, 0, rng.random_range(0..300), 0, 1] {
            assert_eq!((ours.nth(skip), ours.nth_back(skip)), (theirs.nth(skip), theirs.nth_back(skip)));
        }
        assert_eq!(ours.count(), theirs.len());
    }
}

/// Grows a tree and empties it again, comparing it and its earlier clones with a `BTreeMap`. Returns the greatest
/// height of a clone.
fn run(names: u32, keys: u64, name_bytes: usize, tail_bytes: usize, whole_percent: u32) -> usize {
    let mut rng = SmallRng::seed_from_u64(keys ^ u64::from(names));
    let (mut tree, mut model, mut clones) = (Tree::default(), Model::new(), Vec::new());
    let steps = 4 * names;
    for step in 0..steps {
        let number = rng.random_range(0..names);
        let key = u64::MAX - u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15) % keys;
        let mut name = vec![b'n'; number as usize % name_bytes];
        name.extend(number.to_string().bytes());
        assert_eq!(
            tree.get(key, &name).map(|record| read(record).1).as_ref(),
            model.get(&(key, name.clone()))
        );
        if rng.random_range(0..steps) >= step {
            let tail = vec![step as u8; rng.random_range(0..=tail_bytes)];
            let is_whole = name.len() > NAME_BYTES_LIMIT || rng.random_range(0..100) < whole_percent;
            let whole = || Contents::Whole(name[..].into(), tail.clone());
            tree.put(key, &name, if is_whole { whole() } else { Contents::Packed(&tail) });
            model.insert((key, name), (is_whole, tail));
        } else {
            tree.remove(key, &name);
            model.remove(&(key, name));
        }
        if step % (steps / 5) == 0 {
            clones.push((tree.clone(), model.clone()));
        }
    }
    while let Some(((key, name), _)) = if model.len() % 3 == 0 { model.pop_last() } else { model.pop_first() }
    {
        tree.remove(key, &name);
        if model.len() % 1000 == 100 {
            assert_matches(&tree, &model, &mut rng);
        }
    }
    assert_eq!((tree.len(), tree.heap_bytes()), (0, 0));
    clones.iter().for_each(|(tree, model)| assert_matches(tree, model, &mut rng));
    clones.iter().filter_map(|(tree, _)| Some(tree.root.as_ref()?.assert_balanced(true))).max().unwrap_or(0)
}

#[test]
fn tree_of_short_records_matches_btree_map() {
    assert_eq!(run(20_000, u64::MAX, 8, 20, 2), 3);
}

#[test]
fn tree_with_equal_keys_matches_btree_map() {
    assert_eq!(run(15_000, 1, 20, 0, 2), 3);
    assert_eq!(run(3_000, 40, 20, 3, 50), 2);
}

#[test]
fn tree_of_long_and_whole_records_matches_btree_map() {
    assert_eq!(run(8_000, 1_000, NAME_BYTES_LIMIT + 10, TAIL_BYTES_LIMIT, 5), 3);
    assert_eq!(run(2_000, u64::MAX, 8, 8, 100), 2);
}
