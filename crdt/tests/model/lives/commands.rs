//! The commands of a client, as a single server executes them and as a replica does.
//!
//! The write with number `n` stores or adds `1 << n`, so what a key shows tells which writes it contains.

use std::collections::BTreeMap;

use bytes::Bytes;
use rumour_crdt::{
    Amount, Contents, Data, Entry, ExpiryPolicy, Field, Fields, Kind, Lattice, List, Origin, Payload, Score,
    Stamp,
};

pub(super) const TICK_MS: u64 = 10;
/// The name of the element that [`Command::IncrementField`] changes.
const COUNTED: u8 = u8::MAX;

/// A write. Times to live are in ticks, and elements are chosen by their rank modulo their count.
#[derive(Clone, Copy, Debug)]
pub(super) enum Command {
    Set(Option<u64>),
    Delete,
    Expire(Option<u64>, ExpiryPolicy),
    Increment,
    /// Adds a new element.
    Put(Kind, Option<u64>),
    IncrementField(Kind),
    Pop(usize),
    ExpireField(usize, Option<u64>),
}

/// The time and the number of a command.
#[derive(Clone, Copy)]
pub(super) struct Turn {
    pub(super) now_ms: u64,
    pub(super) number: u32,
}

/// A live key as a client sees it. A string is element 0.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Shown {
    kind: Kind,
    pub(super) at_ms: Option<u64>,
    /// The number in each element, and its expiry.
    elements: BTreeMap<u8, (i64, Option<u64>)>,
}

/// The reference: a key on a single server.
#[derive(Clone, Default)]
pub(super) struct Server(Option<Shown>);

impl Turn {
    fn amount(self) -> i64 {
        1 << self.number
    }

    /// Expiries fall between two ticks.
    fn at_ms(self, ttl: Option<u64>) -> Option<u64> {
        ttl.map(|ticks| self.now_ms + ticks * TICK_MS - 2)
    }
}

impl Shown {
    /// Returns the numbers of the writes that a key contains, as a bit set.
    pub(super) fn writes(shown: Option<&Self>) -> i64 {
        shown.iter().flat_map(|shown| shown.elements.values()).map(|(number, _)| number).sum()
    }
}

impl Command {
    /// Returns the type that the command needs and the element that it changes, or `None` if it does nothing to
    /// this key.
    fn target(self, shown: Option<&Shown>, turn: Turn) -> Option<(Kind, u8)> {
        let chosen = |rank: usize| {
            let shown = shown.filter(|shown| shown.kind != Kind::String)?;
            Some((shown.kind, *shown.elements.keys().nth(rank % shown.elements.len())?))
        };
        let (kind, name) = match self {
            Self::Set(_) | Self::Delete => return Some((Kind::String, 0)),
            Self::Expire(..) => (shown?.kind, 0),
            Self::Increment => (Kind::String, 0),
            Self::Put(kind, _) => (kind, turn.number as u8),
            Self::IncrementField(kind) => (kind, COUNTED),
            Self::Pop(rank) => chosen(rank)?,
            Self::ExpireField(rank, _) => {
                chosen(rank).filter(|(kind, name)| *kind == Kind::Map && *name != COUNTED)?
            }
        };
        shown.is_none_or(|shown| shown.kind == kind).then_some((kind, name))
    }

    /// Executes the command on a replica's entry, whose due expiries must have been applied. Returns the message
    /// for the other replicas, or `None` if nothing changed.
    pub(super) fn execute(
        self,
        entry: &mut Option<Entry>,
        turn: Turn,
        mut mint: impl FnMut(Option<Stamp>) -> Stamp,
    ) -> Option<Entry> {
        let before = shown(entry.as_ref(), turn.now_ms);
        let (kind, name) = self.target(before.as_ref(), turn)?;
        if !matches!(self, Self::Set(_) | Self::Delete | Self::Expire(..)) {
            *entry = Some(Entry::grounded(entry.take(), kind, Stamp::ZERO));
        }
        let (stamp, mut delta) = (mint(entry.as_ref().map(Entry::newest)), Contents::delta(kind));
        match self {
            Self::Set(ttl) => {
                *entry = Some(Entry::value(text(turn.amount()), turn.at_ms(ttl), stamp, entry.as_ref()));
            }
            Self::Delete => *entry = Some(Entry::tombstone(stamp, entry.as_ref())),
            Self::Expire(ttl, policy) => {
                assert!(entry.as_mut()?.set_expiry_by(policy, turn.at_ms(ttl), stamp));
            }
            _ => {
                let (data, origin) =
                    (entry.as_mut()?.contents_mut()?.data_mut(stamp), Origin { stamp, unbroken_since: 0 });
                let (amount, change) = (turn.amount(), (name, turn, origin));
                match (data, delta.data_mut(stamp)) {
                    (Data::Counter(counter), Data::Counter(delta)) => {
                        delta.join(&counter.add(Amount::Integer(amount), origin));
                    }
                    (Data::Values(fields), Data::Values(delta)) | (Data::Map(fields), Data::Map(delta)) => {
                        self.change(fields, delta, text(amount), change);
                    }
                    (Data::Set(fields), Data::Set(delta)) => self.change(fields, delta, (), change),
                    (Data::SortedSet(fields), Data::SortedSet(delta)) => {
                        self.change(fields, delta, Score(amount as f64), change);
                    }
                    _ => panic!("it was grounded as {kind:?}"),
                }
            }
        }
        // A key that begins a life is sent whole.
        let entry = entry.as_ref()?;
        Some(if before.is_some() && entry.contents().is_some() {
            entry.with_contents(delta)
        } else {
            entry.clone()
        })
    }

    fn change<P: Payload>(
        self,
        fields: &mut Fields<P>,
        delta: &mut Fields<P>,
        value: P,
        (name, turn, origin): (u8, Turn, Origin),
    ) {
        // A position, so that `Kind::Values` is a list, whose elements have a form of their own.
        let name = [&b"l"[..], &[name; 16]].concat();
        match self {
            Self::Put(_, ttl) => fields.put(&name, value, turn.at_ms(ttl), origin, delta),
            Self::IncrementField(_) => fields.add(&name, Amount::Integer(turn.amount()), origin, delta),
            Self::ExpireField(_, ttl) => {
                assert!(fields.set_expiry(&name, turn.at_ms(ttl), origin.stamp, delta));
            }
            _ => assert!(fields.remove(&name, delta)),
        }
    }
}

impl Server {
    pub(super) fn shown(&self, now_ms: u64) -> Option<Shown> {
        let is_live = |at_ms: Option<u64>| at_ms.is_none_or(|at_ms| at_ms > now_ms);
        let mut shown = self.0.clone().filter(|shown| is_live(shown.at_ms))?;
        shown.elements.retain(|_, (_, at_ms)| is_live(*at_ms));
        (!shown.elements.is_empty()).then_some(shown)
    }

    pub(super) fn execute(&mut self, command: Command, turn: Turn) {
        self.0 = self.shown(turn.now_ms);
        let Some((kind, name)) = command.target(self.0.as_ref(), turn) else { return };
        self.0.take_if(|_| matches!(command, Command::Set(_) | Command::Delete));
        let key = self.0.get_or_insert(Shown { kind, at_ms: None, elements: BTreeMap::new() });
        match command {
            Command::Delete => {}
            Command::Set(ttl) => {
                (key.at_ms, key.elements) = (turn.at_ms(ttl), [(name, (turn.amount(), None))].into());
            }
            Command::Expire(ttl, _) => key.at_ms = turn.at_ms(ttl),
            Command::Increment | Command::IncrementField(_) => {
                key.elements.entry(name).or_default().0 += turn.amount();
            }
            Command::Put(_, ttl) => _ = key.elements.insert(name, (turn.amount(), turn.at_ms(ttl))),
            Command::Pop(_) => _ = key.elements.remove(&name),
            Command::ExpireField(_, ttl) => key.elements.entry(name).or_default().1 = turn.at_ms(ttl),
        }
    }
}

fn text(number: i64) -> Bytes {
    number.to_string().into()
}

/// Returns what a client sees of an entry.
pub(super) fn shown(entry: Option<&Entry>, now_ms: u64) -> Option<Shown> {
    fn elements<P: Payload>(fields: &Fields<P>, now_ms: u64) -> BTreeMap<u8, (i64, Option<u64>)> {
        let number = |name: u8, field: &Field<P>| match field.counter() {
            Some(counter) => counter.total().integer as i64,
            None => 1 << name,
        };
        fields
            .iter(now_ms)
            .map(|(name, field)| (name[1], (number(name[1], field), field.expires_at_ms())))
            .collect()
    }
    let (entry, kind) = entry.and_then(|entry| Some((entry, entry.kind(now_ms)?)))?;
    let elements = match entry.contents().map(Contents::data) {
        Some(Data::Values(fields)) => {
            let list = List::of(fields).expect("it has elements");
            list.iter().map(|element| (element.name[1], (1 << element.name[1], None))).collect()
        }
        Some(Data::Map(fields)) => elements(fields, now_ms),
        Some(Data::Set(fields)) => elements(fields, now_ms),
        Some(Data::SortedSet(fields)) => elements(fields, now_ms),
        Some(Data::Counter(_)) | None => {
            let value = entry.live_value(now_ms).expect("it is a string");
            [(0, (String::from_utf8_lossy(&value).parse().expect("a number"), None))].into()
        }
    };
    Some(Shown { kind, at_ms: entry.expiry().at_ms, elements })
}
