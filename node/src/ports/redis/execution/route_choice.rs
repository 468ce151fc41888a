//! Decides which requests are routed, and by which key.

use std::time::Duration;

use super::strong::{is_strong, is_strong_transaction};
use super::transaction::{Queued, TransactionState};
use crate::base::route::Route;
use crate::cluster::slot::slot_of;
use crate::engine::Dependency;
use crate::ports::redis::command::{Command, Control, flag};
use crate::ports::redis::commands::arguments::blocking_timeout;
use crate::ports::redis::protocol::Args;
use crate::ports::redis::session::Session;

/// Returns the slot whose primary must execute a request, or `None` if this node executes it. Scripts without
/// keys, and flushes, go to the primary of slot 0.
pub(super) fn routed_slot(
    session: &Session,
    transaction: &TransactionState,
    command: &Command,
    args: Args<'_>,
) -> Option<u16> {
    if !session.authenticated || !command.accepts(args.len()) {
        return None;
    }
    let is_watching = || transaction.is_watching();
    let is_routed = |command: &Command, args: Args<'_>| {
        let needed = if command.may_write() { Route::Decisions } else { Route::All };
        command.dependency(args) == Dependency::Value
            || time_to_block(command, args).is_some()
            || routing_keys(command, args).any(|key| session.route_of(key) >= needed)
            // A flush in a minority would erase the majority's answered writes when the partition ends.
            || command.has(flag::FLUSHES) && session.routes_any() && session.engine.routing().needs_majority()
            // Only the primary knows which of the keys may still be rolled back.
            || command.reads_keyspace()
                && !session.server.lists_own_keys
                && session.route_of(b"") == Route::All
                && session.engine.routing().needs_majority()
    };
    let Some(open) = transaction.open() else {
        let may_route = !runs_at_receiver(command, args)
            && !is_strong(&session.engine, command, args)
            && !needs_own_source(session, command, args);
        let key = routing_keys(command, args).next();
        let is_routed = || is_routed(command, args) || key.is_some() && is_watching();
        return (may_route && is_routed()).then(|| key.map_or(0, slot_of));
    };
    if !command.is(Control::Exec) || open.has_failed() || is_strong_transaction(session, transaction) {
        return None;
    }
    let commands = || open.queued().filter(|it| !runs_at_receiver(it.command, it.args.args()));
    let writes = |queued: &&Queued| queued.command.may_write();
    if !commands().any(|it| is_routed(it.command, it.args.args())) && !is_watching() {
        return None;
    }
    let keys = commands().filter(writes).chain(commands()).flat_map(|it| it.command.key_args(it.args.args()));
    let channels = commands().flat_map(|it| routing_keys(it.command, it.args.args()));
    Some(keys.chain(transaction.watched_keys().map(|key| &key[..])).chain(channels).next().map_or(0, slot_of))
}

/// Returns whether this node must pass a write to a source, or refuse it. The primary may lack that source, unless it
/// executes all commands.
fn needs_own_source(session: &Session, command: &Command, args: Args<'_>) -> bool {
    let has_source = |key| session.engine.goes_to_source(key) && session.route_of(key) != Route::All;
    session.engine.has_sources() && command.has(flag::WRITE) && command.key_args(args).any(has_source)
}

/// Returns whether a command concerns its connection or its node, so that no primary can execute it.
pub(super) fn runs_at_receiver(command: &Command, args: Args<'_>) -> bool {
    let uses_data =
        command.may_write() || command.has(flag::READONLY) || command.key_args(args).next().is_some();
    match command.is_routable {
        Some(is_routable) => !is_routable(args),
        None => !uses_data && !command.has(flag::SELECTS_DATABASE),
    }
}

/// Returns whether a request that has no [`routed_slot`] is a change from a client whose reads are routed. Such a
/// client expects every node to show the change once it is answered.
pub(super) fn bypasses_primary(session: &Session, command: &Command, args: Args<'_>) -> bool {
    command.accepts(args.len())
        && (command.may_stay_unrouted() || command.key_args(args).next().is_none())
        && command.changes_shared(args)
        // An invalidation has no key, and follows the default namespace.
        && session.route_of(command.key_args(args).next().unwrap_or_default()) == Route::All
}

/// Returns the [timeout](crate::ports::redis::command::BlockTimeout) of any request.
pub(super) fn time_to_block(command: &Command, args: Args<'_>) -> Option<Option<Duration>> {
    match command.block_timeout {
        _ if !command.has(flag::BLOCKING) || !command.accepts(args.len()) => None,
        Some(find) => find(args),
        None if command.has(flag::MOVABLE_KEYS) => blocking_timeout(args.at(1)).ok(),
        None => blocking_timeout(args.at(args.len() - 1)).ok(),
    }
}

/// Returns the keys of a request, or the channel to which it publishes.
fn routing_keys<'a>(command: &Command, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let channel = args.get(1).filter(|_| command.has(flag::PUBSUB) && command.may_write());
    command.key_args(args).chain(channel)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::redis::command_table::COMMANDS;
    use crate::ports::redis::protocol::OwnedArgs;

    #[test]
    fn extension_commands_run_at_the_receiver_except_a_set_without_a_token() {
        for name in COMMANDS.names().filter(|name| name.starts_with("rumour.")) {
            let command = COMMANDS.find_by_full_name(name.as_bytes()).unwrap();
            let plain = OwnedArgs::of(&[name, "key", "value"]);
            assert_eq!(runs_at_receiver(command, plain.args()), name != "rumour.set", "{name}");
            let with_token = OwnedArgs::of(&[name, "key", "value", "token", "00"]);
            assert!(runs_at_receiver(command, with_token.args()), "{name}");
        }
    }
}
