//! The waits before another node's writes are executed: for earlier writes, for evicted keys, and for room in memory.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::{OptionFuture, join_all, join3};
use tokio::time::{Instant, timeout_at};

use crate::base::consistency::Consistency;
use crate::engine::{Dependency, Engine, Intent, PinGuard};
use crate::ports::redis::command::{Command, category, flag};
use crate::ports::redis::command_table::CommandFinder;
use crate::ports::redis::execution::forwardable::short_command;
use crate::ports::redis::execution::inbound::barrier_of_all;
use crate::ports::redis::protocol::{Args, OwnedArgs, Parser};
use crate::ports::redis::session::Session;
use crate::protocols::forwarding::{COMMANDS_LIMIT, InboundBarrier};

/// Returns how the key of a forwarded command is recalled.
pub(super) fn intent_of(command: &Command, args: Args<'_>) -> Intent {
    if command.is_update(args) { Intent::Write } else { command.read_intent() }
}

/// Recalls the keys of the first `COMMANDS_LIMIT` commands, passes their `barrier`, and waits until their writes
/// have room. Returns the pins of the keys whose recall has ended within `patience`.
pub(super) async fn prepare(
    engine: &Engine,
    commands: &Bytes,
    barrier: Option<InboundBarrier>,
    patience: Duration,
) -> PinGuard {
    let deadline = Instant::now() + patience;
    let engine = engine.at(Consistency::One.into());
    let mut names = Vec::with_capacity(commands.len());
    let mut keys = Vec::new();
    visit(commands, |command, args| {
        if let Some((command, key)) = short_command(command, args).filter(|_| keys.len() < COMMANDS_LIMIT) {
            keys.push((intent_of(command, args), names.len()..names.len() + key.len()));
            names.extend_from_slice(key);
        }
    });
    let recalls = [Intent::Write, Intent::ReadCollection, Intent::Read].map(|intent| {
        let wanted =
            keys.iter().filter(|(of_key, _)| *of_key == intent).map(|(_, name)| &names[name.clone()]);
        let served = Vec::from_iter(wanted.filter(|key| engine.serves_key(key)));
        timeout_at(deadline, engine.prepare_for(served, intent, Consistency::One))
    });
    let earlier_writes =
        barrier.map(|barrier| timeout_at(deadline, engine.forwarding().pass_inbound_barrier(barrier)));
    let (recalled, _, ()) =
        join3(join_all(recalls), OptionFuture::from(earlier_writes), await_room(&engine, commands, deadline))
            .await;
    let mut pins = PinGuard::none();
    recalled.into_iter().flatten().flatten().for_each(|more| pins.join(more));
    pins
}

/// Returns the inbound barrier that forwarded commands must pass.
pub(super) fn inbound_barrier(session: &Session, commands: &Bytes) -> Option<InboundBarrier> {
    let mut may_wait = false;
    visit(commands, |command, args| may_wait |= command.dependency(args) != Dependency::Nothing);
    if !may_wait {
        return None;
    }
    let mut owned = Vec::new();
    visit(commands, |command, args| owned.push((command, args.to_owned())));
    // A command on a foreign key goes back to its sender.
    let barrier =
        barrier_of_all(session, &Vec::from_iter(owned.iter().map(|(command, args)| (*command, args.args()))));
    barrier.map(|barrier| InboundBarrier { is_for_all: false, ..barrier })
}

/// Waits while local clients would have to wait after these commands, but not beyond `deadline`.
pub(super) async fn await_room(engine: &Engine, commands: &Bytes, deadline: Instant) {
    let backlog = engine.write_backlog();
    if backlog.is_none() && !engine.lacks_room_for_tombstones() {
        return;
    }
    let mut may_grow = false;
    let mut may_delete = false;
    visit(commands, |command, args| {
        may_grow |= command.has(flag::DENYOOM) || command.categories & category::SCRIPTING != 0;
        may_delete |= command.may_delete_absent() && command.key_args(args).any(|key| !engine.shows(key));
    });
    if may_delete {
        let _ = timeout_at(deadline, engine.await_room_for_tombstones()).await;
    }
    if let Some(backlog) = backlog.filter(|_| may_grow) {
        let _ = timeout_at(deadline, backlog).await;
    }
}

/// Calls `visit` with each known command of a pipeline or a job, up to the first malformed one.
fn visit(commands: &Bytes, mut visit: impl FnMut(&'static Command, Args<'_>)) {
    let mut finder = CommandFinder::default();
    let mut visit_known =
        |args: Args<'_>| finder.find(args.at(0)).into_iter().for_each(|command| visit(command, args));
    // A job begins with the high byte of a count, which no pipeline does.
    if commands.first() == Some(&0) {
        let mut rest = &commands[..];
        while let Some(request) = OwnedArgs::decode(&mut rest) {
            visit_known(request.args());
        }
        return;
    }
    let mut parser = Parser::default();
    let mut input = BytesMut::from(&commands[..]);
    while let Ok(Some(args)) = parser.next(&mut input, true) {
        visit_known(args);
    }
}
