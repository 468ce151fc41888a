//! `RENAME`, `RENAMENX` and `MOVE`.

use crate::base::database::{NO_DATABASE, database_prefix};
use crate::ports::redis::commands::arguments::database_index;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// Handles `MOVE` as a rename to the same name in another database.
pub(crate) fn move_key(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if let Some(index) = args.at(2).strip_prefix(&database_prefix(NO_DATABASE)[..]) {
        return Err(database_index(index).err().unwrap_or(CommandError::DatabaseIndex));
    }
    if args.at(1) == args.at(2) {
        return Err(CommandError::SameObject);
    }
    let moved = match rename_to(session, args, false) {
        Err(CommandError::NoSuchKey) => false,
        moved => moved?,
    };
    reply.integer(i64::from(moved));
    Ok(())
}

/// Renames a key. Its writes must take effect exclusively, or another connection's concurrent write to the source could be
/// deleted.
fn rename_to(session: &mut Session, args: Args<'_>, replace: bool) -> Result<bool, CommandError> {
    let engine = &session.engine;
    let source = args.at(1);
    let target = args.at(2);
    if !engine.exists(source) {
        return Err(CommandError::NoSuchKey);
    }
    if source == target {
        return Ok(replace);
    }
    if !replace && engine.exists(target) {
        return Ok(false);
    }
    let value_copy = engine.value_copy(source).ok_or(CommandError::NoSuchKey)?;
    session.store_result(target, value_copy.elements(), |key| {
        key.check_full_state()?;
        value_copy.put(key).map_err(CommandError::from)
    })?;
    session.delete_source(source)?;
    Ok(true)
}

pub(crate) fn rename(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    rename_to(session, args, true)?;
    reply.ok();
    Ok(())
}

pub(crate) fn renamenx(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.integer(i64::from(rename_to(session, args, false)?));
    Ok(())
}
