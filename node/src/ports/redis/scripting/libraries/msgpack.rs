//! The `cmsgpack` library. Like the one in Redis, it knows neither binary nor extension types.

use mlua::{Error, Lua, MultiValue, Table, Value};

use super::{Library, Output, RESULTS_LIMIT, index_of};
use crate::ports::redis::scripting::budget::Budget;
use crate::ports::redis::scripting::values::{Arguments, DEPTH_LIMIT, number_of, truncate};

/// Tables at this depth are packed as nil, which also ends cycles.
const PACK_DEPTH_LIMIT: usize = 16;
const NIL: u8 = 0xc0;

pub(super) fn install(cmsgpack: &Library<'_>) -> mlua::Result<()> {
    cmsgpack.add("pack", |args, budget| {
        if args.values.is_empty() {
            return Err(Error::runtime("bad argument #0 to 'pack' (MessagePack pack needs input.)"));
        }
        let mut out = Output::new(budget);
        args.values.iter().try_for_each(|value| pack(&mut out, value, 0))?;
        args.lua.create_string(out.bytes)
    })?;
    cmsgpack.add("unpack", |args, budget| unpack(args, budget, 0, 0))?;
    cmsgpack.add("unpack_one", |args, budget| unpack(args, budget, 1, args.integer_or(1, 0)?))?;
    cmsgpack.add("unpack_limit", |args, budget| {
        unpack(args, budget, truncate(args.number(1)?), args.integer_or(2, 0)?)
    })
}

fn pack(out: &mut Output<'_>, value: &Value, depth: usize) -> mlua::Result<()> {
    match (value, number_of(value)) {
        (_, Some(number)) => pack_number(out, number),
        (Value::Boolean(flag), _) => out.put(&[0xc2 + u8::from(*flag)]),
        (Value::String(text), _) => {
            let text = text.as_bytes();
            match text.len() {
                len @ ..32 => out.put(&[0xa0 | len as u8]),
                len @ ..256 => out.put(&[0xd9, len as u8]),
                len => pack_long_len(out, 0xda, len),
            }?;
            out.put(&text)
        }
        (Value::Table(table), _) if depth < PACK_DEPTH_LIMIT => pack_table(out, table, depth + 1),
        _ => out.put(&[NIL]),
    }
}

fn pack_number(out: &mut Output<'_>, number: f64) -> mlua::Result<()> {
    let whole = truncate(number);
    if whole as f64 != number {
        return if f64::from(number as f32) == number {
            pack_tagged(out, 0xca, &(number as f32).to_be_bytes())
        } else {
            pack_tagged(out, 0xcb, &number.to_be_bytes())
        };
    }
    let (tag, len) = match whole {
        -32..0x80 => return out.put(&[whole as u8]),
        0x80..0x100 => (0xcc, 1),
        0x100..0x1_0000 => (0xcd, 2),
        0x1_0000..0x1_0000_0000 => (0xce, 4),
        0x1_0000_0000.. => (0xcf, 8),
        -0x80..-32 => (0xd0, 1),
        -0x8000..-0x80 => (0xd1, 2),
        -0x8000_0000..-0x8000 => (0xd2, 4),
        _ => (0xd3, 8),
    };
    pack_tagged(out, tag, &whole.to_be_bytes()[8 - len..])
}

fn pack_table(out: &mut Output<'_>, table: &Table, depth: usize) -> mlua::Result<()> {
    let mut len = 0;
    let mut last_index = Some(0);
    table.for_each(|key: Value, _: Value| {
        len += 1;
        last_index = last_index.and_then(|last| Some(index_of(&key)?.max(last)));
        Ok(())
    })?;
    let is_array = last_index == Some(len as i64);
    let (short_tag, long_tag) = if is_array { (0x90, 0xdc) } else { (0x80, 0xde) };
    if len < 16 { out.put(&[short_tag | len as u8]) } else { pack_long_len(out, long_tag, len) }?;
    if is_array {
        return (1..=len).try_for_each(|index| pack(out, &table.raw_get(index)?, depth));
    }
    table.for_each(|key: Value, value: Value| {
        pack(out, &key, depth)?;
        pack(out, &value, depth)
    })
}

/// Writes a length of 16 bits after `tag`, or of 32 bits after the next tag.
fn pack_long_len(out: &mut Output<'_>, tag: u8, len: usize) -> mlua::Result<()> {
    match u16::try_from(len) {
        Ok(len) => pack_tagged(out, tag, &len.to_be_bytes()),
        Err(_) => pack_tagged(out, tag + 1, &(len as u32).to_be_bytes()),
    }
}

fn pack_tagged(out: &mut Output<'_>, tag: u8, bytes: &[u8]) -> mlua::Result<()> {
    out.put(&[tag])?;
    out.put(bytes)
}

/// Unpacks up to `limit` values, and returns them after the next offset, which is -1 at the end of the
/// input. If `limit` and `offset` are both zero, returns all values and no offset.
fn unpack(args: &Arguments<'_>, budget: &Budget, limit: i64, offset: i64) -> mlua::Result<MultiValue> {
    let input = args.string(0)?.as_bytes();
    let len = input.len();
    if offset < 0 || limit < 0 {
        return Err(Error::runtime(format!(
            "Invalid request to unpack with offset of {offset} and limit of {len}."
        )));
    }
    let Some(rest) = input.get(offset as usize..) else {
        return Err(Error::runtime(format!("Start offset {offset} greater than input length {len}.")));
    };
    let wants_all = limit == 0 && offset == 0;
    let mut reader = Reader { lua: args.lua, budget, rest };
    let mut values = MultiValue::new();
    while !reader.rest.is_empty() && (wants_all || values.len() < limit as usize) {
        if values.len() >= RESULTS_LIMIT {
            return Err(Error::runtime("too many values to unpack at once; use unpack_one or unpack_limit"));
        }
        values.push_back(reader.value(0)?);
    }
    if !wants_all {
        values.push_front(Value::Number(if reader.rest.is_empty() {
            -1.0
        } else {
            (len - reader.rest.len()) as f64
        }));
    }
    Ok(values)
}

struct Reader<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        let tag = self.bytes(1)?[0];
        let len = match tag {
            0x80..=0x9f => u64::from(tag & 0x0f),
            0xdc | 0xde => self.unsigned(2)?,
            0xdd | 0xdf => self.unsigned(4)?,
            _ => return self.scalar(tag),
        };
        if depth >= DEPTH_LIMIT {
            return Err(Error::runtime("Input is nested too deeply."));
        }
        let is_array = matches!(tag, 0x90..=0x9f | 0xdc | 0xdd);
        // Allocating the array first keeps its length right if it has nil elements. Input may overstate it.
        let capacity = if is_array { (len as usize).min(self.rest.len()) } else { 0 };
        let table = self.lua.create_table_with_capacity(capacity, 0)?;
        for index in 1..=len {
            let key = if is_array { Value::Number(index as f64) } else { self.value(depth + 1)? };
            table.raw_set(key, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn scalar(&mut self, tag: u8) -> mlua::Result<Value> {
        Ok(match tag {
            ..=0x7f | 0xe0.. => Value::Number(f64::from(tag as i8)),
            NIL => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(tag == 0xc3),
            0xca => Value::Number(f32::from_bits(self.unsigned(4)? as u32).into()),
            0xcb => Value::Number(f64::from_bits(self.unsigned(8)?)),
            0xcc..=0xcf => Value::Number(self.unsigned(1 << (tag - 0xcc))? as f64),
            0xd0..=0xd3 => {
                let len = 1 << (tag - 0xd0);
                let unused_bits = 64 - 8 * len;
                Value::Number(((self.unsigned(len)? << unused_bits) as i64 >> unused_bits) as f64)
            }
            0xa0..=0xbf => self.string(u64::from(tag & 0x1f))?,
            0xd9..=0xdb => self.unsigned(1 << (tag - 0xd9)).and_then(|len| self.string(len))?,
            _ => return Err(Error::runtime("Bad data format in input.")),
        })
    }

    fn string(&mut self, len: u64) -> mlua::Result<Value> {
        self.lua.create_string(self.bytes(len as usize)?).map(Value::String)
    }

    fn unsigned(&mut self, len: usize) -> mlua::Result<u64> {
        Ok(self.bytes(len)?.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
    }

    fn bytes(&mut self, len: usize) -> mlua::Result<&'a [u8]> {
        let bytes = self.rest.split_off(..len).ok_or_else(|| Error::runtime("Missing bytes in input."))?;
        self.budget.charge(len)?;
        Ok(bytes)
    }
}
