//! `HGET`, `HGETALL` and the other commands that read fields.

use rumour_crdt::{ElementRef, Fields, Kind};

use crate::engine::View;
use crate::ports::redis::commands::collections::read_collection;
use crate::ports::redis::commands::hashes::fields::fields;
use crate::ports::redis::commands::single_elements::{of_kind, read_element};
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn hget(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    session.engine.read(args.at(1), |view| {
        write_text(reply, of_kind(view, Kind::Map)?, args.at(2));
        Ok(())
    })
}

pub(crate) fn hmget(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    session.engine.read(args.at(1), |view| {
        let map = of_kind(view, Kind::Map)?;
        reply.array(args.len() - 2);
        for field in args.from(2) {
            write_text(reply, map, field);
            if reply.overflowed() {
                break;
            }
        }
        Ok(())
    })
}

/// Replies with the value of a field, or with null.
pub(super) fn write_text(reply: &mut Reply<'_>, map: Option<View<'_>>, field: &[u8]) {
    let write = |field: ElementRef<'_>| match field.plain_text() {
        Some(text) => reply.bulk(text),
        None => reply.bulk(field.text()),
    };
    if map.and_then(|map| map.element(field, write)).is_none() {
        reply.null();
    }
}

pub(crate) fn hexists(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let found = read_element(session, args.at(1), Kind::Map, args.at(2), |_| ())?;
    reply.integer(i64::from(found.is_some()));
    Ok(())
}

pub(crate) fn hlen(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(read_collection(session, args.at(1), fields, Fields::count)?);
    Ok(())
}

pub(crate) fn hstrlen(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let len = read_element(session, args.at(1), Kind::Map, args.at(2), |field| {
        field.plain_text().map_or_else(|| field.text().len(), <[u8]>::len)
    })?;
    reply.count(len.unwrap_or(0));
    Ok(())
}

/// The parts of each field that a command returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Parts {
    Names,
    Values,
    Both,
}

pub(crate) fn all(session: &Session, args: Args<'_>, reply: &mut Reply<'_>, parts: Parts) -> CommandResult {
    session.engine.read(args.at(1), |view| {
        let now_ms = view.map_or(0, |view| view.now_ms());
        let found = fields(view)?;
        let len = found.map_or(0, |fields| fields.count(now_ms));
        match parts {
            Parts::Both => reply.map(len),
            Parts::Names | Parts::Values => reply.array(len),
        }
        for field in found.into_iter().flat_map(|fields| fields.members(now_ms)) {
            if parts != Parts::Values {
                reply.bulk(field.name());
            }
            if parts != Parts::Names {
                field.with_text(|text| reply.bulk(text));
            }
            if reply.overflowed() {
                break;
            }
        }
        Ok(())
    })
}
