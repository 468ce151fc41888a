//! `SRANDMEMBER`.

use rumour_crdt::OwnedName;

use crate::ports::redis::commands::arguments::element_count;
use crate::ports::redis::commands::random_elements::{ChosenElements, generator};
use crate::ports::redis::commands::sets::members::members;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn srandmember(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.len() > 3 {
        return Err(CommandError::Syntax);
    }
    let count = args.get(2).map(element_count).transpose()?;
    let mut rng = generator(session);
    let chosen = session.engine.read(args.at(1), |view| {
        let now_ms = view.map_or(0, |view| view.now_ms());
        let Some(fields) = members(view)? else { return Ok(ChosenElements::none()) };
        let chosen = ChosenElements::choose(fields, now_ms, count.unwrap_or(1), &mut rng, |member| {
            OwnedName::from(member.name())
        });
        Ok::<_, CommandError>(chosen)
    })?;
    if count.is_some() {
        reply.array(chosen.len());
    } else if chosen.len() == 0 {
        reply.null();
    }
    chosen.write(&mut rng, |name| {
        reply.bulk(name);
        !reply.overflowed()
    });
    Ok(())
}
