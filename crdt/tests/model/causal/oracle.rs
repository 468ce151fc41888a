//! Computes the expected state of a key from only the set of operations received.
//!
//! This is the naive specification. A put or increment is present unless a received operation kills it, and
//! an operation kills whatever its writer had seen of the element. There are no dots or shares, and the only
//! merge is set union. [`epoch_of`] states which operations a replacement of the key ends.

use std::collections::BTreeMap;

use bytes::Bytes;
use rumour_crdt::{
    ActorId, Body, Contents, Counter, Data, Entry, ExpiryPolicy, Field, Fields, Hlc, Kind, Payload, Score,
    Stamp, Sum,
};

/// A set of operations, identified by their index in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ids([u64; Ids::WORDS]);

impl Ids {
    const WORDS: usize = 8;

    pub(crate) fn of(ids: impl IntoIterator<Item = usize>) -> Self {
        let mut set = Self::default();
        ids.into_iter().for_each(|id| set.insert(id));
        set
    }

    pub(crate) fn insert(&mut self, id: usize) {
        self.0[id / 64] |= 1 << (id % 64);
    }

    pub(crate) fn contains(&self, id: usize) -> bool {
        self.0[id / 64] & (1 << (id % 64)) != 0
    }

    pub(crate) fn join(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(ours, theirs)| *ours |= theirs);
    }

    pub(crate) fn is_subset(&self, other: &Self) -> bool {
        self.0.iter().zip(other.0).all(|(ours, theirs)| ours & !theirs == 0)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = usize> + '_ {
        let (mut word, mut bits) = (0, self.0[0]);
        std::iter::from_fn(move || {
            while bits == 0 {
                word += 1;
                bits = *self.0.get(word)?;
            }
            let bit = bits.trailing_zeros() as usize;
            bits &= bits - 1;
            Some(word * 64 + bit)
        })
    }
}

/// One operation.
#[derive(Clone, Debug)]
pub(crate) struct Op {
    /// The epoch in which the operation was made, or that it starts.
    pub(crate) epoch: Stamp,
    /// Equal to `epoch` for a removal that no client asked for.
    pub(crate) stamp: Stamp,
    pub(crate) what: What,
}

#[derive(Clone, Debug)]
pub(crate) enum What {
    /// Replaces the whole key; `None` deletes it.
    Write { body: Option<Bytes>, at_ms: Option<u64> },
    /// Changes the key's expiry. `kind` is the type of its contributions at that time, and `known` are the
    /// expiry changes that this one replaces.
    Expiry { at_ms: Option<u64>, kind: Option<Kind>, policy: ExpiryPolicy, known: Ids },
    /// The expiry set by the write `by` was applied.
    Expired { by: Stamp },
    /// Makes a contribution of type `kind`.
    Contribution { kind: Kind, change: Change },
}

#[derive(Clone, Debug)]
pub(crate) enum Change {
    Put {
        name: u8,
        value: u8,
        at_ms: Option<u64>,
    },
    /// An increment. `birth` is the first operation of the uninterrupted run of increments that it belongs
    /// to.
    Add {
        name: u8,
        integer: i64,
        float: f64,
        birth: usize,
    },
    /// Removes the listed operations.
    Kill(Ids),
    /// Changes the expiry of one put.
    PutExpiry {
        put: usize,
        at_ms: Option<u64>,
    },
}

impl Op {
    pub(crate) fn change(&self) -> Option<&Change> {
        match &self.what {
            What::Contribution { change, .. } => Some(change),
            _ => None,
        }
    }

    /// Returns the first operation of this increment's run, or `None` if this is no increment.
    pub(crate) fn birth(&self) -> Option<usize> {
        match self.change()? {
            Change::Add { birth, .. } => Some(*birth),
            _ => None,
        }
    }

    /// Returns the type that a client wrote, if the operation can outlive its epoch.
    fn lasting_kind(&self) -> Option<Kind> {
        match self.what {
            What::Contribution { kind, .. } if self.stamp > self.epoch => Some(kind),
            _ => None,
        }
    }

    /// Returns whether the operation still counts in `epoch`.
    pub(crate) fn counts_in(&self, epoch: Stamp) -> bool {
        self.epoch == epoch || self.lasting_kind().is_some() && self.stamp > epoch
    }
}

/// The flags in the sequence numbers of derived stamps. All releases must derive the same stamps.
const DERIVED: u64 = 1 << 63;
const SUCCESSOR: u64 = 1 << 62;

/// Returns the stamp between a write and all later writes.
pub(crate) fn just_after(stamp: Stamp) -> Stamp {
    if stamp.is_derived() { stamp } else { Stamp { seq: stamp.seq | DERIVED | SUCCESSOR, ..stamp } }
}

/// Returns the epoch after receiving these operations. The latest replacement of the key ends everything that
/// started before it. So does the latest write of a type that was not written last. A value also ends if a
/// collection was written after it.
fn epoch_of(log: &[Op], ids: &Ids) -> Stamp {
    let ops = || ids.iter().map(|id| &log[id]);
    let replaced = ops().map(|op| op.epoch).max().unwrap_or(Stamp::ZERO);
    let later = || ops().filter(|op| op.stamp > replaced && op.lasting_kind().is_some());
    let kind = later().max_by_key(|op| op.stamp).and_then(Op::lasting_kind);
    if let Some(rival) = later().filter(|op| op.lasting_kind() != kind).map(|op| op.stamp).max() {
        return just_after(rival);
    }
    let is_value =
        ops().any(|op| op.stamp == replaced && matches!(op.what, What::Write { body: Some(_), .. }));
    if is_value && kind.is_some_and(|kind| kind != Kind::String) { just_after(replaced) } else { replaced }
}

/// The expected state of a key.
#[derive(Clone, Debug)]
pub(crate) struct Seen {
    pub(crate) epoch: Stamp,
    /// The highest stamp of any operation that counts, or the epoch.
    pub(crate) newest: Stamp,
    pub(crate) body: Body,
    /// Whether the epoch's write stored a value, even if that has expired.
    pub(crate) is_value: bool,
    pub(crate) at_ms: Option<u64>,
    pub(crate) expiry_stamp: Stamp,
    /// The stamp of the latest expiry, which under some policies is not the winning one.
    pub(crate) last_expiry: Stamp,
    /// Number of concurrent expiries. All last-writer expiries together count as one.
    pub(crate) rivals: usize,
    pub(crate) kind: Option<Kind>,
    pub(crate) elements: BTreeMap<u8, Element>,
}

/// An element of a collection. A counter is element 0.
#[derive(Clone, Debug, Default)]
pub(crate) struct Element {
    /// The puts, keyed by stamp.
    pub(crate) puts: BTreeMap<Stamp, SeenPut>,
    pub(crate) adds: Vec<usize>,
    pub(crate) total: Sum,
}

#[derive(Clone, Debug)]
pub(crate) struct SeenPut {
    pub(crate) op: usize,
    pub(crate) value: u8,
    pub(crate) at_ms: Option<u64>,
}

impl Element {
    pub(crate) fn is_due(&self, now_ms: u64) -> bool {
        self.puts.last_key_value().is_some_and(|(_, put)| put.at_ms.is_some_and(|at_ms| at_ms <= now_ms))
    }

    /// Returns all operations that make up the element.
    pub(crate) fn ops(&self) -> impl Iterator<Item = usize> + '_ {
        self.puts.values().map(|put| put.op).chain(self.adds.iter().copied())
    }
}

/// Returns the expected state after receiving these operations.
pub(crate) fn seen<'a>(log: &'a [Op], ids: &Ids) -> Seen {
    let epoch = epoch_of(log, ids);
    let all = || ids.iter().map(|id| (id, &log[id]));
    let ops = || all().filter(|(_, op)| op.counts_in(epoch));
    let (mut value, mut at_ms, mut expiry_stamp) = (None, None, epoch);
    for (_, op) in ops() {
        if let What::Write { body, at_ms: first } = &op.what {
            value.clone_from(body);
            at_ms = *first;
        }
    }
    // The candidates are the last-writer expiry, unless an expiry under another policy replaced it, and all
    // other expiries that were not replaced.
    let ends = || {
        ops().filter_map(|(id, op)| match &op.what {
            What::Expiry { at_ms, policy, known, .. } => Some((id, op.stamp, *at_ms, *policy, known)),
            _ => None,
        })
    };
    let is_last = |policy: &ExpiryPolicy| *policy == ExpiryPolicy::LastWriter;
    let last = ends().filter(|(.., policy, _)| is_last(policy)).max_by_key(|(_, stamp, ..)| *stamp);
    // Several replicas may derive the same removal of an expiry.
    let includes = |known: &Ids, stamp: Stamp| known.iter().any(|id| log[id].stamp == stamp);
    if let Some((_, stamp, changed, ..)) = last {
        (at_ms, expiry_stamp) = (changed, stamp);
    }
    let replaced_last = |(_, _, _, policy, known): &(usize, Stamp, Option<u64>, ExpiryPolicy, &Ids)| {
        !is_last(policy) && last.is_none_or(|(_, stamp, ..)| includes(known, stamp))
    };
    let others = ends()
        .filter(|(id, _, _, policy, _)| !is_last(policy) && !ends().any(|(.., known)| known.contains(*id)));
    let mut candidates: Vec<_> = others.map(|(_, stamp, at_ms, policy, _)| (stamp, at_ms, policy)).collect();
    if !ends().any(|end| replaced_last(&end)) {
        candidates.push((expiry_stamp, at_ms, ExpiryPolicy::LastWriter));
    }
    let length = |at_ms: Option<u64>| at_ms.unwrap_or(u64::MAX);
    candidates.sort_by_key(|(stamp, ..)| *stamp);
    let rivals = candidates.len();
    let end = match candidates
        .iter()
        .map(|(.., policy)| *policy)
        .max()
        .expect("the highest was replaced by none")
    {
        ExpiryPolicy::LastWriter => candidates.last(),
        ExpiryPolicy::Longest => candidates.iter().max_by_key(|(_, at_ms, _)| length(*at_ms)),
        ExpiryPolicy::Shortest => candidates.iter().rev().min_by_key(|(_, at_ms, _)| length(*at_ms)),
    };
    if let Some((stamp, end, _)) = end {
        (at_ms, expiry_stamp) = (*end, *stamp);
    }
    let expired = all().any(|(_, op)| matches!(&op.what, What::Expired { by } if *by == expiry_stamp));
    let of_expiry = |op: &Op| if let What::Expiry { kind, .. } = op.what { kind } else { None };
    let kind = ops()
        .find_map(|(_, op)| op.lasting_kind())
        .or_else(|| ops().filter_map(|(_, op)| of_expiry(op)).max());
    let change_of = |(id, op): (usize, &'a Op)| Some((id, op.stamp, op.change()?));
    let changes = || ops().filter_map(change_of);
    let mut killed = Ids::default();
    for (id, _, change) in all().filter_map(change_of) {
        match change {
            Change::Kill(kills) => killed.join(kills),
            // A run of increments ends as a whole.
            Change::Add { birth, .. } if log[*birth].stamp <= epoch => killed.insert(id),
            _ => {}
        }
    }
    let mut elements: BTreeMap<u8, Element> = BTreeMap::new();
    for (id, stamp, change) in changes().filter(|(id, ..)| !killed.contains(*id)) {
        match change {
            Change::Put { name, value, at_ms } => {
                let ends = changes().filter_map(|(_, stamp, change)| match change {
                    Change::PutExpiry { put, at_ms } if *put == id => Some((stamp, *at_ms)),
                    _ => None,
                });
                let at_ms = ends.max().map_or(*at_ms, |(_, at_ms)| at_ms);
                let put = SeenPut { op: id, value: *value, at_ms };
                elements.entry(*name).or_default().puts.insert(stamp, put);
            }
            Change::Add { name, integer, float, .. } => {
                let element = elements.entry(*name).or_default();
                element.adds.push(id);
                element.total.integer += i128::from(*integer);
                element.total.float += float;
            }
            Change::Kill(_) | Change::PutExpiry { .. } => {}
        }
    }
    let (is_value, newest) = (value.is_some(), ops().map(|(_, op)| op.stamp).fold(epoch, Stamp::max));
    let last_expiry = ends().map(|(_, stamp, ..)| stamp).fold(epoch, Stamp::max);
    let body = match value {
        _ if expired => Body::Expired,
        Some(value) => Body::Value(value),
        None => Body::Tombstone,
    };
    Seen { epoch, newest, body, is_value, at_ms, expiry_stamp, last_expiry, rivals, kind, elements }
}

impl Seen {
    pub(crate) fn is_visible(&self) -> bool {
        match self.body {
            Body::Value(_) => true,
            Body::Tombstone => !self.elements.is_empty(),
            Body::Expired => false,
        }
    }

    /// Returns the epoch that follows the expiry at `at_ms`.
    pub(crate) fn epoch_after(&self, at_ms: u64) -> Stamp {
        let (set, time) = (self.expiry_stamp, Hlc::from_parts(at_ms, 0).max(self.last_expiry.time));
        let (actor, seq) = (ActorId::new(!set.writer().get()), set.seq & !SUCCESSOR | DERIVED);
        Stamp { time: Hlc::from_bits(time.bits() + 1), actor, seq }
    }

    /// Asserts that everything observable in `entry` matches this expected state.
    pub(crate) fn assert_is(&self, entry: &Entry) {
        assert_eq!((entry.stamp(), entry.newest()), (self.epoch, self.newest));
        assert_eq!(*entry.body(), self.body);
        assert_eq!((entry.expiry().at_ms, entry.expiry().stamp), (self.at_ms, self.expiry_stamp));
        assert_eq!(entry.is_visible(), self.is_visible());
        assert_eq!(entry.contents().map(Contents::kind), self.kind);
        assert_eq!(entry.live_value(0), self.text(), "{self:?}");
        let Some(contents) = entry.contents() else { return };
        assert_eq!(contents.data().len(), self.elements.len());
        match contents.data() {
            Data::Counter(counter) => {
                let element = self.elements.get(&0);
                assert_eq!(counter.total(), element.map_or_default(|element| element.total));
                assert_eq!(counter.is_active(), element.is_some());
            }
            Data::Set(fields) => self.assert_fields(fields, |_| ()),
            Data::Values(fields) | Data::Map(fields) => self.assert_fields(fields, text),
            Data::SortedSet(fields) => {
                self.assert_fields(fields, score);
                let mut order: Vec<_> =
                    self.elements.iter().map(|(name, element)| (element.score(), name)).collect();
                order.sort_by(|one, two| one.partial_cmp(two).expect("scores are numbers"));
                let order = order.into_iter().map(|(score, name)| (score, vec![*name]));
                assert!(fields.index().iter().map(|(score, name)| (score, name.to_vec())).eq(order));
            }
        }
    }

    fn text(&self) -> Option<Bytes> {
        let counted = (self.kind == Some(Kind::String)).then(|| self.elements.get(&0)).flatten();
        let base: i128 = match &self.body {
            Body::Value(value) => match counted {
                None => return Some(value.clone()),
                Some(_) => std::str::from_utf8(value).ok()?.parse().ok()?,
            },
            Body::Tombstone => 0,
            Body::Expired => return None,
        };
        let Sum { integer, float } = counted?.total;
        let text = if float == 0.0 {
            (base + integer).to_string()
        } else {
            ((base + integer) as f64 + float).to_string()
        };
        Some(text.into())
    }

    fn assert_fields<P: Payload>(&self, fields: &Fields<P>, value: impl Fn(u8) -> P) {
        assert!(!fields.is_delta());
        assert_eq!(fields.iter(0).count(), self.elements.len());
        let ends = |element: &Element| element.puts.values().any(|put| put.at_ms.is_some());
        assert_eq!(fields.has_expiries(), self.elements.values().any(ends));
        for (name, element) in &self.elements {
            let field: &Field<P> = fields.get(&[*name], 0).expect("the element is there");
            assert_eq!(field.puts().len(), element.puts.len());
            for put in field.puts() {
                let expected = &element.puts[&put.stamp];
                assert_eq!(put.value, value(expected.value));
                assert_eq!(put.expires_at_ms(), expected.at_ms);
            }
            assert_eq!(
                field.top().map(|top| top.stamp),
                element.puts.last_key_value().map(|(stamp, _)| *stamp)
            );
            let counter = field.counter();
            assert_eq!(counter.map_or_default(Counter::total), element.total);
            assert_eq!(counter.is_some_and(Counter::is_active), !element.adds.is_empty());
        }
    }
}

impl Element {
    fn score(&self) -> f64 {
        let put = self.puts.last_key_value().map_or(0.0, |(_, put)| score(put.value).0);
        put + self.total.integer as f64 + self.total.float
    }
}

pub(crate) fn text(value: u8) -> Bytes {
    Bytes::from(value.to_string())
}

/// Maps a value to a positive or negative multiple of 0.25, so that sums are exact.
pub(crate) fn score(value: u8) -> Score {
    Score((f64::from(value) - 100.0) / 4.0)
}
