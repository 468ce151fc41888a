//! What a table looks like, whether that will do, and the SQL that all databases share.

use super::database::{DELETE_STAMP_BYTES, Failure};
use super::spelling::{Kind, as_text};
use crate::source::SourceError;

/// Rows that one statement purges: a backlog must not make it run into the time limit again and again.
pub(super) const PURGE_ROWS_MAX: u64 = 5000;

/// The names that the user gave.
#[derive(Debug)]
pub(super) struct Names {
    pub(super) schema: Option<String>,
    pub(super) table: String,
    pub(super) key: String,
    pub(super) value: String,
    pub(super) stamp: Option<String>,
}

/// What the database says of a column.
#[derive(Clone)]
pub(super) struct Column {
    /// Quoted.
    pub(super) name: String,
    pub(super) type_name: String,
    pub(super) kind: Kind,
    pub(super) is_not_null: bool,
    /// A default or a trigger may fill it in a new row.
    pub(super) is_filled: bool,
    /// By itself, in all rows, and compared byte by byte.
    pub(super) is_unique: bool,
}

/// A table that can be read. Statements call it `t`.
pub(super) struct Layout {
    /// Quoted.
    pub(super) table: String,
    pub(super) key: Column,
    pub(super) value: Column,
    pub(super) stamp: Option<Column>,
    others: Vec<Column>,
}

impl Names {
    pub(super) fn of(table: &str) -> Result<Self, SourceError> {
        if table.contains('\0') || table.split('.').count() > 2 || table.split('.').any(str::is_empty) {
            return Err(SourceError::permanent("name the table as `table` or `schema.table`"));
        }
        let (schema, table) =
            table.split_once('.').map_or((None, table), |(schema, table)| (Some(schema.into()), table));
        Ok(Self { schema, table: table.into(), key: "key".into(), value: "value".into(), stamp: None })
    }

    pub(super) fn quoted_table(&self) -> String {
        match &self.schema {
            Some(schema) => format!("{}.{}", quote(schema), quote(&self.table)),
            None => quote(&self.table),
        }
    }
}

impl Layout {
    pub(super) fn new(names: &Names, columns: &[Column]) -> Result<Self, Failure> {
        if columns.is_empty() {
            return unfit("it does not exist: create it, or correct its name");
        }
        let find = |role: &str, name: &str| {
            let name = quote(name);
            columns.iter().find(|column| column.name == name).cloned().ok_or_else(|| {
                let all = columns.iter().map(|column| &*column.name).collect::<Vec<_>>().join(", ");
                Failure::Setup(format!("it has no {role} column {name}: add it, or name one of {all}"))
            })
        };
        let (key, value) = (find("key", &names.key)?, find("value", &names.value)?);
        let stamp = names.stamp.as_ref().map(|name| find("stamp", name)).transpose()?;
        if key.kind == Kind::Other {
            let Column { name, type_name, .. } = key;
            return unfit(format!(
                "{name} is {type_name}: name a key column of text, integers, UUIDs or bytes"
            ));
        }
        if let Some(Column { name, type_name, kind, .. }) = &stamp
            && !kind.takes_bytes()
        {
            return unfit(format!("the stamp column {name} is {type_name}: make it bytea or BLOB"));
        }
        let is_other =
            |column: &&Column| stamp.iter().chain([&key, &value]).all(|ours| ours.name != column.name);
        let others = columns.iter().filter(is_other).cloned().collect();
        Ok(Self { table: names.quoted_table(), key, value, stamp, others })
    }

    pub(super) fn check_writable(&self) -> Result<(), Failure> {
        let (key, value) = (&self.key.name, &self.value.name);
        if key == value || self.stamp.as_ref().is_some_and(|stamp| [key, value].contains(&&stamp.name)) {
            return unfit("name different columns for key, value and stamp");
        }
        if !self.key.is_unique {
            return unfit(format!(
                "writing needs a unique key: give {key} alone a primary key or unique index that is not partial, \
                 deferrable or blind to case (a view can only be read)"
            ));
        }
        if self.stamp.is_some() && self.value.is_not_null {
            return unfit(format!("with stamps a delete sets {value} to NULL: drop its NOT NULL"));
        }
        match self.others.iter().find(|column| column.is_not_null && !column.is_filled) {
            Some(Column { name, .. }) => {
                unfit(format!("new rows have nothing for {name}: give it a default, or allow NULL"))
            }
            None => Ok(()),
        }
    }

    /// Refuses what can be told without the database, where it would fail its whole batch.
    pub(super) fn check_row(&self, key: &[u8], value: &[u8]) -> Result<(), Failure> {
        if !self.key.kind.spells(key) {
            return Err(Failure::Data(format!("the key must be {}", self.key.kind)));
        }
        if !self.value.kind.takes_bytes() && as_text(value).is_none() {
            return Err(Failure::Data("the value is no text: it needs a column of bytea or BLOB".into()));
        }
        Ok(())
    }

    /// Takes a query in three pieces: its beginning, the expressions for key, value and stamp, and its rest.
    pub(super) fn upsert_statement(
        &self,
        select: &str,
        [new_key, new_value, new_stamp]: [&str; 3],
        rest: &str,
    ) -> String {
        let (table, key, value) = (&self.table, &self.key.name, &self.value.name);
        let update = format!("ON CONFLICT ({key}) DO UPDATE SET {value} = excluded.{value}");
        match &self.stamp {
            None => format!("INSERT INTO {table} AS t ({key}, {value}) {select} {new_key}, {new_value} {rest} {update}"),
            Some(Column { name: stamp, .. }) => format!(
                "INSERT INTO {table} AS t ({key}, {value}, {stamp}) {select} {new_key}, {new_value}, {new_stamp} {rest}
                 {update}, {stamp} = excluded.{stamp} WHERE t.{stamp} IS NULL OR t.{stamp} < excluded.{stamp}"
            ),
        }
    }

    /// Removes some rows of deletes below the stamp `$1`.
    pub(super) fn purge_statement(&self) -> Option<String> {
        let (table, key, value, stamp) =
            (&self.table, &self.key.name, &self.value.name, &self.stamp.as_ref()?.name);
        let is_due =
            format!("t.{value} IS NULL AND t.{stamp} < $1 AND length(t.{stamp}) = {DELETE_STAMP_BYTES}");
        // Asked twice, since only the outer one sees a write that came meanwhile.
        Some(format!(
            "DELETE FROM {table} AS t WHERE {is_due}
             AND t.{key} IN (SELECT t.{key} FROM {table} AS t WHERE {is_due} LIMIT {PURGE_ROWS_MAX})"
        ))
    }
}

pub(super) fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn unfit<T>(reason: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::Setup(reason.into()))
}
