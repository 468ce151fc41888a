//! `GET` and the other commands that return whole values.

use crate::engine::{SetExpiry, View};
use crate::ports::redis::commands::arguments::{owned, string};
use crate::ports::redis::commands::strings::set_options::{Options, Verb};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn get(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    // A short value is written to the reply without an intermediate copy.
    let other = session.engine.read(args.at(1), |view| match view.as_ref().and_then(View::short_text) {
        Some(text) => {
            reply.bulk(text);
            Ok(None)
        }
        None => string(view).map(Some),
    })?;
    if let Some(value) = other {
        reply.bulk_or_null(value);
    }
    Ok(())
}

pub(crate) fn getdel(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let removed = session.engine.write(args.at(1), |key| {
        let removed = string(key.view())?;
        key.delete();
        Ok::<_, CommandError>(removed)
    })??;
    reply.bulk_or_null(removed);
    Ok(())
}

pub(crate) fn getset(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let replaced = session.engine.write(args.at(1), |key| {
        let replaced = string(key.view())?;
        key.set(owned(args.at(2)), SetExpiry::Clear);
        Ok::<_, CommandError>(replaced)
    })??;
    reply.bulk_or_null(replaced);
    Ok(())
}

pub(crate) fn getex(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let options = Options::parse(args, 2, Verb::Get)?;
    let value = session.engine.write(args.at(1), |key| {
        let expiry = options.expiry(&session.engine, "getex")?;
        let value = string(key.view())?;
        if options.persist {
            key.expire_at(None);
        } else if let SetExpiry::At(at_ms) = expiry {
            key.expire_at(Some(at_ms));
        }
        Ok::<_, CommandError>(value)
    })??;
    reply.bulk_or_null(value);
    Ok(())
}

pub(crate) fn mget(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.array(args.len() - 1);
    for key in args.from(1) {
        reply.bulk_or_null(session.engine.get(key));
        if reply.overflowed() {
            break;
        }
    }
    Ok(())
}
