//! `RUMOUR.FETCH`, `RUMOUR.SET`, `RUMOUR.RELEASE`, `RUMOUR.INVALIDATE` and `RUMOUR.TAGS`. They offer Redis
//! clients in any language the loading and invalidation that [`Cache`](crate::Cache) offers to embedding
//! services.

mod fetch;

use std::iter::once;

use bytes::Bytes;
use futures_util::future::join_all;

use crate::base::database::{RESERVED, database_of, key_in};
use crate::engine::{DatabaseTags, LoadTurn, SetExpiry, SetOptions, beginning, matching};
use crate::ports::redis::commands::arguments::{final_flag, integer, text};
use crate::ports::redis::commands::set_clauses::SetClauses;
use crate::ports::redis::commands::strings::set_options::{Options, Verb};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;
use crate::replica::error::CacheError;
use crate::replica::loads::{Keep, Lifetime, LoadOutcome};
use crate::replica::store::invalidations::Scope;

/// `RUMOUR.FETCH key [REFRESH]`
///
/// Replies with an array of the value, its state and a token. The state is `fresh`, `stale`, `load` (load the
/// value and store it with the token), `wait` (another client is still loading; fetch again) or, only with
/// `REFRESH`, `refresh` (the value is current but due for a reload). Fails if the key's namespace has no
/// `load_within`.
///
/// Example: `RUMOUR.FETCH user:42`
pub(crate) fn fetch(session: &mut Session, args: Args<'_>, _: &mut Reply<'_>) -> CommandResult {
    let refreshes = final_flag(args, 2, b"refresh")?;
    let key = Bytes::copy_from_slice(args.at(1));
    session.defer(move |session, reply| {
        Box::pin(async move {
            fetch::fetch(session, &key, refreshes).await?.write(reply);
            Ok(())
        })
    });
    Ok(())
}

/// `RUMOUR.SET key value [EX seconds | PX milliseconds] [STALE milliseconds] [TAGS count tag ...] [DEPENDS count key ...] [TOKEN token]`
///
/// Replies `OK`. With `TOKEN`, the reply is null if the value was not cached, for example because the key
/// changed during the load. Fails if the token is used or expired, or with more than 16 tags or dependencies.
///
/// Example: `RUMOUR.SET page:/ada hello EX 300 TAGS 2 user:42 layout`
pub(crate) fn set(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let key = args.at(1);
    let value = Bytes::copy_from_slice(args.at(2));
    let clauses = SetClauses::parse(args)?;
    let options = Options::parse(args.until(clauses.start), 3, Verb::Get)?;
    if options.persist {
        return Err(CommandError::Syntax);
    }
    let names = args.until(clauses.tags.end).from(clauses.tags.start);
    let tags = DatabaseTags::named(session.database, names)?.encode(session.database);
    let now_ms = session.engine.now_ms();
    let expiry = options.expiry(&session.engine, "rumour.set")?;
    let parents = args.until(clauses.parents.end).from(clauses.parents.start);
    let token = clauses.token.map(|at| args.at(at));
    let loaded_since = token.and_then(|token| session.server.load_turns.began(token, key));
    let basis = session.engine.basis(key, tags, parents, loaded_since)?.stale_for(clauses.stale_ms);
    let Some(token) = token else {
        let options = SetOptions { expiry, ..SetOptions::default() };
        session.engine.set_with_dependencies(key, value, options, &basis)?;
        reply.ok();
        return Ok(());
    };
    let lifetime = match expiry {
        SetExpiry::At(at_ms) => Lifetime::Millis(at_ms.saturating_sub(now_ms)),
        SetExpiry::Clear | SetExpiry::Keep => Lifetime::AsUsual,
    };
    let turn = session.server.load_turns.take(token, key).ok_or(CommandError::NoSuchToken)?;
    let keep = Keep { lifetime, basis };
    end_load(session, turn, LoadOutcome::Value(value), keep);
    Ok(())
}

/// `RUMOUR.TAGS key [tag ...]`
///
/// Replies with an array that has 1 for each given tag that the value has, and 0 for each other. Without tags,
/// it replies with the hashes of the value's tags, because their names are not stored.
///
/// Example: `RUMOUR.TAGS page:/ada user:42 layout`
pub(crate) fn tags(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    // An owner that answers for another node does not know the client's database.
    let database = database_of(args.at(1));
    let own = session.engine.tags(args.at(1));
    if args.len() == 2 {
        let own = DatabaseTags::decode(database, &own);
        reply.array(own.distinct().len());
        own.distinct().iter().for_each(|hash| reply.bulk(format!("{hash:016x}")));
        return Ok(());
    }
    reply.array(args.len() - 2);
    for name in args.from(2) {
        let asked = DatabaseTags::named(database, once(name))?;
        reply.integer(asked.all().any(|hash| own.contains(&hash)).into());
    }
    Ok(())
}

/// `RUMOUR.INVALIDATE TAG tag | PREFIX prefix | PATTERN pattern [SOFT]`
///
/// Replies `OK` once the connection's write consistency level is met, and fails if it cannot be. With `SOFT`,
/// loading reads may still get the values as stale values.
///
/// Example: `RUMOUR.INVALIDATE TAG user:42`
pub(crate) fn invalidate(session: &mut Session, args: Args<'_>, _: &mut Reply<'_>) -> CommandResult {
    let what = args.at(2);
    let database = session.database;
    let soft = final_flag(args, 3, b"soft")?;
    if what.starts_with(RESERVED) {
        return Err(CommandError::ReservedKey);
    }
    let name = Bytes::copy_from_slice(what);
    let here = Bytes::from(key_in(database, what).into_owned());
    // Prefixes and patterns are validated as the client wrote them.
    let scopes: Vec<Scope> = match args.at(1).to_ascii_lowercase().as_slice() {
        b"tag" => DatabaseTags::named(database, once(what))?.all().map(Scope::Tag).collect(),
        b"prefix" => beginning(name).map(|_| vec![Scope::Prefix(here)])?,
        b"pattern" => matching(name).map(|_| vec![Scope::Pattern(here)])?,
        _ => return Err(CommandError::Syntax),
    };
    session.defer(move |session, reply| {
        Box::pin(async move {
            let all = scopes.into_iter().map(|scope| session.engine.invalidate(scope, soft));
            join_all(all).await.into_iter().collect::<Result<(), _>>()?;
            reply.ok();
            Ok(())
        })
    });
    Ok(())
}

/// `RUMOUR.RELEASE key TOKEN token [NOTHING milliseconds | FAILED reason]`
///
/// A plain release lets another client load, and replies 1 if the token was valid and 0 otherwise. `NOTHING`
/// caches the absence of a value for the given time, and replies like `RUMOUR.SET`. `FAILED` replies with a
/// stale value, or null if there is none. Both fail if the token is used or expired.
///
/// Example: `RUMOUR.RELEASE user:42 TOKEN 5f3a NOTHING 5000`
pub(crate) fn release(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if !args.at(2).eq_ignore_ascii_case(b"token") {
        return Err(CommandError::Syntax);
    }
    let came_to = match (args.get(4), args.get(5), args.len()) {
        (None, ..) => None,
        (Some(word), Some(ms), 6) if word.eq_ignore_ascii_case(b"nothing") => {
            let ms = u64::try_from(integer(ms)?).map_err(|_| CommandError::Syntax)?;
            Some((LoadOutcome::Nothing, Lifetime::Millis(ms)))
        }
        (Some(word), Some(reason), 6) if word.eq_ignore_ascii_case(b"failed") => {
            Some((LoadOutcome::Failed(text(reason)), Lifetime::Not))
        }
        _ => return Err(CommandError::Syntax),
    };
    let turn = session.server.load_turns.take(args.at(3), args.at(1));
    let Some((outcome, lifetime)) = came_to else {
        reply.integer(turn.is_some().into());
        return Ok(());
    };
    let turn = turn.ok_or(CommandError::NoSuchToken)?;
    end_load(session, turn, outcome, lifetime.into());
    Ok(())
}

/// Delivers the outcome of a load, and replies whether it was cached, or with a stale value that stands in.
fn end_load(session: &mut Session, turn: Box<LoadTurn>, outcome: LoadOutcome, keep: Keep) {
    session.defer(move |_, reply| {
        Box::pin(async move {
            let has_failed = matches!(outcome, LoadOutcome::Failed(_));
            match turn.end(outcome, keep).await {
                (LoadOutcome::Stale(value), _) => reply.bulk(value),
                // The client reported the failure itself.
                (LoadOutcome::Failed(_), _) if has_failed => reply.null(),
                (LoadOutcome::Failed(reason), _) => return Err(CacheError::LoadFailed { reason }.into()),
                (_, true) => reply.ok(),
                (_, false) => reply.null(),
            }
            Ok(())
        })
    });
}
