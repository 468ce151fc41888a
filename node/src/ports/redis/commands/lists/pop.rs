//! `LPOP`, `RPOP`, `LMPOP` and their blocking forms.
//!
//! The handler of a blocking command makes one attempt, and replies with null if it finds nothing.

use super::elements::end;
use crate::base::database::name_of;
use crate::engine::{End, Engine};
use crate::ports::redis::commands::arguments::{blocking_timeout, positive_count};
use crate::ports::redis::commands::multi_pop::MultiPop;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;
use crate::replica::waiters::Interest;

pub(crate) fn lmpop(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    pop_many(&session.engine, MultiPop::parse(args, 1, end)?, reply)
}

pub(crate) fn blmpop(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let request = MultiPop::parse(args, 2, end)?;
    blocking_timeout(args.at(1))?;
    pop_many(&session.engine, request, reply)
}

pub(crate) fn blmpop_interest(args: Args<'_>) -> Option<Interest> {
    MultiPop::parse(args, 2, end).ok().map(|request| request.end.interest())
}

pub(crate) fn pop(
    engine: &Engine,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    end: End,
    command: &'static str,
) -> CommandResult {
    if args.len() > 3 {
        return Err(CommandError::Arity { command });
    }
    let count = args.get(2).map(positive_count).transpose()?;
    match (Pop { end, count, names_key: false }.attempt(engine, args.at(1), reply)?, count) {
        (true, _) => {}
        (false, None) => reply.null(),
        (false, Some(_)) => reply.null_array(),
    }
    Ok(())
}

pub(crate) fn pop_first(engine: &Engine, args: Args<'_>, reply: &mut Reply<'_>, end: End) -> CommandResult {
    let timeout_at = args.len() - 1;
    blocking_timeout(args.at(timeout_at))?;
    let pop = Pop { end, count: None, names_key: true };
    pop.attempt_each(engine, args.until(timeout_at).without(1), reply)
}

fn pop_many(engine: &Engine, request: MultiPop<'_, End>, reply: &mut Reply<'_>) -> CommandResult {
    let pop = Pop { end: request.end, count: Some(request.count), names_key: true };
    pop.attempt_each(engine, request.keys, reply)
}

/// A removal from one end of a list, and the form of its reply.
#[derive(Clone, Copy)]
struct Pop {
    end: End,
    /// Without a count, the reply has a single element rather than an array.
    count: Option<usize>,
    /// Whether the reply is a pair of the key and the elements.
    names_key: bool,
}

impl Pop {
    /// Pops and replies if the key exists. Returns whether it did.
    fn attempt(self, engine: &Engine, key: &[u8], reply: &mut Reply<'_>) -> Result<bool, CommandError> {
        let count = self.count.unwrap_or(1);
        let existed = engine.pop_elements(key, self.end, count, &mut |list| {
            self.begin_reply(key, count.min(list.len()), reply);
            self.end.elements(list).take(count).for_each(|element| reply.bulk(element.value));
            // A reply that is too long is replaced by an error, so its elements must stay in the list.
            !reply.overflowed()
        })?;
        Ok(existed)
    }

    fn begin_reply(self, key: &[u8], count: usize, reply: &mut Reply<'_>) {
        if self.names_key {
            reply.array(2);
            reply.bulk(name_of(key));
        }
        if self.count.is_some() {
            reply.array(count);
        }
    }

    /// Pops from the first of `keys` that exists, or replies with null.
    fn attempt_each(self, engine: &Engine, keys: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        for key in keys.from(0) {
            if self.attempt(engine, key, reply)? {
                return Ok(());
            }
        }
        reply.null_array();
        Ok(())
    }
}
