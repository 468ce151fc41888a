//! The report of exported and omitted keys, as text and as JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display, Formatter};

use serde::Serialize;

use crate::cli::left_out::{LeftOut, keys};

#[derive(Default, Serialize)]
pub(super) struct Report {
    pub(super) rdb_version: u16,
    /// The servers that can read the streams, unless all can.
    pub(super) streams_need: Option<&'static str>,
    pub(super) exported: u64,
    pub(super) function_libraries: usize,
    pub(super) left_out: BTreeMap<Reason, LeftOut>,
    pub(super) strong_prefixes: Vec<String>,
    /// The owners that could not be read, and may hold keys that the others have evicted.
    pub(super) unread_nodes: BTreeSet<String>,
    /// The libraries that share the name of a function with a later library.
    pub(super) clashing_libraries: Vec<String>,
    /// The error that the node returned for `FUNCTION DUMP`.
    pub(super) functions_refused: Option<String>,
}

/// The reason why a listed key is not in the file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Reason {
    NoFormat,
    RepeatedId,
    TooLarge,
    Gone,
}

impl Display for Report {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let servers = match self.rdb_version {
            ..=9 => "Redis 5 or later, or Valkey",
            10 => "Redis 7.0 or later, or Valkey",
            11 => "Redis 7.2 or later, or Valkey",
            80 => "Valkey 9 or later",
            _ => "Redis 7.4 or later; see --for",
        };
        write!(out, "exported {} (RDB {}, for {servers})", keys(self.exported), self.rdb_version)?;
        if let Some(servers) = self.streams_need {
            write!(out, "\na stream in this file needs {servers}, and aborts other versions; see --for")?;
        }
        if self.function_libraries > 0 {
            write!(out, "\nexported function libraries: {}", self.function_libraries)?;
        }
        if let Some(error) = &self.functions_refused {
            write!(out, "\nleft out function libraries, if there are any: {error}")?;
        }
        for (reason, left_out) in &self.left_out {
            write!(out, "\nleft out {} ({reason}): {left_out}", keys(left_out.count))?;
        }
        for prefix in &self.strong_prefixes {
            write!(out, "\nleft out the strong keys that begin with {prefix:?}")?;
        }
        for name in &self.clashing_libraries {
            write!(out, "\nleft out the library {name:?} (a later library has one of its functions)")?;
        }
        for node in &self.unread_nodes {
            write!(out, "\nleft out any keys that only {node} holds (it is down or has a failing disk)")?;
        }
        Ok(())
    }
}

impl Display for Reason {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::NoFormat => "a type that Redis lacks",
            Self::RepeatedId => "stream with an ID that both sides of a partition added",
            Self::TooLarge => "over the size limit of a reply",
            Self::Gone => "deleted, expired or evicted during the export",
        })
    }
}
