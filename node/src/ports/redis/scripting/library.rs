//! Function libraries: their first line, the code that registers their functions, and calls of those.
//!
//! An interpreter runs a library's code when it first calls one of its functions. The library's local variables
//! last until the interpreter drops it to free memory.

use std::sync::Weak;

use bytes::{Bytes, BytesMut};
use mlua::{Function, LuaString, Table, Value};

use super::calls::{Calls, Request};
use super::{Host, Interpreter, errors, syntax};
use crate::base::kill_switch::KillSwitch;
use crate::base::worker;
use crate::ports::redis::config::ScriptLimits;
use crate::ports::redis::protocol::{Args, Protocol, Reply};
use crate::protocols::libraries::{self, Callee, Library};

const NO_COMMANDS: &str = "ERR Commands cannot be called while a library is loading";

/// The host of the code that registers functions.
struct Loader(ScriptLimits);

impl Host for Loader {
    fn call(&mut self, _: Args<'_>, protocol: Protocol, output: &mut BytesMut) {
        Reply::new(output, protocol).error(NO_COMMANDS);
    }

    fn is_permitted(&mut self, _: Args<'_>) -> Result<bool, String> {
        Err(NO_COMMANDS.to_owned())
    }

    fn runs_long(&mut self) -> Weak<KillSwitch> {
        worker::hand_off();
        Weak::new()
    }

    fn limits(&mut self) -> ScriptLimits {
        self.0
    }
}

impl Interpreter {
    /// Runs the source of a library to find its functions. An error text includes its code.
    pub(crate) fn inspect(&mut self, source: Bytes, limits: ScriptLimits) -> Result<Library, String> {
        let name = library_name(&source)?;
        let registry = self.register(&source, limits)?;
        let describe = |entry: mlua::Result<Table>| {
            let entry = entry?;
            let description = entry.raw_get::<Option<LuaString>>("description")?;
            mlua::Result::Ok(libraries::Function {
                name: entry.raw_get("name")?,
                description: description.map(|text| Bytes::copy_from_slice(&text.as_bytes())),
                flags: entry.raw_get("flags")?,
            })
        };
        let functions = registry.sequence_values::<Table>().map(describe).collect::<mlua::Result<Vec<_>>>();
        match functions.map_err(|error| format!("ERR {}", errors::message_of(&error)))? {
            functions if functions.is_empty() => Err("ERR No functions registered".to_owned()),
            functions => Ok(Library { name, source, functions }),
        }
    }

    /// Like [`run`](Self::run), for the function whose name is `name` in lower case.
    pub(crate) fn call<'a>(
        &mut self,
        callee: &Callee,
        name: &[u8],
        keys: impl Iterator<Item = &'a [u8]>,
        argv: impl Iterator<Item = &'a [u8]>,
        host: &mut dyn Host,
        reply: &mut Reply<'_>,
    ) -> Result<(), String> {
        let registry = match self.registries.get(&callee.version) {
            Some(registry) => registry.clone(),
            None => {
                let registry = self.register(&callee.source, host.limits())?;
                self.registries.insert(callee.version, registry.clone());
                registry
            }
        };
        // Code that registers its functions at random may not have registered this one here.
        let function = registry.raw_get::<Function>(LuaString::wrap(name));
        let function = function.map_err(|_| "ERR Function not found".to_owned())?;
        drop(registry);
        self.execute(function, name, keys, argv, host, reply).map_err(|error| in_function(&error))
    }

    /// Runs the code of a library. Returns a table that lists its functions, and has each under its name in lower case.
    fn register(&mut self, source: &[u8], limits: ScriptLimits) -> Result<Table, String> {
        let failed = |reason: &str| in_function(&format!("ERR Error compiling function: {reason}"));
        // The end of the first line stays, so that line numbers are those of the source.
        let body = &source[memchr::memchr(b'\n', source).unwrap_or(0)..];
        let translated = syntax::translate(body).map_err(|reason| failed(&reason))?;
        let chunk = self.load(&translated).map_err(|error| failed(&errors::message_of(&error)))?;
        self.restart(limits).map_err(|error| format!("ERR {error}"))?;
        super::libraries::restart(&self.lua, 0);

        let mut loader = Loader(limits);
        let mut calls = Calls::new(&mut loader, &mut self.buffers, &self.budget);
        let outcome = self.lua.scope(|scope| {
            let registry = self.lua.create_table()?;
            let invoke = scope.create_function_mut(|lua, request: Request| calls.handle(lua, &request))?;
            let arguments = (chunk, Value::Nil, Value::Nil, invoke, &registry);
            let (is_ok, error) = self.sandbox.run.call::<(bool, Value)>(arguments)?;
            Ok(if is_ok { Ok(registry) } else { Err(error) })
        });
        let result = outcome.unwrap_or_else(|error| Err(Value::Error(error.into()))).map_err(|error| {
            let reason = errors::describe_briefly(&error, &self.budget);
            in_function(&format!("ERR Error registering functions: {reason}"))
        });
        self.release_memory();
        result
    }
}

/// Gives the code the name that Redis has for it. All code is compiled under one name, by which errors find it.
fn in_function(error: &str) -> String {
    error.replace("user_script:", "user_function:")
}

/// Reads the name from a first line such as `#!lua name=example`.
fn library_name(source: &[u8]) -> Result<String, String> {
    let invalid = || "ERR Invalid library metadata".to_owned();
    let rest = source.strip_prefix(b"#!").ok_or("ERR Missing library metadata")?;
    let line = String::from_utf8_lossy(&rest[..memchr::memchr(b'\n', rest).ok_or_else(invalid)?]);
    let (engine, options) = line.split_once(|c: char| c.is_ascii_whitespace()).unwrap_or((&line[..], ""));
    let mut name = None;
    for option in options.split_ascii_whitespace() {
        match option.split_once('=').filter(|(key, _)| key.eq_ignore_ascii_case("name")) {
            None => return Err(format!("ERR Invalid metadata value given: {option}")),
            Some(_) if name.is_some() => {
                return Err("ERR Invalid metadata value, name argument was given multiple times".to_owned());
            }
            Some((_, value)) => name = Some(unquoted(value).ok_or_else(invalid)?),
        }
    }
    let name = name.ok_or("ERR Library name was not given")?;
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        return Err(
            "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least \
            one character long"
                .to_owned(),
        );
    }
    if engine.eq_ignore_ascii_case("lua") {
        Ok(name.to_owned())
    } else {
        Err(format!("ERR Engine '{engine}' not found"))
    }
}

/// Removes the quotes around a value. Returns `None` if they are not closed.
fn unquoted(value: &str) -> Option<&str> {
    match value.chars().next() {
        Some(quote @ ('"' | '\'')) => value[1..].strip_suffix(quote),
        _ => Some(value),
    }
}
