//! Errors for unknown commands. They quote the client's request, and say why a Redis command is missing.

use crate::ports::redis::command::Command;
use crate::ports::redis::command_table::unsupported_reason;
use crate::ports::redis::protocol::{Args, CommandError};

/// The maximum number of bytes that an error quotes.
const QUOTED_BYTES_LIMIT: usize = 128;

pub(super) fn unknown_command(args: Args<'_>) -> CommandError {
    explained(unsupported_reason(&quote(args.at(0), QUOTED_BYTES_LIMIT)), quote_request(args))
}

/// Returns the error for a command of the Redis port that was sent to the Sentinel port.
pub(super) fn unknown_at_sentinel(args: Args<'_>) -> CommandError {
    explained(Some("this is the Sentinel port; send it to the Redis port"), quote_request(args))
}

fn quote_request(args: Args<'_>) -> CommandError {
    let mut arguments = String::new();
    for argument in args.from(1) {
        if arguments.len() >= QUOTED_BYTES_LIMIT {
            break;
        }
        let quoted = quote(argument, QUOTED_BYTES_LIMIT - arguments.len());
        arguments += &format!("'{quoted}' ");
    }
    CommandError::UnknownCommand { name: quote(args.at(0), QUOTED_BYTES_LIMIT), arguments }
}

pub(super) fn unknown_subcommand(command: &Command, name: &[u8]) -> CommandError {
    let container = command.name.to_uppercase();
    let name = quote(name, QUOTED_BYTES_LIMIT);
    let reason = unsupported_reason(&format!("{container}|{name}"));
    explained(reason, CommandError::UnknownSubcommand { name, container })
}

#[cfg(feature = "scripts")]
pub(super) fn unknown_in_script(args: Args<'_>) -> CommandError {
    let [name, next] = [0, 1].map(|at| quote(args.get(at).unwrap_or_default(), QUOTED_BYTES_LIMIT));
    let reason = unsupported_reason(&name).or_else(|| unsupported_reason(&format!("{name}|{next}")));
    explained(reason, CommandError::Other("Unknown Redis command called from script".to_owned()))
}

/// Appends the reason to an error. The beginning stays as in Redis, because libraries match it to detect features.
fn explained(reason: Option<&str>, error: CommandError) -> CommandError {
    match reason {
        Some(reason) => {
            CommandError::Answered(format!("{} (not supported: {reason})", error.to_string().trim_end()))
        }
        None => error,
    }
}

/// Returns the client's text, truncated at `limit` and, as in Redis, at a zero byte.
fn quote(words: &[u8], limit: usize) -> String {
    let end = words.iter().take(limit).position(|&byte| byte == 0).unwrap_or(words.len().min(limit));
    String::from_utf8_lossy(&words[..end]).into_owned()
}
