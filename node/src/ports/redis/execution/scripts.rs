//! Runs scripts. Their commands take the path of a transaction's, so none of them blocks or defers its reply.

use std::sync::{Arc, Weak};

use bytes::BytesMut;

use super::authorization::{authorize, is_permitted};
use super::databases::in_database;
use super::executor::Executor;
use super::unknown_command::unknown_in_script;
use crate::base::database::name_of;
use crate::base::kill_switch::KillSwitch;
use crate::base::worker;
use crate::cluster::slot::slot_of;
use crate::engine::{Engine, Intent};
use crate::ports::redis::command::{Command, Control, flag};
use crate::ports::redis::command_table::{COMMANDS, CommandFinder};
use crate::ports::redis::commands::arguments::integer;
use crate::ports::redis::commands::scripts::{cached, compiled, functions, key_count, script_id};
use crate::ports::redis::config::ScriptLimits;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, OwnedArgs, Protocol, Reply};
use crate::ports::redis::scripting::{Flags, Host, Script};
use crate::ports::redis::session::Session;
use crate::protocols::libraries::{Callee, Function};
use crate::protocols::scripts::ScriptOrigin;

/// The number of declared keys that are compared with a key, which is faster than checking its slot.
const DECLARED_SEARCHED: usize = 16;

/// What executes the commands of a script.
pub(super) trait Target {
    fn session(&mut self) -> &mut Session;

    /// Executes a permitted command. `declared` holds the keys that the script has declared.
    fn execute(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        declared: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult;
}

/// The code that a request runs.
enum Program {
    Script(Script),
    /// A function, and its name in lower case.
    Function(Callee, Vec<u8>),
}

impl Program {
    /// Returns the code of a request, its flags, and the number of declared keys.
    fn find(
        session: &Session,
        command: &Command,
        args: Args<'_>,
    ) -> Result<(Self, Flags, usize), CommandError> {
        if command.has(flag::CALLS_FUNCTION) {
            let (callee, name) = functions::callee(session, args.at(1))?;
            integer(args.at(2)).map_err(|_| other("Bad number of keys provided"))?;
            let [no_writes, allow_oom] =
                [Function::NO_WRITES, Function::ALLOW_OOM].map(|bit| callee.flags & bit != 0);
            let flags = Flags { declared: true, no_writes, allow_oom };
            return Ok((Self::Function(callee, name), flags, key_count(args)?));
        }
        let keys = key_count(args)?;
        let script = if command.has(flag::BY_SHA) {
            cached(session, args.at(1))?
        } else {
            compiled(session, args.at(1), ScriptOrigin::Evaluated)?
        };
        let flags = Flags::of(&script.source).map_err(CommandError::Answered)?;
        Ok((Self::Script(script), flags, keys))
    }
}

/// Executes a request like `EVAL` or `FCALL`.
pub(super) fn eval(
    target: &mut impl Target,
    command: &Command,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let session = target.session();
    let (program, flags, keys) = Program::find(session, command, args)?;
    if flags.declared && !flags.no_writes {
        if command.has(flag::READONLY) {
            return Err(other("Can not execute a script with write flag using *_ro command."));
        }
        if !flags.allow_oom {
            session.engine.check_memory()?;
        }
    }
    session.engine.check_serving()?;
    let server = session.server.clone();
    let before = (session.in_transaction, session.protocol, session.database, session.select_refused);
    session.in_transaction = true;
    session.in_script = true;
    let declared = args.until(3 + keys).without(3);
    let is_read_only = flags.no_writes || command.has(flag::READONLY);
    let mut host = Calls {
        target,
        finder: CommandFinder::default(),
        declared,
        is_read_only,
        is_admitted: flags.declared,
        has_written: false,
        is_function: command.has(flag::CALLS_FUNCTION),
        kill_switch: None,
    };
    let run = |host: &mut Calls<'_, _>| {
        server.interpret(|interpreter| {
            let argv = args.from(3 + keys);
            let keys = declared.from(0).map(name_of);
            match &program {
                Program::Script(script) => interpreter.run(script, keys, argv, host, reply),
                Program::Function(callee, name) => {
                    interpreter.call(callee, &name[..], keys, argv, host, reply)
                }
            }
        })
    };
    let result = Engine::at_standstill(&mut host, |host| &mut host.target.session().engine, run);
    let session = target.session();
    if session.database != before.2 {
        session.select(before.2);
    }
    (session.in_transaction, session.protocol, _, session.select_refused) = before;
    session.in_script = false;
    session.last_executed = command.name;
    session.send_messages();
    result
}

fn other(problem: &str) -> CommandError {
    CommandError::Other(problem.to_owned())
}

/// The commands of one run of a script.
struct Calls<'a, T> {
    target: &'a mut T,
    finder: CommandFinder,
    declared: Args<'a>,
    is_read_only: bool,
    /// Whether the script's flags have already decided that it may run on a full node.
    is_admitted: bool,
    has_written: bool,
    is_function: bool,
    /// Set once the script has run for long.
    kill_switch: Option<Arc<KillSwitch>>,
}

impl<T: Target> Calls<'_, T> {
    /// Returns the command of a call, and its arguments for the selected database if they differ.
    #[inline(always)]
    fn resolve(&mut self, args: Args<'_>) -> Result<(&'static Command, Option<OwnedArgs>), CommandError> {
        let command = self.finder.find(args.at(0)).filter(|command| command.subcommands.is_empty());
        let command = command.or_else(|| COMMANDS.named(args)).ok_or_else(|| unknown_in_script(args))?;
        if command.action.is_none() || !command.accepts(args.len()) {
            return Err(other("Wrong number of args calling Redis command from script"));
        }
        Ok((command, in_database(args, self.target.session().database)?))
    }

    fn execute(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        let (command, rewritten) = self.resolve(args)?;
        let args = rewritten.as_ref().map_or(args, OwnedArgs::args);
        let session = self.target.session();
        if command.has(flag::NOSCRIPT | flag::NO_MULTI) {
            return Err(other("This Redis command is not allowed from script"));
        }
        if !session.user.allows_all()
            && let Err(error) = authorize(session, command, args)
        {
            let reason = error.to_string();
            return Err(other(&format!("ACL failure in script: {}", reason.trim_start_matches("NOPERM "))));
        }
        if self.is_read_only && command.may_write() {
            return Err(other("Write commands are not allowed from read-only scripts."));
        }
        let buffered = session.outgoing.buffered_bytes();
        if buffered > 0 && command.may_write() && buffered > session.script_limits().memory_bytes {
            return Err(other(
                "the script's messages and notifications take too much memory: send fewer, or raise lua-memory-limit",
            ));
        }
        if command.has(flag::DENYOOM) {
            if self.is_admitted || self.has_written {
                session.engine.check_overdraft()?;
            } else {
                session.engine.check_memory()?;
            }
        }
        if command.has(flag::WRITE) && self.kill_switch.as_ref().is_some_and(|switch| !switch.disarm()) {
            return Err(other("Script killed by user with SCRIPT KILL..."));
        }
        match self.target.execute(command, args, self.declared, reply) {
            Err(error) if self.has_written => Err(CommandError::after_write(error)),
            result => {
                self.has_written |= command.has(flag::WRITE);
                result
            }
        }
    }
}

impl<T: Target> Host for Calls<'_, T> {
    fn call(&mut self, args: Args<'_>, protocol: Protocol, output: &mut BytesMut) {
        self.target.session().protocol = protocol;
        Reply::new(output, protocol).complete(|reply| self.execute(args, reply));
    }

    fn is_permitted(&mut self, args: Args<'_>) -> Result<bool, String> {
        if COMMANDS.named(args).is_none() {
            return Err("ERR Invalid command passed to redis.acl_check_cmd()".to_owned());
        }
        let (command, rewritten) = self.resolve(args).map_err(|error| error.to_string())?;
        Ok(is_permitted(self.target.session(), command, rewritten.as_ref().map_or(args, OwnedArgs::args)))
    }

    fn runs_long(&mut self) -> Weak<KillSwitch> {
        let switch = self
            .target
            .session()
            .server
            .engine
            .services()
            .long_scripts
            .register(self.is_function, self.has_written);
        worker::hand_off();
        Arc::downgrade(self.kill_switch.insert(switch))
    }

    fn limits(&mut self) -> ScriptLimits {
        self.target.session().script_limits()
    }
}

impl Target for Executor {
    fn session(&mut self) -> &mut Session {
        &mut self.session
    }

    fn execute(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        declared: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let engine = &self.session.engine;
        // The primary of slot 0 executes a script that declares no key.
        let ordinary = command.key_args(args).filter(|key| !engine.is_strong(key));
        for key in ordinary.filter(|key| !declared.from(0).take(DECLARED_SEARCHED).any(|it| it == *key)) {
            self.check_slots([declared.get(0).map_or(0, slot_of), slot_of(key)].into_iter())?;
        }
        let may_lack = engine.has_evicted_keys() || !engine.serves_all();
        let mut pins = Vec::new();
        for key in may_lack.then(|| command.key_args(args)).into_iter().flatten() {
            let is_declared = || declared.from(0).any(|declared| declared == key);
            if engine.serves_key(key) {
                // A script decides on what it reads. Its declared keys were recalled before it began.
                let intent = if command.is_update(args) {
                    Intent::Write
                } else if !command.may_write() && engine.is_state_uncertain(key) && !is_declared() {
                    Intent::ReadCollection
                } else {
                    Intent::Read
                };
                pins.push(engine.adopt_undeclared(key, intent)?);
            } else if !is_declared() && !engine.is_strong(key) {
                return Err(other(
                    "the script used an undeclared key that this node has not copied yet: declare it",
                ));
            }
        }
        self.run(command, args, reply)
    }
}

impl Executor {
    /// Defers a search among the peers for the scripts and functions of a request that this node lacks. Returns whether
    /// there are any.
    pub(super) fn fetch_scripts(&mut self, args: Args<'_>) -> bool {
        let Self { session, transaction, finder, .. } = self;
        if !session.engine.replica().fanout.has_peers() || !session.authenticated {
            return false;
        }
        let Some(command) = finder.find(args.at(0)) else { return false };
        let lacking = |command: &Command, args: Args<'_>| {
            script_id(args.get(1).filter(|_| command.has(flag::BY_SHA))?)
                .filter(|id| session.engine.services().scripts.get(id).is_none())
        };
        let lacks_function = |command: &Command, args: Args<'_>| {
            let name = args.get(1).filter(|_| command.has(flag::CALLS_FUNCTION));
            name.is_some_and(|name| {
                session.engine.services().libraries.callee(&name.to_ascii_lowercase()).is_none()
            })
        };
        let (mut ids, lacks_functions) = match transaction.open() {
            None => (Vec::from_iter(lacking(command, args)), lacks_function(command, args)),
            Some(_) if !command.is(Control::Exec) => return false,
            Some(open) => (
                open.queued().filter_map(|it| lacking(it.command, it.args.args())).collect(),
                open.queued().any(|it| lacks_function(it.command, it.args.args())),
            ),
        };
        if ids.is_empty() && !lacks_functions {
            return false;
        }
        ids.sort_unstable();
        ids.dedup();
        session.defer(move |session, _| {
            Box::pin(async move {
                for id in ids {
                    session.engine.services().scripts.find(id).await;
                }
                if lacks_functions {
                    session.engine.services().libraries.compare_with_all().await;
                }
                Ok(())
            })
        });
        true
    }
}
