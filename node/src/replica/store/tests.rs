use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;
use rumour_crdt::{ActorId, Cell, Hlc, Minter, WriteRecord};

use super::ExpiryStatus;
use super::*;
use crate::base::trials::effort;

pub(super) fn store() -> Store {
    store_with(ActorId::new(1), MemoryLimit::default())
}

pub(super) fn store_with(actor: ActorId, limit: MemoryLimit) -> Store {
    Store::new("a".parse().expect("a name"), actor, DigestKey::new(&[7; 32]), None, limit)
}

/// Returns a store with a memory limit, and the minter of its node.
pub(super) fn limited(policy: EvictionPolicy, bytes: u64) -> (Store, Minter) {
    (store_with(ActorId::new(1), MemoryLimit { bytes: Some(bytes), policy }), Minter::new(ActorId::new(1)))
}

pub(super) fn at(ms: u64) -> Hlc {
    Hlc::from_parts(ms, 0)
}

impl Store {
    /// Returns the writers that a counter or collection lists, each with the time of its latest write.
    pub(crate) fn last_writes(&self, key: &[u8]) -> Option<Vec<(ActorId, Hlc)>> {
        self.peek_at(key, 0, |record, actors| {
            record.with_writes(actors, |_, writes| writes.as_slice().to_vec())
        })?
    }

    /// Reads a key's entry as a client does, tombstones included.
    pub(crate) fn with_entry<R>(&self, key: &[u8], now_ms: u64, read: impl FnOnce(&Entry) -> R) -> Option<R> {
        self.look(key, || now_ms, |_, _| ())?;
        self.peek(key, now_ms, read)
    }
}

/// Runs one full expiry pass over the store, three records at a time.
pub(super) fn expire_all(store: &Store, now_ms: u64) {
    let mut cursor = ExpiryCursor::default();
    loop {
        store.expire_some(&mut cursor, 3, now_ms, now_ms);
        if cursor.is_at_start() {
            return;
        }
    }
}

pub(super) fn write(store: &Store, minter: &mut Minter, key: &[u8], value: Option<&[u8]>, now_ms: u64) {
    store.modify(key, now_ms, |state, _| {
        let present = state.as_ref();
        let stamp = minter.mint(now_ms, present.map(Entry::newest));
        *state = Some(match value {
            Some(value) => Entry::value(Bytes::copy_from_slice(value), None, stamp, present),
            None => Entry::tombstone(stamp, present),
        });
    });
    store.keep_within_limit();
}

pub(super) fn get(store: &Store, key: &[u8], now_ms: u64) -> Option<Bytes> {
    store.with_entry(key, now_ms, |entry| entry.live_value(now_ms)).flatten()
}

struct WithoutShortcut<'a, 'w> {
    write: &'a mut Rewrite<'w, [u8]>,
    written_at: Hlc,
}

impl InPlaceChange for WithoutShortcut<'_, '_> {
    type Input = [u8];

    fn try_shortcut(&mut self, _: SmallRecord<'_>, _: &[u8]) -> Option<u64> {
        None
    }

    fn try_draft<'d>(&mut self, draft: &mut rumour_crdt::Draft<'d>, value: &'d [u8]) -> bool {
        let is_covered = (self.write)(draft, value);
        self.written_at = draft.newest().time;
        is_covered
    }

    fn written_at(&self, _: &[u8]) -> Hlc {
        self.written_at
    }

    fn is_repeat(&self) -> bool {
        false
    }
}

impl Store {
    pub(crate) fn rewrite_by_draft(
        &self,
        key: &[u8],
        value: &[u8],
        is_blind: bool,
        now_ms: u64,
        write: &mut Rewrite<'_, [u8]>,
    ) -> Option<u16> {
        self.rewrite(key, value, is_blind, now_ms, &mut WithoutShortcut { write, written_at: Hlc::ZERO })
    }
}

#[test]
fn expired_key_stays_expired_when_the_clock_jumps_back() {
    let (store, mut minter) = (store(), Minter::new(ActorId::new(1)));
    store.modify(b"k", 1000, |state, _| {
        let stamp = minter.mint(1000, None);
        *state = Some(Entry::value(Bytes::from_static(b"v"), Some(2000), stamp, state.as_ref()));
    });
    assert_eq!(get(&store, b"k", 1999).as_deref(), Some(&b"v"[..]));
    assert_eq!(store.len(), 1);
    assert_eq!(store.expiry_use(1500), ExpiryStatus { keys: 1, mean_ttl_ms: 500, expired: 0 });
    let before = store.root_cell();
    assert_eq!(get(&store, b"k", 2000), None);
    assert_eq!(get(&store, b"k", 1500), None, "seen as expired once, never seen again");
    assert_eq!((store.len(), store.tombstones()), (0, 1));
    assert_eq!(store.expiry_use(1500), ExpiryStatus { keys: 0, mean_ttl_ms: 0, expired: 1 });
    assert_eq!(store.root_cell(), before, "replicas with other clocks still agree");
}

#[test]
fn an_expired_entry_from_a_slow_peer_does_not_come_back() {
    let (store, mut minter) = (store(), Minter::new(ActorId::new(1)));
    let entry = Entry::value(Bytes::from_static(b"v"), Some(2000), minter.mint(1000, None), None);
    store.apply(b"k", entry.clone(), 1500, Delivery::AsHeld, |_, _| false);
    assert_eq!(get(&store, b"k", 2500), None);
    store.apply(b"k", entry, 1500, Delivery::AsHeld, |_, _| false);
    assert_eq!(get(&store, b"k", 1500), None);
}

#[test]
fn flush_drops_older_writes_even_if_they_arrive_later() {
    let (store, mut minter) = (store(), Minter::new(ActorId::new(1)));
    let old = Entry::value(Bytes::from_static(b"old"), None, minter.mint(1000, None), None);
    write(&store, &mut minter, b"here", Some(b"v"), 1000);
    let watermark = minter.mint(1000, None);
    assert!(store.flush(watermark));
    assert!(!store.flush(watermark), "it rises once");
    assert_eq!(store.apply(b"elsewhere", old, 1000, Delivery::AsHeld, |_, _| false), Applied::Flushed);
    assert_eq!((store.len(), store.root_cell()), (0, Cell::default()));
    write(&store, &mut minter, b"here", Some(b"new"), 1000);
    assert_eq!(get(&store, b"here", 1000).as_deref(), Some(&b"new"[..]));
}

#[test]
fn in_place_changes_update_cells_and_counts() {
    let (store, mut minter) = (store(), Minter::new(ActorId::new(1)));
    let created = store.modify(b"k", 1000, |present, _| {
        assert_eq!(*present, None);
        *present = Some(Entry::value(Bytes::from_static(b"v"), Some(5000), minter.mint(1000, None), None));
        present.as_ref().map(Entry::version)
    });
    let before = store.root_cell();
    let changed = store.modify(b"k", 1000, |present, _| {
        let entry = present.as_mut().expect("what was stored");
        entry.set_expiry(None, minter.mint(1000, Some(entry.newest())));
        Some(entry.version())
    });
    assert_ne!(created, changed);
    assert_ne!(store.root_cell(), before, "the digest follows a change of the expiry alone");
    assert_eq!((store.stale_cells(), store.len()), (vec![], 1));
    assert!(store.modify(b"k", 1000, |present, _| present.take()).is_some());
    assert_eq!((store.root_cell(), store.len(), store.tombstones()), (Cell::default(), 0, 0));
}

/// One operation of a random history.
#[derive(Debug, Clone)]
enum Step {
    Write(u8, bool),
    Apply(u8, u64),
    Expire(u64),
    Flush,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (any::<u8>(), any::<bool>()).prop_map(|(key, value)| Step::Write(key, value)),
        4 => (any::<u8>(), 0..3000u64).prop_map(|(key, ttl)| Step::Apply(key, ttl)),
        2 => (0..3000u64).prop_map(Step::Expire),
        1 => Just(Step::Flush),
    ]
}

proptest! {
    // Each case walks all slots after each step.
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn cells_and_counts_follow_every_change(steps in prop::collection::vec(step(), 1..80)) {
        let (store, mut minter, mut remote) =
            (store(), Minter::new(ActorId::new(1)), Minter::new(ActorId::new(2)));
        for step in steps {
            match step {
                Step::Write(key, value) => {
                    write(&store, &mut minter, &[key % 16], value.then_some(&b"v"[..]), 1000);
                }
                Step::Apply(key, ttl) => {
                    let stamp = remote.mint(1000, None);
                    let entry = Entry::value(Bytes::from_static(b"w"), Some(1000 + ttl), stamp, None);
                    store.apply(&[key % 16], entry, 1000, Delivery::AsHeld, |_, _| false);
                }
                Step::Expire(after) => expire_all(&store, 1000 + after),
                Step::Flush => {
                    store.flush(minter.mint(1000, None));
                }
            }
            prop_assert_eq!(store.stale_cells(), Vec::<u16>::new());
            let (mut live, mut dead) = (0, 0);
            store.for_each(|_, entry| match entry.live_value(0) {
                Some(_) => live += 1,
                None => dead += 1,
            });
            prop_assert_eq!((store.len(), store.tombstones()), (live, dead));
        }
    }

    #[test]
    fn scan_returns_each_key_that_exists_throughout(
        stay in prop::collection::btree_set(any::<u16>(), 1..300),
        come_and_go in prop::collection::vec((any::<u16>(), any::<bool>()), 0..300),
        count in 1usize..50,
        same_slot in any::<bool>(),
    ) {
        let name = |n: u16| if same_slot { format!("{{t}}{n}") } else { format!("k{n}") };
        let (store, mut minter) = (store(), Minter::new(ActorId::new(1)));
        for key in &stay {
            write(&store, &mut minter, name(*key).as_bytes(), Some(b"v"), 1);
        }
        let mut come_and_go = come_and_go.into_iter().filter(|(key, _)| !stay.contains(key));
        let mut seen: BTreeMap<Bytes, usize> = BTreeMap::new();
        let mut cursor = 0;
        loop {
            let (next, keys) = store.scanner().scan(0, cursor, count, 1);
            keys.into_iter().for_each(|key| *seen.entry(key).or_default() += 1);
            if let Some((key, set)) = come_and_go.next() {
                write(&store, &mut minter, name(key).as_bytes(), set.then_some(&b"v"[..]), 1);
            }
            cursor = next;
            if cursor == 0 {
                break;
            }
        }
        let all: BTreeSet<Bytes> = stay.iter().map(|key| Bytes::from(name(*key))).collect();
        prop_assert!(all.iter().all(|key| seen.get(key) == Some(&1)), "each once: {:?}", seen);
    }
}

/// Generates writes as tuples of key, value length, TTL and time since the previous write.
fn writes() -> impl Strategy<Value = Vec<(u8, usize, Option<u64>, u64)>> {
    let length = prop_oneof![0..5usize, Just(300), 2040..2060usize];
    let ends = prop::option::weighted(0.3, prop_oneof![1..50u64, Just(1 << 50)]);
    prop::collection::vec((0..4u8, length, ends, 0..20u64), 1..60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(10 * effort() as u32))]

    /// Every third write comes from another node.
    #[test]
    fn in_place_overwrite_is_equivalent_to_modify(writes in writes()) {
        let (quick, slow) = (store(), store());
        // Both stores get the same stamps. The first minter is this node's, the second is the other node's.
        let minters = || [1, 2].map(|actor| Minter::new(ActorId::new(actor)));
        let (mut minters, mut slow_minters) = (minters(), minters());
        // A peer that receives most of the writes, and its expected contents.
        let (peer, mut merged) = (store(), BTreeMap::<Vec<u8>, Entry>::new());
        let (mut now_ms, mut in_place) = (1000, 0);
        for (number, (key, length, ends, passed_ms)) in writes.into_iter().enumerate() {
            now_ms += passed_ms;
            let (key, value) = ([key], vec![number as u8; length]);
            let expires_at_ms = ends.map(|ends| now_ms + ends);
            let set = |store: &Store, minter: &mut Minter| {
                store.modify(&key, now_ms, |state, _| {
                    let stamp = minter.mint(now_ms, state.as_ref().map(Entry::newest));
                    let value = Bytes::copy_from_slice(&value);
                    *state = Some(Entry::value(value, expires_at_ms, stamp, state.as_ref()));
                });
            };
            let by = usize::from(number % 3 == 2);
            set(&slow, &mut slow_minters[by]);
            let mut mint = |above| minters[by].mint(now_ms, Some(above));
            let mut overwrite = || quick.rewrite_by_draft(&key, &value, true, now_ms, &mut |draft, value| {
                draft.replace((Some(value), expires_at_ms), quick.actor(), &mut mint)
            });
            if by == 0 && overwrite().is_some() {
                in_place += 1;
            } else {
                set(&quick, &mut minters[by]);
            }
            if number % 5 != 0 {
                let written = quick.copy(&key, 0, Bytes::copy_from_slice).expect("it was written");
                merged.entry(key.to_vec()).and_modify(|entry| drop(entry.merge(&written))).or_insert(written.clone());
                let (writer, mut bytes) = (written.stamp().actor, Vec::new());
                prop_assert!(WriteRecord::encode(&written, writer, &mut bytes));
                if peer.apply_record(&key, WriteRecord::parse(&bytes, writer)?, 0).is_none() {
                    peer.apply(&key, written, 0, Delivery::AsHeld, |_, _| false);
                }
            }
            let seen = |entry: &Entry| (entry.clone(), entry.seen().iter().collect::<Vec<_>>());
            let held = |store: &Store| {
                let mut held = BTreeMap::new();
                store.for_each(|key, entry| drop(held.insert(key.to_vec(), seen(entry))));
                held
            };
            let merged: BTreeMap<_, _> = merged.iter().map(|(key, entry)| (key.clone(), seen(entry))).collect();
            prop_assert_eq!(held(&peer), merged);
            prop_assert!(peer.stale_cells().is_empty());
            prop_assert_eq!(held(&quick), held(&slow));
            prop_assert_eq!(quick.root_cell(), slow.root_cell());
            prop_assert_eq!(quick.memory_use().used_bytes, slow.memory_use().used_bytes);
            prop_assert!(quick.stale_cells().is_empty());
        }
        prop_assume!(in_place > 0);
    }
}
