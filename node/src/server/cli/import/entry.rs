//! Keys read from an RDB file, and the reasons for skipping them.

use rumour::rdb::{Key, Record, Unsupported, Value};
use rumour::values::KEY_BYTES_LIMIT;
use serde::Serialize;

const DATABASES: u64 = 16;

/// A key from the file, with its value or the reason for skipping it.
#[derive(Debug, PartialEq)]
pub(super) struct ImportedKey {
    pub(super) key: Key,
    pub(super) value: Result<Value, Reason>,
}

/// The reason why a key is skipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Reason {
    Array,
    PathHash,
    Module,
    NameTooLong,
    NameReserved,
    ValueTooLarge,
    CollectionTooLarge,
    Database,
    Expired,
    Evicted,
    Exists,
    Source,
}

impl ImportedKey {
    /// Returns a record as a node could store it at `now_ms`: drops expired elements, and marks expired or
    /// unsupported keys as skipped.
    pub(super) fn at(Record { key, value }: Record, now_ms: u64) -> Self {
        let mut value = value.map_err(Reason::from);
        if key.expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            value = Err(Reason::Expired);
        } else if key.database >= DATABASES {
            value = Err(Reason::Database);
        } else if key.name.len() > KEY_BYTES_LIMIT {
            value = Err(Reason::NameTooLong);
        } else if value.as_mut().is_ok_and(|value| !value.drop_expired(now_ms)) {
            value = Err(Reason::Expired);
        }
        Self { key, value }
    }
}

impl From<Unsupported> for Reason {
    fn from(reason: Unsupported) -> Self {
        match reason {
            Unsupported::Array => Self::Array,
            Unsupported::PathHash => Self::PathHash,
            Unsupported::Module => Self::Module,
            Unsupported::NameTooLong => Self::NameTooLong,
            Unsupported::ValueTooLarge => Self::ValueTooLarge,
            Unsupported::CollectionTooLarge => Self::CollectionTooLarge,
        }
    }
}

#[cfg(test)]
mod tests {
    use rumour::rdb::{Element, Kind};

    use super::*;

    #[test]
    fn expired_keys_and_fields_are_skipped() {
        let fields_at = |now_ms, expires_at_ms| {
            let field =
                |at_ms: u8| Element { name: vec![at_ms], value: vec![], expires_at_ms: Some(at_ms.into()) };
            let key = Key { database: 0, name: vec![], expires_at_ms };
            let record = Record { key, value: Ok(Value::Collection(Kind::Hash, vec![field(5), field(7)])) };
            ImportedKey::at(record, now_ms).value.map(|value| value.bytes() / field(0).bytes())
        };
        assert_eq!([4, 5, 7].map(|now_ms| fields_at(now_ms, None)), [Ok(2), Ok(1), Err(Reason::Expired)]);
        assert_eq!([2, 3].map(|now_ms| fields_at(now_ms, Some(3))), [Ok(2), Err(Reason::Expired)]);
    }
}
