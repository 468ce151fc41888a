//! Reads hashes, sets and sorted sets, which store their elements in the same way.

use rumour_crdt::{Fields, Payload};

use crate::engine::View;
use crate::ports::redis::protocol::CommandError;
use crate::ports::redis::session::Session;

/// Calls `read` with the elements of a key and the current time, once `fields_of` has checked the type. Returns the
/// default value if the key does not exist.
pub(crate) fn read_collection<P: Payload + 'static, R: Default>(
    session: &Session,
    key: &[u8],
    fields_of: impl Fn(Option<View<'_>>) -> Result<Option<&Fields<P>>, CommandError>,
    read: impl FnOnce(&Fields<P>, u64) -> R,
) -> Result<R, CommandError> {
    session.engine.read(key, |view| {
        let now_ms = view.map_or(0, |view| view.now_ms());
        Ok(fields_of(view)?.map_or_default(|fields| read(fields, now_ms)))
    })
}
