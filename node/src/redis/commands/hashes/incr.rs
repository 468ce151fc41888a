//! `HINCRBY` and `HINCRBYFLOAT`.

use crate::engine::element_bytes;
use crate::error::CacheError;
use crate::redis::commands::arguments::{float, integer, name};
use crate::redis::commands::hashes::fields::{present, write};
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply, parse_i64};
use crate::redis::session::Session;

pub(crate) fn hincrby(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (field, by) = (name(args.at(2))?, integer(args.at(3))?);
    let total = write(session, args.at(1), |key| {
        let present = present(key, field).map_or(Some(0), |text| parse_i64(&text));
        let total = present.ok_or(CommandError::HashNotAnInteger)?.checked_add(by);
        let total = total.ok_or(CacheError::Overflow)?;
        key.check_room(element_bytes(field, 0))?;
        key.map()?.increment(field, rumour_crdt::Amount::Integer(by));
        Ok(total)
    })?;
    reply.integer(total);
    Ok(())
}

pub(crate) fn hincrbyfloat(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (field, by) = (name(args.at(2))?, float(args.at(3))?);
    if !by.is_finite() {
        return Err(CommandError::NotANumberOrInfinite);
    }
    let total = write(session, args.at(1), |key| {
        let number = present(key, field).map_or(Ok(0.0), |text| float(&text));
        let number = number.map_err(|_| CommandError::HashNotAFloat)?;
        if !(number + by).is_finite() {
            return Err(CacheError::NotFinite.into());
        }
        key.check_room(element_bytes(field, 0))?;
        key.map()?.increment(field, rumour_crdt::Amount::Float(by));
        Ok(present(key, field).unwrap_or_default())
    })?;
    reply.bulk(total);
    Ok(())
}
