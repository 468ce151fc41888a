//! `TYPE`.

use crate::redis::commands::type_names::KINDS;
use crate::redis::protocol::{Args, CommandError, Reply};
use crate::redis::session::Session;

pub(crate) fn kind(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let kind = session.engine.inspect(args.at(1), |view| view.map(|view| view.kind()));
    let name = KINDS.into_iter().find(|(known, _)| Some(*known) == kind);
    reply.simple(name.map_or("none", |(_, name)| name));
    Ok(())
}
