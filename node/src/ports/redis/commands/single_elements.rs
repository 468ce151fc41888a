//! Reads single elements of hashes, sets and sorted sets, without unpacking the key.

use rumour_crdt::{ElementRef, Kind};

use crate::engine::View;
use crate::ports::redis::protocol::CommandError;
use crate::ports::redis::session::Session;

/// Checks that a key is missing or has the type `kind`.
pub(crate) fn of_kind(view: Option<View<'_>>, kind: Kind) -> Result<Option<View<'_>>, CommandError> {
    if view.is_some_and(|view| view.kind() != kind) { Err(CommandError::WrongType) } else { Ok(view) }
}

/// Calls `read` with an element of a key that must be missing or have the type `kind`.
pub(crate) fn read_element<R>(
    session: &Session,
    key: &[u8],
    kind: Kind,
    name: &[u8],
    read: impl Fn(ElementRef<'_>) -> R,
) -> Result<Option<R>, CommandError> {
    session.engine.read(key, |view| Ok(of_kind(view, kind)?.and_then(|view| view.element(name, read))))
}
