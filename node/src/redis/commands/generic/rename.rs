//! `RENAME`, `RENAMENX` and `MOVE`.

use crate::base::database::{NO_DATABASE, database_prefix};
use crate::engine::Engine;
use crate::redis::commands::arguments::database_index;
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::redis::session::{PreparedRename, Session};

fn version(engine: &Engine, key: &[u8]) -> Option<u64> {
    engine.read(key, |view| view.map(|view| view.version()))
}

/// Copies a large key while other connections are served.
pub(crate) fn build(session: &mut Session, args: Args<'_>) {
    session.prepared_rename = copy_to_target(&session.engine, args.at(1), args.at(2)).map(Box::new);
}

/// Like [`build`], for a command that does nothing if its target exists.
pub(crate) fn build_if_absent(session: &mut Session, args: Args<'_>) {
    if !session.engine.shows(args.at(2)) {
        build(session, args);
    }
}

fn copy_to_target(engine: &Engine, source: &[u8], target: &[u8]) -> Option<PreparedRename> {
    let value_copy = engine.value_copy(source).filter(|_| source != target)?;
    let (put, target) =
        engine.build(target, |key| key.check_full_state().and_then(|()| value_copy.put(key))).ok()?;
    put.is_ok().then(|| PreparedRename { source: version(engine, source), target })
}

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

/// Renames a key. This must run exclusively, or another connection's concurrent write to the source could be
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
    let built = session.prepared_rename.take().filter(|built| version(engine, source) == built.source);
    if !built.is_some_and(|built| engine.commit_built(target, built.target)) {
        let value_copy = engine.value_copy(source).ok_or(CommandError::NoSuchKey)?;
        engine.restore(target, value_copy)?;
    }
    engine.delete(source)?;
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
