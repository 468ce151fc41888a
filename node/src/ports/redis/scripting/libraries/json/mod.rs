//! The `cjson` library, with the interface of Lua CJSON 2.1.

mod decode;
mod encode;

use std::ops::RangeInclusive;
use std::sync::Arc;

use mlua::{IntoLua, Lua, Value};

use super::{Library, with_state};
use crate::base::lock_order::Mutex;
use crate::ports::redis::scripting::values::{Arguments, DEPTH_LIMIT, LUA_DIGITS};

/// The settings of the library. A switch is an index into [`SWITCH`].
#[derive(Clone, Copy)]
pub(super) struct Settings {
    encodes_sparse_as_object: i64,
    sparse_ratio: i64,
    sparse_safe_len: i64,
    encode_depth_limit: i64,
    decode_depth_limit: i64,
    digits: i64,
    /// Has no effect, as no buffer is kept.
    keeps_buffer: i64,
    encodes_invalid_numbers: i64,
    decodes_invalid_numbers: i64,
}

/// The names of the positions of a switch. Only `encode_invalid_numbers` has the third.
const SWITCH: [&str; 3] = ["off", "on", "null"];
const OFF: i64 = 0;
const ON: i64 = 1;
const INTEGER_MAX: i64 = i32::MAX as i64;

impl Default for Settings {
    fn default() -> Self {
        Self {
            encodes_sparse_as_object: OFF,
            sparse_ratio: 2,
            sparse_safe_len: 10,
            encode_depth_limit: 1000,
            decode_depth_limit: 1000,
            digits: LUA_DIGITS as i64,
            keeps_buffer: ON,
            encodes_invalid_numbers: OFF,
            decodes_invalid_numbers: ON,
        }
    }
}

/// A copy of the library, with its own settings.
#[derive(Clone)]
enum Instance {
    /// The global `cjson`, whose settings are reset for each script.
    Global,
    /// A result of `cjson.new`.
    Created(Arc<Mutex<Settings>>),
}

impl Instance {
    fn with_settings<T>(&self, lua: &Lua, access: impl FnOnce(&mut Settings) -> T) -> T {
        match self {
            Self::Global => with_state(lua, |state| access(&mut state.json)),
            Self::Created(settings) => access(&mut settings.lock()),
        }
    }

    fn settings(&self, lua: &Lua) -> Settings {
        self.with_settings(lua, |settings| *settings)
    }
}

type Field = fn(&mut Settings) -> &mut i64;

/// A parameter of a function that changes settings.
enum Parameter {
    Switch(Field, &'static [&'static str]),
    Integer(Field, RangeInclusive<i64>),
}

const SETTERS: [(&str, &[Parameter]); 7] = [
    (
        "encode_sparse_array",
        &[
            on_or_off(|it| &mut it.encodes_sparse_as_object),
            Parameter::Integer(|it| &mut it.sparse_ratio, 0..=INTEGER_MAX),
            Parameter::Integer(|it| &mut it.sparse_safe_len, 0..=INTEGER_MAX),
        ],
    ),
    ("encode_max_depth", &[Parameter::Integer(|it| &mut it.encode_depth_limit, 1..=INTEGER_MAX)]),
    ("decode_max_depth", &[Parameter::Integer(|it| &mut it.decode_depth_limit, 1..=INTEGER_MAX)]),
    ("encode_number_precision", &[Parameter::Integer(|it| &mut it.digits, 1..=LUA_DIGITS as i64)]),
    ("encode_keep_buffer", &[on_or_off(|it| &mut it.keeps_buffer)]),
    ("encode_invalid_numbers", &[Parameter::Switch(|it| &mut it.encodes_invalid_numbers, &SWITCH)]),
    ("decode_invalid_numbers", &[on_or_off(|it| &mut it.decodes_invalid_numbers)]),
];

const fn on_or_off(field: Field) -> Parameter {
    Parameter::Switch(field, SWITCH.split_at(2).0)
}

pub(super) fn install(cjson: &Library<'_>) -> mlua::Result<()> {
    install_instance(cjson, &Instance::Global)
}

fn install_instance(cjson: &Library<'_>, instance: &Instance) -> mlua::Result<()> {
    cjson.table.set("null", Value::NULL)?;
    cjson.table.set("_NAME", "cjson")?;
    cjson.table.set("_VERSION", "2.1.0")?;
    let encoder = instance.clone();
    let decoder = instance.clone();
    let shared_budget = Arc::clone(cjson.budget);
    cjson.add("encode", move |args, budget| {
        let text = encode::encode(only_argument(args)?, encoder.settings(args.lua), budget)?;
        args.lua.create_string(text)
    })?;
    cjson.add("decode", move |args, budget| {
        only_argument(args)?;
        decode::decode(args.lua, &args.string(0)?.as_bytes(), decoder.settings(args.lua), budget)
    })?;
    cjson.add("new", move |args, _| {
        let created = Library { lua: args.lua, table: args.lua.create_table()?, budget: &shared_budget };
        install_instance(&created, &Instance::Created(Arc::default()))?;
        Ok(created.table)
    })?;
    for (name, parameters) in SETTERS {
        let instance = instance.clone();
        cjson.add(name, move |args, _| {
            if args.values.len() > parameters.len() {
                return Err(args.invalid(parameters.len(), "found too many arguments"));
            }
            let values = parameters
                .iter()
                .enumerate()
                .map(|(index, parameter)| parameter.apply(&instance, args, index));
            values.collect::<mlua::Result<mlua::MultiValue>>()
        })?;
    }
    Ok(())
}

impl Parameter {
    /// Changes the setting if the argument at `index` is present, and returns the value of the setting.
    fn apply(&self, instance: &Instance, args: &Arguments<'_>, index: usize) -> mlua::Result<Value> {
        let new = args.optional(index).map(|value| self.parse(args, index, value)).transpose()?;
        let (Self::Switch(field, _) | Self::Integer(field, _)) = self;
        let current = instance.with_settings(args.lua, |settings| {
            let setting = field(settings);
            *setting = new.unwrap_or(*setting);
            *setting
        });
        match self {
            Self::Switch(_, names) if current > ON => names[current as usize].into_lua(args.lua),
            Self::Switch(..) => Ok(Value::Boolean(current == ON)),
            Self::Integer(..) => Ok(Value::Number(current as f64)),
        }
    }

    fn parse(&self, args: &Arguments<'_>, index: usize, value: &Value) -> mlua::Result<i64> {
        match (self, value) {
            (Self::Switch(..), Value::Boolean(is_on)) => Ok((*is_on).into()),
            (Self::Switch(_, names), _) => {
                let name = args.string(index)?.to_string_lossy();
                let position = names.iter().position(|known| *known == name).map(|position| position as i64);
                position.ok_or_else(|| args.invalid(index, &format!("invalid option '{name}'")))
            }
            (Self::Integer(_, range), _) => {
                let number = Some(args.integer_or(index, 0)?).filter(|number| range.contains(number));
                let low = range.start();
                let high = range.end();
                number
                    .ok_or_else(|| args.invalid(index, &format!("expected integer between {low} and {high}")))
            }
        }
    }
}

fn only_argument<'a>(args: &'a Arguments<'_>) -> mlua::Result<&'a Value> {
    args.values
        .front()
        .filter(|_| args.values.len() == 1)
        .ok_or_else(|| args.invalid(0, "expected 1 argument"))
}

fn is_too_deep(depth: usize, setting: i64) -> bool {
    depth > DEPTH_LIMIT.min(setting as usize)
}
