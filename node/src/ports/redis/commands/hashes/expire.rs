//! Hash field expiry as in Redis 7.4: `HEXPIRE`, `HTTL`, `HPERSIST` and their variants.

use rumour_crdt::{Kind, Member};

use crate::engine::Writer;
use crate::ports::redis::commands::arguments::integer;
use crate::ports::redis::commands::expiry_options::{ExpireCondition, TimeUnit};
use crate::ports::redis::commands::hashes::fields::fields;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// No such field, or no such key.
const NO_FIELD: i64 = -2;
/// The field does not expire.
const NO_EXPIRY: i64 = -1;
/// The condition does not hold.
const NOT_SET: i64 = 0;
const SET: i64 = 1;
/// The expiry time is in the past, so the field was deleted.
const DELETED: i64 = 2;

/// Validates `FIELDS <count>` at position `at`, and returns the position of the first field name.
fn fields_start(args: Args<'_>, at: usize, count: CommandError) -> Result<usize, CommandError> {
    if !args.get(at).is_some_and(|word| word.eq_ignore_ascii_case(b"fields")) {
        return Err(CommandError::FieldsMissing);
    }
    let wanted = args.get(at + 1).and_then(|wanted| integer(wanted).ok()).filter(|wanted| *wanted >= 1);
    let wanted = wanted.ok_or(count)?;
    if usize::try_from(wanted).ok() != args.len().checked_sub(at + 2) {
        return Err(CommandError::FieldsMismatch);
    }
    Ok(at + 2)
}

/// Returns the field's optional expiry, or `None` if the field does not exist.
pub(super) fn expiry_of(key: &Writer<'_>, field: &[u8]) -> Option<Option<u64>> {
    let view = key.view()?;
    view.map()?.member(field, view.now_ms()).map(Member::expires_at_ms)
}

/// Calls `change` for each existing field in one atomic write, and replies with the returned codes.
fn change_each(
    session: &Session,
    args: Args<'_>,
    first: usize,
    reply: &mut Reply<'_>,
    change: impl Fn(&mut Writer<'_>, &[u8], Option<u64>) -> Result<i64, CommandError>,
) -> CommandResult {
    let codes = session.engine.write(args.at(1), |key| {
        key.expect(Kind::Map)?;
        let mut codes = Vec::with_capacity(args.len() - first);
        for field in args.from(first) {
            let code = match expiry_of(key, field) {
                Some(present) => change(key, field, present)?,
                None => NO_FIELD,
            };
            codes.push(code);
        }
        Ok::<_, CommandError>(codes)
    })??;
    reply.array(codes.len());
    codes.into_iter().for_each(|code| reply.integer(code));
    Ok(())
}

pub(crate) fn expire(
    session: &Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    unit: TimeUnit,
    command: &'static str,
) -> CommandResult {
    let engine = &session.engine;
    let value = integer(args.at(2))?;
    if value < 0 {
        return Err(CommandError::NegativeExpireTime);
    }
    let at_ms = unit.resolve_for_field(value, engine, command)?;
    let condition = args.get(3).and_then(ExpireCondition::option);
    let from = if condition.is_some() { 4 } else { 3 };
    let first = fields_start(args, from, CommandError::FieldsNotPositive)?;
    let condition = condition.unwrap_or_default();
    change_each(session, args, first, reply, |key, field, present| {
        if condition.holds(present, at_ms) { expire_field(key, field, at_ms) } else { Ok(NOT_SET) }
    })
}

/// Sets the expiry of a field that exists, and returns the code that `HEXPIRE` reports.
pub(super) fn expire_field(key: &mut Writer<'_>, field: &[u8], at_ms: u64) -> Result<i64, CommandError> {
    if at_ms <= key.now_ms() {
        key.map()?.remove(field);
        return Ok(DELETED);
    }
    if !key.map()?.expire_at(field, Some(at_ms)) {
        // The field is currently a counter. Only a plain value can expire, so replace the counter with
        // its total.
        let view = key.view();
        let total = view.and_then(|view| Some(view.map()?.member(field, view.now_ms())?.text()));
        key.map()?.put(field, total.unwrap_or_default(), Some(at_ms));
    }
    Ok(SET)
}

pub(crate) fn hpersist(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let first = fields_start(args, 2, CommandError::FieldCount)?;
    change_each(session, args, first, reply, |key, field, present| {
        if present.is_none() {
            return Ok(NO_EXPIRY);
        }
        key.map()?.expire_at(field, None);
        Ok(SET)
    })
}

/// Replies with each field's expiry. `convert` computes the reply from the expiry time and the current time,
/// both in milliseconds.
fn reply_expiry(
    session: &Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    convert: impl Fn(u64, u64) -> u64,
) -> CommandResult {
    let first = fields_start(args, 2, CommandError::FieldCount)?;
    session.engine.read(args.at(1), |view| {
        let now_ms = view.map_or(0, |view| view.now_ms());
        let found = fields(view)?;
        reply.array(args.len() - first);
        for field in args.from(first) {
            let field = found.and_then(|fields| fields.member(field, now_ms));
            reply.integer(match field.map(Member::expires_at_ms) {
                None => NO_FIELD,
                Some(None) => NO_EXPIRY,
                Some(Some(at_ms)) => i64::try_from(convert(at_ms, now_ms)).unwrap_or(i64::MAX),
            });
        }
        Ok(())
    })
}

pub(crate) fn httl(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply_expiry(session, args, reply, |at_ms, now_ms| at_ms.saturating_sub(now_ms).div_ceil(1000))
}

pub(crate) fn hpttl(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply_expiry(session, args, reply, u64::saturating_sub)
}

pub(crate) fn hexpiretime(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply_expiry(session, args, reply, |at_ms, _| {
        at_ms.saturating_sub(session.engine.lead_ms()).div_ceil(1000)
    })
}

pub(crate) fn hpexpiretime(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply_expiry(session, args, reply, |at_ms, _| at_ms.saturating_sub(session.engine.lead_ms()))
}
