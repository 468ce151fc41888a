//! `GETBIT` and `SETBIT`.

use super::bits;
use crate::ports::redis::commands::arguments::string;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn getbit(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let offset = bits::parse_offset(args.at(2), 1)?;
    let value = session.engine.read(args.at(1), string)?.unwrap_or_default();
    reply.integer(bits::get(&value, offset).into());
    Ok(())
}

pub(crate) fn setbit(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let offset = bits::parse_offset(args.at(2), 1)?;
    let bit = match args.at(3) {
        b"0" => false,
        b"1" => true,
        _ => return Err(CommandError::Other("bit is not an integer or out of range".to_owned())),
    };
    let previous = session.engine.write(args.at(1), |key| {
        let (len, previous) =
            string(key.view())?.map_or((0, false), |value| (value.len(), bits::get(&value, offset)));
        // A write that changes nothing would still be replicated, and could replace a concurrent one.
        if previous != bit || bits::byte_of(offset) >= len {
            bits::edit(key, len, offset, &[bits::bytes_of(offset..offset + 1)], |value| {
                bits::set(value, offset, bit);
            })?;
        }
        Ok::<_, CommandError>(previous)
    })??;
    reply.integer(previous.into());
    Ok(())
}
