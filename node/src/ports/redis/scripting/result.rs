//! Converts the value that a script returns into a reply. No metamethod is called.

use mlua::{Error, Lua, LuaString, Table, Value};

use super::errors::message_of;
use super::values::{DEPTH_LIMIT, number_of, truncate};
use crate::ports::redis::protocol::{Protocol, REPLY_BYTES_LIMIT, Reply};

/// The bytes that are counted for each element, besides its text. Cyclic tables can have endless elements.
const ELEMENT_BYTES: usize = 8;

/// The fields that give a table a special meaning. They are created once, as every table is checked for them.
pub(super) struct FieldNames {
    err: LuaString,
    ok: LuaString,
    double: LuaString,
    big_number: LuaString,
    verbatim_string: LuaString,
    map: LuaString,
    set: LuaString,
}

impl FieldNames {
    pub(super) fn new(lua: &Lua) -> mlua::Result<Self> {
        Ok(Self {
            err: lua.create_string("err")?,
            ok: lua.create_string("ok")?,
            double: lua.create_string("double")?,
            big_number: lua.create_string("big_number")?,
            verbatim_string: lua.create_string("verbatim_string")?,
            map: lua.create_string("map")?,
            set: lua.create_string("set")?,
        })
    }
}

/// Writes the result of a script that has chosen `script_protocol`. If the result is an error or is too
/// large, writes nothing and returns the error text.
pub(super) fn write(
    value: &Value,
    script_protocol: Protocol,
    names: &FieldNames,
    reply: &mut Reply<'_>,
) -> Result<(), String> {
    if let Value::Table(table) = value
        && let Ok(Value::String(text)) = table.raw_get(&names.err)
    {
        return Err(text.to_string_lossy());
    }
    let client_protocol = reply.protocol();
    let mut writer =
        ResultWriter { reply: reply.nested(), client_protocol, script_protocol, names, bytes: 0 };
    writer.value(value, 0).and_then(|()| writer.count(0)).map_err(|error| {
        writer.reply.restart();
        format!("ERR {}", message_of(&error))
    })
}

struct ResultWriter<'a> {
    reply: Reply<'a>,
    client_protocol: Protocol,
    script_protocol: Protocol,
    names: &'a FieldNames,
    bytes: usize,
}

impl ResultWriter<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        // Stop if the previous value has made the reply too long.
        self.count(0)?;
        match (value, number_of(value)) {
            (_, Some(number)) => self.reply.integer(truncate(number)),
            (Value::String(text), _) => self.reply.bulk(&*text.as_bytes()),
            (Value::Boolean(flag), _) => self.boolean(*flag),
            (Value::Table(_), _) if depth >= DEPTH_LIMIT => self.reply.error("ERR reached lua stack limit"),
            (Value::Table(table), _) => self.table(table, depth + 1)?,
            _ => self.reply.null(),
        }
        Ok(())
    }

    fn boolean(&mut self, flag: bool) {
        match (self.script_protocol, self.client_protocol) {
            (Protocol::Resp2, _) if !flag => self.reply.null(),
            (Protocol::Resp3, Protocol::Resp3) => {
                self.reply.written(if flag { b"#t\r\n" } else { b"#f\r\n" });
            }
            _ => self.reply.integer(flag.into()),
        }
    }

    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        if self.scalar(table)? {
            return Ok(());
        }
        if let Value::Table(map) = table.raw_get(&self.names.map)? {
            let len = map.pairs::<Value, Value>().count();
            self.count(2 * len * ELEMENT_BYTES)?;
            self.reply.map(len);
            return map.for_each(|key: Value, value: Value| {
                self.value(&key, depth)?;
                self.value(&value, depth)
            });
        }
        if let Value::Table(set) = table.raw_get(&self.names.set)? {
            let len = set.pairs::<Value, Value>().count();
            self.count(len * ELEMENT_BYTES)?;
            self.reply.set(len);
            return set.for_each(|key: Value, _: Value| self.value(&key, depth));
        }
        // The array ends at the first nil, which can come before the length of the table.
        let len = table.sequence_values::<Value>().count();
        self.count(len * ELEMENT_BYTES)?;
        self.reply.array(len);
        table.sequence_values().take(len).try_for_each(|item| self.value(&item?, depth))
    }

    /// Writes a table that stands for a single value. Returns `false` for any other table.
    fn scalar(&mut self, table: &Table) -> mlua::Result<bool> {
        if let Value::String(text) = table.raw_get(&self.names.err)? {
            self.line(b'-', &text.as_bytes())?;
        } else if let Value::String(text) = table.raw_get(&self.names.ok)? {
            self.line(b'+', &text.as_bytes())?;
        } else if let Some(number) = number_of(&table.raw_get(&self.names.double)?) {
            if number.is_nan() { self.resp3_line(b',', b"nan")? } else { self.reply.double(number) }
        } else if let Value::String(digits) = table.raw_get(&self.names.big_number)? {
            self.resp3_line(b'(', &digits.as_bytes())?;
        } else if let Value::Table(verbatim) = table.raw_get(&self.names.verbatim_string)?
            && let Value::String(format) = verbatim.raw_get("format")?
            && let Value::String(text) = verbatim.raw_get("string")?
        {
            self.verbatim(&format.as_bytes(), &text.as_bytes())?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn line(&mut self, kind: u8, text: &[u8]) -> mlua::Result<()> {
        self.count(text.len())?;
        self.reply.written(&[kind]);
        self.reply.written(&on_one_line(text));
        self.reply.written(b"\r\n");
        Ok(())
    }

    /// Writes a line of a type that RESP2 represents as a bulk string.
    fn resp3_line(&mut self, kind: u8, text: &[u8]) -> mlua::Result<()> {
        if self.client_protocol == Protocol::Resp3 {
            return self.line(kind, text);
        }
        self.reply.bulk(on_one_line(text));
        Ok(())
    }

    fn verbatim(&mut self, format: &[u8], text: &[u8]) -> mlua::Result<()> {
        if self.client_protocol == Protocol::Resp2 {
            self.reply.bulk(text);
            return Ok(());
        }
        self.count(text.len())?;
        let mut prefix = *b"   :";
        prefix.iter_mut().zip(format).take(3).for_each(|(slot, byte)| *slot = *byte);
        for part in [format!("={}\r\n", prefix.len() + text.len()).as_bytes(), &prefix, text, b"\r\n"] {
            self.reply.written(part);
        }
        Ok(())
    }

    /// Counts bytes towards the limit of the reply, which by itself checks only bulk strings.
    fn count(&mut self, bytes: usize) -> mlua::Result<()> {
        self.bytes += bytes;
        if self.bytes > REPLY_BYTES_LIMIT || self.reply.overflowed() {
            Err(Error::runtime("The result of the script is too large for a reply"))
        } else {
            Ok(())
        }
    }
}

fn on_one_line(text: &[u8]) -> Vec<u8> {
    text.iter().map(|&byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }).collect()
}
