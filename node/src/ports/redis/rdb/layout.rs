//! Parses the value of a key, in every layout that servers write.

use std::collections::BTreeMap;
use std::io::BufRead;

use super::collector::Collector;
use super::input::Input;
use super::packed::{Items, Packing, number, with_items};
use super::{Element, Error, Kind, SizeLimits, Unsupported, Value, skip, stream};
use crate::engine::{KEY_BYTES_LIMIT, PAYLOAD_BYTES_LIMIT, element_bytes};

/// The type codes that are also written.
pub(super) const STRING: u8 = 0;
pub(super) const LIST: u8 = 1;
pub(super) const SET: u8 = 2;
pub(super) const HASH: u8 = 4;
pub(super) const SORTED_SET: u8 = 5;
pub(super) const STREAM: u8 = 19;
pub(super) const STREAM_WITH_ACTIVE_TIMES: u8 = 21;
pub(super) const VALKEY_EXPIRING_HASH: u8 = 22;
pub(super) const EXPIRING_HASH: u8 = 24;
/// In Redis, this code precedes the type code of a key that modules have attached data to.
pub(super) const KEY_METADATA: u8 = 243;

/// The result of reading a value. The inner error is the reason for skipping the key, after which parsing
/// continues.
pub(super) type Read = Result<Result<Value, Unsupported>, Error>;

/// The RDB variant. Since Valkey 9, Redis and Valkey use the same codes for different record types.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    Redis,
    Valkey,
}

#[derive(Clone, Copy)]
pub(super) enum Layout {
    String,
    Set,
    SortedSet,
    SortedSetWithTextScores,
    Hash,
    RedisExpiringHash,
    ValkeyExpiringHash,
    TemplateHash,
    Packed(Kind, Packing),
    PackedExpiringHash,
    PackedTemplateHash,
    List,
    PackedList,
    ListOfZiplists,
    ListOfParts,
    Stream { version: u8 },
    Array,
    PathHash,
    Module,
}

/// Lists of field names shared by many hashes, which Redis 8.10 writes only once.
#[derive(Default)]
pub(super) struct Templates {
    by_id: BTreeMap<u64, Vec<Vec<u8>>>,
    bytes: usize,
}

impl Layout {
    pub(super) fn of(code: u8, dialect: Dialect) -> Result<Self, Error> {
        Ok(match (code, dialect) {
            (STRING, _) => Self::String,
            (LIST, _) => Self::List,
            (SET, _) => Self::Set,
            (3, _) => Self::SortedSetWithTextScores,
            (HASH, _) => Self::Hash,
            (SORTED_SET, _) => Self::SortedSet,
            (7, _) => Self::Module,
            (10, _) => Self::PackedList,
            (11, _) => Self::Packed(Kind::Set, Packing::Intset),
            (12, _) => Self::Packed(Kind::SortedSet, Packing::Ziplist),
            (13, _) => Self::Packed(Kind::Hash, Packing::Ziplist),
            (14, _) => Self::ListOfZiplists,
            (15, _) => Self::Stream { version: 1 },
            (16, _) => Self::Packed(Kind::Hash, Packing::Listpack),
            (17, _) => Self::Packed(Kind::SortedSet, Packing::Listpack),
            (18, _) => Self::ListOfParts,
            (STREAM, _) => Self::Stream { version: 2 },
            (20, _) => Self::Packed(Kind::Set, Packing::Listpack),
            (STREAM_WITH_ACTIVE_TIMES, _) => Self::Stream { version: 3 },
            (VALKEY_EXPIRING_HASH, Dialect::Valkey) => Self::ValkeyExpiringHash,
            (23, Dialect::Valkey) => Self::PathHash,
            (EXPIRING_HASH, Dialect::Redis) => Self::RedisExpiringHash,
            (25, Dialect::Redis) => Self::PackedExpiringHash,
            (26, Dialect::Redis) => Self::Stream { version: 4 },
            (27, Dialect::Redis) => Self::Stream { version: 5 },
            (28, Dialect::Redis) => Self::Array,
            (30, Dialect::Redis) => Self::PackedTemplateHash,
            (32, Dialect::Redis) => Self::TemplateHash,
            _ => return Err(Error::UnknownType(code)),
        })
    }

    pub(super) fn read(self, input: &mut Input<impl BufRead>, templates: &Templates) -> Read {
        let limits = input.limits;
        match self {
            Self::String => string(input),
            Self::Set => counted(input, Kind::Set, |input| Ok(lasting(name(input)?, Vec::new()))),
            Self::SortedSet => counted(input, Kind::SortedSet, |input| {
                scored(name(input)?, f64::from_le_bytes(input.array()?))
            }),
            Self::SortedSetWithTextScores => {
                counted(input, Kind::SortedSet, |input| scored(name(input)?, text_score(input)?))
            }
            Self::Hash => counted(input, Kind::Hash, field),
            Self::RedisExpiringHash => redis_expiring_hash(input),
            Self::ValkeyExpiringHash => counted(input, Kind::Hash, |input| {
                let field = field(input)?;
                Ok(Element { expires_at_ms: input.time_ms()?, ..field })
            }),
            Self::TemplateHash => {
                templates.hash(limits, input.length()?, || input.string(input.limits.value_bytes))
            }
            Self::Packed(kind, packing) => packed(input, kind, packing, |items| match kind {
                Kind::Hash => Ok(lasting(items.item()?, items.item()?)),
                Kind::Set => Ok(lasting(items.item()?, Vec::new())),
                Kind::SortedSet => scored(items.item()?, items.number()?),
            }),
            Self::PackedExpiringHash => packed_expiring_hash(input),
            Self::PackedTemplateHash => {
                let hash = with_items(input, Packing::Listpack, |items| {
                    templates.hash(limits, items.number()?, || items.item())
                })?;
                Ok(hash.unwrap_or(Err(Unsupported::CollectionTooLarge)))
            }
            Self::List => list(limits, input.length()?, |list| plain_part(input, list)),
            Self::PackedList => list(limits, 1, |list| packed_part(input, Packing::Ziplist, list)),
            Self::ListOfZiplists => {
                list(limits, input.length()?, |list| packed_part(input, Packing::Ziplist, list))
            }
            Self::ListOfParts => list(limits, input.length()?, |list| match input.length()? {
                1 => plain_part(input, list),
                2 => packed_part(input, Packing::Listpack, list),
                _ => Err(Error::Damaged("a list has a part of an unknown kind")),
            }),
            Self::Stream { version } => stream::read(input, version),
            Self::Array => skip::array(input).map(|()| Err(Unsupported::Array)),
            Self::PathHash => skip::path_hash(input).map(|()| Err(Unsupported::PathHash)),
            Self::Module => skip::module(input).map(|()| Err(Unsupported::Module)),
        }
    }
}

impl Templates {
    /// Reads one template.
    pub(super) fn read(&mut self, input: &mut Input<impl BufRead>) -> Result<(), Error> {
        let id = input.length()?;
        for _ in 0..input.length()? {
            let name = name(input)?;
            self.bytes += element_bytes(&name, 0);
            if self.bytes > PAYLOAD_BYTES_LIMIT {
                return Err(Error::TemplatesTooLarge);
            }
            self.by_id.entry(id).or_default().push(name);
        }
        Ok(())
    }

    fn hash(&self, limits: SizeLimits, id: u64, mut value: impl FnMut() -> Result<Vec<u8>, Error>) -> Read {
        let mut hash = Collector::new(limits);
        for name in self.by_id.get(&id).ok_or(Error::Damaged("the template of a hash is missing"))? {
            hash.add(lasting(name.clone(), value()?));
        }
        Ok(hash.into_collection(Kind::Hash))
    }
}

fn string(input: &mut Input<impl BufRead>) -> Read {
    let bytes = input.string(input.limits.value_bytes)?;
    Ok(if bytes.len() > input.limits.value_bytes {
        Err(Unsupported::ValueTooLarge)
    } else {
        Ok(Value::String(bytes))
    })
}

fn redis_expiring_hash(input: &mut Input<impl BufRead>) -> Read {
    let earliest_ms = u64::from_le_bytes(input.array()?);
    counted(input, Kind::Hash, |input| {
        // The expiry is an offset: 0 means never, and 1 means `earliest_ms`.
        let expires_at_ms = input.length()?.checked_sub(1).map(|later| earliest_ms.saturating_add(later));
        Ok(Element { expires_at_ms, ..field(input)? })
    })
}

fn packed_expiring_hash(input: &mut Input<impl BufRead>) -> Read {
    let _earliest = input.time_ms()?;
    packed(input, Kind::Hash, Packing::Listpack, |items| {
        let name = items.item()?;
        let value = items.item()?;
        let at_ms = items.number()?;
        Ok(Element { name, value, expires_at_ms: (at_ms != 0).then_some(at_ms) })
    })
}

/// Reads a count followed by that many elements.
fn counted<R: BufRead>(
    input: &mut Input<R>,
    kind: Kind,
    element: impl Fn(&mut Input<R>) -> Result<Element, Error>,
) -> Read {
    let mut collection = Collector::new(input.limits);
    for _ in 0..input.length()? {
        collection.add(element(input)?);
    }
    Ok(collection.into_collection(kind))
}

/// Reads the elements packed into one string.
fn packed(
    input: &mut Input<impl BufRead>,
    kind: Kind,
    packing: Packing,
    element: impl Fn(&mut Items<'_>) -> Result<Element, Error>,
) -> Read {
    let mut collection = Collector::new(input.limits);
    collection
        .read_packed(input, packing, |items, collection| element(items).map(|it| collection.add(it)))?;
    Ok(collection.into_collection(kind))
}

/// Reads a list that is stored in `count` parts.
fn list(
    limits: SizeLimits,
    count: u64,
    mut part: impl FnMut(&mut Collector<Vec<u8>>) -> Result<(), Error>,
) -> Read {
    let mut list = Collector::new(limits);
    (0..count).try_for_each(|_| part(&mut list))?;
    Ok(list.finish().map(Value::List))
}

fn plain_part(input: &mut Input<impl BufRead>, list: &mut Collector<Vec<u8>>) -> Result<(), Error> {
    input.string(input.limits.value_bytes).map(|element| list.push(element))
}

fn packed_part(
    input: &mut Input<impl BufRead>,
    packing: Packing,
    list: &mut Collector<Vec<u8>>,
) -> Result<(), Error> {
    list.read_packed(input, packing, |items, list| items.item().map(|element| list.push(element)))
}

fn name(input: &mut Input<impl BufRead>) -> Result<Vec<u8>, Error> {
    input.string(KEY_BYTES_LIMIT)
}

fn field(input: &mut Input<impl BufRead>) -> Result<Element, Error> {
    Ok(lasting(name(input)?, input.string(input.limits.value_bytes)?))
}

fn text_score(input: &mut Input<impl BufRead>) -> Result<f64, Error> {
    match input.byte()? {
        253 => Ok(f64::NAN),
        254 => Ok(f64::INFINITY),
        255 => Ok(f64::NEG_INFINITY),
        bytes => number(&input.bytes(bytes.into())?),
    }
}

fn scored(name: Vec<u8>, score: f64) -> Result<Element, Error> {
    if score.is_nan() {
        return Err(Error::Damaged("a score is not a number"));
    }
    // `Debug` is as exact as `Display`, and does not spell out 1e300.
    Ok(lasting(name, format!("{score:?}").into_bytes()))
}

fn lasting(name: Vec<u8>, value: Vec<u8>) -> Element {
    Element { name, value, expires_at_ms: None }
}
