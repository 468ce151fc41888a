//! Key expiry: `EXPIRE`, `TTL`, `PERSIST` and their variants.

use crate::engine::Ttl;
use crate::ports::redis::commands::arguments::integer;
use crate::ports::redis::commands::expiry_options::{ExpireCondition, TimeUnit};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn set_expiry(
    session: &Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    unit: TimeUnit,
    command: &'static str,
) -> CommandResult {
    let engine = &session.engine;
    let condition = ExpireCondition::parse(args)?;
    let value = integer(args.at(2))?;
    let at_ms = unit.resolve(value, engine).ok_or(CommandError::ExpireTime { command })?;
    // A time before the Unix epoch is in the past, so the key expires immediately.
    let at_ms = u64::try_from(at_ms).unwrap_or(0);
    let changed = if args.len() == 3 {
        engine.expire_at(args.at(1), Some(at_ms))?
    } else {
        engine.expire_if(args.at(1), Some(at_ms), &|present_ms| condition.holds(present_ms, at_ms))?
    };
    reply.integer(i64::from(changed));
    Ok(())
}

pub(crate) fn persist(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.integer(i64::from(session.engine.expire_at(args.at(1), None)?));
    Ok(())
}

/// Rounds to the nearest second, so that the `TTL` of a key is ten right after `EXPIRE key 10`.
fn to_seconds(milliseconds: u64) -> u64 {
    milliseconds.saturating_add(500) / 1000
}

pub(crate) fn ttl(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply_expiry(session, args, reply, |at_ms, now_ms| to_seconds(at_ms.saturating_sub(now_ms)));
    Ok(())
}

pub(crate) fn pttl(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply_expiry(session, args, reply, u64::saturating_sub);
    Ok(())
}

pub(crate) fn expiretime(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply_expiry(session, args, reply, |at_ms, _| to_seconds(at_ms.saturating_sub(session.engine.lead_ms())));
    Ok(())
}

pub(crate) fn pexpiretime(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply_expiry(session, args, reply, |at_ms, _| at_ms.saturating_sub(session.engine.lead_ms()));
    Ok(())
}

/// Replies with a key's expiry. `convert` computes the reply from the expiry time and the current time, both
/// in milliseconds.
fn reply_expiry(session: &Session, args: Args<'_>, reply: &mut Reply<'_>, convert: impl Fn(u64, u64) -> u64) {
    let engine = &session.engine;
    reply.integer(match engine.expiry(args.at(1)) {
        Ttl::Missing => -2,
        Ttl::Persistent => -1,
        Ttl::At(at_ms) => i64::try_from(convert(at_ms, engine.now_ms())).unwrap_or(i64::MAX),
    });
}
