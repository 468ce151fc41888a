//! `CLUSTER KEYSLOT`, `COUNTKEYSINSLOT` and `GETKEYSINSLOT`.

use crate::cluster::slot::{SLOTS, slot_of};
use crate::redis::commands::arguments::integer;
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::redis::session::Session;

pub(crate) fn key_slot(_: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.integer(slot_of(args.at(2)).into());
    Ok(())
}

fn slot(argument: &[u8]) -> Result<Option<u16>, CommandError> {
    let slot = u16::try_from(integer(argument)?).ok();
    Ok(slot.filter(|slot| usize::from(*slot) < SLOTS))
}

/// Counts the keys that have a value on this node, whichever nodes own them.
pub(crate) fn count_keys(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let slot = slot(args.at(2))?.ok_or(CommandError::Slot)?;
    reply.count(session.engine.keys_in_slot(slot, usize::MAX).len());
    Ok(())
}

pub(crate) fn get_keys(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (slot, limit) = (slot(args.at(2))?, usize::try_from(integer(args.at(3))?).ok());
    let (Some(slot), Some(limit)) = (slot, limit) else { return Err(CommandError::SlotOrKeyCount) };
    reply.bulk_array(session.engine.keys_in_slot(slot, limit).iter());
    Ok(())
}
