//! `cjson.encode`.

use mlua::{Error, Table, Value};

use super::{OFF, ON, Settings, is_too_deep};
use crate::ports::redis::scripting::budget::Budget;
use crate::ports::redis::scripting::libraries::{Output, index_of};
use crate::ports::redis::scripting::values::{number_of, type_of, write_number};

pub(super) fn encode(value: &Value, settings: Settings, budget: &Budget) -> mlua::Result<Vec<u8>> {
    let mut encoder = Encoder { out: Output::new(budget), settings };
    encoder.value(value, 0)?;
    Ok(encoder.out.bytes)
}

struct Encoder<'a> {
    out: Output<'a>,
    settings: Settings,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        match (value, number_of(value)) {
            (_, Some(number)) => self.number(number),
            (Value::String(text), _) => self.string(&text.as_bytes()),
            (Value::Boolean(flag), _) => self.out.put(if *flag { b"true" } else { b"false" }),
            (Value::Nil | Value::LightUserData(_), _) => self.out.put(b"null"),
            (Value::Table(table), _) => self.table(table, depth + 1),
            _ => Err(unsupported(type_of(value), "type not supported")),
        }
    }

    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        if is_too_deep(depth, self.settings.encode_depth_limit) {
            return Err(Error::runtime(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        if let Some(len) = self.array_len(table)? {
            for index in 1..=len {
                self.out.put(if index == 1 { b"[" } else { b"," })?;
                self.value(&table.raw_get(index)?, depth)?;
            }
            return self.out.put(b"]");
        }
        self.out.put(b"{")?;
        for (index, pair) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = pair?;
            self.key(&key, index == 0)?;
            self.value(&value, depth)?;
        }
        self.out.put(b"}")
    }

    /// Returns the length of a table that is encoded as an array. An empty table is an object.
    fn array_len(&self, table: &Table) -> mlua::Result<Option<i64>> {
        let mut len = 0;
        let mut items = 0_i64;
        for pair in table.pairs::<Value, Value>() {
            self.out.budget.charge(0)?;
            let Some(index) = index_of(&pair?.0) else { return Ok(None) };
            len = len.max(index);
            items += 1;
        }
        let Settings { sparse_ratio, sparse_safe_len, encodes_sparse_as_object, .. } = self.settings;
        let is_sparse = sparse_ratio > 0 && len > items * sparse_ratio && len > sparse_safe_len;
        if is_sparse && encodes_sparse_as_object == OFF {
            return Err(unsupported("table", "excessively sparse array"));
        }
        Ok((len > 0 && !is_sparse).then_some(len))
    }

    fn key(&mut self, key: &Value, is_first: bool) -> mlua::Result<()> {
        if !is_first {
            self.out.put(b",")?;
        }
        match (key, number_of(key)) {
            (Value::String(text), _) => self.string(&text.as_bytes())?,
            (_, Some(number)) => {
                self.out.put(b"\"")?;
                self.number(number)?;
                self.out.put(b"\"")?;
            }
            _ => return Err(unsupported(type_of(key), "table key must be a number or string")),
        }
        self.out.put(b":")
    }

    fn number(&mut self, number: f64) -> mlua::Result<()> {
        match self.settings.encodes_invalid_numbers {
            OFF if !number.is_finite() => Err(unsupported("number", "must not be NaN or Inf")),
            ON if number.is_nan() => self.out.put(b"nan"),
            setting if setting > ON && !number.is_finite() => self.out.put(b"null"),
            _ => {
                write_number(&mut self.out.bytes, number, self.settings.digits as usize);
                Ok(())
            }
        }
    }

    fn string(&mut self, mut text: &[u8]) -> mlua::Result<()> {
        self.out.put(b"\"")?;
        while let Some(at) = text.iter().position(|byte| matches!(byte, ..0x20 | b'"' | b'\\' | b'/' | 0x7f))
        {
            self.out.put(&text[..at])?;
            match text[at] {
                0x08 => self.out.put(b"\\b"),
                0x0c => self.out.put(b"\\f"),
                b'\n' => self.out.put(b"\\n"),
                b'\r' => self.out.put(b"\\r"),
                b'\t' => self.out.put(b"\\t"),
                byte @ (b'"' | b'\\' | b'/') => self.out.put(&[b'\\', byte]),
                byte => self.out.put(format!("\\u{byte:04x}").as_bytes()),
            }?;
            text = &text[at + 1..];
        }
        self.out.put(text)?;
        self.out.put(b"\"")
    }
}

fn unsupported(kind: &str, reason: &str) -> Error {
    Error::runtime(format!("Cannot serialise {kind}: {reason}"))
}
