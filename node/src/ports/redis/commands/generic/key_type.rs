//! `TYPE`.

use crate::ports::redis::commands::type_names::type_name;
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn kind(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.simple(type_name(session.engine.inspect(args.at(1), |view| view.map(|view| view.value_type()))));
    Ok(())
}
