//! Checks large collections, which are stored in chunks of bytes.

mod oracle;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumour_crdt::{ActorId, Amount, Fields, Minter, Origin, OwnedName, Payload, Score};
use serde::Serialize;
use serde::de::DeserializeOwned;

const NOW_MS: u64 = 1_800_000_000_000;

fn origin(minter: &mut Minter, now_ms: u64) -> Origin {
    Origin { stamp: minter.mint(now_ms, None), unbroken_since: 0 }
}

fn minter(number: u64) -> Minter {
    Minter::new(ActorId::new(number))
}

fn over_the_wire<T: Serialize + DeserializeOwned>(value: &T) -> T {
    let config = bincode::config::standard();
    let bytes = bincode::serde::encode_to_vec(value, config).expect("to memory");
    bincode::serde::decode_from_slice(&bytes, config).expect("it is well formed").0
}

fn bytes_each<P: Payload>(fields: &Fields<P>) -> usize {
    fields.heap_bytes() / fields.len()
}

#[test]
fn member_of_sorted_set_takes_at_most_110_bytes() {
    const LEN: u64 = 20_000;
    let (mut set, mut minters) = (Fields::<Score>::default(), [1, 2, 3].map(minter));
    let (mut rng, mut now_ms) = (SmallRng::seed_from_u64(1), NOW_MS);
    let name = |number: u64| format!("member:{number:07}").into_bytes();
    for phase in ["insert", "update", "advance", "remove"] {
        for step in 0..if phase == "insert" { LEN } else { 2 * LEN } {
            now_ms += 1_000;
            let origin = origin(&mut minters[step as usize % 3], now_ms);
            let name = name(if phase == "insert" { step } else { rng.random_range(0..LEN) });
            let score = Score(if phase == "advance" { now_ms as f64 } else { rng.random() });
            match phase {
                "remove" => _ = set.remove(&name, &mut Fields::delta()),
                _ => set.put(&name, score, None, origin, &mut Fields::delta()),
            }
            if set.len() > 10_000 {
                assert!(bytes_each(&set) <= 110, "{} bytes in step {step} of {phase}", bytes_each(&set));
            }
        }
        println!("{phase}: {} bytes", bytes_each(&set));
    }
    assert!(bytes_each(&set) <= 125, "{} bytes after most members were removed", bytes_each(&set));

    let mut board = Fields::<Score>::default();
    for _ in 0..4 * LEN {
        let (by, origin) = (Amount::Float(rng.random_range(1..100).into()), origin(&mut minters[0], now_ms));
        board.add(&name(rng.random_range(0..LEN)), by, origin, &mut Fields::delta());
        now_ms += 1_000;
    }
    println!("increment: {} bytes", bytes_each(&board));
    assert!(bytes_each(&board) <= 110, "{} bytes with a counter", bytes_each(&board));
}

#[test]
fn long_names_and_values_are_shared() {
    let (mut set, mut map, mut minter) = (Fields::default(), Fields::default(), minter(1));
    let value = Bytes::from(vec![b'v'; 1_000]);
    for number in 0..200 {
        let (name, origin) = (format!("{number:<10000}"), origin(&mut minter, NOW_MS));
        set.put(name.as_bytes(), Score(1.0), Some(NOW_MS), origin, &mut Fields::delta());
        map.put(name.trim_end().as_bytes(), value.clone(), None, origin, &mut Fields::delta());
    }
    assert!((10_000..10_500).contains(&bytes_each(&set)), "{}", bytes_each(&set));
    for (_, name) in set.index().members() {
        let in_table = set.member(&name, 0).expect("it was put").name();
        assert_eq!([name.as_ptr(), OwnedName::from(name).as_ptr()], [in_table.as_ptr(); 2]);
    }
    assert!(map.members(0).all(|field| field.text().as_ptr() == value.as_ptr()));
}

#[test]
fn up_to_512_elements_are_listed_in_insertion_order() {
    let (mut set, mut minter) = (Fields::default(), minter(1));
    let mut names = Vec::from_iter((0..512_u16).map(u16::to_le_bytes));
    for name in names.iter().chain(&names) {
        set.put(name, (), None, origin(&mut minter, NOW_MS), &mut Fields::delta());
    }
    while !names.is_empty() {
        assert!(set.members(0).map(|member| member.name().as_bytes()).eq(&names));
        // The last element takes the place of a removed one.
        assert!(set.remove(&names.swap_remove(names.len() / 3), &mut Fields::delta()));
    }
}
