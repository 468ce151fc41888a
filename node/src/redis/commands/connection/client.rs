//! `CLIENT`: names and properties of connections.

use std::sync::Arc;

use tokio::time::Instant;

use crate::redis::commands::arguments::{integer, text};
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply, parse_i64};
use crate::redis::server_state::{Client, Unblock};
use crate::redis::session::Session;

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
    describe(session, &[Arc::clone(&session.client)], reply);
    Ok(())
}

pub(crate) fn list(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let clients = &session.server.clients;
    let chosen = match (args.get(2), args.get(3)) {
        (None, _) => clients.list(),
        (Some(option), Some(kind)) if option.eq_ignore_ascii_case(b"type") && args.len() == 4 => {
            of_type(clients.list(), kind)?
        }
        (Some(option), Some(_)) if option.eq_ignore_ascii_case(b"id") => {
            let mut chosen = Vec::new();
            for id in args.from(3) {
                let id = parse_i64(id).ok_or(CommandError::ClientId)?;
                chosen.extend(u64::try_from(id).ok().and_then(|id| clients.get(id)));
            }
            chosen
        }
        _ => return Err(CommandError::Syntax),
    };
    describe(session, &chosen, reply);
    Ok(())
}

/// Filters clients by type. Replication does not use this port, so the replication types match no client.
fn of_type(mut clients: Vec<Arc<Client>>, kind: &[u8]) -> Result<Vec<Arc<Client>>, CommandError> {
    let subscribed = match kind.to_ascii_lowercase().as_slice() {
        b"normal" => false,
        b"pubsub" => true,
        b"master" | b"slave" | b"replica" => return Ok(Vec::new()),
        _ => return Err(CommandError::ClientType(text(kind))),
    };
    clients.retain(|client| client.update(|details| details.is_subscribed()) == subscribed);
    Ok(clients)
}

pub(crate) fn unblock(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let how = match args.get(3).map(<[u8]>::to_ascii_lowercase).as_deref() {
        _ if args.len() > 4 => return Err(CommandError::Syntax),
        None | Some(b"timeout") => Unblock::Timeout,
        Some(b"error") => Unblock::Error,
        Some(_) => {
            return Err(CommandError::Other("CLIENT UNBLOCK reason should be TIMEOUT or ERROR".to_owned()));
        }
    };
    let id = parse_i64(args.at(2)).ok_or(CommandError::NotAnInteger)?;
    let client = u64::try_from(id).ok().and_then(|id| session.server.clients.get(id));
    reply.integer(client.is_some_and(|client| client.unblock(how)).into());
    Ok(())
}

/// Handles `CLIENT KILL address` and `CLIENT KILL filter value ...`. The second form replies with the number
/// of closed connections.
pub(crate) fn kill(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut chosen = session.server.clients.list();
    let is_by_address = args.len() == 3;
    let mut skips_me = !is_by_address;
    let words: Vec<&[u8]> = is_by_address.then_some(&b"addr"[..]).into_iter().chain(args.from(2)).collect();
    let (filters, []) = words.as_chunks() else { return Err(CommandError::Syntax) };
    for [filter, value] in filters {
        match (filter.to_ascii_lowercase().as_slice(), value.to_ascii_lowercase().as_slice()) {
            (b"id", _) => {
                let id = parse_i64(value).filter(|id| *id > 0);
                let id =
                    id.ok_or_else(|| CommandError::Other("client-id should be greater than 0".to_owned()))?;
                chosen.retain(|client| client.number() == id);
            }
            (b"addr", _) => chosen.retain(|client| client.peer.to_string().as_bytes() == *value),
            (b"laddr", _) => chosen.retain(|client| client.local().to_string().as_bytes() == *value),
            (b"user", _) => {
                let user = session.server.users.get(value);
                let user =
                    user.ok_or_else(|| CommandError::Other(format!("No such user '{}'", text(value))))?;
                chosen.retain(|client| client.update(|details| details.user_name() == user.name));
            }
            (b"type", _) => chosen = of_type(chosen, value)?,
            (b"maxage", _) => {
                let seconds = integer(value)?;
                chosen.retain(|client| client.since.elapsed().as_secs().cast_signed() >= seconds);
            }
            (b"skipme", answer @ (b"yes" | b"no")) => skips_me = answer == b"yes",
            _ => return Err(CommandError::Syntax),
        }
    }
    chosen.retain(|client| !skips_me || client.id != session.client.id);
    for client in &chosen {
        // The calling client receives its reply before it is closed.
        if client.id == session.client.id { session.closing = true } else { client.kill() }
    }
    match (is_by_address, chosen.len()) {
        (true, 0) => return Err(CommandError::Other("No such client".to_owned())),
        (true, _) => reply.ok(),
        (false, closed) => reply.count(closed),
    }
    Ok(())
}

fn describe(session: &Session, clients: &[Arc<Client>], reply: &mut Reply<'_>) {
    let now = Instant::now();
    session.publish(now);
    let mut lines = String::new();
    for client in clients {
        client.describe(now, &mut lines);
    }
    reply.verbatim(&lines);
}
