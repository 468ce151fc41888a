//! `BITOP`.

use super::bits;
use crate::engine::SetExpiry;
use crate::ports::redis::commands::arguments::string;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
}

impl Operation {
    fn parse(argument: &[u8]) -> Result<Self, CommandError> {
        match argument.to_ascii_lowercase().as_slice() {
            b"and" => Ok(Self::And),
            b"or" => Ok(Self::Or),
            b"xor" => Ok(Self::Xor),
            b"not" => Ok(Self::Not),
            _ => Err(CommandError::Syntax),
        }
    }

    /// Combines `result` with a further source. The shorter of the two counts as padded with zeros.
    fn apply(self, result: &mut Vec<u8>, source: &[u8]) {
        match self {
            Self::And => {
                combine(result, source, |ours, theirs| ours & theirs);
                result[source.len()..].fill(0);
            }
            Self::Or => combine(result, source, |ours, theirs| ours | theirs),
            Self::Xor => combine(result, source, |ours, theirs| ours ^ theirs),
            Self::Not => combine(result, source, |_, theirs| !theirs),
        }
    }
}

/// Combines each byte of `source` with that of `result`, or with zero beyond its end. Each byte is written once, by
/// loops without branches, which compile to vector instructions.
fn combine(result: &mut Vec<u8>, source: &[u8], operation: impl Fn(u8, u8) -> u8) {
    let (overlap, rest) = source.split_at(result.len().min(source.len()));
    for (ours, theirs) in result.iter_mut().zip(overlap) {
        *ours = operation(*ours, *theirs);
    }
    result.reserve_exact(rest.len());
    result.extend(rest.iter().map(|theirs| operation(0, *theirs)));
}

pub(crate) fn bitop(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let operation = Operation::parse(args.at(1))?;
    if operation == Operation::Not && args.len() != 4 {
        return Err(CommandError::Other("BITOP NOT must be called with a single source key.".to_owned()));
    }
    let mut result = Vec::new();
    // Sources are read one at a time, because each may have to be decompressed.
    for (index, key) in args.from(3).enumerate() {
        let source = session.engine.read(key, string)?.unwrap_or_default();
        // The first source of `AND` must be copied, and not combined with the empty result.
        let operation = if index == 0 && operation == Operation::And { Operation::Or } else { operation };
        bits::pass_over(result.len().max(source.len()), || operation.apply(&mut result, &source));
    }
    let len = result.len();
    session.engine.overwrite(args.at(2), |key| {
        if result.is_empty() {
            key.delete();
        } else {
            key.set(result.into_boxed_slice().into(), SetExpiry::Clear);
        }
    })?;
    reply.count(len);
    Ok(())
}
