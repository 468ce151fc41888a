//! The layout of a table, its validation, and the SQL that all databases share.

use super::database::DELETE_STAMP_BYTES;
use super::failure::Failure;
use super::spelling::{Kind, as_text};
use crate::replica::source::SourceError;

/// Maximum number of rows that one statement purges, so that a backlog does not make it time out repeatedly.
pub(super) const PURGE_ROWS_MAX: usize = 1000;

/// The table and column names that the user configured.
#[derive(Debug)]
pub(super) struct Names {
    pub(super) schema: Option<String>,
    pub(super) table: String,
    pub(super) key: String,
    pub(super) value: String,
    pub(super) stamp: Option<String>,
}

/// A column as the database describes it.
#[derive(Clone)]
pub(super) struct Column {
    /// The quoted name.
    pub(super) name: String,
    pub(super) type_name: String,
    pub(super) kind: Kind,
    pub(super) is_not_null: bool,
    /// Whether a foreign key or a trigger may act on changes to the column.
    pub(super) is_watched: bool,
    /// Whether the column alone is unique across all rows, compared byte by byte.
    pub(super) is_unique: bool,
}

/// A table that can be read. Statements call it `t`.
pub(super) struct Layout {
    /// The quoted table name.
    pub(super) table: String,
    pub(super) key: Column,
    pub(super) value: Column,
    pub(super) stamp: Option<Column>,
    /// Whether the table has columns besides these, which the application fills.
    pub(super) has_other_columns: bool,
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
        let key = find("key", &names.key)?;
        let value = find("value", &names.value)?;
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
        let has_other_columns = columns.len() > 2 + usize::from(stamp.is_some());
        Ok(Self { table: names.quoted_table(), key, value, stamp, has_other_columns })
    }

    pub(super) fn check_writable(&self) -> Result<(), Failure> {
        let key = &self.key.name;
        let value = &self.value.name;
        if key == value || self.stamp.as_ref().is_some_and(|stamp| [key, value].contains(&&stamp.name)) {
            return unfit("name different columns for key, value and stamp");
        }
        if !self.key.is_unique {
            return unfit(format!(
                "writing needs a unique key: give {key} alone a primary key or unique index that is not \
                 partial, deferrable or case-insensitive (a view can only be read)"
            ));
        }
        if self.stamp.is_some() && self.value.is_not_null {
            return unfit(format!("with stamps a delete sets {value} to NULL: drop its NOT NULL"));
        }
        Ok(())
    }

    /// Whether values can be `NULL` for a moment within a transaction without any effect on other rows.
    pub(super) fn can_clear_values(&self) -> bool {
        !self.value.is_not_null && !self.value.is_watched
    }

    /// Rejects a row that is invalid on its face. In the database it would fail its whole batch.
    pub(super) fn check_row(&self, key: &[u8], value: &[u8]) -> Result<(), Failure> {
        if !self.key.kind.spells(key) {
            return Err(Failure::Data(format!("the key must be {}", self.key.kind)));
        }
        if !self.value.kind.takes_bytes() && as_text(value).is_none() {
            return Err(Failure::Data("the value is not text: it needs a bytea or BLOB column".into()));
        }
        Ok(())
    }

    /// The `SET` clause that stores a value and a stamp, given as expressions.
    pub(super) fn set(&self, value: &str, stamp: &str) -> String {
        let stamp = self.with_stamp(|column| format!(", {column} = {stamp}"));
        format!("SET {} = {value}{stamp}", self.value.name)
    }

    /// The condition that a row may be replaced by a write with this stamp.
    pub(super) fn is_older_than(&self, stamp: &str) -> String {
        let condition =
            self.with_stamp(|column| format!(" AND (t.{column} IS NULL OR t.{column} < {stamp})"));
        format!("TRUE{condition}")
    }

    /// An `INSERT` up to the end of its `select` list, which gets expressions for key, value and stamp.
    pub(super) fn insert(&self, select: &str, [key, value, stamp]: [&str; 3]) -> String {
        let column = self.with_stamp(|column| format!(", {column}"));
        let stamp = self.with_stamp(|_| format!(", {stamp}"));
        let columns = format!("{}, {}{column}", self.key.name, self.value.name);
        format!("INSERT INTO {} AS t ({columns}) {select} {key}, {value}{stamp}", self.table)
    }

    /// The condition that a row is a delete marker below a stamp.
    pub(super) fn is_marker_below(&self, stamp: &str) -> String {
        let Some(Column { name, .. }) = &self.stamp else { return "FALSE".into() };
        let value = &self.value.name;
        format!("t.{value} IS NULL AND t.{name} < {stamp} AND length(t.{name}) = {DELETE_STAMP_BYTES}")
    }

    /// A query from its `FROM` on, for the oldest delete markers below the stamp `$1` after the first `skip`.
    pub(super) fn marker_page(&self, skip: usize) -> String {
        let table = &self.table;
        let key = &self.key.name;
        let is_due = self.is_marker_below("$1");
        let stamp = self.with_stamp(|column| format!("t.{column}, "));
        format!(
            "FROM {table} AS t WHERE {is_due} ORDER BY {stamp}t.{key} LIMIT {PURGE_ROWS_MAX} OFFSET {skip}"
        )
    }

    /// Applies `text` to the name of the stamp column. Returns an empty string if there is none.
    fn with_stamp(&self, text: impl FnOnce(&str) -> String) -> String {
        self.stamp.as_ref().map_or_default(|stamp| text(&stamp.name))
    }
}

pub(super) fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn unfit<T>(reason: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::Setup(reason.into()))
}
