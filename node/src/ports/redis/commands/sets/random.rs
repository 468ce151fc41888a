//! `SRANDMEMBER`.

use rumour_crdt::{Member, OwnedName};

use crate::ports::redis::commands::arguments::{at_most, element_count};
use crate::ports::redis::commands::random_elements::{Picks, pick_elements};
use crate::ports::redis::commands::sets::members::members;
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn srandmember(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    at_most(args, 3)?;
    let picks = Picks { count: args.get(2).map(element_count).transpose()?, with_values: false };
    let copy = |member: Member<'_, ()>| OwnedName::from(member.name());
    pick_elements(session, args.at(1), reply, picks, members, copy, |name, reply| reply.bulk(name))
}
