//! The `cmsgpack` library. Like the one in Redis, it knows neither binary nor extension types.

use mlua::{Error, Lua, MultiValue, Table, Value};
use rmp::{Marker, decode, encode};

use super::{Library, Output, RESULTS_LIMIT, index_of};
use crate::ports::redis::scripting::budget::Budget;
use crate::ports::redis::scripting::values::{Arguments, DEPTH_LIMIT, number_of, truncate};

/// Tables at this depth are packed as nil, which also ends cycles.
const PACK_DEPTH_LIMIT: usize = 16;
/// The length of a marker with a number of 64 bits.
const HEAD_BYTES_LIMIT: usize = 9;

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
        (Value::Boolean(flag), _) => put_head(out, |head| encode::write_bool(head, *flag)),
        (Value::String(text), _) => {
            let text = text.as_bytes();
            put_head(out, |head| encode::write_str_len(head, text.len() as u32))?;
            out.put(&text)
        }
        (Value::Table(table), _) if depth < PACK_DEPTH_LIMIT => pack_table(out, table, depth + 1),
        _ => put_head(out, |head| encode::write_nil(head)),
    }
}

fn pack_number(out: &mut Output<'_>, number: f64) -> mlua::Result<()> {
    let whole = truncate(number);
    if whole as f64 == number {
        put_head(out, |head| encode::write_sint(head, whole))
    } else if f64::from(number as f32) == number {
        put_head(out, |head| encode::write_f32(head, number as f32))
    } else {
        put_head(out, |head| encode::write_f64(head, number))
    }
}

fn pack_table(out: &mut Output<'_>, table: &Table, depth: usize) -> mlua::Result<()> {
    let mut len = 0_u32;
    let mut last_index = Some(0);
    table.for_each(|key: Value, _: Value| {
        len += 1;
        last_index = last_index.and_then(|last| Some(index_of(&key)?.max(last)));
        Ok(())
    })?;
    if last_index == Some(len.into()) {
        put_head(out, |head| encode::write_array_len(head, len))?;
        return (1..=len).try_for_each(|index| pack(out, &table.raw_get(index)?, depth));
    }
    put_head(out, |head| encode::write_map_len(head, len))?;
    table.for_each(|key: Value, value: Value| {
        pack(out, &key, depth)?;
        pack(out, &value, depth)
    })
}

/// Writes a scalar or a length.
fn put_head<T, E: std::fmt::Display>(
    out: &mut Output<'_>,
    write: impl FnOnce(&mut &mut [u8]) -> Result<T, E>,
) -> mlua::Result<()> {
    let mut head = [0; HEAD_BYTES_LIMIT];
    let mut unwritten = head.as_mut_slice();
    write(&mut unwritten).map_err(Error::runtime)?;
    let len = HEAD_BYTES_LIMIT - unwritten.len();
    out.put(&head[..len])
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
        use Marker::*;
        Ok(match Marker::from_u8(*self.rest.first().ok_or_else(missing_bytes)?) {
            FixArray(_) | Array16 | Array32 => Value::Table(self.table(true, depth)?),
            FixMap(_) | Map16 | Map32 => Value::Table(self.table(false, depth)?),
            FixStr(_) | Str8 | Str16 | Str32 => {
                let len = self.read(decode::read_str_len)? as usize;
                Value::String(self.lua.create_string(self.read(|rest| rest.split_off(..len).ok_or(()))?)?)
            }
            Null => self.read(decode::read_nil).map(|()| Value::Nil)?,
            True | False => Value::Boolean(self.read(decode::read_bool)?),
            F32 => Value::Number(self.read(decode::read_f32)?.into()),
            F64 => Value::Number(self.read(decode::read_f64)?),
            FixPos(_) | FixNeg(_) | U8 | U16 | U32 | U64 | I8 | I16 | I32 | I64 => {
                Value::Number(self.read(decode::read_int)?)
            }
            _ => return Err(Error::runtime("Bad data format in input.")),
        })
    }

    fn table(&mut self, is_array: bool, depth: usize) -> mlua::Result<Table> {
        let len = self.read(if is_array { decode::read_array_len } else { decode::read_map_len })?;
        if depth >= DEPTH_LIMIT {
            return Err(Error::runtime("Input is nested too deeply."));
        }
        // Allocating the array first keeps its length right if it has nil elements. Input may overstate it.
        let capacity = if is_array { (len as usize).min(self.rest.len()) } else { 0 };
        let table = self.lua.create_table_with_capacity(capacity, 0)?;
        for index in 1..=len {
            let key = if is_array { Value::Number(index.into()) } else { self.value(depth + 1)? };
            table.raw_set(key, self.value(depth + 1)?)?;
        }
        Ok(table)
    }

    /// Reads an item whose marker is known to fit, and charges the script for its bytes.
    fn read<T, E>(&mut self, read: impl FnOnce(&mut &'a [u8]) -> Result<T, E>) -> mlua::Result<T> {
        let before = self.rest.len();
        let item = read(&mut self.rest).map_err(|_| missing_bytes())?;
        self.budget.charge(before - self.rest.len())?;
        Ok(item)
    }
}

fn missing_bytes() -> Error {
    Error::runtime("Missing bytes in input.")
}
