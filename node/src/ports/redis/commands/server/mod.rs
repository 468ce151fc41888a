//! Commands about the server.

pub(crate) mod acl;
pub(crate) mod command;
pub(crate) mod config;
pub(crate) mod dbsize;
pub(crate) mod diagnostics;
pub(crate) mod flush;
pub(crate) mod info;
pub(crate) mod namespace;
pub(crate) mod save;
pub(crate) mod slowlog;
pub(crate) mod time;

use crate::ports::redis::protocol::{CommandError, CommandResult};
use crate::ports::redis::session::Session;

/// Refuses a command that describes a node's own data, if the node has none.
fn require_server(session: &Session, command: &'static str) -> CommandResult {
    if session.engine.owns_nothing() { Err(CommandError::ForServers { command }) } else { Ok(()) }
}
