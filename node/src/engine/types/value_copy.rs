//! Copies of a key's visible value, to be written under another key.

use bytes::Bytes;
use rumour_crdt::{Fields, HyperLogLog, Kind, List, Member, OwnedName, Score, Stream, Tags};

use super::positioned_bytes;
use super::siblings::siblings_of;
use crate::base::database::database_of;
use crate::engine::invalidation::database_tags::rebind;
use crate::engine::write::elements::Projection;
use crate::engine::{End, Engine, SetExpiry, Ttl, View, Writer, element_bytes};
use crate::replica::error::CacheError;

/// A key's visible value at one moment, with its expiry and tags. It has no write history, so writing it
/// under a key creates a new value.
#[derive(Clone, Debug)]
pub struct ValueCopy {
    shown: Shown,
    expiry: SetExpiry,
    /// The copy must not expire, even in a namespace with a default time-to-live.
    is_persistent: bool,
    tags: Tags,
    /// The database that the tags belong to. `None` means the database that the copy is written to.
    database: Option<u8>,
}

#[derive(Clone, Debug)]
enum Shown {
    Text(Bytes),
    Members(Vec<OwnedName>),
    Sorted(Vec<(OwnedName, f64)>),
    Map(Vec<(OwnedName, Bytes, Option<u64>)>),
    /// A multi-value register, a list, a stream or a HyperLogLog. It shares its memory with the original.
    Shared(Box<Fields<Bytes>>),
}

impl Shown {
    /// Returns the approximate memory size of the value once stored, in bytes.
    fn bytes(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Members(names) => names.iter().map(|name| element_bytes(name, 0)).sum(),
            Self::Sorted(scores) => scores.iter().map(|(name, _)| element_bytes(name, 0)).sum(),
            Self::Map(fields) => fields.iter().map(|(name, value, _)| element_bytes(name, value.len())).sum(),
            Self::Shared(fields) => match List::of(fields) {
                Some(list) => list.iter().map(|element| positioned_bytes(element.value)).sum(),
                None => fields.heap_bytes(),
            },
        }
    }
}

impl ValueCopy {
    pub(in crate::engine) fn of(view: View<'_>) -> Self {
        let now_ms = view.now_ms();
        let shown = match view.kind() {
            Kind::String => Shown::Text(view.text().unwrap_or_default()),
            Kind::Values => Shown::Shared(Box::new(view.stored_values().cloned().unwrap_or_default())),
            Kind::Set => {
                let members = view.members().into_iter().flat_map(|set| set.members(now_ms));
                Shown::Members(members.map(|member| member.name().into()).collect())
            }
            Kind::SortedSet => {
                let members = view.sorted().into_iter().flat_map(|set| set.members(now_ms));
                Shown::Sorted(members.map(|member| (member.name().into(), member.score())).collect())
            }
            Kind::Map => {
                let fields = view.map().into_iter().flat_map(|fields| fields.members(now_ms));
                let field =
                    |field: Member<'_, Bytes>| (field.name().into(), field.text(), field.expires_at_ms());
                Shown::Map(fields.map(field).collect())
            }
        };
        let expiry = match view.ttl() {
            Ttl::At(at_ms) => SetExpiry::At(at_ms),
            Ttl::Missing | Ttl::Persistent => SetExpiry::Clear,
        };
        let is_persistent = view.ttl() == Ttl::Persistent;
        Self { shown, expiry, is_persistent, tags: view.tags().clone(), database: None }
    }

    /// Returns the number of elements, or 1 for a value that is not a collection.
    pub(crate) fn elements(&self) -> usize {
        match &self.shown {
            Shown::Text(_) => 1,
            Shown::Members(names) => names.len(),
            Shown::Sorted(scores) => scores.len(),
            Shown::Map(fields) => fields.len(),
            Shown::Shared(fields) => fields.len(),
        }
    }

    pub(crate) fn put(&self, key: &mut Writer<'_>) -> Result<(), CacheError> {
        if let Shown::Text(text) = &self.shown {
            key.set(text.clone(), self.expiry);
            if self.is_persistent {
                key.expire_at(None);
            }
            let database = key.database();
            key.tag(rebind(&self.tags, self.database.unwrap_or(database), database));
            return Ok(());
        }
        key.limits().check_payload(self.shown.bytes())?;
        key.replace();
        match &self.shown {
            Shown::Text(_) => {}
            Shown::Members(names) => {
                let mut members = key.members()?;
                names.iter().for_each(|name| members.put(name, (), None));
            }
            Shown::Sorted(scores) => {
                let mut members = key.sorted()?;
                scores.iter().for_each(|(name, score)| members.put(name, Score(*score), None));
            }
            Shown::Map(fields) => {
                let mut map = key.map()?;
                fields.iter().for_each(|(name, value, end)| map.put(name, value.clone(), *end));
            }
            Shown::Shared(fields) => put_shared(fields, key)?,
        }
        if let SetExpiry::At(at_ms) = self.expiry {
            key.expire_at(Some(at_ms));
        } else if self.is_persistent {
            key.expire_at(None);
        }
        Ok(())
    }
}

/// Writes a [shared](Shown::Shared) value under a key that has just been replaced. Concurrent puts are all kept,
/// because readers combine them.
fn put_shared(fields: &Fields<Bytes>, key: &mut Writer<'_>) -> Result<(), CacheError> {
    if let Some(list) = List::of(fields) {
        return key.list()?.push_stored(End::Tail, list.iter().map(|element| element.value)).map(drop);
    }
    let mut copy = key.elements_unchecked(Projection::VALUES)?;
    if let Some(stream) = Stream::of(fields) {
        stream.iter().for_each(|entry| copy.put_position(|_, _| entry.name, entry.value));
        stream.metadata().iter().for_each(|put| copy.put_beside(Stream::METADATA, put.value.clone()));
        if stream.metadata().is_empty() {
            // Only groups have outlived a concurrent delete.
            copy.put(Stream::METADATA, Bytes::new(), None);
        }
        key.copy_groups(stream)?;
    } else if let Some(counted) = HyperLogLog::of(fields) {
        for index in 0..HyperLogLog::FIELDS {
            let name = HyperLogLog::name(index);
            counted.field(index).iter().for_each(|put| copy.put_beside(&name, put.value.clone()));
        }
    } else {
        for (_, value) in siblings_of(Some(fields)).into_iter().rev() {
            copy.put_beside(b"", value);
        }
    }
    Ok(())
}

impl Engine {
    /// Returns a copy of a key's visible value, or `None` if it has none.
    #[must_use]
    pub fn value_copy(&self, key: &[u8]) -> Option<ValueCopy> {
        let copy = self.read(key, |view| view.map(ValueCopy::of))?;
        // A missing expiry is deliberate only if the source namespace would have set one. Otherwise the
        // target's default applies.
        let rules = self.inner.namespaces.now().key_rules(key);
        let is_persistent = copy.is_persistent && rules.ttl_ms.is_some();
        // A sliding expiry belongs to the namespace, not to the value.
        let slides = || self.inner.store.peek(key, self.now_ms(), |entry| rules.is_sliding(entry.expiry()));
        let expiry = if rules.slides && slides() == Some(true) { SetExpiry::Clear } else { copy.expiry };
        Some(ValueCopy { is_persistent, expiry, database: Some(database_of(key)), ..copy })
    }

    /// Replaces a key, whatever its type, with a copy of another key's value.
    ///
    /// # Errors
    /// See [`CacheError`]. On error, nothing is written.
    pub fn restore(&self, key: &[u8], value_copy: &ValueCopy) -> Result<(), CacheError> {
        self.write(key, |key| value_copy.put(key))?
    }
}
