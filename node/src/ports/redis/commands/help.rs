//! `HELP` of the commands that contain subcommands.

use crate::ports::redis::command::CommandTable;
use crate::ports::redis::protocol::{Args, CommandResult, Reply};

pub(crate) fn help(table: &CommandTable, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Some(container) = table.find(args.at(0)) else { return Ok(()) };
    let name = container.name.to_uppercase();
    reply.array(1 + 2 * container.subcommands.len());
    reply.simple(&format!("{name} takes one of these subcommands:"));
    for command in container.subcommands {
        reply.simple(&command.short_name().to_uppercase());
        reply.simple(&format!("    {}", command.summary));
    }
    Ok(())
}
