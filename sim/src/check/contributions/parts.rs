//! Takes an entry apart into the values, puts and shares of counters that it holds.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use rumour_crdt::{
    Body, Contents, Counter, Data, Entry, Field, FieldName, Fields, Kind, Payload, Score, Stamp,
};

/// The visible contents of a key: element names with their values as text. A string or a counter is stored under
/// the empty name, and set members have an empty value.
pub(crate) type Shown = BTreeMap<Bytes, Bytes>;

/// One part of an entry, which may be hidden by the entry's expiry.
pub(super) enum Part<'a> {
    /// The write of the epoch, which may have been a value.
    Value(Stamp),
    Put {
        name: &'a [u8],
        stamp: Stamp,
        text: &'a dyn Fn() -> Bytes,
    },
    /// The increments of one actor whose sequence numbers are `counted`. The share began with `started`.
    Share {
        name: &'a [u8],
        started: Stamp,
        counted: RangeInclusive<u64>,
    },
}

/// Calls `visit` for each part of a state or a delta.
pub(super) fn visit_parts(entry: &Entry, visit: &mut dyn FnMut(Part<'_>)) {
    if *entry.body() != Body::Tombstone {
        visit(Part::Value(entry.stamp()));
    }
    match entry.contents().map(Contents::data) {
        None => {}
        Some(Data::Counter(counter)) => visit_shares(b"", counter, visit),
        Some(Data::Set(fields)) => visit_fields(fields, |()| Bytes::new(), visit),
        Some(Data::SortedSet(fields)) => visit_fields(fields, |Score(score)| score.to_string().into(), visit),
        Some(Data::Map(fields) | Data::Values(fields)) => visit_fields(fields, Bytes::clone, visit),
    }
}

fn visit_shares(name: &[u8], counter: &Counter, visit: &mut dyn FnMut(Part<'_>)) {
    counter.shares().for_each(|(started, counted)| visit(Part::Share { name, started, counted }));
}

fn visit_fields<P: Payload>(fields: &Fields<P>, text: fn(&P) -> Bytes, visit: &mut dyn FnMut(Part<'_>)) {
    for (name, field) in fields.iter(0) {
        for put in field.puts() {
            visit(Part::Put { name, stamp: put.stamp, text: &|| text(&put.value) });
        }
        field.counter().into_iter().for_each(|counter| visit_shares(name, counter, visit));
    }
    for element in fields.plain() {
        let text = &|| Bytes::copy_from_slice(element.value);
        visit(Part::Put { name: element.name, stamp: element.stamp, text });
    }
}

/// Returns the sum of the increments of a counter, or of one of a collection's elements.
pub(super) fn total(entry: &Entry, name: &[u8]) -> i128 {
    let counter = match entry.contents().map(Contents::data) {
        Some(Data::Counter(counter)) => Some(counter),
        Some(Data::SortedSet(fields)) => fields.get(name, 0).and_then(Field::counter),
        Some(Data::Map(fields)) => fields.get(name, 0).and_then(Field::counter),
        _ => None,
    };
    counter.map(Counter::total).map_or(0, |sum| sum.integer + sum.float as i128)
}

/// Returns the visible contents of one node's entry at `now_ms`.
pub(crate) fn shown_of(entry: &Entry, now_ms: u64) -> Shown {
    let nothing = |name: &FieldName| (Bytes::copy_from_slice(name), Bytes::new());
    let texts = |fields: &Fields<Bytes>| -> Shown {
        let table = fields.iter(now_ms).map(|(name, field)| (Bytes::copy_from_slice(name), field.text()));
        let plain = fields.plain().map(|one| [one.name, one.value].map(Bytes::copy_from_slice).into());
        table.chain(plain).collect()
    };
    match entry.kind(now_ms) {
        None => Shown::new(),
        Some(Kind::String) => entry.live_value(now_ms).map(|text| (Bytes::new(), text)).into_iter().collect(),
        Some(Kind::Set) => entry
            .members()
            .into_iter()
            .flat_map(|set| set.iter(now_ms))
            .map(|(name, _)| nothing(name))
            .collect(),
        Some(Kind::SortedSet) => {
            let members = entry.sorted().into_iter().flat_map(|sorted| sorted.index().iter());
            members.map(|(score, name)| (Bytes::copy_from_slice(name), score.to_string().into())).collect()
        }
        Some(Kind::Map | Kind::Values) => entry.map().or_else(|| entry.values()).map_or_default(texts),
    }
}
