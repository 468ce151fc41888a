//! Commands that must wait for a key's source. All other commands use only the cache.

use std::time::Duration;

use bytes::Bytes;

use crate::engine::{KeyChange, SetExpiry};
use crate::ports::redis::command::{Command, SourceUse, flag};
use crate::ports::redis::commands::arguments::{integer, owned};
use crate::ports::redis::commands::expiry_options::TimeUnit;
use crate::ports::redis::commands::strings::set::pairs;
use crate::ports::redis::commands::strings::set_options::{Options, Verb};
use crate::ports::redis::protocol::{Args, CommandError};
use crate::ports::redis::session::{DeferredReply, Session};
use crate::replica::error::CacheError;

/// Returns the deferred work that replaces a command, or `None` if the command is executed normally.
pub(super) fn defer(
    session: &Session,
    command: &Command,
    args: Args<'_>,
) -> Result<Option<DeferredReply>, CommandError> {
    // A transaction cannot wait.
    let engine = &session.engine;
    let may_wait = !session.in_transaction;
    if may_wait && let Some(read @ (SourceUse::Get | SourceUse::GetMany)) = command.source_use {
        let is_needed = args
            .from(1)
            .any(|key| engine.needs_source(key, false) && engine.needs_source(key, engine.shows(key)));
        let found = || args.from(1).map(|key| (owned(key), engine.get(key))).collect();
        return Ok(is_needed.then(|| read_through(found(), read == SourceUse::GetMany)));
    }
    if !command.key_args(args).any(|key| engine.goes_to_source(key)) {
        return Ok(None);
    }
    let set = |(key, value): (&[u8], &[u8])| -> KeyChange { (owned(key), Some(owned(value))) };
    let (changes, ends_at_ms) = match command.source_use {
        _ if !command.has(flag::WRITE) => return Ok(None),
        _ if !may_wait => return Err(CacheError::NotForSource.into()),
        Some(SourceUse::Set) if command.is_blind_write(args) => {
            match Options::parse(args, 3, Verb::Set)?.expiry(engine, command.name)? {
                SetExpiry::At(at_ms) => (vec![set((args.at(1), args.at(2)))], Some(at_ms)),
                SetExpiry::Clear | SetExpiry::Keep => (vec![set((args.at(1), args.at(2)))], None),
            }
        }
        Some(set_for @ (SourceUse::SetForSeconds | SourceUse::SetForMilliseconds)) => {
            let unit =
                if set_for == SourceUse::SetForSeconds { TimeUnit::SECONDS } else { TimeUnit::MILLISECONDS };
            (
                vec![set((args.at(1), args.at(3)))],
                Some(unit.resolve_positive(integer(args.at(2))?, engine, command.name)?),
            )
        }
        Some(SourceUse::SetMany) => (pairs(args, command.name)?.map(set).collect(), None),
        Some(SourceUse::Delete) => (args.from(1).map(|key| (owned(key), None)).collect(), None),
        // Refuse the whole command, because the engine would refuse this key only after other keys were
        // changed.
        _ => return Err(CacheError::NotForSource.into()),
    };
    Ok(Some(write_to_sources(changes, ends_at_ms)))
}

/// Loads the missing values from their sources, and replies with all values.
fn read_through(found: Vec<(Bytes, Option<Bytes>)>, is_array: bool) -> DeferredReply {
    DeferredReply::new(move |session, reply| {
        Box::pin(async move {
            // A loaded value may not be cached, and then no change of it would be reported.
            for (key, _) in found.iter().filter(|(_, value)| value.is_none()) {
                session.invalidate_now(key);
                session.key_log.iter_mut().for_each(|log| log.mark_unsteady(key));
            }
            let values = session.engine.read_through(found).await?;
            if is_array {
                reply.array(values.len());
            }
            values.into_iter().for_each(|value| reply.bulk_or_null(value));
            Ok(())
        })
    })
}

/// Sends sets or deletes to their sources, and replies as the command would.
fn write_to_sources(changes: Vec<KeyChange>, ends_at_ms: Option<u64>) -> DeferredReply {
    DeferredReply::new(move |session, reply| {
        Box::pin(async move {
            let are_deletes = changes.iter().all(|(_, value)| value.is_none());
            let cached = session.engine.write_to_sources(changes, ends_at_ms, Duration::ZERO).await?;
            if are_deletes {
                reply.count(cached);
            } else {
                reply.ok();
            }
            Ok(())
        })
    })
}
