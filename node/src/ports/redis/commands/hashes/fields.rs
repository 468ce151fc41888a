//! Reading the fields of a hash. Concurrent writes are merged field by field.

use bytes::Bytes;
use rumour_crdt::Fields;

use crate::engine::View;
use crate::ports::redis::protocol::CommandError;
use crate::ports::redis::session::Session;
use rumour_crdt::Kind;

/// Returns the fields of a key that must be a hash, with the current time for expiry checks. Returns `None`
/// if the key does not exist.
pub(crate) fn fields(view: Option<View<'_>>) -> Result<Option<(&Fields<Bytes>, u64)>, CommandError> {
    let Some(view) = view else { return Ok(None) };
    match (view.kind(), view.map()) {
        (Kind::Map, Some(fields)) => Ok(Some((fields, view.now_ms()))),
        _ => Err(CommandError::WrongType),
    }
}

/// Calls `read` with the fields of a hash. Returns the default value if the key does not exist.
pub(crate) fn read<R: Default>(
    session: &Session,
    key: &[u8],
    read: impl FnOnce(&Fields<Bytes>, u64) -> R,
) -> Result<R, CommandError> {
    session
        .engine
        .read(key, |view| Ok(fields(view)?.map(|(fields, now_ms)| read(fields, now_ms)).unwrap_or_default()))
}
