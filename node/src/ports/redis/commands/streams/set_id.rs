//! `XSETID`, which sets the metadata of a stream.

use rumour_crdt::StreamId;

use super::error::StreamError;
use super::id;
use crate::engine::StreamMetadata;
use crate::ports::redis::commands::arguments::integer;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn xsetid(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let last_id = id::parse(args.at(2))?;
    let mut entries_added = None;
    let mut max_deleted_id = None;
    for at in (3..args.len()).step_by(2) {
        let option = args.at(at);
        let value = args.get(at + 1).ok_or(CommandError::Syntax)?;
        if option.eq_ignore_ascii_case(b"entriesadded") {
            entries_added =
                Some(u64::try_from(integer(value)?).map_err(|_| StreamError::NegativeEntriesAdded)?);
        } else if option.eq_ignore_ascii_case(b"maxdeletedid") {
            max_deleted_id = match id::parse(value)? {
                StreamId::MIN => None,
                deleted if deleted > last_id => return Err(StreamError::LastIdBelowDeleted.into()),
                deleted => Some(deleted),
            };
        } else {
            return Err(CommandError::Syntax);
        }
    }
    session.engine.write(args.at(1), |key| {
        let mut stream = key.stream()?;
        let present = stream.get().ok_or(CommandError::NoSuchKey)?;
        let before = StreamMetadata::of(present);
        if last_id < before.max_deleted_id {
            return Err(StreamError::LastIdWasDeleted.into());
        }
        if present.iter().next_back().is_some_and(|entry| StreamId::of(entry) > last_id) {
            return Err(StreamError::LastIdBelowEntry.into());
        }
        if entries_added.is_some_and(|added| added < present.len() as u64) {
            return Err(StreamError::EntriesAddedBelowLength.into());
        }
        let entries_added = entries_added.unwrap_or(before.entries_added);
        let max_deleted_id = max_deleted_id.unwrap_or(before.max_deleted_id);
        StreamMetadata { last_id, entries_added, max_deleted_id }.put(&mut stream)?;
        Ok::<_, CommandError>(())
    })??;
    reply.ok();
    Ok(())
}
