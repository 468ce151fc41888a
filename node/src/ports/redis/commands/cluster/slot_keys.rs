//! `CLUSTER KEYSLOT`, `COUNTKEYSINSLOT` and `GETKEYSINSLOT`.

use crate::cluster::slot::{SLOTS, slot_of};
use crate::ports::redis::commands::arguments::integer;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::{KeySearch, Session};

pub(crate) fn key_slot(_: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.integer(slot_of(args.at(2)).into());
    Ok(())
}

fn slot(argument: &[u8]) -> Result<Option<u16>, CommandError> {
    let slot = u16::try_from(integer(argument)?).ok();
    Ok(slot.filter(|slot| usize::from(*slot) < SLOTS))
}

pub(crate) fn count_keys(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let slot = slot(args.at(2))?.ok_or(CommandError::Slot)?;
    session.search_keys(KeySearch::SlotCount { slot }, reply)
}

pub(crate) fn get_keys(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let slot = slot(args.at(2))?;
    let limit = usize::try_from(integer(args.at(3))?).ok();
    let (Some(slot), Some(limit)) = (slot, limit) else { return Err(CommandError::SlotOrKeyCount) };
    session.search_keys(KeySearch::SlotKeys { slot, limit }, reply)
}
