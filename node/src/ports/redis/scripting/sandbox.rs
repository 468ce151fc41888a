//! Builds the Lua state: the globals that Redis offers, all read-only, and nothing else.

use std::sync::Arc;

use mlua::chunk::Compiler;
use mlua::{Function, Lua, LuaOptions, LuaString, StdLib, Table, Value};

use super::budget::Budget;
use super::errors::{self, PRELUDE_CHUNK, ScriptLocation};
use super::libraries;
use super::script::sha1_hex;

/// The globals of Luau that scripts can use. The prelude replaces some of them.
const GLOBALS: &str = "_G assert collectgarbage coroutine error gcinfo getmetatable ipairs math next pairs pcall \
    rawequal rawget rawset select setmetatable string table tonumber tostring type unpack xpcall";

/// The members of Luau's libraries that Lua 5.1 has too.
const MEMBERS: [(&str, &str); 4] = [
    ("coroutine", "create resume running status wrap yield"),
    (
        "math",
        "abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp log log10 max min modf pi \
         pow rad sin sinh sqrt tan tanh",
    ),
    ("string", "byte char find format gmatch gsub len lower match rep reverse sub upper"),
    ("table", "concat foreach foreachi getn insert maxn remove sort"),
];

/// The globals that are replaced or absent, and that the compiler would otherwise call without a lookup.
const REPLACED_GLOBALS: [&str; 9] =
    ["bit32", "buffer", "integer", "pcall", "rawlen", "tostring", "typeof", "vector", "xpcall"];

/// The length at which a message of `redis.log` is cut off.
const LOG_BYTES_LIMIT: usize = 1024;

/// The entry points of the prelude, and the compiler that matches its globals.
pub(super) struct Sandbox {
    /// Takes a compiled script, `KEYS`, `ARGV` and the function that reaches the host, and for a library also the
    /// table for its functions. Returns `true` and the result, or `false` and the error.
    pub(super) run: Function,
    pub(super) compiler: Compiler,
}

impl Sandbox {
    pub(super) fn create(budget: &Arc<Budget>) -> mlua::Result<(Lua, Self)> {
        let standard = StdLib::COROUTINE | StdLib::MATH | StdLib::STRING | StdLib::TABLE;
        let lua = Lua::new_with(standard, LuaOptions::new())?;
        let globals = lua.globals();
        retain(&globals, GLOBALS)?;
        let natives = natives(&lua, budget)?;
        natives.set("clone", globals.get::<Table>("table")?.get::<Function>("clone")?)?;
        let mut absent = Vec::new();
        for (library, members) in MEMBERS {
            let removed = retain(&globals.get(library)?, members)?;
            absent.extend(removed.iter().map(|member| format!("{library}.{member}")));
        }
        libraries::install(&lua, budget)?;

        let prelude = lua.load(include_str!("prelude.lua")).set_name(PRELUDE_CHUNK);
        let (run, notify_host) = prelude.call(natives)?;

        globals.for_each(|_: Value, value: Value| {
            value.as_table().inspect(|library| library.set_readonly(true));
            Ok(())
        })?;
        for metatable in [globals.metatable(), lua.type_metatable::<LuaString>()].into_iter().flatten() {
            metatable.set_readonly(true);
        }
        // The globals never change from here on, so Luau may resolve them when it loads a script.
        globals.set_safeenv(true);
        lua.set_memory_limit(budget.memory_bytes_limit())?;
        Arc::clone(budget).enforce(&lua, notify_host);

        let compiler = Compiler::new().set_mutable_globals(REPLACED_GLOBALS).set_disabled_builtins(absent);
        Ok((lua, Self { run, compiler }))
    }
}

/// Removes all fields but those in the space-separated list `kept`, and returns the removed names.
fn retain(table: &Table, kept: &str) -> mlua::Result<Vec<String>> {
    let names = table.pairs::<String, Value>().map(|pair| pair.map(|(name, _)| name));
    let mut removed = names.collect::<mlua::Result<Vec<_>>>()?;
    removed.retain(|name| !kept.split(' ').any(|kept| kept == name));
    removed.iter().try_for_each(|name| table.raw_set(name.as_str(), Value::Nil))?;
    Ok(removed)
}

/// Creates the functions that only the prelude can call.
fn natives(lua: &Lua, budget: &Arc<Budget>) -> mlua::Result<Table> {
    let natives = lua.create_table()?;
    let shared = Arc::clone(budget);
    natives
        .set("normalize", lua.create_function(move |lua, error| errors::normalize(lua, error, &shared))?)?;
    natives
        .set("line", lua.create_function(|lua, ()| Ok(ScriptLocation::current(lua).map(|it| it.line)))?)?;
    let shared = Arc::clone(budget);
    natives.set("admit_search", lua.create_function(move |_, work| shared.admit_search(work))?)?;
    let shared = Arc::clone(budget);
    natives.set("clock", lua.create_function(move |_, ()| Ok(shared.elapsed().as_secs_f64()))?)?;
    let shared = Arc::clone(budget);
    let sha1_hex = move |lua: &Lua, text: LuaString| {
        shared.charge(text.as_bytes().len())?;
        lua.create_string(sha1_hex(&text.as_bytes()))
    };
    natives.set("sha1_hex", lua.create_function(sha1_hex)?)?;
    let shared = Arc::clone(budget);
    let log = move |_: &Lua, (level, text): (u8, LuaString)| {
        log(level, &text.as_bytes());
        shared.charge(LOG_BYTES_LIMIT)
    };
    natives.set("log", lua.create_function(log)?)?;
    Ok(natives)
}

fn log(level: u8, text: &[u8]) {
    // The text is logged in quotes and with escapes, so that it cannot imitate other log lines.
    let text = String::from_utf8_lossy(&text[..text.len().min(LOG_BYTES_LIMIT)]);
    match level {
        0 => tracing::trace!(?text, "a script logged a message"),
        1 => tracing::debug!(?text, "a script logged a message"),
        2 => tracing::info!(?text, "a script logged a message"),
        _ => tracing::warn!(?text, "a script logged a message"),
    }
}
