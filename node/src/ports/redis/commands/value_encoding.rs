//! The encoding that Redis would choose for a value. Clients use it to distinguish small values from large
//! ones.

use bytes::Bytes;
use rumour_crdt::{Fields, Kind, Payload};

use crate::engine::View;
use crate::ports::redis::protocol::parse_i64;

/// Sizes up to which Redis uses its compact encodings.
const EMBEDDED_BYTES_LIMIT: usize = 44;
pub(crate) const COMPACT_ELEMENTS_LIMIT: usize = 128;
pub(crate) const COMPACT_BYTES_LIMIT: usize = 64;
pub(crate) const INTEGERS_LIMIT: usize = 512;

/// Returns the name of the encoding, for `OBJECT ENCODING`.
pub(crate) fn encoding_of(view: View<'_>) -> &'static str {
    let now_ms = view.now_ms();
    match view.kind() {
        Kind::String if view.text_len() > Some(EMBEDDED_BYTES_LIMIT) => "raw",
        Kind::String if view.text().is_some_and(|text| parse_i64(&text).is_some()) => "int",
        Kind::String => "embstr",
        Kind::Map if view.map().is_some_and(|map| is_compact(map, now_ms, Bytes::len)) => "listpack",
        Kind::Values if view.list().is_some() => "quicklist",
        Kind::Values if view.stream().is_some() => "stream",
        Kind::Values if view.hyperloglog().is_some() => "raw",
        Kind::Map | Kind::Values => "hashtable",
        Kind::SortedSet if view.sorted().is_some_and(|members| is_compact(members, now_ms, |_| 0)) => {
            "listpack"
        }
        Kind::SortedSet => "skiplist",
        Kind::Set => {
            let Some(members) = view.members() else { return "hashtable" };
            let integers = || members.members(now_ms).all(|member| parse_i64(&member.name()).is_some());
            if members.len() <= INTEGERS_LIMIT && integers() {
                "intset"
            } else if is_compact(members, now_ms, |()| 0) {
                "listpack"
            } else {
                "hashtable"
            }
        }
    }
}

fn is_compact<P: Payload>(fields: &Fields<P>, now_ms: u64, bytes: impl Fn(&P) -> usize) -> bool {
    let fits = |value: usize| value <= COMPACT_BYTES_LIMIT;
    fields.len() <= COMPACT_ELEMENTS_LIMIT
        && fields.members(now_ms).all(|member| {
            fits(member.name().len()) && member.field().top().is_none_or(|put| fits(bytes(&put.value)))
        })
}
