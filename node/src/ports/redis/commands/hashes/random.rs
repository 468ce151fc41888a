//! `HRANDFIELD`.

use bytes::Bytes;
use rumour_crdt::{Member, OwnedName};

use crate::ports::redis::commands::hashes::fields::fields;
use crate::ports::redis::commands::random_elements::{Picks, pick_elements};
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn hrandfield(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let picks = Picks::parse(args, b"withvalues")?;
    let copy =
        |field: Member<'_, Bytes>| (OwnedName::from(field.name()), picks.with_values.then(|| field.text()));
    pick_elements(session, args.at(1), reply, picks, fields, copy, |(name, value), reply| {
        reply.pair(picks.with_values);
        reply.bulk(name);
        if let Some(value) = value {
            reply.bulk(value);
        }
    })
}
