//! The caches under test. An operation on a collection reads or writes one of its five elements.

use std::collections::{BTreeMap, BTreeSet};
use std::hint::black_box;
use std::sync::Arc;

use bytes::Bytes;
use clap::ValueEnum;
use dashmap::DashMap;
use parking_lot::Mutex;
use rumour::internals::{Engine, Member, Score, SetOptions};

pub(crate) type Key = [u8; 16];

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum Type {
    String,
    Counter,
    Hash,
    Set,
    SortedSet,
}

const NAMES: [&[u8]; 5] = [b"one", b"two", b"three", b"four", b"five"];
const FIELD: &[u8] = &[b'v'; 20];

/// A cache as a service uses it, with borrowed keys and freshly allocated values.
pub(crate) trait Cache: Sync {
    /// Reads a key, and returns whether it exists.
    fn get(&self, key: &Key) -> bool;
    fn set(&self, key: &Key, value: &[u8]);

    fn create(&self, key: &Key, value: &[u8]) {
        self.set(key, value);
    }
}

fn name_in(key: &Key) -> &'static [u8] {
    NAMES[usize::from(key[0]) % NAMES.len()]
}

impl Cache for Engine {
    fn get(&self, key: &Key) -> bool {
        black_box(Self::get(self, key)).is_some()
    }

    fn set(&self, key: &Key, value: &[u8]) {
        Self::set(self, key, Bytes::copy_from_slice(value), SetOptions::default()).expect("the node serves");
    }
}

impl Cache for moka::sync::Cache<Box<[u8]>, Bytes> {
    fn get(&self, key: &Key) -> bool {
        black_box(Self::get(self, key.as_slice())).is_some()
    }

    fn set(&self, key: &Key, value: &[u8]) {
        self.insert(Box::from(key.as_slice()), Bytes::copy_from_slice(value));
    }
}

impl Cache for quick_cache::sync::Cache<Box<[u8]>, Bytes> {
    fn get(&self, key: &Key) -> bool {
        black_box(Self::get(self, key.as_slice())).is_some()
    }

    fn set(&self, key: &Key, value: &[u8]) {
        self.insert(Box::from(key.as_slice()), Bytes::copy_from_slice(value));
    }
}

impl Cache for DashMap<Box<[u8]>, Bytes> {
    fn get(&self, key: &Key) -> bool {
        black_box(Self::get(self, key.as_slice()).map(|value| value.clone())).is_some()
    }

    fn set(&self, key: &Key, value: &[u8]) {
        self.insert(Box::from(key.as_slice()), Bytes::copy_from_slice(value));
    }
}

/// A node's counters or collections.
pub(crate) struct Elements(pub(crate) Engine, pub(crate) Type);

impl Elements {
    fn put(&self, key: &Key, names: &[&[u8]]) {
        let written = self.0.write(key, |key| {
            names.iter().try_for_each(|name| match self.1 {
                Type::String | Type::Counter => key.add(1).map(drop),
                Type::Hash => key.map().map(|mut map| map.put(name, Bytes::copy_from_slice(FIELD), None)),
                Type::Set => key.members().map(|mut set| set.put(name, (), None)),
                Type::SortedSet => key.sorted().map(|mut sorted| sorted.put(name, Score(1.0), None)),
            })
        });
        written.expect("the node serves").expect("the key has this type");
    }
}

impl Cache for Elements {
    fn get(&self, key: &Key) -> bool {
        let found = self.0.read(key, |view| {
            let (view, name) = (view?, name_in(key));
            match self.1 {
                Type::String | Type::Counter => black_box(view.text()).map(drop),
                Type::Hash => black_box(view.map()?.member(name, view.now_ms()).map(Member::text)).map(drop),
                Type::Set => view.members()?.member(name, view.now_ms()).map(drop),
                Type::SortedSet => view.sorted()?.member(name, view.now_ms()).map(drop),
            }
        });
        found.is_some()
    }

    fn set(&self, key: &Key, _: &[u8]) {
        self.put(key, &[name_in(key)]);
    }

    fn create(&self, key: &Key, _: &[u8]) {
        self.put(key, &NAMES);
    }
}

/// A counter or collection as a service would keep it in a cache of opaque values.
pub(crate) enum Value {
    Counter(i64),
    Hash(BTreeMap<Box<[u8]>, Bytes>),
    Set(BTreeSet<Box<[u8]>>),
    /// The members by score. A list is enough for five of them.
    SortedSet(Vec<(f64, Box<[u8]>)>),
}

/// Counters or collections in quick_cache, each behind its own lock.
pub(crate) struct Local(pub(crate) quick_cache::sync::Cache<Box<[u8]>, Arc<Mutex<Value>>>, pub(crate) Type);

impl Value {
    fn put(&mut self, name: &[u8]) {
        match self {
            Self::Counter(total) => *total += 1,
            Self::Hash(map) => drop(map.insert(name.into(), Bytes::copy_from_slice(FIELD))),
            Self::Set(set) => drop(set.insert(name.into())),
            Self::SortedSet(members) => {
                members.retain(|(_, member)| **member != *name);
                members.insert(members.partition_point(|(score, _)| *score < 1.0), (1.0, name.into()));
            }
        }
    }
}

impl Cache for Local {
    fn get(&self, key: &Key) -> bool {
        let name = name_in(key);
        self.0.get(key.as_slice()).is_some_and(|value| match &*value.lock() {
            Value::Counter(total) => black_box(*total) > 0,
            Value::Hash(map) => black_box(map.get(name).cloned()).is_some(),
            Value::Set(set) => set.contains(name),
            Value::SortedSet(members) => members.iter().any(|(_, member)| **member == *name),
        })
    }

    fn set(&self, key: &Key, _: &[u8]) {
        self.0.get(key.as_slice()).expect("nothing is evicted").lock().put(name_in(key));
    }

    fn create(&self, key: &Key, _: &[u8]) {
        let mut value = match self.1 {
            Type::String | Type::Counter => Value::Counter(0),
            Type::Hash => Value::Hash(BTreeMap::new()),
            Type::Set => Value::Set(BTreeSet::new()),
            Type::SortedSet => Value::SortedSet(Vec::new()),
        };
        NAMES.iter().for_each(|name| value.put(name));
        self.0.insert(Box::from(key.as_slice()), Arc::new(Mutex::new(value)));
    }
}
