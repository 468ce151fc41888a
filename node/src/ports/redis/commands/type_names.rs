//! The Redis names of the value types.

use rumour_crdt::ValueType;

use crate::ports::redis::session::redis_type;

/// The value types with their names. Redis has no multi-value registers, so `values` is rumour's own name.
const NAMES: [(ValueType, &str); 7] = [
    (ValueType::String, "string"),
    (ValueType::List, "list"),
    (ValueType::Set, "set"),
    (ValueType::SortedSet, "zset"),
    (ValueType::Map, "hash"),
    (ValueType::Stream, "stream"),
    (ValueType::Values, "values"),
];

/// Returns the name that `TYPE` reports for a key.
pub(crate) fn type_name(value_type: Option<ValueType>) -> &'static str {
    let shown = value_type.map(redis_type);
    NAMES.into_iter().find(|(known, _)| Some(*known) == shown).map_or("none", |(_, name)| name)
}

/// Returns the type called `name`, ignoring case.
pub(crate) fn type_called(name: &[u8]) -> Option<ValueType> {
    NAMES.into_iter().find(|(_, known)| known.as_bytes().eq_ignore_ascii_case(name)).map(|(known, _)| known)
}
