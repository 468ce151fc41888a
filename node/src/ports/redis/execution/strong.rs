//! Commands and transactions on strong keys. They wait for the lock group, so their replies are deferred.

use std::collections::BTreeMap;

use bytes::BytesMut;

use super::authorization::authorize;
#[cfg(feature = "scripts")]
use super::scripts;
use super::transaction::{Queued, TransactionState};
use crate::engine::{Engine, StrongRequest};
use crate::ports::redis::command::{Action, Command, Control, Keys, StrongUse, category, flag};
use crate::ports::redis::commands::arguments::owned;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;
use crate::replica::error::CacheError;

/// The maximum number of strong keys that one connection watches.
const WATCHED_LIMIT: usize = 2048;
/// How much a transaction or script may write before it is stopped. The lock group accepts much less.
const SCRATCH_BYTES_LIMIT: u64 = 16 << 20;
/// A version that no key has. A key keeps it if `WATCH` fails, so that the transaction is not executed.
const UNKNOWN_VERSION: u64 = u64::MAX;

/// Returns whether a request names a strong key.
#[inline(always)]
pub(super) fn is_strong(engine: &Engine, command: &Command, args: Args<'_>) -> bool {
    engine.has_strong_keys() && command.key_args(args).any(|key| engine.is_strong(key))
}

/// Returns whether the open transaction names or watches a strong key.
pub(super) fn is_strong_transaction(session: &Session, transaction: &TransactionState) -> bool {
    let names_one = |queued: &Queued| is_strong(&session.engine, queued.command, queued.args.args());
    transaction.open().is_some_and(|open| !session.strong_watches.is_empty() || open.queued().any(names_one))
}

/// Defers a request that names a strong key.
pub(super) fn defer(
    session: &mut Session,
    transaction: &TransactionState,
    command: &'static Command,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if session.in_transaction || !command.key_args(args).all(|key| session.engine.is_strong(key)) {
        return Err(CommandError::MixedKeys);
    }
    match command.action {
        Some(Action::Control(Control::Watch)) if transaction.open().is_some() => {
            Err(CommandError::WatchInsideMulti)
        }
        Some(Action::Control(Control::Watch)) => watch(session, args),
        Some(Action::Handler(handler)) if command.strong_use == StrongUse::ByHandler => {
            handler(session, args, reply)
        }
        _ => {
            let commands = vec![Queued { command, args: args.to_owned() }];
            let request = StrongRequest { is_blind: command.is_blind_write(args), ..request_for(&commands)? };
            run(session, request, commands, false);
            Ok(())
        }
    }
}

/// Ends a [strong transaction](is_strong_transaction), and defers its execution.
pub(super) fn exec(session: &mut Session, transaction: &mut TransactionState) -> CommandResult {
    let watched = std::mem::take(&mut session.strong_watches);
    let watches_ordinary_keys = transaction.watched_keys().next().is_some();
    let commands = transaction.take_commands()?;
    let checked = || {
        for Queued { command, args } in &commands {
            if !command.key_args(args.args()).all(|key| session.engine.is_strong(key)) {
                return Err(CommandError::MixedKeys);
            }
            // The user's permissions may have changed since the command was queued.
            authorize(session, command, args.args())?;
        }
        if watches_ordinary_keys { Err(CommandError::MixedKeys) } else { request_for(&commands) }
    };
    let request = checked().map_err(|error| CommandError::ExecRefused(Box::new(error)))?;
    run(session, StrongRequest { watched, ..request }, commands, true);
    Ok(())
}

fn is_supported(command: &Command) -> bool {
    match command.strong_use {
        StrongUse::ByGroup => {
            matches!(command.group, "string" | "generic")
                && (command.keys != Keys::NONE || command.has(flag::MOVABLE_KEYS))
        }
        StrongUse::Keyless => true,
        StrongUse::Refused | StrongUse::ByHandler => false,
    }
}

fn request_for(commands: &[Queued]) -> Result<StrongRequest, CommandError> {
    let mut request = StrongRequest::default();
    for Queued { command, args } in commands {
        let is_script = command.categories & category::SCRIPTING != 0 && command.has(flag::MOVABLE_KEYS);
        if !is_supported(command) && !is_script {
            return Err(CommandError::NotForStrongKeys { command: command.name });
        }
        let args = args.args();
        let may_write = command.has(flag::WRITE);
        let keeps_expiry = (command.keeps_expiry)(args);
        request.keys.extend(command.key_args(args).map(owned));
        request.may_expire.extend(command.key_args(args).filter(|_| may_write && !keeps_expiry).map(owned));
        request.may_write |= command.may_write();
    }
    Ok(request)
}

fn run(session: &mut Session, request: StrongRequest, commands: Vec<Queued>, is_transaction: bool) {
    session.defer_to_lock_group(move |session, reply| {
        Box::pin(async move {
            let reads = commands.iter().filter(|queued| queued.command.has(flag::READONLY));
            reads
                .flat_map(|read| read.command.key_args(read.args.args()))
                .for_each(|key| session.invalidate_strong(key));
            let engine = session.engine.clone();
            let mut output = BytesMut::new();
            let attempt = |scratch: &Engine| {
                output.clear();
                session.outgoing.discard();
                let own = std::mem::replace(&mut session.engine, scratch.clone());
                session.in_transaction = true;
                let result = call_all(session, &commands, is_transaction, &mut output);
                session.engine = own;
                session.in_transaction = false;
                result
            };
            let outcome = engine.run_strong(&request, attempt).await;
            match outcome {
                Ok(Some(Ok(()))) => session.send_messages(),
                _ => session.outgoing.discard(),
            }
            match outcome?.transpose()? {
                Some(()) => reply.written(&output),
                None => reply.null_array(),
            }
            Ok(())
        })
    });
}

fn call_all(
    session: &mut Session,
    commands: &[Queued],
    is_transaction: bool,
    output: &mut BytesMut,
) -> CommandResult {
    let mut reply = Reply::new(output, session.protocol);
    let room = ScratchRoom::of(session);
    let mut call = |Queued { command, args }: &Queued, reply: &mut Reply<'_>| match command.action {
        Some(Action::Handler(handler)) => {
            room.check(session, command)?;
            handler(session, args.args(), reply)
        }
        #[cfg(feature = "scripts")]
        Some(Action::Script) => {
            // The writes before a script's error remain, so the error must not prevent the commit.
            reply
                .nested()
                .complete(|reply| scripts::eval(&mut OnScratch(session, room), command, args.args(), reply));
            Ok(())
        }
        // `UNWATCH` is the only other command, and `EXEC` has already done its work.
        _ => {
            reply.ok();
            Ok(())
        }
    };
    if !is_transaction {
        return commands.iter().try_for_each(|queued| call(queued, &mut reply));
    }
    reply.array(commands.len());
    for queued in commands {
        reply.nested().complete(|reply| call(queued, reply));
    }
    Ok(())
}

/// The memory up to which the scratch engine accepts writes.
#[derive(Clone, Copy)]
struct ScratchRoom(u64);

impl ScratchRoom {
    fn of(session: &Session) -> Self {
        Self(Self::used(session) + SCRATCH_BYTES_LIMIT)
    }

    fn used(session: &Session) -> u64 {
        session.engine.replica().store.memory_use().used_bytes
    }

    fn check(self, session: &Session, command: &Command) -> CommandResult {
        if command.has(flag::DENYOOM) && Self::used(session) > self.0 {
            return Err(CacheError::OutOfMemory.into());
        }
        Ok(())
    }
}

/// Executes the commands of a script on the scratch engine, which holds only the declared keys.
#[cfg(feature = "scripts")]
struct OnScratch<'a>(&'a mut Session, ScratchRoom);

#[cfg(feature = "scripts")]
impl scripts::Target for OnScratch<'_> {
    fn session(&mut self) -> &mut Session {
        self.0
    }

    fn execute(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        declared: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        if !command.key_args(args).all(|key| declared.from(0).any(|declared| declared == key)) {
            return Err(CommandError::Other("a script on strong keys must declare all its keys".to_owned()));
        }
        let publishes = command.has(flag::PUBSUB) && command.may_write();
        match command.action {
            Some(Action::Handler(handler)) if is_supported(command) || publishes => {
                self.1.check(self.0, command)?;
                handler(self.0, args, reply)
            }
            _ => Err(CommandError::NotForStrongKeys { command: command.name }),
        }
    }
}

fn watch(session: &mut Session, args: Args<'_>) -> CommandResult {
    let new = args.from(1).filter(|key| !session.strong_watches.contains_key(*key));
    let new = BTreeMap::from_iter(new.map(|key| (owned(key), UNKNOWN_VERSION)));
    if session.strong_watches.len() + new.len() > WATCHED_LIMIT {
        return Err(CommandError::Other(format!(
            "a connection can watch at most {WATCHED_LIMIT} strong keys"
        )));
    }
    let keys = Vec::from_iter(new.keys().cloned());
    session.strong_watches.extend(new);
    session.defer_to_lock_group(move |session, reply| {
        Box::pin(async move {
            let states = session.engine.read_strong(keys.clone()).await?;
            session.strong_watches.extend(keys.into_iter().zip(states.iter().map(|state| state.version)));
            reply.ok();
            Ok(())
        })
    });
    Ok(())
}
