//! `XGROUP`.

use rumour_crdt::StreamId;

use super::no_group;
use crate::engine::{GroupWriter, StreamMetadata, Writer};
use crate::ports::redis::commands::arguments::{integer, subcommand_syntax};
use crate::ports::redis::commands::streams::error::GroupError;
use crate::ports::redis::commands::streams::id;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;
use crate::replica::consumer_groups::{Consumer, ConsumerId, Cursor, Group};

#[derive(Clone, Copy, Default)]
struct Options {
    makes_stream: bool,
    entries_read: Option<u64>,
}

impl Options {
    fn parse(args: Args<'_>, may_make_stream: bool) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut words = args.from(5);
        while let Some(option) = words.next() {
            if may_make_stream && option.eq_ignore_ascii_case(b"mkstream") {
                options.makes_stream = true;
                continue;
            }
            let value = words.next().filter(|_| option.eq_ignore_ascii_case(b"entriesread"));
            options.entries_read = match integer(value.ok_or_else(|| subcommand_syntax(args, "XGROUP"))?)? {
                -1 => None,
                read => Some(u64::try_from(read).map_err(|_| GroupError::NegativeEntriesRead)?),
            };
        }
        Ok(options)
    }
}

pub(crate) fn create(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Options { makes_stream, entries_read } = Options::parse(args, true)?;
    let name = args.at(3);
    session.engine.write(args.at(2), |key| -> CommandResult {
        let present = key.stream()?.get().map(|it| (StreamMetadata::of(it), Group::open(it, name).is_some()));
        if present.is_none() && !makes_stream {
            return Err(GroupError::NoKey.into());
        } else if args.len() > 8 {
            return Err(subcommand_syntax(args, "XGROUP"));
        }
        let (metadata, is_taken) = present.unwrap_or_default();
        let start = if args.at(4) == b"$" { metadata.last_id } else { id::parse(args.at(4))? };
        if is_taken {
            return Err(GroupError::Exists.into());
        }
        key.check_group_name(name)?;
        if present.is_none() {
            metadata.put(&mut key.stream()?)?;
        }
        Ok(key.create_group(name, Cursor::new(start, entries_read), |_| Ok(()))?)
    })??;
    reply.ok();
    Ok(())
}

pub(crate) fn set_id(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let entries_read = Options::parse(args, false)?.entries_read;
    change(session, args, |writer| {
        let start = match args.at(4) {
            _ if args.len() > 7 => return Err(subcommand_syntax(args, "XGROUP")),
            b"$" => StreamMetadata::of(writer.group().stream).last_id,
            b"-" => StreamId::MIN,
            b"+" => StreamId::MAX,
            start => id::parse(start)?,
        };
        writer.cursor.move_to(start, entries_read);
        Ok(0)
    })?;
    reply.ok();
    Ok(())
}

pub(crate) fn destroy(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let has_existed = session.engine.write(args.at(2), |key| {
        check_exists(key)?;
        Ok::<_, CommandError>(key.destroy_group(args.at(3))?)
    })??;
    reply.count(has_existed.into());
    Ok(())
}

pub(crate) fn create_consumer(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let name = args.at(4);
    reply.count(change(session, args, |writer| {
        if writer.group().consumer(ConsumerId::of(name)).is_some() {
            return Ok(0);
        }
        writer.check_room(name, 0)?;
        writer.put_consumer(Consumer { name, seen_ms: writer.now_ms(), active_ms: None })?;
        Ok(1)
    })?);
    Ok(())
}

pub(crate) fn delete_consumer(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(change(session, args, |writer| Ok(writer.remove_consumer(ConsumerId::of(args.at(4)))?))?);
    Ok(())
}

fn check_exists(key: &mut Writer<'_>) -> CommandResult {
    let exists = key.stream()?.get().is_some();
    if exists { Ok(()) } else { Err(GroupError::NoKey.into()) }
}

/// Changes the group that a subcommand names.
fn change(
    session: &Session,
    args: Args<'_>,
    change: impl FnOnce(&mut GroupWriter<'_, '_>) -> Result<usize, CommandError>,
) -> Result<usize, CommandError> {
    session.engine.write(args.at(2), |key| {
        check_exists(key)?;
        key.change_group(args.at(3), change)?.ok_or_else(|| no_group(args.at(2), args.at(3)))
    })?
}
