//! Passes the commands of a script to the host, and converts the replies to Lua values.

use std::fmt::NumBuffer;

use bytes::BytesMut;
use mlua::{BString, Error, IntoLua, Lua, LuaString, MultiValue, Value};

use super::Host;
use super::budget::Budget;
use super::values::{DEPTH_LIMIT, number_of, truncate};
use crate::ports::redis::protocol::{Args, Protocol, Span, format_f64, parse_i64};

/// The capacity in bytes above which a buffer is not kept for the next script.
const KEPT_BYTES_LIMIT: usize = 64 * 1024;

// The requests that `prelude.lua` makes.
const CALL: u8 = 0;
const CHECK_PERMISSION: u8 = 1;
const USE_RESP2: u8 = 2;
const USE_RESP3: u8 = 3;

/// A request of the prelude: its kind, the first two words of a command if both are short strings, and the other
/// arguments. `mlua` copies a short string several times faster than it creates and drops a reference to it.
pub(super) type Request = (u8, Option<BString>, Option<BString>, MultiValue);

/// The answer to a request: a value and, if the prelude must wrap it in a table, whether it is a status
/// (`true`) or an error (`false`). Lua code creates tables faster than `mlua` does. A status of nil is `OK`.
type Answer = (Value, Option<bool>);

/// Buffers that all commands of all scripts reuse.
#[derive(Default)]
pub(super) struct Buffers {
    request: Vec<u8>,
    spans: Vec<Span>,
    output: BytesMut,
}

/// The connection between one running script and its host.
pub(super) struct Calls<'a> {
    host: &'a mut dyn Host,
    buffers: &'a mut Buffers,
    budget: &'a Budget,
    protocol: Protocol,
}

impl<'a> Calls<'a> {
    pub(super) fn new(host: &'a mut dyn Host, buffers: &'a mut Buffers, budget: &'a Budget) -> Self {
        Self { host, buffers, budget, protocol: Protocol::Resp2 }
    }

    /// Handles a request of the prelude. One function serves all requests, because it is bound for each run.
    pub(super) fn handle(&mut self, lua: &Lua, request: &Request) -> mlua::Result<Answer> {
        let (kind, name, key, values) = request;
        match *kind {
            CALL | CHECK_PERMISSION => {
                return self.handle_command(lua, *kind, name.as_ref(), key.as_ref(), values);
            }
            USE_RESP2 => self.protocol = Protocol::Resp2,
            USE_RESP3 => self.protocol = Protocol::Resp3,
            _ => self.budget.watch(self.host.runs_long()),
        }
        Ok((Value::Nil, None))
    }

    /// Returns the protocol that the script has chosen with `redis.setresp`.
    pub(super) fn finish(self) -> Protocol {
        let Buffers { request, spans, output } = &*self.buffers;
        if request.capacity() + spans.capacity() * size_of::<Span>() + output.capacity() > KEPT_BYTES_LIMIT {
            *self.buffers = Buffers::default();
        }
        self.protocol
    }

    fn handle_command(
        &mut self,
        lua: &Lua,
        kind: u8,
        name: Option<&BString>,
        key: Option<&BString>,
        values: &MultiValue,
    ) -> mlua::Result<Answer> {
        let failure = |text: &str| Ok((text.into_lua(lua)?, Some(false)));
        if name.is_none() && values.is_empty() {
            return failure("ERR Please specify at least one argument for this redis lib call");
        }
        let Buffers { request, spans, output } = &mut *self.buffers;
        request.clear();
        spans.clear();
        for word in [name, key].into_iter().flatten() {
            spans.push(Span::new(request.len(), request.len() + word.len()));
            request.extend_from_slice(word);
        }
        for value in values {
            let start = request.len();
            match (value, number_of(value)) {
                (Value::String(text), _) => request.extend_from_slice(&text.as_bytes()),
                (_, Some(number)) => write_argument(request, number),
                _ => return failure("ERR Lua redis lib command arguments must be strings or integers"),
            }
            self.budget.admit_buffer(request.len())?;
            spans.push(Span::new(start, request.len()));
        }
        let args = Args::new(request, spans);
        if kind == CHECK_PERMISSION {
            return match self.host.is_permitted(args) {
                Ok(is_permitted) => Ok((Value::Boolean(is_permitted), None)),
                Err(text) => failure(&format!("ERR {}", text.strip_prefix("ERR ").unwrap_or(&text))),
            };
        }
        output.clear();
        self.host.call(args, self.protocol, output);
        self.budget.charge(request.len() + output.len())?;
        if output[..] == *b"+OK\r\n" {
            return Ok((Value::Nil, Some(true)));
        }
        let mut reader = Reader { lua, rest: output };
        match output.first() {
            Some(&kind @ (b'+' | b'-')) => Ok((reader.string(reader.clone().line()?.1)?, Some(kind == b'+'))),
            _ => Ok((reader.value(0)?, None)),
        }
    }
}

/// Appends a number without losing digits. Whole numbers have no exponent, so that commands accept them.
fn write_argument(request: &mut Vec<u8>, number: f64) {
    match truncate(number) {
        whole if whole as f64 == number => {
            request.extend(whole.format_into(&mut NumBuffer::new()).as_bytes());
        }
        _ if number.is_nan() => request.extend(b"nan"),
        _ => request.extend(format_f64(number).as_bytes()),
    }
}

/// Reads a reply of the host.
#[derive(Clone)]
struct Reader<'a> {
    lua: &'a Lua,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        let (kind, line) = self.line()?;
        let integer = || parse_i64(line).ok_or_else(malformed);
        match kind {
            b':' => Ok(Value::Number(integer()? as f64)),
            b'$' | b'*' if line == b"-1" => Ok(Value::Boolean(false)),
            b'$' => self.bytes(integer()?).and_then(|bytes| self.string(bytes)),
            b'+' => self.field("ok", LuaString::wrap(line)),
            b'-' => self.field("err", LuaString::wrap(line)),
            b'_' => Ok(Value::Nil),
            b'#' => Ok(Value::Boolean(line == b"t")),
            b'(' => self.field("big_number", LuaString::wrap(line)),
            b',' => {
                let number = str::from_utf8(line).ok().and_then(|digits| digits.parse::<f64>().ok());
                self.field("double", number.ok_or_else(malformed)?)
            }
            b'=' => {
                let (format, text) = self.bytes(integer()?)?.split_at_checked(4).ok_or_else(malformed)?;
                let fields = [("string", LuaString::wrap(text)), ("format", LuaString::wrap(&format[..3]))];
                self.field("verbatim_string", self.lua.create_table_from(fields)?)
            }
            b'*' | b'>' | b'%' | b'~' if depth < DEPTH_LIMIT => {
                let len = usize::try_from(integer()?).ok().filter(|len| *len <= self.rest.len());
                self.aggregate(kind, len.ok_or_else(malformed)?, depth + 1)
            }
            _ => Err(malformed()),
        }
    }

    fn aggregate(&mut self, kind: u8, len: usize, depth: usize) -> mlua::Result<Value> {
        if matches!(kind, b'*' | b'>') {
            let table = self.lua.create_table_with_capacity(len, 0)?;
            for index in 1..=len {
                table.raw_seti(index, self.value(depth)?)?;
            }
            return Ok(Value::Table(table));
        }
        let table = self.lua.create_table_with_capacity(0, len)?;
        for _ in 0..len {
            let key = self.value(depth)?;
            table.raw_set(key, if kind == b'%' { self.value(depth)? } else { Value::Boolean(true) })?;
        }
        self.field(if kind == b'%' { "map" } else { "set" }, table)
    }

    /// Reads a line, and returns its type byte and its text.
    fn line(&mut self) -> mlua::Result<(u8, &'a [u8])> {
        let end = memchr::memchr(b'\n', self.rest).ok_or_else(malformed)?;
        let (line, rest) = self.rest.split_at(end + 1);
        self.rest = rest;
        match line {
            [kind, text @ .., b'\r', b'\n'] => Ok((*kind, text)),
            _ => Err(malformed()),
        }
    }

    fn bytes(&mut self, len: i64) -> mlua::Result<&'a [u8]> {
        let len = usize::try_from(len).map_err(|_| malformed())?;
        let bytes = self.rest.split_off(..len + 2).ok_or_else(malformed)?;
        Ok(&bytes[..len])
    }

    fn string(&self, bytes: &[u8]) -> mlua::Result<Value> {
        self.lua.create_string(bytes).map(Value::String)
    }

    /// Creates a table with one field, which is how Lua represents the types that it lacks.
    fn field(&self, name: &str, value: impl IntoLua) -> mlua::Result<Value> {
        self.lua.create_table_from([(name, value)]).map(Value::Table)
    }
}

fn malformed() -> Error {
    Error::runtime("the reply of the command cannot be read")
}
