//! `ZRANK` and `ZREVRANK`.

use crate::ports::redis::commands::collections::read_collection;
use crate::ports::redis::commands::sorted_sets::members::{score, sorted};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn zrank(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    rank(session, args, reply, "zrank", |before, _| before)
}

pub(crate) fn zrevrank(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    rank(session, args, reply, "zrevrank", |before, members| members - 1 - before)
}

fn rank(
    session: &Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    command: &'static str,
    rank_from: impl FnOnce(usize, usize) -> usize,
) -> CommandResult {
    let with_score = match (args.get(3), args.len()) {
        (None, _) => false,
        (Some(option), 4) if option.eq_ignore_ascii_case(b"withscore") => true,
        (Some(_), 4) => return Err(CommandError::Syntax),
        (Some(_), _) => return Err(CommandError::Arity { command }),
    };
    let found = read_collection(session, args.at(1), sorted, |fields, now_ms| {
        let score = score(Some(fields), args.at(2), now_ms)?;
        Some((rank_from(fields.index().rank_of(score, args.at(2)), fields.len()), score))
    })?;
    match found {
        Some((rank, score)) if with_score => {
            reply.array(2);
            reply.count(rank);
            reply.double(score);
        }
        Some((rank, _)) => reply.count(rank),
        None if with_score => reply.null_array(),
        None => reply.null(),
    }
    Ok(())
}
