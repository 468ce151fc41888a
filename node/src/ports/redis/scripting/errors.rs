//! Turns the errors of Luau and of Rust functions into the values and texts that Redis produces.

use mlua::{Error, Lua, Value};

use super::budget::{Budget, Limit};

/// The chunk name of every script.
pub(super) const SCRIPT_CHUNK: &str = "@user_script";
/// The chunk name of `prelude.lua`.
pub(super) const PRELUDE_CHUNK: &str = "=prelude";
/// Luau's message for a failed allocation.
const OUT_OF_MEMORY: &str = "not enough memory";

/// The innermost place in the script on the current call stack.
pub(super) struct ScriptLocation {
    pub(super) line: usize,
    /// Whether the script passed the failing function directly to `pcall`.
    is_protected: bool,
}

impl ScriptLocation {
    pub(super) fn current(lua: &Lua) -> Option<Self> {
        /// Library functions call each other only to a small depth.
        const LEVELS_LIMIT: usize = 16;
        let mut is_protected = false;
        (1..LEVELS_LIMIT).find_map(|level| {
            lua.inspect_stack(level, |frame| {
                if frame.source().source.as_deref() == Some(SCRIPT_CHUNK) {
                    return Some(Self { line: frame.current_line()?, is_protected });
                }
                is_protected |= frame.names().name.as_deref() == Some("xpcall");
                None
            })?
        })
    }
}

/// Returns the value that a script sees when it catches `error`. Must be called before the stack unwinds.
pub(super) fn normalize(lua: &Lua, error: Value, budget: &Budget) -> mlua::Result<Value> {
    if is_out_of_memory(&error) {
        return Err(budget.exceed(Limit::Memory(budget.memory_bytes_limit())));
    }
    let place = || match ScriptLocation::current(lua) {
        Some(ScriptLocation { line, is_protected: false }) => format!("user_script:{line}: "),
        _ => String::new(),
    };
    let text = match &error {
        Value::Error(error) => place() + &message_of(error),
        Value::String(text) => {
            let Ok(text) = text.to_str() else { return Ok(error) };
            match text.split_once(": ") {
                Some((at, message)) if at.starts_with("prelude:") => place() + &reword(message),
                Some((at, message)) if at.starts_with("user_script:") => format!("{at}: {}", reword(message)),
                _ => reword(&text),
            }
        }
        _ => return Ok(error),
    };
    lua.create_string(text).map(Value::String)
}

/// Returns the text of the error reply for a script that has failed with `error`.
pub(super) fn describe(name: &[u8], error: &Value, budget: &Budget) -> String {
    let text = describe_briefly(error, budget);
    let name = String::from_utf8_lossy(name);
    match (limit_of(error, budget), error) {
        (Some(Limit::Killed), _) => format!("{text} script: {name}"),
        (Some(_), _) => format!("{text}. Its earlier writes remain. script: {name}"),
        (None, Value::Table(report)) => match report.raw_get::<usize>("line") {
            Ok(line) => format!("{text} script: {name}, on {SCRIPT_CHUNK}:{line}."),
            Err(_) => text,
        },
        (None, _) => format!("{text} script: {name}"),
    }
}

/// Like `describe`, without the name and the line of the script.
pub(super) fn describe_briefly(error: &Value, budget: &Budget) -> String {
    match (limit_of(error, budget), error) {
        (Some(limit), _) => format!("ERR {limit}"),
        (None, Value::Table(report)) => {
            let text = report.raw_get::<mlua::LuaString>("err");
            text.map_or_else(|_| "ERR unknown error".to_owned(), |text| text.to_string_lossy())
        }
        (None, Value::Error(error)) => format!("ERR {}", message_of(error)),
        (None, other) => format!("ERR {}", other.to_string().unwrap_or_default()),
    }
}

fn limit_of(error: &Value, budget: &Budget) -> Option<Limit> {
    budget.exceeded().or_else(|| is_out_of_memory(error).then(|| Limit::Memory(budget.memory_bytes_limit())))
}

/// Returns the message of an error without the traceback and the prefixes that `mlua` adds.
pub(super) fn message_of(error: &Error) -> String {
    match error {
        Error::CallbackError { cause, .. } => message_of(cause),
        Error::MemoryError(_) => OUT_OF_MEMORY.to_owned(),
        Error::SyntaxError { message, .. } => format!("user_script:{}", message.trim_start_matches(':')),
        Error::RuntimeError(message) => {
            message.split("\nstack traceback:").next().unwrap_or_default().to_owned()
        }
        other => other.to_string(),
    }
}

fn is_out_of_memory(error: &Value) -> bool {
    match error {
        // `coroutine.wrap` puts a position before the message.
        Value::String(text) => text
            .as_bytes()
            .strip_suffix(OUT_OF_MEMORY.as_bytes())
            .is_some_and(|position| matches!(position, [] | [.., b'0'..=b'9', b':', b' '])),
        Value::Error(error) => message_of(error) == OUT_OF_MEMORY,
        _ => false,
    }
}

/// Rewrites the messages of Luau that have an exact counterpart in Redis.
fn reword(message: &str) -> String {
    if message == "attempt to modify a readonly table" {
        return "Attempt to modify a readonly table".to_owned();
    }
    if let Some(rest) = message.strip_prefix("invalid argument #") {
        return format!("bad argument #{rest}");
    }
    match message.strip_circumfix("missing argument #", " expected)") {
        Some(rest) => format!("bad argument #{rest} expected, got no value)"),
        None => message.to_owned(),
    }
}
