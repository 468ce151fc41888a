//! `HGET`, `HGETALL` and the other commands that read fields.

use bytes::Bytes;
use rumour_crdt::{Fields, Member};

use crate::redis::commands::hashes::fields::{fields, read};
use crate::redis::protocol::{Args, CommandResult, Reply};
use crate::redis::session::Session;

pub(crate) fn hget(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let text =
        read(session, args.at(1), |fields, now_ms| fields.member(args.at(2), now_ms).map(Member::text))?;
    reply.bulk_or_null(text);
    Ok(())
}

pub(crate) fn hmget(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    session.engine.read(args.at(1), |view| {
        let found = fields(view)?;
        reply.array(args.len() - 2);
        for field in args.from(2) {
            let field = found.and_then(|(fields, now_ms)| fields.member(field, now_ms));
            reply.bulk_or_null(field.map(Member::text));
            if reply.overflowed() {
                break;
            }
        }
        Ok(())
    })
}

pub(crate) fn hexists(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let there = read(session, args.at(1), |fields, now_ms| fields.contains(args.at(2), now_ms))?;
    reply.integer(i64::from(there));
    Ok(())
}

pub(crate) fn hlen(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(read(session, args.at(1), Fields::count)?);
    Ok(())
}

pub(crate) fn hstrlen(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let text =
        read(session, args.at(1), |fields, now_ms| fields.member(args.at(2), now_ms).map(Member::text))?;
    reply.count(text.map_or(0, |text| text.len()));
    Ok(())
}

/// The parts of each field that a command returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Parts {
    Names,
    Values,
    Both,
}

pub(crate) fn write_field(reply: &mut Reply<'_>, parts: Parts, field: Member<'_, Bytes>) {
    if parts != Parts::Values {
        reply.bulk(field.name());
    }
    if parts != Parts::Names {
        field.with_text(|text| reply.bulk(text));
    }
}

fn all(session: &Session, args: Args<'_>, reply: &mut Reply<'_>, parts: Parts) -> CommandResult {
    session.engine.read(args.at(1), |view| {
        let found = fields(view)?;
        let len = found.map_or(0, |(fields, now_ms)| fields.count(now_ms));
        match parts {
            Parts::Both => reply.map(len),
            Parts::Names | Parts::Values => reply.array(len),
        }
        for field in found.into_iter().flat_map(|(fields, now_ms)| fields.members(now_ms)) {
            write_field(reply, parts, field);
            if reply.overflowed() {
                break;
            }
        }
        Ok(())
    })
}

pub(crate) fn hgetall(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    all(session, args, reply, Parts::Both)
}

pub(crate) fn hkeys(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    all(session, args, reply, Parts::Names)
}

pub(crate) fn hvals(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    all(session, args, reply, Parts::Values)
}
