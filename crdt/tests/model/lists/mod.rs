//! Checks lists against a sequential model and the merge laws, and the types that share their storage.

mod world;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::sample::Index;
use rumour_crdt::{
    ActorId, Amount, Data, Fields, HyperLogLog, Kind, Lattice, List, Minter, Origin, Position, Stream,
    StreamId, ValueType,
};

use crate::contents_laws::config;
use crate::lattice::{assert_laws_of, joined};
use world::{Twins, World, assert_same, decode, elements, encode, steps, values_of};

fn empty() -> Fields<Bytes> {
    values_of(Data::new(Kind::Values))
}

fn origin(minter: &mut Minter) -> Origin {
    Origin { stamp: minter.mint(1_000, None), unbroken_since: 0 }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn lists_obey_the_laws_and_converge(
        steps in steps(),
        picks in prop::collection::vec(any::<[Index; 3]>(), 6),
        order in prop::collection::vec(any::<Index>(), 0..40),
    ) {
        let world = World::run(&steps);
        for picks in picks {
            let [a, b, c] = picks.map(|pick| pick.get(&world.messages));
            a.check_wire_form();
            assert_laws_of(&a.compact, &b.compact, &c.compact, |mut fields| {
                fields.settle();
                fields
            });
        }
        let (mut of_states, mut shuffled) = (Twins::new(), Twins::new());
        world.replicas.iter().for_each(|(_, state)| of_states.merge(state));
        let messages = order.iter().map(|pick| pick.get(&world.messages)).chain(world.messages.iter().rev());
        messages.for_each(|message| shuffled.merge(message));
        prop_assert_eq!(of_states.numbers(), shuffled.numbers());
        assert_same(&of_states.compact, &shuffled.compact);
        prop_assert!(elements(&shuffled.compact).iter().map(|element| element.name).eq(world.surviving_names()));
    }

    /// Damage can turn a position into another name, duplicate it, or give it an expiry or a counter.
    #[test]
    fn damaged_list_decodes_and_merges_as_in_the_general_representation(
        steps in steps(),
        damages in prop::collection::vec((any::<[Index; 3]>(), prop_oneof![0..4_u8, Just(b's'), any::<u8>()]), 1..60),
    ) {
        let steps: Vec<_> = steps.into_iter().map(|(replica, _, step)| (replica, 8, step)).collect();
        let world = World::run(&steps);
        for ([message, beside, place], byte) in damages {
            let mut bytes = encode(&message.get(&world.messages).compact);
            let place = 1 + place.index(bytes.len() - 1);
            bytes[place] = byte;
            let [compact, general] = decode(&bytes);
            prop_assert_eq!(compact.is_some(), general.is_some());
            let (Some(compact), Some(general)) = (compact, general) else { continue };
            let beside = decode(&encode(&beside.get(&world.messages).compact)).map(Option::unwrap);
            assert_same(&compact, &general);
            assert_same(&joined(&beside[0], &compact), &joined(&beside[1], &general));
            let merged = joined(&compact, &beside[0]);
            assert_same(&merged, &joined(&general, &beside[1]));
            assert_same(&merged, decode(&encode(&merged))[1].as_ref().unwrap());
            prop_assert!(Stream::of(&merged).is_none_or(|stream| stream.len() == stream.iter().count()));
        }
    }
}

#[test]
fn position_with_an_expiry_or_a_counter_is_kept_in_full() {
    let mut minter = Minter::new(ActorId::new(1));
    let names = [(); 3].map(|()| Position::tail(minter.mint(1_000, None)));
    let [expiring, counted, only_counted] = names.each_ref().map(AsRef::as_ref);
    let (mut general, delta) = (Fields::<Bytes>::default(), &mut Fields::delta());
    general.put(expiring, "a".into(), Some(5), origin(&mut minter), delta);
    general.put(counted, "b".into(), None, origin(&mut minter), delta);
    general.add(counted, Amount::Integer(1), origin(&mut minter), delta);
    general.add(only_counted, Amount::Integer(1), origin(&mut minter), delta);
    let mut compact = decode(&encode(&general))[0].take().expect("it is well formed");
    assert_same(&compact, &general);
    assert!(elements(&compact).iter().map(|element| element.value).eq([b"a", b"b"]));
    compact.remove_selected(elements(&compact).into_iter().collect(), None);
    assert!(
        general.remove(expiring, delta) && general.remove(counted, delta) && List::of(&compact).is_none()
    );
    assert_same(&compact, &general);
}

#[test]
fn concurrent_types_resolve_alike_in_any_order() {
    let mut minter = Minter::new(ActorId::new(1));
    let id = StreamId { ms: 5, seq: 1 };
    let position = Position::head(minter.mint(1, None));
    let names: [(&[u8], ValueType); 5] = [
        (b"", ValueType::Values),
        (&HyperLogLog::name(63), ValueType::HyperLogLog),
        (position.as_ref(), ValueType::List),
        (Stream::METADATA, ValueType::Stream),
        (&id.name(minter.actor()), ValueType::Stream),
    ];
    let mut all = empty();
    for (name, expected) in names {
        let mut one = empty();
        one.put(name, "value".into(), None, origin(&mut minter), &mut Fields::delta());
        assert_eq!([&one, &joined(&one, &all), &joined(&all, &one)].map(ValueType::of), [expected; 3]);
        all.join(&one);
    }
    let stream = Stream::of(&all).expect("a stream hides the other types");
    assert!(List::of(&all).is_none() && HyperLogLog::of(&all).is_none());
    assert_eq!((stream.len(), stream.metadata().len()), (1, 1));
    assert!(stream.iter().chain(stream.range(id..=id).rev()).map(StreamId::of).eq([id, id]));
    assert_eq!(stream.range(StreamId::MAX..=StreamId::MIN).count(), 0);
}

#[test]
fn queue_has_little_overhead_and_keeps_its_size() {
    const LEN: usize = 20_000;
    const VALUE: [u8; 100] = [7; 100];
    let (mut minter, mut queue) = (Minter::new(ActorId::new(1)), empty());
    for pushed in 1..=20 * LEN {
        // Writes to other keys leave gaps between the dots.
        minter.mint(1_000, None);
        let origin = origin(&mut minter);
        queue.put_position(Position::head(origin.stamp).as_ref(), &VALUE, origin, None);
        if pushed > LEN {
            queue
                .remove_selected(List::of(&queue).and_then(|list| list.get(LEN)).into_iter().collect(), None);
            assert!(queue.len() == LEN && queue.heap_bytes() <= LEN * (VALUE.len() + 50), "{pushed}");
        }
    }
    assert_eq!(queue.seen().runs(), 1);
    // A node of an earlier release sends the elements in the order of their hashes.
    let general = decode(&encode(&queue))[1].take().expect("it is well formed");
    let mut queue = decode(&encode(&general))[0].take().expect("it is well formed");
    for step in [0, 3, 2, 2] {
        if step > 0 {
            queue.remove_selected(elements(&queue).into_iter().step_by(step).collect(), None);
        }
        assert!(
            queue.heap_bytes() <= queue.len() * (VALUE.len() + 60),
            "{} bytes after removing every {step}",
            queue.heap_bytes() / queue.len()
        );
    }
}
