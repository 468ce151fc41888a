//! Commands that only read one key. An owner of the key can answer them for a node that does not hold it.

use bytes::BytesMut;

use crate::engine::Query;
use crate::redis::command::{Command, flag};
use crate::redis::command_table::COMMANDS;
use crate::redis::protocol::{Args, Protocol, Reply};

/// The typical size of a query with its key.
const QUERY_BYTES: usize = 64;

/// Returns the command and the key if the request only reads one key.
pub(super) fn single_key_read(args: Args<'_>) -> Option<(&'static Command, &[u8])> {
    // A command that no transaction accepts may wait or grant something, which only the client's node can do.
    // A script needs the user's permissions, and may use further keys.
    let is_read = |command: &&Command| {
        command.has(flag::READONLY)
            && !command.has(flag::NO_MULTI | flag::NOSCRIPT)
            && command.accepts(args.len())
    };
    let command = COMMANDS.named(args).filter(is_read)?;
    let mut keys = command.key_args(args);
    keys.next().filter(|_| keys.next().is_none()).map(|key| (command, key))
}

/// Returns the query to forward to an owner of the key, or `None` if the request is not a single-key read.
/// The queries of a batch share the allocation of `buffer`.
pub(super) fn query_for_owner(args: Args<'_>, buffer: &mut BytesMut) -> Option<Query> {
    let (_, key) = single_key_read(args)?;
    if buffer.capacity() < QUERY_BYTES {
        buffer.reserve(16 * QUERY_BYTES);
    }
    buffer.extend_from_slice(key);
    let key = buffer.split().freeze();
    let mut words = Reply::new(buffer, Protocol::Resp2);
    words.array(args.len());
    args.from(0).for_each(|word| words.bulk(word));
    Some(Query { key, command: buffer.split().freeze() })
}
