//! The libraries that Redis adds to Lua, and the random numbers.

mod bit;
mod json;
mod msgpack;
mod random;
mod structs;

use std::sync::Arc;

use mlua::{IntoLuaMulti, Lua, Table, Value};

use super::budget::Budget;
use super::values::{Arguments, number_of};

/// The maximum number of values that one function returns, as in Lua 5.1.
const RESULTS_LIMIT: usize = 8000;

/// The state of the libraries, which lasts for one script.
struct State {
    json: json::Settings,
    random: random::Generator,
}

/// Adds the libraries to the globals.
pub(super) fn install(lua: &Lua, budget: &Arc<Budget>) -> mlua::Result<()> {
    restart(lua, 0);
    let globals = lua.globals();
    let library = |name: &str| {
        let table = globals.get::<Option<Table>>(name)?.map_or_else(|| lua.create_table(), Ok)?;
        globals.set(name, &table)?;
        mlua::Result::Ok(Library { lua, table, budget })
    };
    bit::install(&library("bit")?)?;
    json::install(&library("cjson")?)?;
    msgpack::install(&library("cmsgpack")?)?;
    structs::install(&library("struct")?)?;
    random::install(&library("math")?)
}

/// Resets the state of the libraries for the next script.
pub(super) fn restart(lua: &Lua, seed: u32) {
    let state = State { json: json::Settings::default(), random: random::Generator::new(seed) };
    match lua.app_data_mut() {
        Some(mut current) => *current = state,
        None => drop(lua.set_app_data(state)),
    }
}

fn with_state<T>(lua: &Lua, access: impl FnOnce(&mut State) -> T) -> T {
    access(&mut lua.app_data_mut().expect("the state is set before any function is installed"))
}

/// A library table that is being filled.
struct Library<'a> {
    lua: &'a Lua,
    table: Table,
    budget: &'a Arc<Budget>,
}

impl Library<'_> {
    fn add<R: IntoLuaMulti>(
        &self,
        function: &'static str,
        body: impl Fn(&Arguments<'_>, &Budget) -> mlua::Result<R> + Send + 'static,
    ) -> mlua::Result<()> {
        let budget = Arc::clone(self.budget);
        let call = move |lua: &Lua, values| body(&Arguments { lua, function, values }, &budget);
        self.table.set(function, self.lua.create_function(call)?)
    }
}

/// A string that a function is building. It is outside of Lua's memory, so it has a limit of its own.
struct Output<'a> {
    bytes: Vec<u8>,
    budget: &'a Budget,
}

impl<'a> Output<'a> {
    fn new(budget: &'a Budget) -> Self {
        Self { bytes: Vec::with_capacity(128), budget }
    }

    fn put(&mut self, bytes: &[u8]) -> mlua::Result<()> {
        self.budget.admit_buffer(self.bytes.len() + bytes.len())?;
        self.bytes.extend_from_slice(bytes);
        self.budget.charge(bytes.len())
    }
}

/// Returns a table key if it can be the index of an array element.
fn index_of(key: &Value) -> Option<i64> {
    number_of(key).filter(|number| *number >= 1.0 && number.fract() == 0.0).map(|number| number as i64)
}
