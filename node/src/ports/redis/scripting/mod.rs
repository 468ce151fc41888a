//! The Lua interpreter for `EVAL` and `FCALL`.
//!
//! Scripts are written in Lua 5.1 and run on Luau, which is built for untrusted code. `syntax` translates
//! between the two, `sandbox` builds the read-only globals, and `budget` ends scripts that run for too long.
//! `calls` passes commands to the [`Host`], and `result` turns the value of a script into a reply.
//!
//! This module does not know what commands do, where keys are or who may use them.

mod budget;
mod calls;
mod errors;
mod libraries;
mod library;
mod result;
mod sandbox;
mod script;
mod syntax;
#[cfg(test)]
mod tests;
mod values;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::BytesMut;
use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, Table, Value};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumour_crdt::Stamp;

use self::budget::Budget;
use self::calls::{Buffers, Calls, Request};
use self::result::FieldNames;
use self::sandbox::Sandbox;
pub(crate) use self::script::{Flags, Script};
use crate::base::kill_switch::KillSwitch;
use crate::ports::redis::config::ScriptLimits;
use crate::ports::redis::protocol::{Args, Protocol, Reply};

/// The memory that compiled scripts may take. Above it, all are dropped and compiled again on demand.
const COMPILED_BYTES_LIMIT: usize = 16 * 1024 * 1024;

/// The server that a script calls.
pub(crate) trait Host {
    /// Executes one command and appends exactly one reply in `protocol` to `output`. It may be an error.
    fn call(&mut self, args: Args<'_>, protocol: Protocol, output: &mut BytesMut);

    /// Returns whether the user may execute a command, or an error text if the command is unknown.
    fn is_permitted(&mut self, args: Args<'_>) -> Result<bool, String>;

    /// Called once when a script has run for long, so that the host can hand its worker thread off. Returns the
    /// switch that kills the script.
    fn runs_long(&mut self) -> Weak<KillSwitch>;

    fn limits(&mut self) -> ScriptLimits;
}

/// A Lua state and the scripts that have been compiled for it. No script can affect a later one, except through
/// the local variables of a library.
pub(crate) struct Interpreter {
    compiled: BTreeMap<[u8; 40], Function>,
    /// The functions of each library that has been called, by the stamp of its load.
    registries: BTreeMap<Stamp, Table>,
    compiled_bytes: usize,
    sandbox: Sandbox,
    field_names: FieldNames,
    buffers: Buffers,
    budget: Arc<Budget>,
    seeds: SmallRng,
    lua: Lua,
}

impl Interpreter {
    /// Creates an interpreter. `seed` determines the results of `math.random`.
    pub(crate) fn new(seed: u64) -> Result<Self, String> {
        let create = || {
            let budget = Arc::new(Budget::new());
            let (lua, sandbox) = Sandbox::create(&budget)?;
            mlua::Result::Ok(Self {
                compiled: BTreeMap::new(),
                registries: BTreeMap::new(),
                compiled_bytes: 0,
                sandbox,
                field_names: FieldNames::new(&lua)?,
                buffers: Buffers::default(),
                budget,
                seeds: SmallRng::seed_from_u64(seed),
                lua,
            })
        };
        create().map_err(|error| format!("ERR The Lua interpreter cannot start: {error}"))
    }

    /// Compiles a script unless it is cached. An error text includes its code.
    pub(crate) fn compile(&mut self, script: &Script) -> Result<(), String> {
        self.function_of(script).map(drop)
    }

    /// Runs a script and writes its result to `reply`. If the script fails or returns an error, writes
    /// nothing and returns the error text, which includes its code.
    pub(crate) fn run<'a>(
        &mut self,
        script: &Script,
        keys: impl Iterator<Item = &'a [u8]>,
        argv: impl Iterator<Item = &'a [u8]>,
        host: &mut dyn Host,
        reply: &mut Reply<'_>,
    ) -> Result<(), String> {
        let function = self.function_of(script)?;
        self.execute(function, &script.sha, keys, argv, host, reply)
    }

    /// `name` identifies the code in error texts.
    fn execute<'a>(
        &mut self,
        function: Function,
        name: &[u8],
        keys: impl Iterator<Item = &'a [u8]>,
        argv: impl Iterator<Item = &'a [u8]>,
        host: &mut dyn Host,
        reply: &mut Reply<'_>,
    ) -> Result<(), String> {
        self.restart(host.limits()).map_err(|error| format!("ERR {error}"))?;
        libraries::restart(&self.lua, self.seeds.random());

        let mut calls = Calls::new(host, &mut self.buffers, &self.budget);
        let outcome = self.lua.scope(|scope| {
            let keys = strings(&self.lua, keys)?;
            let argv = strings(&self.lua, argv)?;
            let invoke = scope.create_function_mut(|lua, request: Request| calls.handle(lua, &request))?;
            self.sandbox.run.call::<(bool, Value)>((function, keys, argv, invoke))
        });
        let protocol = calls.finish();

        let result = match outcome {
            Ok((true, value)) => result::write(&value, protocol, &self.field_names, reply),
            Ok((false, error)) => Err(errors::describe(name, &error, &self.budget)),
            Err(error) => Err(errors::describe(name, &Value::Error(error.into()), &self.budget)),
        };
        self.release_memory();
        result
    }

    fn function_of(&mut self, script: &Script) -> Result<Function, String> {
        if let Some(function) = self.compiled.get(&script.sha) {
            return Ok(function.clone());
        }
        Flags::of(&script.source)?;
        let failed = |reason: &str| format!("ERR Error compiling script (new function): {reason}");
        let source = syntax::translate(script.body()).map_err(|reason| failed(&reason))?;
        let function = self.load(&source).map_err(|error| failed(&errors::message_of(&error)))?;
        self.compiled.insert(script.sha, function.clone());
        Ok(function)
    }

    fn load(&mut self, source: &[u8]) -> mlua::Result<Function> {
        let bytecode = self.sandbox.compiler.compile(source)?;
        // An estimate from above: small functions and constants take more room than their bytecode.
        let bytes = 1024 + 8 * bytecode.len();
        if self.compiled_bytes + bytes > COMPILED_BYTES_LIMIT {
            self.compiled.clear();
            self.registries.clear();
            self.compiled_bytes = 0;
            self.lua.gc_collect()?;
        }
        self.compiled_bytes += bytes;
        // Loading looks up globals, which can run the Lua code that reports undefined ones.
        self.restart(ScriptLimits::default())?;
        self.lua.load(bytecode).set_name(errors::SCRIPT_CHUNK).set_mode(ChunkMode::Binary).call(())
    }

    fn restart(&mut self, limits: ScriptLimits) -> mlua::Result<()> {
        let was_higher = self.budget.memory_bytes_limit() > limits.memory_bytes;
        self.budget.restart(limits);
        if was_higher {
            self.release_memory();
        }
        let bytes =
            self.budget.memory_bytes_limit().saturating_add(self.compiled_bytes.min(COMPILED_BYTES_LIMIT));
        // The interpreter keeps its limit as a signed number.
        self.lua.set_memory_limit(bytes.min(isize::MAX.unsigned_abs())).map(drop)
    }

    /// Collects the garbage of a large script, which would count towards the limit of the next one. So would the
    /// variables of libraries, which are dropped once they take half of it.
    fn release_memory(&mut self) {
        let lua = &self.lua;
        let limit = self.budget.memory_bytes_limit();
        let compiled_bytes = self.compiled_bytes;
        let collect = || {
            if let Err(error) = lua.gc_collect() {
                tracing::warn!(%error, "cannot collect the garbage of a script");
            }
        };
        if lua.used_memory() > limit / 8 + compiled_bytes {
            collect();
            if !self.registries.is_empty() && lua.used_memory() > limit / 2 + compiled_bytes {
                self.registries.clear();
                collect();
            }
        }
    }
}

/// Creates the table for `KEYS` or `ARGV`.
fn strings<'a>(lua: &Lua, items: impl Iterator<Item = &'a [u8]>) -> mlua::Result<Table> {
    lua.create_sequence_from(items.map(mlua::LuaString::wrap))
}
