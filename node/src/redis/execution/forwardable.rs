//! Commands with one key, which an owner of the key can execute for a node that does not hold it.

use bytes::BytesMut;

use crate::engine::ForwardedQuery;
use crate::redis::command::{Command, Keys, Routing, flag};
use crate::redis::command_table::COMMANDS;
use crate::redis::protocol::{Args, Protocol, Reply};

/// The typical size of a query with its key.
const QUERY_BYTES: usize = 64;

/// Returns the command and the key if the request reads or writes one key, and does nothing else. `named` is the
/// command of its first argument.
#[inline]
pub(super) fn single_key<'a>(
    named: &'static Command,
    args: Args<'a>,
) -> Option<(&'static Command, &'a [u8])> {
    let command = if named.subcommands.is_empty() { named } else { named.subcommand(args.get(1)?)? };
    // A command that no transaction accepts may wait or grant something, which only the client's node can do.
    // A script needs the user's permissions, and may use further keys.
    let is_plain = command.has(flag::READONLY | flag::WRITE)
        && !command.has(flag::NO_MULTI | flag::NOSCRIPT)
        && !command.is_coordinated()
        && command.accepts(args.len());
    if !is_plain {
        return None;
    }
    if command.keys == Keys::ONE && !command.exclusive && !command.has(flag::MOVABLE_KEYS) {
        return Some((command, args.get(1)?));
    }
    let mut keys = command.key_args(args);
    keys.next().filter(|_| keys.next().is_none()).map(|key| (command, key))
}

/// Returns whether an owner may execute a request with a [single key](single_key).
pub(super) fn is_forwardable(command: &Command, args: Args<'_>) -> bool {
    if !command.has(flag::WRITE) {
        return (command.pattern_option)(args).is_none();
    }
    // A blind write needs nothing from an owner, so it neither waits for one nor fails with one.
    !command.is_blind_write(args)
        && !command.exclusive
        && !command.has(flag::MOVABLE_KEYS)
        && !matches!(command.routing, Routing::Never)
}

/// Returns the command and the key if an owner may execute the request.
pub(super) fn forwardable<'a>(
    named: &'static Command,
    args: Args<'a>,
) -> Option<(&'static Command, &'a [u8])> {
    single_key(named, args).filter(|(command, _)| is_forwardable(command, args))
}

/// Appends a request as a client sends it.
pub(super) fn encode(args: Args<'_>, out: &mut BytesMut) {
    let mut words = Reply::new(out, Protocol::Resp2);
    words.array(args.len());
    args.from(0).for_each(|word| words.bulk(word));
}

/// Returns the query to send to an owner if the key turns out to be large, or `None` if the request is not a
/// single-key read. The queries of a batch share the allocation of `buffer`.
pub(super) fn query_for_owner(args: Args<'_>, buffer: &mut BytesMut) -> Option<ForwardedQuery> {
    let (_, key) = forwardable(COMMANDS.find(args.at(0))?, args).filter(|(it, _)| !it.has(flag::WRITE))?;
    if buffer.capacity() < QUERY_BYTES {
        buffer.reserve(16 * QUERY_BYTES);
    }
    buffer.extend_from_slice(key);
    let key = buffer.split().freeze();
    encode(args, buffer);
    Some(ForwardedQuery { key, command: buffer.split().freeze() })
}
