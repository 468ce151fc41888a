//! `HRANDFIELD`.

use crate::redis::commands::arguments::element_count;
use crate::redis::commands::hashes::fields::fields;
use crate::redis::commands::random_elements::{Candidates, ChosenElements, generator};
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::redis::session::Session;

pub(crate) fn hrandfield(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let wanted = args.get(2).map(element_count).transpose()?;
    let with_values = match (args.get(3), args.len()) {
        (None, _) => false,
        (Some(option), 4) if option.eq_ignore_ascii_case(b"withvalues") => true,
        _ => return Err(CommandError::Syntax),
    };
    if with_values && wanted.is_some_and(|wanted| wanted.unsigned_abs() > i64::MAX.unsigned_abs() / 2) {
        return Err(CommandError::OutOfRange);
    }
    let mut rng = generator(session);
    let chosen = session.engine.read(args.at(1), |view| {
        let Some((fields, now_ms)) = fields(view)? else { return Ok(ChosenElements::none()) };
        let candidates = Candidates::new(fields, now_ms, wanted.unwrap_or(1).unsigned_abs());
        Ok::<_, CommandError>(ChosenElements::choose(
            &candidates,
            wanted.unwrap_or(1),
            &mut rng,
            |(name, field)| (name.clone(), with_values.then(|| field.text())),
        ))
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
