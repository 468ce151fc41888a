//! Checks that packing changes nothing. The general form is the oracle.

use bytes::Bytes;
use proptest::prelude::*;
use rumour_crdt::{
    ActorId, Amount, Contents, Data, Entry, Fields, Kind, Minter, Origin, PackedEntry, Score, Stamp, varint,
};

use crate::causal::{World, steps};
use crate::contents_laws::{ALL, config};

/// Packs an entry. Returns the bytes and the interned actors.
fn pack(entry: &Entry) -> Option<(Vec<u8>, Vec<ActorId>)> {
    let (mut bytes, mut actors) = (Vec::new(), Vec::new());
    let is_packed = entry.pack(&mut bytes, &mut |actor| {
        actors.push(actor);
        u16::try_from(actors.len() - 1).ok()
    });
    assert!(is_packed || bytes.is_empty());
    is_packed.then_some((bytes, actors))
}

/// Replaces an entry by what a store would make of it. Returns whether the entry has a packed form.
fn repack(entry: &mut Entry) -> bool {
    let Some((bytes, actors)) = pack(entry) else { return false };
    let (packed, actor) = (PackedEntry::new(&bytes), |number: u16| actors[usize::from(number)]);
    assert_eq!(
        (packed.stamp(&actor), packed.is_visible(), packed.expires_at_ms()),
        (entry.stamp(), entry.is_visible(), entry.expiry().at_ms)
    );
    *entry = packed.unpack(&actor);
    true
}

/// Asserts equality, including the order of elements and writers, and the node-local metadata.
pub(crate) fn assert_same(packed: &Entry, general: &Entry) {
    let wire = |entry| bincode::serde::encode_to_vec(entry, bincode::config::standard()).expect("to memory");
    let local = |entry: &Entry| entry.contents().map(|it| (it.unbroken_since(), it.doubted_since()));
    assert_eq!((packed, packed.version(), local(packed)), (general, general.version(), local(general)));
    assert_eq!(wire(packed), wire(general));
    assert!(packed.writers().eq(general.writers()));
    if let (Some(packed), Some(general)) = (packed.sorted(), general.sorted()) {
        assert!(packed.index().iter().eq(general.index().iter()));
    }
}

/// Writes to the entry as a node does. `change` receives the contents and the origin of the write.
fn write(entry: &mut Entry, minter: &mut Minter, change: impl FnOnce(&mut Data, Origin)) {
    let stamp = minter.mint(1_800_000_000_000, Some(entry.newest()));
    let contents = entry.contents_mut().expect("it was grounded");
    change(contents.data_mut(stamp), Origin { stamp, unbroken_since: 0 });
}

fn empty(kind: Kind) -> Entry {
    Entry::grounded(None, kind, Stamp::ZERO)
}

proptest! {
    #![proptest_config(config())]

    /// One world packs every replica's state after every step, and the other never does.
    #[test]
    fn histories_obey_the_same_laws_when_packed((replicas, steps) in steps(ALL)) {
        let general = World::run(replicas, &steps);
        let packed = World::run_with(replicas, &steps, |entry| _ = repack(entry));
        prop_assert_eq!((packed.states.len(), packed.messages.len()), (general.states.len(), general.messages.len()));
        let all = |world: World| world.states.into_iter().chain(world.messages).map(|state| state.entry);
        all(packed).zip(all(general)).for_each(|(packed, general)| assert_same(&packed, &general));
    }

    /// The collection grows beyond the packed form and shrinks back into it, with values of many lengths.
    #[test]
    fn collections_change_their_form_without_loss(
        writes in prop::collection::vec((0..90_u8, 0..150_usize, 0..3_usize, any::<u8>()), 285),
        is_sorted in any::<bool>(),
    ) {
        let kind = if is_sorted { Kind::SortedSet } else { Kind::Map };
        let run = |packs: bool| {
            let mut minters = [1, 2, 3].map(|actor| Minter::new(ActorId::new(actor)));
            let (mut entry, mut forms) = (empty(kind), Vec::new());
            for (turn, (name, len, writer, chance)) in writes.iter().copied().enumerate() {
                // Every name is put once, then random ones are written, and then most are removed.
                let removes = turn >= 200;
                let name = [b'n', if turn < 90 || removes { (turn % 90) as u8 } else { name }];
                write(&mut entry, &mut minters[writer], |data, origin| match data {
                    Data::Map(map) if removes => _ = map.remove(&name, &mut Fields::delta()),
                    Data::Map(map) => {
                        let value = Bytes::from(vec![chance; if chance < 16 { len } else { len % 8 }]);
                        map.put(&name, value, None, origin, &mut Fields::delta());
                    }
                    Data::SortedSet(set) if removes => _ = set.remove(&name, &mut Fields::delta()),
                    Data::SortedSet(set) if name[1] < 8 && chance < 128 => set.add(&name, Amount::Float(0.1), origin, &mut Fields::delta()),
                    Data::SortedSet(set) => set.put(&name, Score(len as f64), None, origin, &mut Fields::delta()),
                    _ => unreachable!("it is one of the two kinds"),
                });
                forms.push(packs && repack(&mut entry));
            }
            forms.dedup();
            (entry, forms)
        };
        let ((packed, forms), (general, _)) = (run(true), run(false));
        assert_same(&packed, &general);
        prop_assert!(forms.starts_with(&[true, false, true]), "{forms:?}");
    }

    #[test]
    fn varints_round_trip(number in any::<u64>(), shift in 0..64) {
        let (number, mut bytes) = (number >> shift, Vec::new());
        varint::put(&mut bytes, number);
        let mut rest = &bytes[..];
        prop_assert_eq!((varint::take(&mut rest), rest.len()), (number, 0));
        prop_assert_eq!(varint::unzigzag(varint::zigzag(number)), number);
    }
}

#[test]
fn counter_takes_few_bytes_and_keeps_its_local_metadata() {
    let (mut entry, mut minter) = (empty(Kind::String), Minter::new(ActorId::new(1)));
    let mut add = |entry: &mut Entry, by| {
        write(entry, &mut minter, |data, origin| {
            if let Data::Counter(counter) = data {
                counter.add(Amount::Integer(by), origin);
            }
        });
    };
    add(&mut entry, 1);
    assert_eq!(pack(&entry).map(|(bytes, _)| bytes.len()), Some(17));
    assert!(pack(&entry.with_contents(Contents::delta(Kind::String))).is_none());

    let contents = entry.contents_mut().expect("a counter");
    contents.set_unbroken_since(7);
    contents.set_doubted_since(Some(rumour_crdt::Hlc::from_bits(9)));
    let mut packed = entry.clone();
    assert!(repack(&mut packed));
    assert_same(&packed, &entry);

    // A share may exceed 64 bits if other shares offset it.
    add(&mut entry, i64::MAX);
    assert!(pack(&entry).is_none());
}
