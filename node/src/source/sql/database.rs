//! What each database has to do, and whose fault it is when it does not.

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use sqlx::sqlite::SqliteError;

use super::layout::{Column, Layout, Names};
use crate::source::{Delete, Write, WriteStamp};

/// Keys come spelled as their column wants. A batch is written whole or not at all.
#[async_trait]
pub(super) trait Database: Send + Sync {
    /// None if there is no such table.
    async fn columns(&self, names: &Names) -> Result<Vec<Column>, Failure>;

    async fn select(&self, layout: &Layout, keys: &[&[u8]]) -> Result<Found, Failure>;

    async fn upsert(&self, layout: &Layout, changes: &[Change<'_>]) -> Result<(), Failure>;

    async fn delete(&self, layout: &Layout, changes: &[Change<'_>]) -> Result<(), Failure>;

    /// Runs [`Layout::purge_statement`], and returns how many rows went.
    async fn purge(&self, statement: &str, below: WriteStamp) -> Result<u64, Failure>;

    /// Finds out whether writes would be allowed, and changes nothing.
    async fn rehearse_writes(&self, layout: &Layout) -> Result<(), Failure>;
}

/// Values by their keys.
pub(super) type Found = BTreeMap<Vec<u8>, Bytes>;

/// A write, or without a value a delete.
pub(super) struct Change<'a> {
    pub(super) key: &'a [u8],
    pub(super) value: Option<&'a [u8]>,
    pub(super) stamp: Vec<u8>,
}

/// A delete's stamp has a zero appended. That tells its row from one whose value others have set to `NULL`, which has to stay.
pub(super) const DELETE_STAMP_BYTES: usize = size_of::<WriteStamp>() + 1;

impl<'a> From<&'a Write> for Change<'a> {
    fn from(write: &'a Write) -> Self {
        Self { key: &write.key, value: Some(&write.value), stamp: write.stamp.0.into() }
    }
}

impl<'a> From<&'a Delete> for Change<'a> {
    fn from(delete: &'a Delete) -> Self {
        Self { key: &delete.key, value: None, stamp: [&delete.stamp.0[..], &[0]].concat() }
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// A key or a value is at fault.
    #[error("{0}")]
    Data(String),
    /// An operator has to help. It stops a start, but a running node waits for that help.
    #[error("{0}")]
    Setup(String),
    /// It may pass. What is unknown goes here too, so that no write is given up for it.
    #[error("{0}")]
    Outage(String),
}

impl Failure {
    pub(super) fn no_answer() -> Self {
        Self::Outage("the database does not answer in time: check that it runs and can be reached".into())
    }

    fn of_postgres(state: &str, message: &str) -> Self {
        match state.split_at_checked(2).unwrap_or_default() {
            ("23", "502") => Self::Setup(format!("{message}: allow NULL there, or give it a default")),
            // Bad data, a constraint, too large or too deep.
            ("22" | "23" | "54", _) => Self::Data(message.into()),
            ("28" | "3D", _) => {
                Self::Setup(format!("{message}: check the URL's user, password and database"))
            }
            ("42", "501") => {
                Self::Setup(format!("{message}: grant SELECT, and for writing INSERT, UPDATE and DELETE"))
            }
            ("42" | "3F" | "0A", _) => Self::Setup(format!("{message}: check the table's definition")),
            _ => Self::Outage(message.into()),
        }
    }

    fn of_sqlite(code: u32, message: &str) -> Self {
        const ERROR: u32 = 1;
        const READONLY: u32 = 8;
        const CANTOPEN: u32 = 14;
        const TOOBIG: u32 = 18;
        const CONSTRAINT: u32 = 19;
        const MISMATCH: u32 = 20;
        const NOTADB: u32 = 26;
        const CONSTRAINT_NOTNULL: u32 = 1299;
        const CONSTRAINT_TRIGGER: u32 = 1811;
        match (code & 0xff, code) {
            // These two have no codes of their own: from an index on a JSON field, and from ON DELETE RESTRICT.
            _ if matches!(message, "malformed JSON" | "FOREIGN KEY constraint failed") => {
                Self::Data(message.into())
            }
            (ERROR, _) | (_, CONSTRAINT_NOTNULL | CONSTRAINT_TRIGGER) => {
                Self::Setup(format!("{message}: check the table's definition"))
            }
            (CONSTRAINT | TOOBIG | MISMATCH, _) => Self::Data(message.into()),
            (READONLY | CANTOPEN | NOTADB, _) => {
                Self::Setup(format!("{message}: check the file's path and permissions"))
            }
            _ => Self::Outage(message.into()),
        }
    }
}

impl From<sqlx::Error> for Failure {
    fn from(error: sqlx::Error) -> Self {
        match error {
            sqlx::Error::Database(error) => {
                let code = error.code().unwrap_or_default();
                match error.try_downcast_ref::<SqliteError>() {
                    Some(_) => Self::of_sqlite(code.parse().unwrap_or_default(), error.message()),
                    None => Self::of_postgres(&code, error.message()),
                }
            }
            sqlx::Error::PoolTimedOut => Self::no_answer(),
            sqlx::Error::Tls(_) => Self::Setup(format!("{error}: check the URL's sslmode and sslrootcert")),
            _ => Self::Outage(error.to_string()),
        }
    }
}
