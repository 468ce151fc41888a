//! `SCRIPT`, which manages the cached scripts, and the arguments of `EVAL`.

pub(crate) mod functions;
pub(crate) mod kill;

use crate::ports::redis::command::{Action, Command, flag};
use crate::ports::redis::commands::arguments::{integer, owned};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::scripting::Script;
use crate::ports::redis::session::Session;
use crate::protocols::scripts::{ScriptId, ScriptOrigin};

/// Parses the hexadecimal SHA-1 of a script, in either case.
pub(crate) fn script_id(sha: &[u8]) -> Option<ScriptId> {
    hex::FromHex::from_hex(sha).ok()
}

/// Returns the cached script that `EVALSHA` names.
pub(crate) fn cached(session: &Session, sha: &[u8]) -> Result<Script, CommandError> {
    let source = script_id(sha).and_then(|id| session.server.engine.services().scripts.get(&id));
    let (source, mut sha) = source.zip(<[u8; 40]>::try_from(sha).ok()).ok_or(CommandError::NoScript)?;
    sha.make_ascii_lowercase();
    Ok(Script { sha, source })
}

/// Compiles and caches a source. Only scripts that compile are cached.
pub(crate) fn compiled(
    session: &Session,
    source: &[u8],
    origin: ScriptOrigin,
) -> Result<Script, CommandError> {
    let script = Script::new(owned(source));
    session.server.interpret(|interpreter| interpreter.compile(&script))?;
    let scripts = &session.server.engine.services().scripts;
    script_id(&script.sha).into_iter().for_each(|id| scripts.insert(id, &script.source, origin));
    Ok(script)
}

/// Caches the source in a request that is about to be forwarded, if it has one. A primary that lacks the source asks
/// its peers, so the client's later `EVALSHA` works with any primary. Errors are reported when the request runs.
pub(crate) fn keep_source(session: &Session, command: &Command, args: Args<'_>) {
    if command.has(flag::LOADS_SCRIPT) {
        let _ = compiled(session, args.at(2), ScriptOrigin::Loaded);
    } else if matches!(command.action, Some(Action::Script))
        && !command.has(flag::BY_SHA | flag::CALLS_FUNCTION)
        && let Some(source) =
            args.get(1).filter(|source| !session.engine.services().scripts.has_recent(source))
    {
        let _ = compiled(session, source, ScriptOrigin::Evaluated);
    }
}

/// Returns the number of keys that a request like `EVAL` declares.
pub(crate) fn key_count(args: Args<'_>) -> Result<usize, CommandError> {
    match usize::try_from(integer(args.at(2))?) {
        Ok(count) if count <= args.len() - 3 => Ok(count),
        Ok(_) => Err(CommandError::NumkeysTooMany),
        Err(_) => Err(CommandError::Other("Number of keys can't be negative".to_owned())),
    }
}

pub(crate) fn load(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.bulk(compiled(session, args.at(2), ScriptOrigin::Loaded)?.sha);
    Ok(())
}

/// Handles `SCRIPT EXISTS`. Outside a transaction it also finds the scripts of other nodes.
pub(crate) fn exists(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let ids = Vec::from_iter(args.from(2).map(script_id));
    let scripts = session.engine.services().scripts.clone();
    if session.in_transaction {
        reply.array(ids.len());
        ids.iter().for_each(|id| reply.integer(id.and_then(|id| scripts.get(&id)).is_some().into()));
        return Ok(());
    }
    session.defer(move |_, reply| {
        Box::pin(async move {
            reply.array(ids.len());
            for id in ids {
                let exists = match id {
                    Some(id) => scripts.find(id).await.is_some(),
                    None => false,
                };
                reply.integer(exists.into());
            }
            Ok(())
        })
    });
    Ok(())
}

pub(crate) fn flush(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let is_mode = |word: &[u8]| word.eq_ignore_ascii_case(b"sync") || word.eq_ignore_ascii_case(b"async");
    if args.len() > 3 || !args.from(2).all(is_mode) {
        return Err(CommandError::Other("SCRIPT FLUSH only support SYNC|ASYNC option".to_owned()));
    }
    let flushed = session.engine.services().scripts.flush();
    session.confirm_after(flushed, reply);
    Ok(())
}
