use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;

type Model = BTreeMap<[u8; 4], Vec<u8>>;

fn assert_holds(sequence: &Sequence, model: &Model) {
    let expected = || model.iter().map(|(name, value)| Element { name, stamp: Stamp::ZERO, value });
    assert!(sequence.iter().eq(expected()) && sequence.iter().rev().eq(expected().rev()));
    assert_eq!((sequence.len(), sequence.iter().count()), (model.len(), model.len()));
    for (rank, element) in expected().enumerate().step_by(7) {
        let place = sequence.place_of_rank(rank);
        assert_eq!(sequence.find(element.name), (place, Some(element)));
        assert_eq!(sequence.between(place..sequence.end()).count(), model.len() - rank);
    }
    let chunks = || sequence.chunks.iter().map(|shared| &shared.chunk);
    assert_eq!(
        sequence.chunk_bytes,
        chunks().chain(&sequence.spares).map(|chunk| chunk.heap_bytes()).sum::<usize>()
    );
    assert!(chunks().all(|chunk| chunk.len() == 1 || chunk.len() > 1 && chunk.has_room(0)));
}

#[test]
fn elements_of_groups_are_found_wherever_the_last_search_ended() {
    let (mut rng, mut sequence, mut number) = (SmallRng::seed_from_u64(1), Sequence::default(), 0_u32);
    for _ in 0..5_000 {
        number =
            if rng.random_ratio(1, 5) { rng.random_range(0..600) } else { number + rng.random_range(0..3) };
        let mut name = vec![b'g', rng.random_range(0..2), 0, 0, 0];
        name.extend(number.to_be_bytes());
        name.resize(rng.random_range(8..11), 0);
        let element =
            Element { name: &name, stamp: Stamp::ZERO, value: &[7; 200][..rng.random_range(199..=200)] };
        let (place, present) = sequence.find(&name);
        assert_eq!(place, sequence.place(|other| other < &name[..]));
        match present {
            None => sequence.insert(place, element),
            Some(_) if rng.random() => sequence.remove(place),
            Some(_) => {
                sequence.replace(place, element);
                assert_eq!(sequence.get(&name), Some(element));
            }
        }
    }
    assert!(sequence.chunks.len() > 10 && sequence.group_len() == sequence.len());
}

/// The sequence grows to many chunks and shrinks again, at its ends and in the middle.
#[test]
fn sequence_matches_btree_map_and_clones_stay_unchanged() {
    const STEPS: u32 = 40_000;
    let mut rng = SmallRng::seed_from_u64(1);
    let (mut sequence, mut model, mut copies) = (Sequence::default(), Model::new(), Vec::new());
    for step in 0..STEPS {
        let name = match rng.random_range(0..4) {
            0 => STEPS - step,
            1 => 2 * STEPS + step,
            _ => rng.random_range(0..3 * STEPS),
        };
        let name = name.to_be_bytes();
        if rng.random_range(0..STEPS) < step {
            let nearest = model.range(name..).next().or(model.last_key_value()).map(|(name, _)| *name);
            if let Some(name) = nearest {
                sequence.remove(sequence.find(&name).0);
                model.remove(&name);
            }
        } else if let (place, None) = sequence.find(&name) {
            let len = rng.random_range(0..if step % 100 == 0 { 70_000 } else { 200 });
            let value = vec![step as u8; len];
            sequence.insert(place, Element { name: &name, stamp: Stamp::ZERO, value: &value });
            model.insert(name, value);
        }
        if step % 3_000 == 0 {
            copies.push((sequence.clone(), model.clone()));
        }
    }
    assert!(copies.iter().any(|(copy, _)| copy.chunks.len() > 100));
    copies.iter().chain([&(sequence, model)]).for_each(|(copy, model)| assert_holds(copy, model));
}

#[test]
fn long_queue_reuses_its_chunks_and_frees_them_when_it_drains() {
    const LEN: u32 = 4_000;
    let mut sequence = Sequence::default();
    let mut model = Model::new();
    let mut copies = Vec::new();
    let mut spares_max = 0;
    for step in 0..4 * LEN {
        if step < 3 * LEN {
            let name = step.to_be_bytes();
            let value = vec![step as u8; 400 + step as usize % 200];
            sequence.insert(sequence.end(), Element { name: &name, stamp: Stamp::ZERO, value: &value });
            model.insert(name, value);
        }
        if step >= LEN {
            sequence.remove(Place::default());
            model.pop_first();
        }
        spares_max = spares_max.max(sequence.spares.len());
        if copies.is_empty() && !sequence.spares.is_empty() {
            copies.push((sequence.clone(), model.clone()));
        }
        if step % 1_000 == 0 {
            assert_holds(&sequence, &model);
        }
    }
    assert!((1..=2).contains(&spares_max), "{spares_max}");
    assert_eq!(sequence.chunk_bytes, 0);
    assert_holds(&copies[0].0, &copies[0].1);
}

/// A sequence of a few kilobytes grows and shrinks at random. It holds a list (`l`), or consumer groups (`g`).
#[test]
fn short_sequence_takes_at_most_twice_its_size() {
    /// The allowance for each chunk: `SLACK_BYTES`, its index of offsets, and its own fields.
    const FIXED_BYTES: usize = 1_200;
    for prefix in *b"lg" {
        let mut rng = SmallRng::seed_from_u64(1);
        let mut sequence = Sequence::default();
        let mut number = 0_u32;
        for _ in 0..300 {
            let len = rng.random_range(1..120);
            while sequence.len() != len {
                if sequence.len() < len {
                    number += 1;
                    let rank = if prefix == b'g' { rng.random() } else { 0 };
                    let name = [&[prefix, 0, rank][..], &number.to_be_bytes()].concat();
                    let element = Element { name: &name, stamp: Stamp::ZERO, value: &[7; 30] };
                    sequence.insert(sequence.find(&name).0, element);
                } else {
                    let rank = if rng.random() { 0 } else { sequence.len() - 1 };
                    sequence.remove(sequence.place_of_rank(rank));
                }
                let live: usize = sequence.iter().map(record_bytes).sum();
                let allowed = 2 * live + FIXED_BYTES * sequence.chunks.len();
                assert!(sequence.chunk_bytes <= allowed, "{} bytes hold {live}", sequence.chunk_bytes);
            }
        }
    }
}
