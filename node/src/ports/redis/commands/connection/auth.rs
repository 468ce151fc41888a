//! `AUTH` and `HELLO`.

use crate::ports::redis::acl::DEFAULT_USER;
use crate::ports::redis::commands::arguments::text;
use crate::ports::redis::commands::connection::client::name_connection;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Protocol, Reply, parse_i64};
use crate::ports::redis::server_state::{REDIS_VERSION, RedisStats};
use crate::ports::redis::session::Session;

pub(crate) fn auth(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    match args.len() {
        2 if session.users().default_user().is_open => return Err(CommandError::NoPasswordConfigured),
        2 => authenticate(session, DEFAULT_USER.as_bytes(), args.at(1))?,
        3 => authenticate(session, args.at(1), args.at(2))?,
        _ => return Err(CommandError::Syntax),
    }
    reply.ok();
    Ok(())
}

/// Logs the session in. After a wrong password the session keeps its current user.
fn authenticate(session: &mut Session, name: &[u8], password: &[u8]) -> CommandResult {
    let Some(user) = session.users().get(name).filter(|user| user.accepts(password)) else {
        RedisStats::add(&session.server.stats.wrong_passwords, 1);
        tracing::debug!(client = session.client.id, "wrong password on a Redis connection");
        session.log_denial("auth", b"AUTH", name);
        return Err(CommandError::WrongPassword);
    };
    session.log_in(user);
    Ok(())
}

/// Handles `HELLO`. Options are applied in order. If one fails, the earlier ones stay in effect, as in Redis.
pub(crate) fn hello(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let protocol = match args.get(1) {
        None => session.protocol,
        Some(version) => match parse_i64(version).ok_or(CommandError::ProtocolNotAnInteger)? {
            2 => Protocol::Resp2,
            3 => Protocol::Resp3,
            _ => return Err(CommandError::UnsupportedProtocol),
        },
    };
    let mut at = 2;
    while let Some(option) = args.get(at) {
        if option.eq_ignore_ascii_case(b"auth")
            && let Some(user) = args.get(at + 1)
            && let Some(password) = args.get(at + 2)
        {
            authenticate(session, user, password)?;
            at += 3;
        } else if option.eq_ignore_ascii_case(b"setname")
            && let Some(name) = args.get(at + 1)
        {
            name_connection(session, name)?;
            at += 2;
        } else {
            return Err(CommandError::HelloOption(text(option)));
        }
    }
    if !session.authenticated {
        return Err(CommandError::HelloBeforeAuth);
    }
    session.protocol = protocol;
    reply.switch_to(protocol);
    let identity: &[(&str, &str)] = if session.is_sentinel {
        &[("mode", "sentinel")]
    } else {
        &[("mode", "standalone"), ("role", "master")]
    };
    reply.map(5 + identity.len());
    reply.field("server").bulk("redis");
    reply.field("version").bulk(REDIS_VERSION);
    reply.field("proto").integer(protocol.number());
    reply.field("id").integer(session.client.number());
    reply.text_fields(identity.iter().copied());
    reply.field("modules").array(0);
    Ok(())
}
