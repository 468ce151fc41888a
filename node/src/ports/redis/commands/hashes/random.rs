//! `HRANDFIELD`.

use rumour_crdt::OwnedName;

use crate::ports::redis::commands::hashes::fields::fields;
use crate::ports::redis::commands::random_elements::{ChosenElements, generator, parse_count};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn hrandfield(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (wanted, with_values) = parse_count(args, b"withvalues")?;
    let mut rng = generator(session);
    let chosen = session.engine.read(args.at(1), |view| {
        let Some((fields, now_ms)) = fields(view)? else { return Ok(ChosenElements::none()) };
        let chosen = ChosenElements::choose(fields, now_ms, wanted.unwrap_or(1), &mut rng, |field| {
            (OwnedName::from(field.name()), with_values.then(|| field.text()))
        });
        Ok::<_, CommandError>(chosen)
    })?;
    if wanted.is_some() {
        reply.pairs(chosen.len(), with_values);
    } else if chosen.len() == 0 {
        reply.null();
    }
    chosen.write(&mut rng, |(name, value)| {
        reply.pair(with_values);
        reply.bulk(name);
        if let Some(value) = value {
            reply.bulk(value);
        }
        !reply.overflowed()
    });
    Ok(())
}
