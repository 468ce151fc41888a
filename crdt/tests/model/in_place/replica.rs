//! A replica of one key that makes every change twice: on an entry, which is the oracle, and through a draft.

use bytes::Bytes;
use rumour_crdt::{
    ActorId, Amount, Contents, Data, Draft, Entry, Fields, Kind, Lattice, Merged, Minter, Origin,
    PackedEntry, Payload, PayloadRef, Score, Scratch, Splice, Stamp, WriteRecord,
};

use crate::packed::assert_same;

/// What new contributions get as their `unbroken_since`.
const UNBROKEN_SINCE: u64 = 2;
static VALUE: [u8; 900] = [b'7'; 900];

type Shortcut<'a> = dyn FnMut(&Splice<'_>, &mut Vec<u8>) -> Option<u64> + 'a;

#[derive(Clone, Debug)]
pub(super) enum Write {
    /// A number as a value, with a time to live.
    Set(u8, Option<u64>),
    Delete,
    Expire(Option<u64>),
    /// Changes of elements by name. For a counter, each is an increment.
    Contribute(Kind, Vec<(u8, Change)>),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    /// A value of this length, or this score.
    Put(usize),
    Remove,
    Add(Amount),
}

#[derive(Clone)]
pub(super) enum Stored {
    Absent,
    Packed(Vec<u8>),
    Whole(Entry),
}

pub(super) struct Replica {
    minter: Minter,
    oracle: Option<Entry>,
    stored: Stored,
    actors: Vec<ActorId>,
    scratch: Scratch,
    /// The writes before this time count as merged.
    pub(super) merged_until_ms: u64,
    /// The numbers of writes and of merges that have taken one pass.
    pub(super) shortcuts: [usize; 2],
}

impl Change {
    fn amount(self) -> Amount {
        if let Self::Add(by) = self { by } else { Amount::Integer(1) }
    }

    fn apply<P: Payload>(
        self,
        name: u8,
        value: impl Fn(usize) -> P,
        origin: Origin,
        [fields, delta]: [&mut Fields<P>; 2],
    ) {
        match self {
            Self::Put(number) => fields.put(&[name], value(number), None, origin, delta),
            Self::Remove => _ = fields.remove(&[name], delta),
            Self::Add(by) => fields.add(&[name], by, origin, delta),
        }
    }

    fn apply_to_entry(self, name: u8, stamp: Stamp, contents: &mut Contents, delta: &mut Contents) {
        let origin = Origin { stamp, unbroken_since: contents.unbroken_since() };
        match (contents.data_mut(stamp), delta.data_mut(stamp)) {
            (Data::Counter(ours), Data::Counter(delta)) => _ = delta.join(&ours.add(self.amount(), origin)),
            (Data::Set(ours), Data::Set(delta)) => self.apply(name, |_| (), origin, [ours, delta]),
            (Data::SortedSet(ours), Data::SortedSet(delta)) => {
                self.apply(name, |n| Score(n as f64), origin, [ours, delta]);
            }
            (Data::Map(ours), Data::Map(delta)) => {
                self.apply(name, |len| Bytes::from_static(&VALUE[..len]), origin, [ours, delta]);
            }
            _ => unreachable!("no other type is written"),
        }
    }

    fn apply_to_draft(self, name: u8, stamp: Stamp, kind: Kind, draft: &mut Draft<'_>) {
        match (self, kind) {
            (_, Kind::String) => draft.add(self.amount(), stamp),
            (Self::Put(number), _) => _ = draft.put(&[name], payload(kind, number), stamp),
            (Self::Remove, _) => draft.remove(&[name], stamp),
            (Self::Add(by), _) => draft.increment(&[name], by, stamp),
        }
    }
}

fn payload(kind: Kind, number: usize) -> PayloadRef<'static> {
    match kind {
        Kind::Set => PayloadRef::Member,
        Kind::SortedSet => PayloadRef::Score(number as f64),
        _ => PayloadRef::Bytes(&VALUE[..number]),
    }
}

fn has_element(entry: &Entry, name: u8) -> bool {
    let mut is_found = false;
    entry.contents().into_iter().for_each(|it| it.data().read_element(&[name], 0, &mut |_| is_found = true));
    is_found
}

/// Returns the value of a counter, or of a field of a map.
fn text_of(entry: &Entry, field: Option<&[u8]>) -> Option<Bytes> {
    match field {
        Some(name) => entry.map()?.get(name, 0).map(rumour_crdt::Field::text),
        None => entry.live_value(0),
    }
}

fn intern(actors: &mut Vec<ActorId>, actor: ActorId) -> Option<u16> {
    let number = actors.iter().position(|known| *known == actor).unwrap_or(actors.len());
    actors.extend((number == actors.len()).then_some(actor));
    number.try_into().ok()
}

impl Replica {
    pub(super) fn new(actor: ActorId) -> Self {
        let (minter, scratch) = (Minter::new(actor), Scratch::default());
        let (stored, actors) = (Stored::Absent, Vec::new());
        Self { minter, oracle: None, stored, actors, scratch, merged_until_ms: 0, shortcuts: [0; 2] }
    }

    /// Returns the entry to send and whether a draft has covered the write, unless the write does not apply.
    pub(super) fn write(&mut self, write: &Write, now_ms: u64) -> Option<(Entry, bool)> {
        self.expire(now_ms);
        let (held, writer) = (self.oracle.clone(), self.minter.actor());
        let visible = held.as_ref().filter(|held| held.is_visible());
        let above =
            held.as_ref().map(|held| Entry::grounded(Some(held.clone()), Kind::Set, Stamp::ZERO).newest());
        let stamps = [(); 3].map(|()| self.minter.mint(now_ms, above.max(held.as_ref().map(Entry::newest))));
        let (mut text, mut changes) = (String::new(), Vec::new());
        let end = |ttl_ms: &Option<u64>| ttl_ms.map(|ttl_ms| now_ms + ttl_ms);
        // The other replicas keep their spent shares, as during an upgrade.
        let drops_shares = writer.get() % 2 == 1;
        let (after, delta) = match write {
            Write::Set(value, ttl_ms) => {
                text = value.to_string();
                (Entry::value(text.clone().into(), end(ttl_ms), stamps[0], held.as_ref()), None)
            }
            Write::Delete => (Entry::tombstone(stamps[0], Some(visible?)), None),
            Write::Expire(ttl_ms) => {
                let mut entry = visible?.clone();
                assert!(entry.set_expiry(end(ttl_ms), stamps[0]));
                let delta = entry.contents().map(|contents| Contents::delta(contents.kind()));
                (entry, delta)
            }
            Write::Contribute(kind, all) => {
                let applies = |(name, change): &&(u8, Change)| {
                    !matches!(change, Change::Remove)
                        || *kind == Kind::String
                        || visible.is_some_and(|it| has_element(it, *name))
                };
                changes.extend(all.iter().filter(applies).copied().zip(stamps));
                if changes.is_empty() || visible.is_some_and(|held| held.kind(now_ms) != Some(*kind)) {
                    return None;
                }
                let (mut entry, mut delta) =
                    (Entry::grounded(held.clone(), *kind, Stamp::ZERO), Contents::delta(*kind));
                let contents = entry.contents_mut()?;
                if held.as_ref().is_none_or(|held| held.contents().is_none()) {
                    contents.set_unbroken_since(UNBROKEN_SINCE);
                }
                changes.iter().for_each(|((name, change), stamp)| {
                    change.apply_to_entry(*name, *stamp, contents, &mut delta);
                    if drops_shares {
                        let origin = Origin { stamp: *stamp, unbroken_since: contents.unbroken_since() };
                        contents.drop_own_shares(origin, Some(&mut delta));
                    }
                });
                (entry, visible.map(|_| delta))
            }
        };
        let sent = delta.map_or_else(|| after.clone(), |delta| after.with_contents(delta));
        let (mut out, mut recorded) = (Vec::new(), None);
        let mut stored = self.rewrite(text.as_bytes(), |draft, text| {
            draft.start_recording();
            match write {
                Write::Set(_, ttl_ms) => {
                    draft.replace((Some(text), end(ttl_ms)), writer, &mut |_| stamps[0]).then_some(())?;
                }
                Write::Delete => draft.replace((None, None), writer, &mut |_| stamps[0]).then_some(())?,
                Write::Expire(ttl_ms) => draft.set_expiry(end(ttl_ms), stamps[0]),
                Write::Contribute(kind, _) => {
                    (!drops_shares || draft.drop_own_shares(|| stamps[0].dot())).then_some(())?;
                    draft.ground(*kind, || (Stamp::ZERO, UNBROKEN_SINCE)).then_some(())?;
                    changes.iter().for_each(|((name, change), stamp)| {
                        change.apply_to_draft(*name, *stamp, *kind, draft);
                    });
                }
            }
            recorded = draft
                .record(&mut out)
                .map(|record| (record.to_entry(), record.epoch(), record.newest(), record.is_delta()));
            Some(())
        });
        let is_in_place = stored.is_some();
        if is_in_place {
            let has_record = WriteRecord::encode(&sent, writer, &mut Vec::new());
            assert_eq!(
                recorded,
                has_record.then(|| (sent.clone(), sent.stamp(), sent.newest(), sent.is_delta()))
            );
        }
        if let (Write::Contribute(kind, _), [((name, change), stamp)]) = (write, &changes[..]) {
            let name = [*name];
            let spliced = self.shortcut(&mut |key, packed| {
                assert_eq!(
                    Some((key.epoch(), key.newest())),
                    held.as_ref().map(|it| (it.stamp(), it.newest()))
                );
                let (record, version) = match (*change, *kind) {
                    (Change::Put(number), Kind::Set | Kind::SortedSet | Kind::Map) => {
                        let put = key.put(writer, &name, payload(*kind, number))?;
                        assert_eq!(put.is_new(), !has_element(visible?, name[0]));
                        (
                            put.record(*stamp, &mut out).map(|record| record.to_entry()),
                            put.pack(*stamp, packed),
                        )
                    }
                    (_, Kind::String) | (Change::Add(_), _) => {
                        let Amount::Integer(by) = change.amount() else { return None };
                        let field = (*kind != Kind::String).then_some(&name[..]);
                        key.increment(writer, field, by, |increment, value| {
                            assert_eq!(Some(value.to_string().into()), text_of(&after, field));
                            let record = increment.record(*stamp, &mut out).map(|record| record.to_entry());
                            (record, increment.pack(*stamp, packed))
                        })?
                    }
                    _ => return None,
                };
                assert_eq!(record, Some(sent.clone()));
                Some(version)
            });
            spliced.iter().for_each(|(stored, version)| self.assert_holds_version(stored, *version, &after));
            self.shortcuts[0] += usize::from(spliced.is_some());
            // The next changes start from the spliced bytes, which may differ from those of the draft.
            stored.iter().for_each(|stored| self.assert_holds(stored, &after));
            stored = spliced.map(|(stored, _)| stored).or(stored);
        }
        self.adopt(after, stored);
        Some((sent, is_in_place))
    }

    /// Merges an entry, which `record` encodes. Returns the result if a draft has covered the merge.
    pub(super) fn receive(
        &mut self,
        entry: &Entry,
        record: Option<WriteRecord<'_>>,
        now_ms: u64,
    ) -> Option<Merged> {
        self.expire(now_ms);
        record.into_iter().for_each(|record| assert_eq!(record.to_entry(), *entry));
        let (stored, merged) = record.and_then(|record| self.merge_copy(record, now_ms)).unzip();
        self.adopt(self.merge_generally(entry, now_ms).0, stored);
        merged
    }

    /// Merges a record into a copy of the state, and asserts that the general merge has the same results.
    pub(super) fn merge_copy(&mut self, record: WriteRecord<'_>, now_ms: u64) -> Option<(Stored, Merged)> {
        let (until_ms, entry, mut merged) = (self.merged_until_ms, record.to_entry(), None);
        let has_merged = |stamp: Stamp| stamp.time.millis() < until_ms;
        let mut by_shortcut = None;
        let shortcut = self.shortcut(&mut |key, packed| {
            let (version, merged) = key.merge(&record, now_ms, &has_merged, packed)?;
            by_shortcut = Some(merged);
            Some(version)
        });
        let stored = self.rewrite(&record, |draft, record| {
            merged = draft.merge(record, (now_ms, UNBROKEN_SINCE), &has_merged);
            merged.as_ref().map(drop)
        });
        assert!(stored.is_some() || shortcut.is_none(), "one pass covers more than a draft");
        let stored = stored?;
        assert_eq!(
            entry.without_removed(self.oracle.as_ref(), now_ms, has_merged),
            None,
            "the fence applies"
        );
        assert!(self.oracle.is_some() || !entry.is_delta(), "a delta has started a key");
        let (after, expected) = self.merge_generally(&entry, now_ms);
        assert_eq!(merged.as_ref(), Some(&expected));
        self.assert_holds(&stored, &after);
        let Some((spliced, version)) = shortcut else { return Some((stored, expected)) };
        assert_eq!(by_shortcut.as_ref(), Some(&expected));
        self.assert_holds_version(&spliced, version, &after);
        self.shortcuts[1] += 1;
        Some((spliced, expected))
    }

    /// Applies a change in one pass to a copy of the stored state. Returns the copy and its version.
    fn shortcut(&self, change: &mut Shortcut<'_>) -> Option<(Stored, u64)> {
        let Stored::Packed(bytes) = &self.stored else { return None };
        let (actor, mut packed) = (|at: u16| self.actors[usize::from(at)], Vec::new());
        let version = change(&Splice::open(&PackedEntry::new(bytes), &actor)?, &mut packed)?;
        Some((Stored::Packed(packed), version))
    }

    fn assert_holds_version(&self, stored: &Stored, version: u64, expected: &Entry) {
        self.assert_holds(stored, expected);
        assert_eq!(version, expected.version());
    }

    fn merge_generally(&self, incoming: &Entry, now_ms: u64) -> (Entry, Merged) {
        let mut incoming = incoming.clone();
        incoming.expire(now_ms);
        incoming.contents_mut().into_iter().for_each(|contents| contents.set_unbroken_since(UNBROKEN_SINCE));
        let Some(mut held) = self.oracle.clone() else {
            incoming.settle();
            return (incoming, Merged { changed: true, ..Merged::default() });
        };
        let life_ms = now_ms.max(held.newest().max(incoming.newest()).time.millis());
        let merged = held.receive(&incoming, life_ms);
        (held, merged)
    }

    /// Applies `change` to a draft of a copy of the stored state. Returns the copy if the draft has covered the change.
    fn rewrite<I: ?Sized>(
        &mut self,
        input: &I,
        change: impl for<'d> FnOnce(&mut Draft<'d>, &'d I) -> Option<()>,
    ) -> Option<Stored> {
        let (mut stored, known, scratch) = (self.stored.clone(), self.actors.clone(), &mut self.scratch);
        let mut draft = match (&mut stored, &self.oracle) {
            (Stored::Whole(entry), _) => Draft::of_entry(entry, scratch)?,
            (_, Some(held)) if held.is_plain() && !held.is_visible() => {
                Draft::of_register(held.header()?, scratch)
            }
            (Stored::Packed(bytes), _) => {
                Draft::of_packed(&PackedEntry::new(bytes), &|at| known[usize::from(at)], scratch)?
            }
            (Stored::Absent, _) => Draft::absent(scratch),
        };
        change(&mut draft, input)?;
        let (described, mut bytes) = ((draft.version(), draft.newest(), draft.is_visible()), Vec::new());
        let is_packed = draft.large_bytes().is_none();
        if is_packed && !draft.pack(&mut bytes, &mut |actor| intern(&mut self.actors, actor)) {
            return None;
        }
        drop(draft);
        let stored = if is_packed { Stored::Packed(bytes) } else { stored };
        let entry = self.unpack(&stored);
        assert_eq!(described, (entry.version(), entry.newest(), entry.is_visible()));
        Some(stored)
    }

    fn expire(&mut self, now_ms: u64) {
        if let Some(mut entry) = self.oracle.take_if(|held| held.clone().expire(now_ms)) {
            entry.expire(now_ms);
            self.adopt(entry, None);
        }
    }

    /// Makes `entry` the state. `stored` is what a draft has made of it.
    fn adopt(&mut self, entry: Entry, stored: Option<Stored>) {
        stored.iter().for_each(|stored| self.assert_holds(stored, &entry));
        self.stored = stored.unwrap_or_else(|| {
            let mut bytes = Vec::new();
            if entry.pack(&mut bytes, &mut |actor| intern(&mut self.actors, actor)) {
                Stored::Packed(bytes)
            } else {
                Stored::Whole(entry.clone())
            }
        });
        // Only the stored form keeps the order of the elements of a collection that has shrunk.
        self.oracle = Some(if entry.may_pack() { self.unpack(&self.stored) } else { entry });
    }

    fn unpack(&self, stored: &Stored) -> Entry {
        match stored {
            Stored::Packed(bytes) => PackedEntry::new(bytes).unpack(&|at| self.actors[usize::from(at)]),
            Stored::Whole(entry) => entry.clone(),
            Stored::Absent => unreachable!("the key was written"),
        }
    }

    fn assert_holds(&self, stored: &Stored, expected: &Entry) {
        let entry = self.unpack(stored);
        assert_same(&entry, expected);
        let Stored::Packed(bytes) = stored else { return };
        let (packed, actor) = (PackedEntry::new(bytes), |at: u16| self.actors[usize::from(at)]);
        assert_eq!((packed.text(&actor), packed.newest(&actor)), (expected.live_value(0), expected.newest()));
        assert_eq!(packed.has_spent_shares(), expected.contents().is_some_and(Contents::has_spent_shares));
        assert_eq!(entry.payload_bytes(), expected.payload_bytes());
        for name in (0..8).map(|name| [name]) {
            let element = packed.element(&name, &actor);
            assert_eq!(element.is_some(), has_element(expected, name[0]));
            if let Some(map) = expected.map() {
                assert_eq!(element.map(|it| it.text()), map.get(&name, 0).map(rumour_crdt::Field::text));
            } else if let Some(set) = expected.sorted() {
                assert_eq!(element.map(|it| it.score()), set.get(&name, 0).map(rumour_crdt::Field::score));
            }
        }
    }
}
