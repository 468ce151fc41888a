//! `XINFO STREAM`.

use rumour_crdt::{Stream, StreamId};

use super::entries::{count_or_all, stream_of, write_entries, write_entry};
use super::groups::info::write_full;
use super::id;
use super::trim::BATCH_ENTRIES;
use crate::engine::StreamMetadata;
use crate::ports::redis::commands::arguments::{integer, subcommand_syntax};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;
use crate::replica::consumer_groups::Group;

/// The number of entries that `FULL` lists without `COUNT`.
const DEFAULT_COUNT: usize = 10;
/// The number of pairs that [`write_summary`] writes.
const SUMMARY_PAIRS: usize = 7;

pub(crate) fn stream(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    session.engine.read(args.at(2), |view| {
        let stream = stream_of(view)?.ok_or(CommandError::NoSuchKey)?;
        if let Some(count) = full_count(args)? {
            reply.map(SUMMARY_PAIRS + 2);
            write_summary(stream, reply);
            reply.bulk("entries");
            write_entries(stream.iter(), count, reply);
            reply.bulk("groups");
            write_full(stream, count, reply);
            return Ok(());
        }
        reply.map(SUMMARY_PAIRS + 3);
        write_summary(stream, reply);
        reply.field("groups").count(Group::names_in(stream).count());
        for (name, entry) in
            [("first-entry", stream.iter().next()), ("last-entry", stream.iter().next_back())]
        {
            reply.bulk(name);
            match entry {
                Some(entry) => write_entry(entry, reply),
                None => reply.null(),
            }
        }
        Ok(())
    })
}

/// Returns the number of entries to list, or `None` if the request does not have the option `FULL`.
fn full_count(args: Args<'_>) -> Result<Option<usize>, CommandError> {
    let is = |at: usize, name: &[u8]| args.at(at).eq_ignore_ascii_case(name);
    match args.len() {
        3 => Ok(None),
        4 if is(3, b"full") => Ok(Some(DEFAULT_COUNT)),
        6 if is(3, b"full") && is(4, b"count") => {
            let count = integer(args.at(5))?;
            Ok(Some(if count < 0 { DEFAULT_COUNT } else { count_or_all(count) }))
        }
        _ => Err(subcommand_syntax(args, "XINFO")),
    }
}

fn write_summary(stream: Stream<'_>, reply: &mut Reply<'_>) {
    let metadata = StreamMetadata::of(stream);
    // There is no radix tree, but clients expect its sizes. These are about what Redis would report.
    let batches = stream.len().div_ceil(BATCH_ENTRIES);
    reply.field("length").count(stream.len());
    reply.field("radix-tree-keys").count(batches);
    reply.field("radix-tree-nodes").count(batches + 1);
    reply.field("last-generated-id").bulk(id::format(metadata.last_id));
    reply.field("max-deleted-entry-id").bulk(id::format(metadata.max_deleted_id));
    reply.field("entries-added").unsigned(metadata.entries_added);
    let first_id = stream.iter().next().map_or(StreamId::MIN, StreamId::of);
    reply.field("recorded-first-entry-id").bulk(id::format(first_id));
}
