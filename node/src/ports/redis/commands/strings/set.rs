//! `SET` and the other commands that replace whole values.

use std::ops::Range;

use bytes::Bytes;

use crate::engine::{Condition, SetExpiry, SetOptions, Writer};
use crate::ports::redis::commands::arguments::{integer, owned, string};
use crate::ports::redis::commands::expiry_options::TimeUnit;
use crate::ports::redis::commands::strings::set_options::{Options, Verb};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply, parse_i64};
use crate::ports::redis::session::Session;

pub(crate) fn set(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let engine = &session.engine;
    if args.len() == 3 {
        engine.put(args.at(1), args.at(2), None, || owned(args.at(2)))?;
        reply.ok();
        return Ok(());
    }
    let options = Options::parse(args, 3, Verb::Set)?;
    let expiry = options.expiry(engine, "set")?;
    if !options.get && options.comparison.is_none() {
        if let (Condition::Always, SetExpiry::At(at_ms)) = (options.condition, expiry) {
            engine.set_borrowed(args.at(1), args.at(2), Some(at_ms))?;
            reply.ok();
            return Ok(());
        }
        if engine.set(args.at(1), owned(args.at(2)), SetOptions { expiry, condition: options.condition })? {
            reply.ok();
        } else {
            reply.null();
        }
        return Ok(());
    }
    let write = |key: &mut Writer<'_>| {
        let previous: Option<Bytes> = string(key.view())?;
        let holds = options.condition.holds(key.kind().is_some())
            && options.comparison.is_none_or(|comparison| comparison.holds(previous.as_deref()));
        if holds {
            key.set(owned(args.at(2)), expiry);
            if options.condition != Condition::Always || options.comparison.is_some() {
                key.mark_conditional();
            }
        }
        Ok::<_, CommandError>((previous, holds))
    };
    match engine.write(args.at(1), write)?? {
        (previous, _) if options.get => reply.bulk_or_null(previous),
        (_, true) => reply.ok(),
        (_, false) => reply.null(),
    }
    Ok(())
}

/// Returns whether a `SET` is a blind write, which does not depend on the current value.
pub(crate) fn is_blind_set(args: Args<'_>) -> bool {
    const DEPENDING: [&[u8]; 6] = [b"nx", b"xx", b"get", b"keepttl", b"ifeq", b"ifne"];
    !args.from(3).any(|option| DEPENDING.iter().any(|depending| option.eq_ignore_ascii_case(depending)))
}

pub(crate) fn setnx(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let options = SetOptions { condition: Condition::IfAbsent, ..SetOptions::default() };
    let written = session.engine.set(args.at(1), owned(args.at(2)), options)?;
    reply.integer(i64::from(written));
    Ok(())
}

pub(crate) fn set_with_ttl(
    session: &Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    unit: TimeUnit,
    command: &'static str,
) -> CommandResult {
    let engine = &session.engine;
    let at_ms = unit.resolve_positive(integer(args.at(2))?, engine, command)?;
    engine.set_borrowed(args.at(1), args.at(3), Some(at_ms))?;
    reply.ok();
    Ok(())
}

/// Returns the key-value pairs of `MSET` or `MSETNX`.
pub(crate) fn pairs<'a>(
    args: Args<'a>,
    command: &'static str,
) -> Result<impl Iterator<Item = (&'a [u8], &'a [u8])>, CommandError> {
    if args.len().is_multiple_of(2) {
        return Err(CommandError::Arity { command });
    }
    Ok((1..args.len()).step_by(2).map(move |key| (args.at(key), args.at(key + 1))))
}

/// Handles `MSET`. Runs exclusively, so that no other connection sees only some of the keys set. If one write
/// fails, the earlier keys stay set.
pub(crate) fn mset(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    for (key, value) in pairs(args, "mset")? {
        session.engine.set_borrowed(key, value, None)?;
    }
    reply.ok();
    Ok(())
}

/// Handles `MSETNX`. Runs exclusively. If one write fails, the earlier keys stay set.
pub(crate) fn msetnx(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let engine = &session.engine;
    let free = !pairs(args, "msetnx")?.any(|(key, _)| engine.exists(key));
    if free {
        for (key, value) in pairs(args, "msetnx")? {
            engine.set_checked(key, owned(value), SetExpiry::Clear)?;
        }
    }
    reply.integer(i64::from(free));
    Ok(())
}

/// Returns the positions of the keys and values of `MSETEX`. They may exceed the request.
pub(crate) fn counted_pairs(args: Args<'_>) -> Option<Range<usize>> {
    let count = args.get(1).and_then(parse_i64).and_then(|count| i32::try_from(count).ok())?;
    let count = usize::try_from(count).ok().filter(|count| *count > 0)?;
    Some(2..count.checked_mul(2)?.checked_add(2)?)
}

fn parse_msetex(args: Args<'_>) -> Result<(Range<usize>, Options<'_>), CommandError> {
    let pairs = counted_pairs(args)
        .ok_or_else(|| CommandError::Other("invalid numkeys value or out of range".to_owned()))?;
    if pairs.end > args.len() {
        return Err(CommandError::Syntax);
    }
    let options = Options::parse(args, pairs.end, Verb::SetMany)?;
    Ok((pairs, options))
}

/// Returns whether a valid `MSETEX` has options that pass `test`.
pub(crate) fn msetex_has<'a>(args: Args<'a>, test: fn(&Options<'a>) -> bool) -> bool {
    parse_msetex(args).is_ok_and(|(_, options)| test(&options))
}

/// Handles `MSETEX`. Runs exclusively. If one write fails, the earlier keys stay set.
pub(crate) fn msetex(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (pairs, options) = parse_msetex(args)?;
    let engine = &session.engine;
    let keys = pairs.step_by(2);
    let expiry = options.expiry(engine, "msetex")?;
    let holds = options.condition == Condition::Always
        || keys.clone().all(|at| options.condition.holds(engine.exists(args.at(at))));
    if holds {
        for (written, at) in keys.enumerate() {
            let key = args.at(at);
            let value = owned(args.at(at + 1));
            let result = if options.condition == Condition::Always {
                engine.set(key, value, SetOptions { expiry, condition: Condition::Always }).map(drop)
            } else {
                engine.set_checked(key, value, expiry)
            };
            result
                .map_err(|error| if written > 0 { CommandError::after_write(error) } else { error.into() })?;
        }
    }
    reply.integer(holds.into());
    Ok(())
}
