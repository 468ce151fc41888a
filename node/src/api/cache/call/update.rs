//! The calls that change a key. The handles have checked the sizes of their arguments.

use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{Amount, Kind, PayloadRef, Registers, Stamp};
use serde::{Deserialize, Serialize};

use super::Reply;
use crate::api::cache::access::expiry_ms;
use crate::engine::{Condition, Dependency, Edit, Editor, Engine, SetExpiry, SetOptions, Writer};
use crate::replica::error::CacheError;
use crate::replica::store::invalidations::Basis;

#[derive(Serialize, Deserialize)]
pub(in crate::api::cache) enum Update<'a> {
    Set(SetValue),
    Delete,
    /// Drops a cached value that a read cannot decode. A race only causes another load, so it needs no primary.
    DeleteIfEqual(Bytes),
    Expire(Option<Duration>),
    Add(i64),
    AddFloat(f64),
    Reset,
    PutValue(Bytes),
    PutField(&'a [u8], Bytes),
    AddToField(&'a [u8], i64),
    ExpireField(&'a [u8], Option<Duration>),
    Insert(&'a [u8]),
    PutScore(&'a [u8], f64),
    AddToScore(&'a [u8], f64),
    Remove(Kind, &'a [u8]),
    Join(Box<Registers>),
    ReplaceSiblings(Vec<Stamp>, Bytes),
}

/// The write of a plain value.
#[derive(Default, Serialize, Deserialize)]
pub(in crate::api::cache) struct SetValue {
    pub(in crate::api::cache) value: Bytes,
    pub(in crate::api::cache) ends_at_ms: Option<u64>,
    /// Whether the key must exist or must be absent. `None` writes unconditionally.
    pub(in crate::api::cache) if_exists: Option<bool>,
    pub(in crate::api::cache) basis: Basis,
}

impl Update<'_> {
    #[inline]
    pub(super) fn dependency(&self) -> Dependency {
        match self {
            Self::Set(SetValue { if_exists: Some(_), .. }) => Dependency::Value,
            Self::Expire(None) => Dependency::Expiry,
            Self::Expire(Some(_)) => Dependency::Key,
            Self::ExpireField(..) => Dependency::Fields,
            Self::Remove(..) => Dependency::Elements,
            _ => Dependency::Nothing,
        }
    }

    pub(super) fn deletes(&self) -> bool {
        matches!(self, Self::Delete | Self::DeleteIfEqual(_) | Self::Reset)
    }

    pub(super) fn needs_memory(&self) -> bool {
        !self.deletes() && !matches!(self, Self::Expire(_) | Self::ExpireField(..) | Self::Remove(..))
    }

    /// Changes the local state of the key. On error, nothing has changed.
    pub(super) fn apply(&self, engine: &Engine, key: &[u8]) -> Result<Reply, CacheError> {
        let at_ms = |ttl: Option<Duration>| ttl.map(|ttl| expiry_ms(engine, ttl));
        match self {
            Self::Set(set) => set.apply(engine, key).map(Reply::Flag),
            Self::Delete => engine.delete(key).map(Reply::Flag),
            Self::DeleteIfEqual(value) => engine.write(key, |key| {
                let is_equal = key.view().and_then(|view| view.text()).as_ref() == Some(value);
                Reply::Flag(is_equal && key.delete())
            }),
            Self::Expire(ttl) => engine.expire_at(key, at_ms(*ttl)).map(Reply::Flag),
            Self::Add(by) => engine.add(key, Edit::COUNTER, *by).map(Reply::Integer),
            Self::AddFloat(by) => {
                let total = engine.edit(key, Edit::COUNTER, |counter| counter.add_float(*by))??;
                Ok(Reply::Text(Some(total)))
            }
            Self::Reset => engine.write(key, |key| {
                key.expect(Kind::String)?;
                Ok(Reply::Flag(key.delete()))
            })?,
            Self::PutValue(value) => engine.write(key, |key| {
                key.values()?.put(b"", value.clone(), None);
                Ok(Reply::Flag(true))
            })?,
            Self::ReplaceSiblings(read, value) => {
                engine.write(key, |key| key.replace_siblings(read, value.clone()))?.map(Reply::Retry)
            }
            Self::PutField(field, value) => engine.put_field(key, field, value, Some(value)).map(Reply::Flag),
            Self::AddToField(field, by) => {
                engine.edit(key, Edit::one(Kind::Map, field.len()), |map| add_to_field(map, field, *by))?
            }
            Self::ExpireField(field, ttl) => {
                let at_ms = at_ms(*ttl);
                engine.write(key, |key| expire_field(key, field, at_ms))?.map(Reply::Flag)
            }
            Self::Insert(member) => engine.edit(key, Edit::one(Kind::Set, member.len()), |set| {
                put_member(set, member, PayloadRef::Member)
            })?,
            Self::PutScore(name, score) => {
                engine.edit(key, Edit::one(Kind::SortedSet, name.len()), |set| {
                    put_member(set, name, PayloadRef::Score(*score))
                })?
            }
            Self::AddToScore(name, by) => {
                engine
                    .edit(key, Edit::one(Kind::SortedSet, name.len()), |set| add_to_score(set, name, *by))?
            }
            Self::Remove(kind, name) => {
                engine.edit(key, Edit::one(*kind, name.len()), |key| key.remove(name))?.map(Reply::Flag)
            }
            Self::Join(added) => Ok(Reply::Flag(engine.write(key, |key| key.join_registers(added))??)),
        }
    }
}

impl SetValue {
    fn apply(&self, engine: &Engine, key: &[u8]) -> Result<bool, CacheError> {
        let expiry = self.ends_at_ms.map_or(SetExpiry::Clear, SetExpiry::At);
        let condition = match self.if_exists {
            None => Condition::Always,
            Some(true) => Condition::IfPresent,
            Some(false) => Condition::IfAbsent,
        };
        engine.set_with_dependencies(key, self.value.clone(), SetOptions { expiry, condition }, &self.basis)
    }
}

fn add_to_field(map: &mut Editor<'_, '_>, field: &[u8], by: i64) -> Result<Reply, CacheError> {
    let present = map.integer(field, |text| std::str::from_utf8(text).ok()?.parse().ok());
    let total = present.ok_or(CacheError::NotAnInteger)?.checked_add(by).ok_or(CacheError::Overflow)?;
    map.check_room_for([(field, 0)].into_iter())?;
    map.increment(field, Amount::Integer(by))?;
    Ok(Reply::Integer(total))
}

fn put_member(set: &mut Editor<'_, '_>, name: &[u8], value: PayloadRef<'_>) -> Result<Reply, CacheError> {
    if set.put_again([(name, value)].into_iter())? {
        return Ok(Reply::Flag(false));
    }
    set.check_room_for([(name, 0)].into_iter())?;
    set.put(name, value).map(Reply::Flag)
}

fn add_to_score(set: &mut Editor<'_, '_>, member: &[u8], by: f64) -> Result<Reply, CacheError> {
    if !by.is_finite() || !(set.score(member).unwrap_or(0.0) + by).is_finite() {
        return Err(CacheError::NotFinite);
    }
    set.check_room_for([(member, 0)].into_iter())?;
    set.increment(member, Amount::Float(by))?;
    Ok(Reply::Score(set.score(member)))
}

fn expire_field(key: &mut Writer<'_>, field: &[u8], at_ms: Option<u64>) -> Result<bool, CacheError> {
    key.expect(Kind::Map)?;
    let text = key.view().and_then(|view| Some(view.map()?.member(field, view.now_ms())?.text()));
    let Some(text) = text else { return Ok(false) };
    let mut fields = key.map()?;
    if !fields.expire_at(field, at_ms) && at_ms.is_some() {
        // The field has only counter increments, and only a value can expire, so store the total as a value.
        fields.put(field, text, at_ms);
    }
    Ok(true)
}
