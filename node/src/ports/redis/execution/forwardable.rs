//! Decides which requests an owner of their keys executes, and which of those are short enough to share a batch.

use bytes::BytesMut;

use super::route_choice::runs_at_receiver;
use super::transaction::{Transaction, TransactionState};
use crate::base::consistency::Consistency;
use crate::cluster::slot::slot_of;
use crate::engine::{Access, Engine};
use crate::ports::redis::command::{Command, Keys, flag};
use crate::ports::redis::protocol::{Args, Protocol, Reply};
use crate::ports::redis::session::Session;

/// The most keys of a request that is split. Each of its slots takes a request to an owner.
const SPLIT_KEYS_LIMIT: usize = 64;

/// Returns whether this node lacks a key of a request, and another node owns them all. A flush has no such owner.
pub(super) fn has_other_owner(
    session: &Session,
    transaction: &TransactionState,
    command: &'static Command,
    args: Args<'_>,
) -> bool {
    let engine = &session.engine;
    let keys = transaction.keys_of(command, args);
    // This node keeps the tokens of its loads, and executes the unrouted commands of a transaction.
    let uses_token = |command: &Command, args: Args<'_>| {
        command.has(flag::NO_MULTI)
            && runs_at_receiver(command, args)
            && keys.iter().any(|key| engine.loads_key(key))
    };
    let stays = |command: &Command, args: Args<'_>| {
        command.has(flag::FLUSHES)
            || command.may_stay_unrouted() && (transaction.open().is_some() || uses_token(command, args))
    };
    !keys.iter().all(|key| engine.serves_key(key))
        && !transaction.open().is_some_and(Transaction::has_failed)
        && !transaction.executed_by(command, args).any(|(command, args)| stays(command, args))
        && keys.iter().all(|key| engine.may_run_elsewhere(key))
        && engine.forwarding().has_common_owner(&keys.iter().map(|key| slot_of(key)))
}

/// Returns whether a request is a write that this node logs for the owners without waiting for any of them.
#[inline]
pub(super) fn needs_no_owner(engine: &Engine, command: &Command, args: Args<'_>, level: Consistency) -> bool {
    !engine.awaits_owners_at(level) && command.is_blind_write(args)
}

/// Returns whether the owner of each slot may count its part of a request's keys. That is preceded by a fetch of the
/// small keys, which a quorum would have to repeat.
pub(super) fn may_split(
    session: &Session,
    transaction: &TransactionState,
    command: &Command,
    args: Args<'_>,
) -> bool {
    let engine = &session.engine;
    command.counts_keys
        && (2..=SPLIT_KEYS_LIMIT).contains(&(args.len() - 1))
        && transaction.open().is_none()
        && session.tracking.is_none()
        && args
            .from(1)
            .all(|key| engine.may_run_elsewhere(key) && engine.level(key, Access::Read) == Consistency::One)
}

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
        && command.accepts(args.len())
        && !command.is_coordinated(args);
    if !is_plain {
        return None;
    }
    if command.keys == Keys::ONE && !command.exclusive && !command.has(flag::MOVABLE_KEYS) {
        return Some((command, args.get(1)?));
    }
    let mut keys = command.key_args(args);
    keys.next().filter(|_| keys.next().is_none()).map(|key| (command, key))
}

/// Returns whether a request with a [single key](single_key) may share a batch with those of other clients.
pub(super) fn is_short(command: &Command, args: Args<'_>) -> bool {
    if !command.has(flag::WRITE) {
        return (command.pattern_option)(args).is_none();
    }
    !command.is_blind_write(args)
        && !command.exclusive
        && !command.has(flag::MOVABLE_KEYS)
        && !command.may_stay_unrouted()
}

/// Returns the command and the key if the request is [short](is_short).
pub(super) fn short_command<'a>(
    named: &'static Command,
    args: Args<'a>,
) -> Option<(&'static Command, &'a [u8])> {
    single_key(named, args).filter(|(command, _)| is_short(command, args))
}

/// Appends a request as a client sends it.
pub(super) fn encode(args: Args<'_>, out: &mut BytesMut) {
    let mut words = Reply::new(out, Protocol::Resp2);
    words.array(args.len());
    args.from(0).for_each(|word| words.bulk(word));
}
