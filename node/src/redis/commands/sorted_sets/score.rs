//! `ZSCORE`, `ZMSCORE` and `ZCARD`.

use crate::redis::commands::sorted_sets::members::{read, score, sorted};
use crate::redis::protocol::{Args, CommandResult, Reply};
use crate::redis::session::Session;

pub(crate) fn zscore(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.double_or_null(read(session, args.at(1), None, |fields, now_ms| {
        score(Some(fields), args.at(2), now_ms)
    })?);
    Ok(())
}

pub(crate) fn zmscore(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    session.engine.read(args.at(1), |view| {
        let now_ms = view.map_or(0, |view| view.now_ms());
        let fields = sorted(view)?;
        reply.array(args.len() - 2);
        for member in args.from(2) {
            reply.double_or_null(score(fields, member, now_ms));
        }
        Ok(())
    })
}

pub(crate) fn zcard(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(read(session, args.at(1), 0, |fields, _| fields.len())?);
    Ok(())
}
