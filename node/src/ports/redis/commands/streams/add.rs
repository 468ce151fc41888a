//! `XADD`.

use rumour_crdt::StreamId;

use super::error::StreamError;
use super::id::{self, NewId};
use super::trim::Trim;
use crate::engine::{StreamMetadata, encode_stream_entry};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

struct Request<'a> {
    creates: bool,
    trim: Trim,
    id: NewId,
    /// The fields and values of the entry, in turn.
    words: Args<'a>,
}

impl<'a> Request<'a> {
    fn parse(args: Args<'a>) -> Result<Self, CommandError> {
        let mut creates = true;
        let mut trim = Trim::default();
        let mut at = 2;
        loop {
            if let Some(after) = trim.parse_option(args, at)? {
                at = after;
            } else if args.get(at).is_some_and(|option| option.eq_ignore_ascii_case(b"nomkstream")) {
                creates = false;
                at += 1;
            } else {
                break;
            }
        }
        let id = args.get(at).map(NewId::parse).transpose()?;
        let words = args.without(at + 1);
        trim.check(false)?;
        match id.filter(|_| words.len() >= 2 && words.len().is_multiple_of(2)) {
            None => Err(CommandError::Arity { command: "xadd" }),
            Some(NewId::Exact(StreamId::MIN)) => Err(StreamError::ZeroId.into()),
            Some(id) => Ok(Self { creates, trim, id, words }),
        }
    }
}

pub(crate) fn only_appends(args: Args<'_>) -> bool {
    Request::parse(args).is_ok_and(|request| !request.trim.may_remove())
}

pub(crate) fn xadd(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let request = Request::parse(args)?;
    let value = encode_stream_entry(request.words.from(0));
    let in_place = session.engine.add_entry_in_place(args.at(1), &value, &|stream, metadata, now_ms| {
        let id = request.id.resolve(metadata.last_id, now_ms).ok()?;
        Some((id, request.trim.removals_with(stream, id)?))
    });
    if let Some(id) = in_place {
        reply.bulk(id::format(id));
        return Ok(());
    }
    let added = session.engine.write(args.at(1), |key| {
        let now_ms = key.now_ms();
        let mut stream = key.stream()?;
        let before = match stream.get() {
            Some(present) => StreamMetadata::of(present),
            None if request.creates => StreamMetadata::default(),
            None => return Ok(None),
        };
        let last_id = request.id.resolve(before.last_id, now_ms)?;
        stream.add(last_id, &value)?;
        before.with_entry(last_id).put(&mut stream)?;
        request.trim.apply(&mut stream)?;
        Ok::<_, CommandError>(Some(last_id))
    })??;
    reply.bulk_or_null(added.map(id::format));
    Ok(())
}
