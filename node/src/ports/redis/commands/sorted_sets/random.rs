//! `ZRANDMEMBER`.

use rumour_crdt::OwnedName;

use crate::ports::redis::commands::random_elements::{ChosenElements, generator, parse_count};
use crate::ports::redis::commands::sorted_sets::members::{read, write_member};
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn zrandmember(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (count, scores) = parse_count(args, b"withscores")?;
    let mut rng = generator(session);
    let chosen = read(session, args.at(1), ChosenElements::none(), |fields, now_ms| {
        ChosenElements::choose(fields, now_ms, count.unwrap_or(1), &mut rng, |member| {
            (OwnedName::from(member.name()), member.score())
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
