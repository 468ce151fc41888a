//! `ZRANDMEMBER`.

use rumour_crdt::{Member, OwnedName, Score};

use crate::ports::redis::commands::random_elements::{Picks, pick_elements};
use crate::ports::redis::commands::sorted_sets::members::{sorted, write_member};
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn zrandmember(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let picks = Picks::parse(args, b"withscores")?;
    let copy = |member: Member<'_, Score>| (OwnedName::from(member.name()), member.score());
    pick_elements(session, args.at(1), reply, picks, sorted, copy, |(name, score), reply| {
        write_member(reply, name, picks.with_values.then_some(*score));
    })
}
