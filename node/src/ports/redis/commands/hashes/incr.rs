//! `HINCRBY` and `HINCRBYFLOAT`.

use rumour_crdt::{Amount, Kind};

use crate::engine::Edit;
use crate::ports::redis::commands::arguments::{float, integer, name};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply, parse_i64};
use crate::ports::redis::session::Session;
use crate::replica::error::CacheError;

pub(crate) fn hincrby(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let field = name(args.at(2))?;
    let by = integer(args.at(3))?;
    let total = session.engine.add_to_field(args.at(1), field, by, |map| {
        let present = map.integer(field, parse_i64).ok_or(CommandError::HashNotAnInteger)?;
        let total = present.checked_add(by).ok_or(CacheError::Overflow)?;
        map.check_room_for([(field, 0)].into_iter())?;
        map.increment(field, Amount::Integer(by))?;
        Ok::<_, CommandError>(total)
    })??;
    reply.integer(total);
    Ok(())
}

pub(crate) fn hincrbyfloat(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let field = name(args.at(2))?;
    let by = float(args.at(3))?;
    if !by.is_finite() {
        return Err(CommandError::NotANumberOrInfinite);
    }
    let total = session.engine.edit(args.at(1), Edit::one(Kind::Map, field.len()), |map| {
        let number = map.element(field, |field| float(&field.text())).unwrap_or(Ok(0.0));
        let number = number.map_err(|_| CommandError::HashNotAFloat)?;
        if !(number + by).is_finite() {
            return Err(CacheError::NotFinite.into());
        }
        map.check_room_for([(field, 0)].into_iter())?;
        map.increment(field, Amount::Float(by))?;
        Ok::<_, CommandError>(map.element(field, |field| field.text()).unwrap_or_default())
    })??;
    reply.bulk(total);
    Ok(())
}
