//! `RUMOUR.FETCH`, `RUMOUR.SET`, `RUMOUR.RELEASE`, `RUMOUR.INVALIDATE` and `RUMOUR.TAGS`: loading and invalidating for clients in any language, as [`Cache`](crate::Cache) does it for
//! services.

use bytes::Bytes;

use crate::database::{RESERVED, key_in};
use crate::engine::{SetExpiry, SetOptions, beginning, matching, tagged, tags_of};
use crate::invalidations::Scope;
use crate::loads::{Keep, Lifetime, Outcome};
use crate::redis::commands::arguments::{integer, text};
use crate::redis::commands::set_clauses::SetClauses;
use crate::redis::commands::strings::set_options::{Options, Verb};
use crate::redis::protocol::{Args, CommandError, Reply};
use crate::redis::session::{DeferredReply, Session};

/// `RUMOUR.FETCH key [REFRESH]` replies an array: the value, how it stands, and the token with which what is loaded is set.
pub(crate) fn fetch(session: &mut Session, args: Args<'_>, _: &mut Reply<'_>) -> Result<(), CommandError> {
    let refreshes = match args.get(2) {
        None => false,
        Some(word) if args.len() == 3 && word.eq_ignore_ascii_case(b"refresh") => true,
        Some(_) => return Err(CommandError::Syntax),
    };
    session.deferred = Some(DeferredReply::Fetch { key: Bytes::copy_from_slice(args.at(1)), refreshes });
    Ok(())
}

/// `RUMOUR.SET key value [EX seconds | PX milliseconds] [STALE milliseconds] [TAGS count tag ...] [DEPENDS count key ...] [TOKEN token]`.
pub(crate) fn set(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, value) = (args.at(1), Bytes::copy_from_slice(args.at(2)));
    let clauses = SetClauses::parse(args)?;
    let options = Options::parse(args.until(clauses.start), 3, Verb::Get)?;
    if options.persist {
        return Err(CommandError::Syntax);
    }
    let tags = hashes_of(session.database, args.until(clauses.tags.end).from(clauses.tags.start))?;
    let now_ms = session.engine.now_ms();
    let expiry = options.expiry(now_ms, "rumour.set")?;
    let parents = args.until(clauses.parents.end).from(clauses.parents.start);
    let token = clauses.token.map(|at| args.at(at));
    let loaded_since = token.and_then(|token| session.server.load_turns.began(token, key));
    let basis = session.engine.basis(tags, parents, loaded_since)?.stale_for(clauses.stale_ms);
    let Some(token) = token else {
        let options = SetOptions { expiry, ..SetOptions::default() };
        session.engine.set_based(key, value, options, &basis)?;
        reply.ok();
        return Ok(());
    };
    let lifetime = match expiry {
        SetExpiry::At(at_ms) => Lifetime::Millis(at_ms.saturating_sub(now_ms)),
        SetExpiry::Clear | SetExpiry::Keep => Lifetime::AsUsual,
    };
    let turn = session.server.load_turns.take(token, key).ok_or(CommandError::NoSuchToken)?;
    let keep = Keep { lifetime, basis };
    session.deferred = Some(DeferredReply::Loaded { turn, outcome: Outcome::Value(value), keep });
    Ok(())
}

/// The hashes of tags that the clients of a database give.
fn hashes_of<'a>(
    database: u8,
    names: impl Iterator<Item = &'a [u8]> + Clone,
) -> Result<Vec<u64>, CommandError> {
    // Whether they are too long does not hang on the database.
    let hashes = tags_of(names.clone())?;
    if database == 0 { Ok(hashes) } else { Ok(tags_of(names.map(|tag| key_in(database, tag)))?) }
}

/// `RUMOUR.TAGS key [tag ...]` replies which of these tags the value has. Without any it replies the hashes by which it knows its own.
pub(crate) fn tags(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let own = session.engine.tags(args.at(1));
    if args.len() == 2 {
        reply.array(own.len());
        own.iter().for_each(|hash| reply.bulk(format!("{hash:016x}")));
        return Ok(());
    }
    let asked = args.from(2).map(|tag| hashes_of(session.database, std::iter::once(tag)));
    let asked = asked.collect::<Result<Vec<_>, _>>()?;
    reply.array(asked.len());
    asked.concat().iter().for_each(|hash| reply.integer(own.contains(hash).into()));
    Ok(())
}

/// `RUMOUR.INVALIDATE TAG tag | PREFIX prefix | PATTERN pattern [SOFT]`.
pub(crate) fn invalidate(
    session: &mut Session,
    args: Args<'_>,
    _: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let (what, database) = (args.at(2), session.database);
    let soft = args.get(3).is_some_and(|word| word.eq_ignore_ascii_case(b"soft"));
    if args.len() > 3 + usize::from(soft) {
        return Err(CommandError::Syntax);
    }
    if what.starts_with(RESERVED) {
        return Err(CommandError::ReservedKey);
    }
    let here = |what: Bytes| Bytes::from(key_in(database, &what).into_owned());
    let scope = match args.at(1).to_ascii_lowercase().as_slice() {
        b"tag" => tagged(&key_in(database, what))?,
        b"prefix" => beginning(Bytes::copy_from_slice(what))?,
        b"pattern" => matching(Bytes::copy_from_slice(what))?,
        _ => return Err(CommandError::Syntax),
    };
    let scope = match scope {
        Scope::Tag(_) => scope,
        Scope::Prefix(prefix) => Scope::Prefix(here(prefix)),
        Scope::Pattern(pattern) => Scope::Pattern(here(pattern)),
    };
    session.deferred = Some(DeferredReply::Invalidate { scope, soft });
    Ok(())
}

/// `RUMOUR.RELEASE key TOKEN token [NOTHING milliseconds | FAILED reason]`.
pub(crate) fn release(
    session: &mut Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    if !args.at(2).eq_ignore_ascii_case(b"token") {
        return Err(CommandError::Syntax);
    }
    let came_to = match (args.get(4), args.get(5), args.len()) {
        (None, ..) => None,
        (Some(word), Some(ms), 6) if word.eq_ignore_ascii_case(b"nothing") => {
            let ms = u64::try_from(integer(ms)?).map_err(|_| CommandError::Syntax)?;
            Some((Outcome::Nothing, Lifetime::Millis(ms)))
        }
        (Some(word), Some(reason), 6) if word.eq_ignore_ascii_case(b"failed") => {
            Some((Outcome::Failed(text(reason)), Lifetime::Not))
        }
        _ => return Err(CommandError::Syntax),
    };
    let turn = session.server.load_turns.take(args.at(3), args.at(1));
    let Some((outcome, lifetime)) = came_to else {
        reply.integer(turn.is_some().into());
        return Ok(());
    };
    let turn = turn.ok_or(CommandError::NoSuchToken)?;
    session.deferred = Some(DeferredReply::Loaded { turn, outcome, keep: lifetime.into() });
    Ok(())
}
