//! `PUBLISH` and `SPUBLISH`.

use crate::engine::{check_message_value, check_name};
use crate::ports::redis::commands::arguments::owned;
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;
use crate::protocols::pubsub::{Audience, PublishedMessage};

pub(crate) fn publish(
    audience: Audience,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let channel = args.at(1);
    let payload = args.at(2);
    check_name(channel.len())?;
    check_message_value(payload.len())?;
    session.publish_message(
        PublishedMessage { audience, channel: owned(channel), payload: owned(payload) },
        reply,
    );
    Ok(())
}
