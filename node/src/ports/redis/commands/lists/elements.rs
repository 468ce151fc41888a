//! Access to a key's list, and the arguments that select its elements.

use rumour_crdt::List;

use crate::engine::{End, View};
use crate::ports::redis::protocol::CommandError;

/// Returns the elements of a key that must be a list, or `None` if it does not exist.
pub(super) fn list(view: Option<View<'_>>) -> Result<Option<List<'_>>, CommandError> {
    view.map(|view| view.list().ok_or(CommandError::WrongType)).transpose()
}

/// Parses `LEFT` or `RIGHT`.
pub(super) fn end(argument: &[u8]) -> Result<End, CommandError> {
    match argument {
        _ if argument.eq_ignore_ascii_case(b"left") => Ok(End::Head),
        _ if argument.eq_ignore_ascii_case(b"right") => Ok(End::Tail),
        _ => Err(CommandError::Syntax),
    }
}

/// Splits a count whose sign says from which end elements are counted.
pub(super) fn directed(count: i64) -> (End, usize) {
    let magnitude = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    (if count < 0 { End::Tail } else { End::Head }, magnitude)
}

/// Converts an index to a rank. A negative index counts from the tail. Returns `None` for an index before the head.
pub(super) fn rank(index: i64, len: usize) -> Option<usize> {
    match directed(index) {
        (End::Head, rank) => Some(rank),
        (End::Tail, back) => len.checked_sub(back),
    }
}
