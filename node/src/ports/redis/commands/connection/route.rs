//! `RUMOUR.ROUTE`: which of a connection's commands are executed by the primary of their keys.

use crate::ports::redis::commands::arguments::text;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// `RUMOUR.ROUTE [LOCAL | DECISIONS | ALL | DEFAULT]`
///
/// `DEFAULT` selects the route of the key's namespace, or else of the node. Replies `OK`, or without an
/// argument with the connection's route.
///
/// Example: `RUMOUR.ROUTE ALL`
pub(crate) fn route(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let unknown = |_| CommandError::Other("expected LOCAL, DECISIONS, ALL or DEFAULT".to_owned());
    match args.get(1) {
        _ if args.len() > 2 => return Err(CommandError::Arity { command: "rumour.route" }),
        None => reply.bulk(session.route.map_or_else(|| "default".to_owned(), |route| route.to_string())),
        Some(name) => {
            let is_default = name.eq_ignore_ascii_case(b"default");
            session.route = (!is_default).then(|| text(name).parse()).transpose().map_err(unknown)?;
            reply.ok();
        }
    }
    Ok(())
}
