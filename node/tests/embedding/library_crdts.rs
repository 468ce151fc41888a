//! What the types of the crate `crdts` do when a removal meets a later write, as the embedding guide lists it.

use rumour::Node;
use rumour::crdts::{CmRDT, CvRDT, GCounter, GSet, LWWReg, MVReg, Map, Orswot, PNCounter};
use serde::Serialize;
use serde::de::DeserializeOwned;

const WRITER: u64 = 1;
const REMOVER: u64 = 2;

/// One actor writes 1 and then 2. Another has seen only the first write, and removes it. Returns the stored merge.
async fn after_concurrent_removal<T>(write: fn(&mut T, u8), remove: fn(&mut T)) -> T
where
    T: CvRDT + Clone + Default + Serialize + DeserializeOwned,
{
    let mut written = T::default();
    write(&mut written, 1);
    let mut removed = written.clone();
    remove(&mut removed);
    write(&mut written, 2);

    let node = Node::local().await.unwrap();
    let cache = node.cache();
    for state in [written, removed] {
        cache.crdt::<T>("k").update(|stored, _| stored.merge(state.clone())).await.unwrap();
    }
    cache.crdt::<T>("k").get().await.unwrap().unwrap()
}

#[tokio::test]
async fn set_counter_and_register_keep_only_the_later_write() {
    let set = after_concurrent_removal::<Orswot<u8, u64>>(
        |set, number| set.apply(set.add(number, set.read_ctx().derive_add_ctx(WRITER))),
        |set| set.apply(set.rm(1, set.contains(&1).derive_rm_ctx())),
    );
    assert_eq!(Vec::from_iter(set.await.read().val), [2]);

    let counter = after_concurrent_removal::<PNCounter<u64>>(
        |counter, number| counter.apply(counter.inc_many(WRITER, number.into())),
        |counter| counter.apply(counter.dec(REMOVER)),
    );
    assert_eq!(counter.await.read().to_string(), "2");

    let register = after_concurrent_removal::<MVReg<Option<u8>, u64>>(
        |register, number| {
            register.apply(register.write(Some(number), register.read_ctx().derive_add_ctx(WRITER)));
        },
        |register| register.apply(register.write(None, register.read_ctx().derive_add_ctx(REMOVER))),
    );
    assert_eq!(Vec::from_iter(register.await.read().val.into_iter().flatten()), [2]);
}

/// These types have no removal, so the second actor writes instead.
#[tokio::test]
async fn types_without_removal_keep_the_writes_of_both_actors() {
    let counter = after_concurrent_removal::<GCounter<u64>>(
        |counter, number| counter.apply(counter.inc_many(WRITER, number.into())),
        |counter| counter.apply(counter.inc(REMOVER)),
    );
    assert_eq!(counter.await.read().to_string(), "4");

    let set = after_concurrent_removal::<GSet<u8>>(GSet::insert, |set| set.insert(9));
    assert_eq!(Vec::from_iter(set.await.read()), [1, 2, 9]);

    let register = after_concurrent_removal::<LWWReg<u8, (u8, u64)>>(
        |register, number| register.update(number, (number, WRITER)),
        |register| register.update(9, (1, REMOVER)),
    );
    assert_eq!(register.await.val, 2);
}

/// If this fails after an upgrade of `crdts`, the guide's warning can go.
#[tokio::test]
async fn map_brings_removed_elements_back() {
    let map = after_concurrent_removal::<Map<u8, Orswot<u8, u64>, u64>>(
        |map, number| {
            let context = map.read_ctx().derive_add_ctx(WRITER);
            map.apply(map.update(0, context, |set, context| set.add(number, context)));
        },
        |map| map.apply(map.rm(0, map.get(&0).derive_rm_ctx())),
    );
    assert!(map.await.get(&0).val.unwrap().contains(&1).val);
}
