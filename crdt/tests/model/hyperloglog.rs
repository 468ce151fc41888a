//! Checks the merge laws of HyperLogLogs, with the registers of a single sequential writer as the oracle.

use bytes::Bytes;
use proptest::prelude::*;
use proptest::sample::Index;
use rumour_crdt::{
    ActorId, Data, Fields, HyperLogLog, InvalidHyperLogLog, Kind, Lattice, Minter, Origin, Registers,
};

use crate::contents_laws::config;
use crate::lattice::{assert_laws, assert_laws_of, joined};

const REPLICAS: usize = 3;

/// A state or a delta, with the registers that it must show.
#[derive(Clone, Debug)]
struct State {
    fields: Fields<Bytes>,
    expected: Registers,
}

impl State {
    fn of(data: Data) -> Self {
        let Data::Values(fields) = data else { unreachable!("a HyperLogLog is stored as values") };
        Self { fields, expected: Registers::default() }
    }

    fn shown(&self) -> Registers {
        HyperLogLog::of(&self.fields).map_or_default(Registers::stored)
    }

    /// Adds elements as a node does, and returns the delta.
    fn add(&mut self, added: &Registers, minter: &mut Minter) -> Self {
        let mut delta = Self::of(Data::delta(Kind::Values));
        let (existed, puts) = (!self.fields.is_empty(), added.puts(HyperLogLog::of(&self.fields)));
        assert_eq!(!puts.is_empty(), self.expected.join(added) || !existed, "only changes are written");
        for (index, value) in puts {
            let origin = Origin { stamp: minter.mint(1, None), unbroken_since: 0 };
            self.fields.put(&HyperLogLog::name(index), value, None, origin, &mut delta.fields);
        }
        delta.expected = delta.shown();
        delta
    }

    fn receive(&mut self, other: &Self) {
        self.fields.join(&other.fields);
        self.expected.join(&other.expected);
    }
}

#[derive(Clone, Debug)]
enum Step {
    Add { first: u32, count: u32 },
    ReceiveDelta(Index),
    ReceiveState(usize),
}

fn step() -> impl Strategy<Value = Step> {
    // Thousands of elements make the blocks dense.
    let count = prop_oneof![9 => 0..40_u32, 1 => 5_000..12_000_u32];
    prop_oneof![
        (0..200_u32, count).prop_map(|(first, count)| Step::Add { first, count }),
        any::<Index>().prop_map(Step::ReceiveDelta),
        (0..REPLICAS).prop_map(Step::ReceiveState),
    ]
}

fn elements(range: std::ops::Range<u32>) -> Registers {
    Registers::of(range.map(|number| format!("element {number}")))
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn all_additions_count_in_any_order_of_delivery(
        steps in prop::collection::vec((0..REPLICAS, step()), 1..24),
        picks in any::<[Index; 3]>(),
    ) {
        let mut minters: Vec<_> = (1..=REPLICAS as u64).map(|id| Minter::new(ActorId::new(id))).collect();
        let mut replicas = vec![State::of(Data::new(Kind::Values)); REPLICAS];
        let (mut deltas, mut all) = (Vec::<State>::new(), Registers::default());
        for (at, step) in steps {
            match step {
                Step::Add { first, count } => {
                    let added = elements(first..first + count);
                    all.join(&added);
                    deltas.push(replicas[at].add(&added, &mut minters[at]));
                }
                Step::ReceiveDelta(_) if deltas.is_empty() => {}
                Step::ReceiveDelta(pick) => replicas[at].receive(pick.get(&deltas)),
                Step::ReceiveState(from) => {
                    let state = replicas[from].clone();
                    replicas[at].receive(&state);
                }
            }
            prop_assert_eq!(&replicas[at].shown(), &replicas[at].expected);
        }
        let states: Vec<&State> = replicas.iter().chain(&deltas).collect();
        let [a, b, c] = picks.map(|pick| *pick.get(&states));
        assert_laws(&a.expected, &b.expected, &c.expected);
        assert_laws_of(&a.fields, &b.fields, &c.fields, |mut fields| {
            fields.settle();
            fields
        });
        let merged = joined(&joined(&replicas[0].fields, &replicas[1].fields), &replicas[2].fields);
        for mut replica in replicas {
            deltas.iter().rev().for_each(|delta| replica.receive(delta));
            prop_assert_eq!(&replica.fields, &merged);
            prop_assert_eq!(&replica.shown(), &all);
        }
        prop_assert_eq!(Registers::from_redis(&all.to_redis()), Ok(all));
    }

    #[test]
    fn arbitrary_bytes_are_read_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = Registers::from_redis(&[&b"HYLL\x01"[..], &bytes].concat());
        let mut state = State::of(Data::new(Kind::Values));
        let origin = Origin { stamp: Minter::new(ActorId::new(1)).mint(1, None), unbroken_since: 0 };
        state.fields.put(&HyperLogLog::name(0), bytes.into(), None, origin, &mut Fields::delta());
        state.shown().count();
    }
}

#[test]
fn counts_equal_those_of_redis() {
    for (added, counted) in [(0, 0), (10, 10), (1_000, 1_003), (20_000, 19_988), (300_000, 301_212)] {
        assert_eq!(elements(0..added).count(), counted);
    }
}

#[test]
fn sparse_strings_must_cover_every_register_once() {
    let text = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x60\xf3\x80\x50\xb1\x84\x4b\xfb\x80\x42\x5a";
    assert_eq!(Registers::from_redis(text), Ok(Registers::of(["a", "b", "c"])));
    for damaged in [&text[..text.len() - 1], &text[..text.len() - 2], &[&text[..], b"\0"].concat()] {
        assert_eq!(Registers::from_redis(damaged), Err(InvalidHyperLogLog::Registers));
    }
    assert_eq!(Registers::from_redis(&text[..15]), Err(InvalidHyperLogLog::Header));
}

#[test]
fn fields_take_two_bytes_a_register_until_they_are_dense() {
    let bytes = |added| elements(0..added).puts(None).iter().map(|(_, value)| value.len()).sum::<usize>();
    assert_eq!([bytes(0), bytes(10), bytes(100_000)], [0, 20, 12_288]);
}
