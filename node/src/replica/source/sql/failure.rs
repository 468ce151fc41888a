//! Classifies database errors by what is at fault and whether trying again can help.

use std::error::Error;

#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// A key or a value is at fault, whatever else the database holds.
    #[error("{0}")]
    Data(String),
    /// The write needs a missing row, collides with another row, or needs its own row to exist first. Later
    /// writes may change that.
    #[error("{0}")]
    Conflict(String),
    /// A `CHECK` has refused a row. It may be about the value, or about a column that the application has yet to fill.
    #[error("{0}")]
    Check(String),
    /// A conflict with a unique index.
    #[error("{0}")]
    Duplicate(String),
    /// A deadlock or a serialization failure: the same transaction may succeed at once.
    #[error("{0}")]
    Contention(String),
    /// A trigger has raised an error. It may be about one row or about all.
    #[error("{0}")]
    Raised(String),
    /// A misconfiguration that an operator must fix. It prevents a node from starting, but a running node
    /// waits for the fix.
    #[error("{0}")]
    Setup(String),
    /// A failure that may be temporary. Unknown errors are classified here too, so that they never cause a
    /// write to be dropped.
    #[error("{0}")]
    Outage(String),
}

impl Failure {
    pub(super) fn no_answer() -> Self {
        Self::Outage("the database does not answer in time: check that it runs and can be reached".into())
    }

    /// Whether the database has refused some rows of a batch, and would accept the others.
    pub(super) fn is_row_error(&self) -> bool {
        matches!(self, Self::Data(_) | Self::Check(_) | Self::Conflict(_) | Self::Duplicate(_))
    }

    /// Classifies a login error. PgBouncer reports all its errors as protocol violations, so only the text
    /// distinguishes a wrong login from an outage.
    pub(super) fn from_login(error: tokio_postgres::Error) -> Self {
        const WRONG_LOGIN: [&str; 3] = ["authentication failed", "no such user", "no such database"];
        match error.into() {
            Self::Outage(message) if WRONG_LOGIN.iter().any(|words| message.contains(words)) => {
                Self::from_postgres("28000", &message)
            }
            failure => failure,
        }
    }

    fn from_postgres(state: &str, message: &str) -> Self {
        match state.split_at_checked(2).unwrap_or_default() {
            ("23", "502") => Self::not_null(message),
            ("23", "505") => Self::Duplicate(message.into()),
            // Restrict, foreign key and exclusion.
            ("23", "001" | "503" | "P01") => Self::Conflict(message.into()),
            ("23", "514") => Self::Check(message.into()),
            // A sequence has run out.
            ("22", "00H") => Self::Setup(message.into()),
            // The server refuses all writes until it has been vacuumed. That has no code of its own.
            ("54", "000") if message.contains("wraparound") => Self::Outage(message.into()),
            // Too many rows in a subquery, bad data, too large or too deep.
            ("21" | "22" | "23" | "54", _) => Self::Data(message.into()),
            ("40", "001" | "P01") => Self::Contention(message.into()),
            ("P0", _) => Self::Raised(message.into()),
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

    fn from_sqlite(code: u32, message: &str) -> Self {
        const ERROR: u32 = 1;
        const READONLY: u32 = 8;
        const CANTOPEN: u32 = 14;
        const TOOBIG: u32 = 18;
        const CONSTRAINT: u32 = 19;
        const MISMATCH: u32 = 20;
        const NOTADB: u32 = 26;
        const CONSTRAINT_CHECK: u32 = 275;
        const CONSTRAINT_NOTNULL: u32 = 1299;
        const CONSTRAINT_TRIGGER: u32 = 1811;
        const CONSTRAINT_UNIQUE: u32 = 2067;
        match (code & 0xff, code) {
            // Match by text, because ON DELETE RESTRICT has the code of a trigger, and these function errors
            // have no code of their own.
            _ if message == "FOREIGN KEY constraint failed" => Self::Conflict(message.into()),
            _ if matches!(message, "malformed JSON" | "integer overflow") => Self::Data(message.into()),
            (_, CONSTRAINT_CHECK) => Self::Check(message.into()),
            (_, CONSTRAINT_NOTNULL) => Self::not_null(message),
            (_, CONSTRAINT_UNIQUE) => Self::Duplicate(message.into()),
            (_, CONSTRAINT_TRIGGER) => Self::Raised(message.into()),
            (ERROR, _) => Self::Setup(format!("{message}: check the table's definition")),
            (CONSTRAINT | TOOBIG | MISMATCH, _) => Self::Data(message.into()),
            (READONLY | CANTOPEN | NOTADB, _) => {
                Self::Setup(format!("{message}: check the file's path and permissions"))
            }
            _ => Self::Outage(message.into()),
        }
    }

    fn not_null(message: &str) -> Self {
        Self::Conflict(format!("{message}: insert the row first, or give that column a default"))
    }
}

impl From<sqlx::Error> for Failure {
    fn from(error: sqlx::Error) -> Self {
        match error {
            sqlx::Error::Database(error) => Self::from_sqlite(
                error.code().unwrap_or_default().parse().unwrap_or_default(),
                error.message(),
            ),
            _ => Self::Outage(error.to_string()),
        }
    }
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Self {
        match (error.as_db_error(), error.source()) {
            // No partition of the table accepts the row yet.
            (Some(error), _) if error.code().code() == "23514" && error.constraint().is_none() => {
                Self::Conflict(error.message().into())
            }
            (Some(error), _) => Self::from_postgres(error.code().code(), error.message()),
            (None, Some(cause)) => Self::Outage(format!("{error}: {cause}")),
            (None, None) => Self::Outage(error.to_string()),
        }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::Outage(format!("cannot reach the database: {error}"))
    }
}
