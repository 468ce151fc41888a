//! Replicas of one list. Each local step is compared with a `Vec`, and each state with the general representation.

use std::collections::BTreeSet;

use bincode::config::standard;
use bytes::Bytes;
use proptest::prelude::*;
use proptest::sample::Index;
use rumour_crdt::{ActorId, Data, Element, Fields, Kind, Lattice, List, Minter, Origin, Position};

#[derive(Clone, Debug)]
pub(super) enum Step {
    PushHead,
    PushTail,
    Insert(Index),
    Set(Index),
    /// Removes this many elements from a rank on.
    Remove(Index, usize),
    /// Merges any earlier message, so messages are lost, repeated and reordered.
    Receive(Index),
    SendState,
    /// Joins two messages, as an outbox does.
    JoinMessages(Index, Index),
}

/// Returns steps with the replica that takes each, and the size of the value that it may write.
pub(super) fn steps() -> impl Strategy<Value = Vec<(usize, usize, Step)>> {
    let step = prop_oneof![
        2 => Just(Step::PushHead),
        2 => Just(Step::PushTail),
        3 => any::<Index>().prop_map(Step::Insert),
        3 => any::<Index>().prop_map(Step::Set),
        2 => (any::<Index>(), 1..4_usize).prop_map(|(rank, count)| Step::Remove(rank, count)),
        8 => any::<Index>().prop_map(Step::Receive),
        2 => Just(Step::SendState),
        1 => any::<(Index, Index)>().prop_map(|(one, two)| Step::JoinMessages(one, two)),
    ];
    prop::collection::vec((0..REPLICAS, prop_oneof![4 => 8..20_usize, 1 => 2_000..9_000_usize], step), 1..120)
}

const REPLICAS: usize = 3;

/// A state or a delta in both representations.
#[derive(Clone, Debug)]
pub(super) struct Twins {
    pub(super) compact: Fields<Bytes>,
    /// The form that a node without lists holds.
    general: Fields<Bytes>,
    /// The numbers of the values that were removed or replaced in the history of this state.
    removed: BTreeSet<u64>,
}

pub(super) struct World {
    pub(super) replicas: Vec<(Minter, Twins)>,
    pub(super) messages: Vec<Twins>,
    /// The name under which each value was written. A value begins with its index here.
    written: Vec<Vec<u8>>,
}

pub(super) fn values_of(data: Data) -> Fields<Bytes> {
    let Data::Values(fields) = data else { panic!("another kind: {data:?}") };
    fields
}

pub(super) fn encode(fields: &Fields<Bytes>) -> Vec<u8> {
    bincode::serde::encode_to_vec(Data::Values(fields.clone()), standard()).expect("encoding to memory")
}

/// Decodes the bytes of [`encode`] into the compact and the general representation.
pub(super) fn decode(bytes: &[u8]) -> [Option<Fields<Bytes>>; 2] {
    let config = standard().with_limit::<{ 1 << 22 }>();
    let compact = bincode::serde::decode_from_slice(bytes, config).ok().map(|(data, _)| values_of(data));
    [compact, bincode::serde::decode_from_slice(&bytes[1..], config).ok().map(|(fields, _)| fields)]
}

pub(super) fn elements(fields: &Fields<Bytes>) -> Vec<Element<'_>> {
    List::of(fields).into_iter().flat_map(List::iter).collect()
}

fn number_of(value: &[u8]) -> u64 {
    u64::from_le_bytes(*value.first_chunk().expect("a value begins with its number"))
}

/// Asserts that two representations cannot be told apart.
pub(super) fn assert_same(compact: &Fields<Bytes>, general: &Fields<Bytes>) {
    assert_eq!(compact, general);
    assert_eq!(general, compact);
    assert_eq!((compact.fingerprint(), compact.len()), (general.fingerprint(), general.len()));
}

impl Twins {
    pub(super) fn new() -> Self {
        Self {
            compact: values_of(Data::new(Kind::Values)),
            general: Fields::default(),
            removed: BTreeSet::new(),
        }
    }

    fn delta() -> Self {
        Self { compact: values_of(Data::delta(Kind::Values)), general: Fields::delta(), ..Self::new() }
    }

    pub(super) fn numbers(&self) -> Vec<u64> {
        elements(&self.compact).iter().map(|element| number_of(element.value)).collect()
    }

    pub(super) fn merge(&mut self, other: &Self) {
        assert_eq!(self.compact.join(&other.compact), self.general.join(&other.general));
        self.removed.extend(&other.removed);
        self.check();
    }

    fn check(&self) {
        assert_same(&self.compact, &self.general);
        let visible =
            self.general.iter(0).filter_map(|(name, field)| Some((&name[..], &field.top()?.value[..])));
        let mut visible: Vec<_> = visible.collect();
        visible.sort_unstable();
        assert!(elements(&self.compact).iter().map(|element| (element.name, element.value)).eq(visible));
        assert!(
            self.numbers().iter().all(|number| !self.removed.contains(number)),
            "a removed value is back"
        );
    }

    /// Asserts that either representation can be decoded from the encoding of the other.
    pub(super) fn check_wire_form(&self) {
        let [compact, general] = [&self.compact, &self.general].map(encode);
        assert_eq!(compact.len(), general.len());
        let ([_, general], [compact, _]) = (decode(&compact), decode(&general));
        let (compact, general) = (compact.expect("it is well formed"), general.expect("it is well formed"));
        assert_same(&self.compact, &general);
        Self { compact, general, removed: self.removed.clone() }.check();
    }

    /// Records that the present values of a position are removed or replaced.
    fn observe(&mut self, name: &[u8], delta: &mut Self) {
        let puts = self.general.get(name, 0).into_iter().flat_map(|field| field.puts().iter());
        delta.removed.extend(puts.map(|put| number_of(&put.value)));
        self.removed.extend(&delta.removed);
    }
}

impl World {
    pub(super) fn run(steps: &[(usize, usize, Step)]) -> Self {
        let replicas = (1..=REPLICAS as u64).map(|actor| (Minter::new(ActorId::new(actor)), Twins::new()));
        let mut world =
            Self { replicas: replicas.collect(), messages: vec![Twins::new()], written: Vec::new() };
        for (at, value_bytes, step) in steps {
            match step {
                Step::Receive(message) => {
                    // Recent messages are preferred, so that replicas build on each other's elements.
                    let recent = &world.messages[world.messages.len().saturating_sub(12)..];
                    let (minter, state) = &mut world.replicas[*at];
                    state.merge(message.get(recent));
                    for put in state.general.iter(0).flat_map(|(_, field)| field.puts()) {
                        minter.clock_mut().observe(put.stamp.time, 0, u64::MAX).expect("no limit");
                    }
                }
                Step::SendState => world.messages.push(world.replicas[*at].1.clone()),
                Step::JoinMessages(one, two) => {
                    let mut joined = one.get(&world.messages).clone();
                    joined.merge(two.get(&world.messages));
                    world.messages.push(joined);
                }
                _ => world.write(*at, *value_bytes, step),
            }
        }
        world
    }

    fn write(&mut self, at: usize, value_bytes: usize, step: &Step) {
        let ((minter, state), mut delta) = (&mut self.replicas[at], Twins::delta());
        let (mut model, number) = (state.numbers(), self.written.len() as u64);
        let origin = Origin { stamp: minter.mint(0, None), unbroken_since: 0 };
        // A node without peers takes a shortcut, which must have the same effect.
        let (before, mut alone) = (state.compact.clone(), state.compact.clone());
        let name = match (step, List::of(&before)) {
            (Step::Remove(first, count), Some(list)) => {
                let first = first.index(model.len());
                let ranks = first..model.len().min(first + count);
                for element in list.range(ranks.clone()) {
                    state.observe(element.name, &mut delta);
                    state.general.remove(element.name, &mut delta.general);
                }
                state.compact.remove_selected(list.range(ranks.clone()).collect(), Some(&mut delta.compact));
                alone.remove_selected(list.range(ranks.clone()).collect(), None);
                model.drain(ranks);
                None
            }
            (Step::Set(rank), Some(list)) => {
                let rank = rank.index(model.len());
                model[rank] = number;
                list.get(rank).map(|element| element.name.to_vec())
            }
            (Step::Insert(rank), Some(list)) => {
                let rank = rank.index(model.len() + 1);
                model.insert(rank, number);
                Some(list.position(rank, origin.stamp).as_ref().to_vec())
            }
            (Step::PushHead, _) => {
                model.insert(0, number);
                Some(Position::head(origin.stamp).as_ref().to_vec())
            }
            _ => {
                model.push(number);
                Some(Position::tail(origin.stamp).as_ref().to_vec())
            }
        };
        if let Some(name) = name {
            let mut value = number.to_le_bytes().to_vec();
            value.resize(value_bytes, 0);
            state.observe(&name, &mut delta);
            state.compact.put_position(&name, &value, origin, Some(&mut delta.compact));
            alone.put_position(&name, &value, origin, None);
            state.general.put(&name, value.into(), None, origin, &mut delta.general);
            self.written.push(name);
        }
        assert_eq!(state.numbers(), model, "{step:?}");
        assert_same(&alone, &state.general);
        state.check();
        delta.check();
        self.messages.push(delta);
    }

    /// Returns what a state that has seen every write must show: at each position, a value that nobody removed.
    pub(super) fn surviving_names(&self) -> BTreeSet<&[u8]> {
        let is_removed = |number: u64| self.messages.iter().any(|message| message.removed.contains(&number));
        (0..)
            .zip(&self.written)
            .filter(|(number, _)| !is_removed(*number))
            .map(|(_, name)| &name[..])
            .collect()
    }
}
