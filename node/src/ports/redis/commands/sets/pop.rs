//! `SPOP`.

use rand::rngs::SmallRng;
use rumour_crdt::OwnedName;

use crate::base::worker;
use crate::engine::Writer;
use crate::ports::redis::commands::arguments::{at_most, positive_count};
use crate::ports::redis::commands::multi_pop::MANY_POPPED;
use crate::ports::redis::commands::random_elements::{generator, sample};
use crate::ports::redis::commands::sets::members::{members, write_set};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn spop(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    at_most(args, 3)?;
    let count = args.get(2).map(positive_count).transpose()?;
    let limit = count.unwrap_or(1);
    let mut rng = generator(session);
    let mut remove = || session.engine.write(args.at(1), |key| pop_up_to(key, limit, &mut rng));
    let popped = if limit > MANY_POPPED { worker::occupy(remove) } else { remove() }??;
    if count.is_some() {
        write_set(reply, popped.len(), &popped);
    } else {
        reply.bulk_or_null(popped.first());
    }
    Ok(())
}

fn pop_up_to(key: &mut Writer<'_>, limit: usize, rng: &mut SmallRng) -> Result<Vec<OwnedName>, CommandError> {
    let now_ms = key.now_ms();
    let Some(fields) = members(key.view())? else { return Ok(Vec::new()) };
    let chosen = sample(fields, now_ms, limit, false, rng);
    let popped: Vec<OwnedName> = chosen.into_iter().map(|member| member.name().into()).collect();
    if !popped.is_empty() {
        key.members()?.remove_all(popped.iter().map(|name| &name[..]));
    }
    Ok(popped)
}
