//! The lists of keys that `import` and `export` leave out.

use std::fmt::{self, Display, Formatter};

use rumour::rdb::Key;
use serde::Serialize;

/// The maximum number of keys listed for each reason.
const NAMED_LIMIT: usize = 5;
const SHOWN_BYTES_LIMIT: usize = 100;

#[derive(Default, Serialize)]
pub(super) struct LeftOut {
    pub(super) count: u64,
    first: Vec<Named>,
}

#[derive(Serialize)]
struct Named {
    database: u64,
    /// Bytes that are not printable ASCII are escaped as in `\x00`.
    key: String,
}

impl LeftOut {
    pub(super) fn add(&mut self, key: &Key) {
        self.count += 1;
        if self.first.len() < NAMED_LIMIT {
            self.first.push(Named { database: key.database, key: shown(&key.name) });
        }
    }
}

impl Display for LeftOut {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        for (at, Named { database, key }) in self.first.iter().enumerate() {
            write!(out, "{}\"{key}\"", if at == 0 { "" } else { ", " })?;
            if *database != 0 {
                write!(out, " in database {database}")?;
            }
        }
        match self.count - self.first.len() as u64 {
            0 => Ok(()),
            more => write!(out, " and {more} more"),
        }
    }
}

pub(super) fn keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}

pub(super) fn shown(name: &[u8]) -> String {
    let (start, rest) = name.split_at(name.len().min(SHOWN_BYTES_LIMIT));
    format!("{}{}", start.escape_ascii(), if rest.is_empty() { "" } else { "…" })
}
