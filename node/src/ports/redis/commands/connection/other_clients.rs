//! `CLIENT LIST`, `CLIENT KILL` and `CLIENT UNBLOCK`, which cover this node or the whole cluster.

use tokio::time::Instant;

use crate::ports::redis::commands::arguments::{integer, owned, text};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply, parse_i64};
use crate::ports::redis::session::Session;
use crate::protocols::clients::{ClientAction, ClientFilter, ClientPort, ClientReply, ClientRequest};

pub(crate) fn list(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let filters = match (args.get(2), args.get(3)) {
        (None, _) => Vec::new(),
        (Some(option), Some(kind)) if option.eq_ignore_ascii_case(b"type") && args.len() == 4 => {
            vec![of_type(kind)?]
        }
        (Some(option), Some(_)) if option.eq_ignore_ascii_case(b"id") => {
            let ids: Option<Vec<u64>> = args.from(3).map(parse_id).collect();
            vec![ClientFilter::Ids(ids.ok_or(CommandError::ClientId)?)]
        }
        _ => return Err(CommandError::Syntax),
    };
    session.publish(Instant::now());
    apply(ClientRequest { filters, action: ClientAction::Describe }, session, reply, |found, _, reply| {
        reply.verbatim(&found.lines);
        Ok(())
    })
}

pub(crate) fn unblock(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let with_error = match args.get(3).map(<[u8]>::to_ascii_lowercase).as_deref() {
        _ if args.len() > 4 => return Err(CommandError::Syntax),
        None | Some(b"timeout") => false,
        Some(b"error") => true,
        Some(_) => {
            return Err(CommandError::Other("CLIENT UNBLOCK reason should be TIMEOUT or ERROR".to_owned()));
        }
    };
    let filters = vec![ClientFilter::Ids(vec![parse_id(args.at(2)).ok_or(CommandError::NotAnInteger)?])];
    let request = ClientRequest { filters, action: ClientAction::Unblock { with_error } };
    apply(request, session, reply, |unblocked, _, reply| {
        reply.count(unblocked.count);
        Ok(())
    })
}

/// Handles `CLIENT KILL address` and `CLIENT KILL filter value ...`. The second form replies with the number
/// of closed connections.
pub(crate) fn kill(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let is_by_address = args.len() == 3;
    let words: Vec<&[u8]> = is_by_address.then_some(&b"addr"[..]).into_iter().chain(args.from(2)).collect();
    let (pairs, []) = words.as_chunks() else { return Err(CommandError::Syntax) };
    let mut filters = Vec::new();
    let mut skips_me = !is_by_address;
    for [name, value] in pairs {
        match (name.to_ascii_lowercase().as_slice(), value.to_ascii_lowercase().as_slice()) {
            (b"skipme", answer @ (b"yes" | b"no")) => skips_me = answer == b"yes",
            (name, _) => filters.push(parse_filter(session, name, value)?),
        }
    }
    // The calling client receives its reply before it is closed.
    let is_chosen = session.client.passes(&filters);
    let kills_me = is_chosen && !skips_me;
    let names_me = is_chosen && filters.iter().any(names_one_client);
    filters.push(ClientFilter::ExceptId(session.client.id));
    let finish = move |killed: ClientReply, session: &mut Session, reply: &mut Reply<'_>| {
        session.closing |= kills_me;
        match (is_by_address, killed.count.saturating_add(usize::from(kills_me))) {
            (true, 0) => return Err(CommandError::Other("No such client".to_owned())),
            (true, _) => reply.ok(),
            (false, closed) => reply.count(closed),
        }
        Ok(())
    };
    if names_me {
        return finish(ClientReply::default(), session, reply);
    }
    apply(ClientRequest { filters, action: ClientAction::Kill }, session, reply, finish)
}

fn parse_filter(session: &Session, name: &[u8], value: &[u8]) -> Result<ClientFilter, CommandError> {
    match name {
        b"id" => match parse_id(value) {
            None | Some(0) => Err(CommandError::Other("client-id should be greater than 0".to_owned())),
            Some(id) => Ok(ClientFilter::Ids(vec![id])),
        },
        b"addr" => Ok(ClientFilter::Addr(owned(value))),
        b"laddr" => Ok(ClientFilter::LocalAddr(owned(value))),
        b"user" => match session.server.users.get(value) {
            Some(user) => Ok(ClientFilter::User(user.name.clone())),
            None => Err(CommandError::Other(format!("No such user '{}'", text(value)))),
        },
        b"type" => of_type(value),
        b"maxage" => integer(value).map(ClientFilter::Age),
        _ => Err(CommandError::Syntax),
    }
}

/// Parses a client ID. A negative number becomes 0, which no client has.
fn parse_id(argument: &[u8]) -> Option<u64> {
    parse_i64(argument).map(|id| u64::try_from(id).unwrap_or(0))
}

/// Replication does not use this port, so the replication types match no client.
fn of_type(kind: &[u8]) -> Result<ClientFilter, CommandError> {
    match kind.to_ascii_lowercase().as_slice() {
        b"normal" => Ok(ClientFilter::Subscribed(false)),
        b"pubsub" => Ok(ClientFilter::Subscribed(true)),
        b"master" | b"slave" | b"replica" => Ok(ClientFilter::Ids(Vec::new())),
        _ => Err(CommandError::ClientType(text(kind))),
    }
}

fn names_one_client(filter: &ClientFilter) -> bool {
    match filter {
        ClientFilter::Ids(ids) => ids.len() == 1,
        ClientFilter::Addr(_) => true,
        _ => false,
    }
}

/// Applies a request, and replies with `finish`. A transaction cannot wait, and covers only this node.
fn apply(
    request: ClientRequest,
    session: &mut Session,
    reply: &mut Reply<'_>,
    finish: impl FnOnce(ClientReply, &mut Session, &mut Reply<'_>) -> CommandResult + Send + 'static,
) -> CommandResult {
    if !session.server.covers_all_clients {
        return finish(session.server.apply(&request), session, reply);
    }
    let service = session.engine.services().clients.clone();
    let mut result = service.apply_here(&request);
    // A client of another machine may have the same loopback address as the one that was meant.
    if session.in_transaction || result.count > 0 && request.filters.iter().any(names_one_client) {
        return finish(result, session, reply);
    }
    session.defer(move |session, reply| {
        Box::pin(async move {
            service.apply_elsewhere(&request, &mut result).await;
            finish(result, session, reply)
        })
    });
    Ok(())
}
