//! `COMMAND`: describes the command table.

use crate::base::glob;
use crate::ports::redis::command::{Command, CommandTable};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};

pub(crate) fn command(table: &CommandTable, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    describe_all(table.all().iter().copied(), reply);
    Ok(())
}

pub(crate) fn count(table: &CommandTable, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(table.all().len());
    Ok(())
}

pub(crate) fn info(table: &CommandTable, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.len() == 2 {
        return command(table, args, reply);
    }
    reply.array(args.len() - 2);
    for name in args.from(2) {
        if reply.overflowed() {
            break;
        }
        match table.find_by_full_name(name) {
            Some(command) => describe(command, reply),
            None => reply.null(),
        }
    }
    Ok(())
}

/// Handles `COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern]`.
pub(crate) fn list(table: &CommandTable, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let passes: fn(&Command, &[u8]) -> bool = match args.get(3).map(<[u8]>::to_ascii_lowercase).as_deref() {
        _ if args.len() == 2 => |_, _| true,
        _ if args.len() != 5 || !args.at(2).eq_ignore_ascii_case(b"filterby") => {
            return Err(CommandError::Syntax);
        }
        Some(b"module") => |_, _| false,
        Some(b"aclcat") => |command, wanted| {
            command.category_names().any(|name| wanted.eq_ignore_ascii_case(&name.as_bytes()[1..]))
        },
        Some(b"pattern") => |command, pattern| glob::matches(pattern, command.name.as_bytes(), true),
        _ => return Err(CommandError::Syntax),
    };
    let chosen = table.with_subcommands().filter(|command| passes(command, args.get(4).unwrap_or_default()));
    reply.bulk_array(Vec::from_iter(chosen.map(|command| command.name)).into_iter());
    Ok(())
}

/// Replies with the keys of the request given in the arguments.
pub(crate) fn get_keys(table: &CommandTable, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let request = args.without(2);
    let command = table.named(request).ok_or(CommandError::GetKeysOfUnknown)?;
    if !command.accepts(request.len()) {
        return Err(CommandError::GetKeysArity);
    }
    let keys: Vec<&[u8]> = command.key_positions(request).map(|at| request.at(at)).collect();
    if keys.is_empty() {
        return Err(CommandError::GetKeysOfNone);
    }
    reply.bulk_array(keys.iter());
    Ok(())
}

/// Handles `COMMAND DOCS`. Unknown names are omitted.
pub(crate) fn docs(table: &CommandTable, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let chosen: Vec<&Command> = match args.len() {
        2 => table.all().to_vec(),
        _ => args.from(2).filter_map(|name| table.find_by_full_name(name)).collect(),
    };
    document_all(&chosen, reply);
    Ok(())
}

fn describe_all(commands: impl ExactSizeIterator<Item = &'static Command>, reply: &mut Reply<'_>) {
    reply.array(commands.len());
    for command in commands {
        describe(command, reply);
    }
}

/// Writes the ten fields of `COMMAND INFO`. The key specifications stay empty, because the first key, last
/// key and step are enough.
fn describe(command: &Command, reply: &mut Reply<'_>) {
    reply.array(10);
    reply.bulk(command.name);
    reply.integer(command.arity.into());
    statuses(&command.flag_names(), reply);
    reply.integer(command.keys.first.into());
    reply.integer(command.keys.last.into());
    reply.integer(command.keys.step.into());
    statuses(&command.category_names().collect::<Vec<_>>(), reply);
    reply.set(command.tips.len());
    for tip in command.tips {
        reply.bulk(tip);
    }
    reply.set(0);
    describe_all(command.subcommands.iter(), reply);
}

fn statuses(names: &[&str], reply: &mut Reply<'_>) {
    reply.set(names.len());
    for name in names {
        reply.simple(name);
    }
}

fn document_all(commands: &[&Command], reply: &mut Reply<'_>) {
    reply.map(commands.len());
    for command in commands {
        if reply.overflowed() {
            break;
        }
        let fields = [
            ("summary", command.summary),
            ("since", command.since),
            ("group", command.group),
            ("complexity", command.complexity),
        ];
        reply.bulk(command.name);
        reply.map(fields.len() + usize::from(!command.subcommands.is_empty()));
        reply.text_fields(fields);
        if !command.subcommands.is_empty() {
            reply.bulk("subcommands");
            document_all(&command.subcommands.iter().collect::<Vec<_>>(), reply);
        }
    }
}
