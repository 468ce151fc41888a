//! `CLIENT`: the name and the properties of the calling connection.

use tokio::time::Instant;

use crate::ports::redis::commands::arguments::text;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// The maximum length of a connection name or client library name, in bytes.
const NAME_BYTES_LIMIT: usize = 4096;

/// Validates a name. It must be printable ASCII without spaces, because `CLIENT LIST` separates its fields
/// with spaces.
fn printable(name: &[u8]) -> Option<String> {
    let fits = name.len() <= NAME_BYTES_LIMIT && name.iter().all(u8::is_ascii_graphic);
    fits.then(|| text(name))
}

/// Sets the connection's name. An empty name removes the current name.
pub(crate) fn name_connection(session: &Session, name: &[u8]) -> CommandResult {
    let name = printable(name).ok_or(CommandError::ClientName)?;
    session.client.update(|details| details.name = name);
    Ok(())
}

pub(crate) fn id(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.integer(session.client.number());
    Ok(())
}

pub(crate) fn get_name(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let name = session.client.update(|details| details.name.clone());
    reply.bulk_or_null(Some(name).filter(|name| !name.is_empty()));
    Ok(())
}

pub(crate) fn set_name(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    name_connection(session, args.at(2))?;
    reply.ok();
    Ok(())
}

pub(crate) fn set_info(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let value = printable(args.at(3));
    match args.at(2) {
        name if name.eq_ignore_ascii_case(b"lib-name") => {
            let value = value.ok_or(CommandError::ClientAttribute("lib-name"))?;
            session.client.update(|details| details.library = value);
        }
        name if name.eq_ignore_ascii_case(b"lib-ver") => {
            let value = value.ok_or(CommandError::ClientAttribute("lib-ver"))?;
            session.client.update(|details| details.library_version = value);
        }
        other => return Err(CommandError::UnrecognizedOption(text(other))),
    }
    reply.ok();
    Ok(())
}

fn on_or_off(argument: &[u8]) -> Result<bool, CommandError> {
    match argument {
        on if on.eq_ignore_ascii_case(b"on") => Ok(true),
        off if off.eq_ignore_ascii_case(b"off") => Ok(false),
        _ => Err(CommandError::Syntax),
    }
}

pub(crate) fn no_evict(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let on = on_or_off(args.at(2))?;
    session.client.update(|details| details.no_evict = on);
    reply.ok();
    Ok(())
}

pub(crate) fn no_touch(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let on = on_or_off(args.at(2))?;
    session.client.update(|details| details.no_touch = on);
    reply.ok();
    Ok(())
}

pub(crate) fn info(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let now = Instant::now();
    let mut line = String::new();
    session.publish(now);
    session.client.describe(now, &mut line);
    reply.verbatim(&line);
    Ok(())
}
