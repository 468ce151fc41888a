//! Reading the fields of a hash. Concurrent writes are merged field by field.

use bytes::Bytes;
use rumour_crdt::{Fields, Kind};

use crate::engine::View;
use crate::ports::redis::protocol::CommandError;

/// Returns the fields of a key that must be a hash, or `None` if the key does not exist.
pub(crate) fn fields(view: Option<View<'_>>) -> Result<Option<&Fields<Bytes>>, CommandError> {
    let Some(view) = view else { return Ok(None) };
    match (view.kind(), view.map()) {
        (Kind::Map, Some(fields)) => Ok(Some(fields)),
        _ => Err(CommandError::WrongType),
    }
}
