//! `HGETDEL`, `HGETEX` and `HSETEX`, which read or write fields and change their lifetime in one step.

use std::collections::BTreeSet;

use rumour_crdt::Kind;

use crate::engine::{Editor, SetExpiry, Writer};
use crate::ports::redis::commands::arguments::{integer, name, owned};
use crate::ports::redis::commands::hashes::expire::{expire_field, expiry_of};
use crate::ports::redis::commands::hashes::get::write_text;
use crate::ports::redis::commands::strings::set_options::{Options, Verb};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// Parses `[option ...] FIELDS count`. Returns the options and the arguments that follow the count.
fn parse(args: Args<'_>, verb: Verb) -> Result<(Options<'_>, Args<'_>), CommandError> {
    let keyword = (2..args.len().saturating_sub(1)).find(|at| args.at(*at).eq_ignore_ascii_case(b"fields"));
    let keyword = keyword.ok_or(CommandError::FieldsMiscounted)?;
    let options = Options::parse(args.until(keyword), 2, verb)?;
    let count = integer(args.at(keyword + 1))?;
    let fields = args.without(keyword + 2);
    let words = count.checked_mul(if verb == Verb::SetFields { 2 } else { 1 });
    if count < 1 || words != i64::try_from(fields.len()).ok() {
        return Err(CommandError::FieldsMiscounted);
    }
    Ok((options, fields))
}

/// Returns whether a valid request has options that pass `test`.
pub(crate) fn has_options<'a>(args: Args<'a>, verb: Verb, test: fn(&Options<'a>) -> bool) -> bool {
    parse(args, verb).is_ok_and(|(options, _)| test(&options))
}

/// Replies with the values of `fields`, and returns those that must be changed. If `removes` is set, a repeated field
/// counts as removed already.
fn read_fields<'a>(
    key: &Writer<'_>,
    fields: Args<'a>,
    removes: bool,
    reply: &mut Reply<'_>,
) -> BTreeSet<&'a [u8]> {
    let mut present = BTreeSet::new();
    reply.array(fields.len());
    for field in fields.from(0) {
        if expiry_of(key, field).is_some() && (present.insert(field) || !removes) {
            write_text(reply, key.view(), field);
        } else {
            reply.null();
        }
        // The client gets an error instead of the values, so they must stay.
        if reply.overflowed() {
            return BTreeSet::new();
        }
    }
    present
}

pub(crate) fn hgetdel(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if !args.at(2).eq_ignore_ascii_case(b"fields") {
        return Err(CommandError::FieldsMissing);
    }
    let (_, fields) = parse(args, Verb::Get)?;
    session.engine.write(args.at(1), |key| -> CommandResult {
        key.expect(Kind::Map)?;
        for field in read_fields(key, fields, true, reply) {
            key.map()?.remove(field);
        }
        Ok(())
    })?
}

pub(crate) fn hgetex(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (options, fields) = parse(args, Verb::Get)?;
    session.engine.write(args.at(1), |key| -> CommandResult {
        key.expect(Kind::Map)?;
        let expiry = options.field_expiry(&session.engine, "hgetex")?;
        let removes = matches!(expiry, SetExpiry::At(at_ms) if at_ms <= key.now_ms());
        for field in read_fields(key, fields, removes, reply) {
            if let SetExpiry::At(at_ms) = expiry {
                expire_field(key, field, at_ms)?;
            } else if options.persist && expiry_of(key, field).flatten().is_some() {
                key.map()?.expire_at(field, None);
            }
        }
        Ok(())
    })?
}

pub(crate) fn hsetex(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (options, fields) = parse(args, Verb::SetFields)?;
    let pairs = || fields.from(0).step_by(2).zip(fields.from(1).step_by(2));
    for (field, _) in pairs() {
        name(field)?;
    }
    let is_written = session.engine.write(args.at(1), |key| -> Result<bool, CommandError> {
        key.expect(Kind::Map)?;
        let expiry = options.field_expiry(&session.engine, "hsetex")?;
        let holds = options.condition.holds(key.kind().is_some())
            && pairs().all(|(field, _)| options.field_condition.holds(expiry_of(key, field).is_some()));
        if !holds {
            return Ok(false);
        }
        Editor::Writer { writer: key, kind: Kind::Map }
            .check_room_for(pairs().map(|(field, value)| (field, value.len())))?;
        for (field, value) in pairs() {
            let present = expiry_of(key, field);
            let at_ms = match expiry {
                SetExpiry::At(at_ms) => Some(at_ms),
                SetExpiry::Keep => present.flatten(),
                SetExpiry::Clear => None,
            };
            if at_ms.is_none_or(|at_ms| at_ms > key.now_ms()) {
                key.map()?.put(field, owned(value), at_ms);
            } else if present.is_some() {
                key.map()?.remove(field);
            }
        }
        Ok(true)
    })??;
    reply.integer(is_written.into());
    Ok(())
}
