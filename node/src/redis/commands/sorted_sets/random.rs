//! `ZRANDMEMBER`.

use crate::redis::commands::arguments::element_count;
use crate::redis::commands::random_elements::{Candidates, ChosenElements, generator};
use crate::redis::commands::sorted_sets::members::{read, write_member};
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::redis::session::Session;

pub(crate) fn zrandmember(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let count = args.get(2).map(element_count).transpose()?;
    let scores = match args.get(3) {
        Some(option) if args.len() == 4 && option.eq_ignore_ascii_case(b"withscores") => true,
        Some(_) => return Err(CommandError::Syntax),
        None => false,
    };
    if scores && count.is_some_and(|count| count.unsigned_abs() > i64::MAX.unsigned_abs() / 2) {
        return Err(CommandError::OutOfRange);
    }
    let mut rng = generator(session);
    let chosen = read(session, args.at(1), ChosenElements::none(), |fields, now_ms| {
        let candidates = Candidates::new(fields, now_ms, count.unwrap_or(1).unsigned_abs());
        ChosenElements::choose(&candidates, count.unwrap_or(1), &mut rng, |(name, field)| {
            (name.clone(), field.score())
        })
    })?;
    if count.is_some() {
        reply.pairs(chosen.len(), scores);
    } else if chosen.len() == 0 {
        reply.null();
    }
    chosen.write(&mut rng, |(name, score)| {
        write_member(reply, name, scores.then_some(*score));
        !reply.overflowed()
    });
    Ok(())
}
