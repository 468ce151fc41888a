//! The report of imported and skipped keys, as text and as JSON.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};

use rumour::rdb::{About, Key, Kind, Value};
use rumour::values::KEY_BYTES_LIMIT;
use serde::Serialize;

use super::entry::Reason;
use crate::cli::left_out::{LeftOut, keys};

#[derive(Serialize)]
pub(super) struct Report {
    pub(super) dry_run: bool,
    pub(super) file: About,
    #[serde(flatten)]
    pub(super) tally: Tally,
}

#[derive(Default, Serialize)]
pub(super) struct Tally {
    imported: Imported,
    left_out: BTreeMap<Reason, LeftOut>,
    /// The number of keys, imported or not, that the target node evicted during the import.
    pub(super) evicted_meanwhile: u64,
    pub(super) imported_libraries: u64,
    /// The error for the first function library that the node refused.
    pub(super) library_error: Option<String>,
}

#[derive(Default, Serialize)]
struct Imported {
    strings: u64,
    hashes: u64,
    sets: u64,
    sorted_sets: u64,
    lists: u64,
    streams: u64,
    hyperloglogs: u64,
}

impl Tally {
    pub(super) fn count(&mut self, key: &Key, outcome: Result<&Value, Reason>) {
        match outcome {
            Ok(Value::String(text)) if text.starts_with(b"HYLL") => self.imported.hyperloglogs += 1,
            Ok(Value::String(_)) => self.imported.strings += 1,
            Ok(Value::Collection(Kind::Hash, _)) => self.imported.hashes += 1,
            Ok(Value::Collection(Kind::Set, _)) => self.imported.sets += 1,
            Ok(Value::Collection(Kind::SortedSet, _)) => self.imported.sorted_sets += 1,
            Ok(Value::List(_)) => self.imported.lists += 1,
            Ok(Value::Stream(_)) => self.imported.streams += 1,
            Err(reason) => self.left_out.entry(reason).or_default().add(key),
        }
    }

    pub(super) fn imported(&self) -> u64 {
        let Imported { strings, hashes, sets, sorted_sets, lists, streams, hyperloglogs } = self.imported;
        strings + hashes + sets + sorted_sets + lists + streams + hyperloglogs
    }
}

impl Display for Report {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let Self { dry_run, file, tally } = self;
        let server = file.server.as_deref().unwrap_or("an unknown server");
        let checksum = if file.has_checksum { "checksum valid" } else { "no checksum" };
        writeln!(out, "saved by {server} (RDB {}, {checksum})", file.rdb_version)?;

        let (imported, left) = if *dry_run { ("would import", "would leave") } else { ("imported", "left") };
        let Imported { strings, hashes, sets, sorted_sets, lists, streams, hyperloglogs } = tally.imported;
        let all = keys(tally.imported());
        write!(
            out,
            "{imported} {all}: strings {strings}, hashes {hashes}, sets {sets}, sorted sets {sorted_sets}, \
             lists {lists}, streams {streams}, HyperLogLogs {hyperloglogs}"
        )?;
        for (reason, left_out) in &tally.left_out {
            write!(out, "\n{left} out {} ({reason}): {left_out}", keys(left_out.count))?;
        }
        if tally.imported_libraries > 0 {
            write!(out, "\n{imported} function libraries: {}", tally.imported_libraries)?;
        }
        if file.function_libraries > tally.imported_libraries {
            let count = file.function_libraries - tally.imported_libraries;
            let why = tally.library_error.as_deref().unwrap_or("too large");
            write!(out, "\n{left} out function libraries: {count} ({why})")?;
        }
        if tally.evicted_meanwhile > 0 {
            let evicted = keys(tally.evicted_meanwhile);
            write!(
                out,
                "\nthe node evicted {evicted} during the import: raise its --max-memory to keep all keys"
            )?;
        }
        Ok(())
    }
}

impl Display for Reason {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Array => write!(out, "array"),
            Self::PathHash => write!(out, "path hash"),
            Self::Module => write!(out, "module type"),
            Self::NameTooLong => write!(out, "key, field or member over {} KiB", KEY_BYTES_LIMIT >> 10),
            Self::NameReserved => write!(out, "reserved key name"),
            Self::ValueTooLarge => write!(out, "value over --max-value-size"),
            Self::CollectionTooLarge => write!(out, "over --max-collection-size"),
            Self::Database => write!(out, "database above 15"),
            Self::Expired => write!(out, "expired"),
            Self::Evicted => write!(out, "evicted or changed while it was written"),
            Self::Source => write!(out, "in a namespace with a source"),
            Self::Exists => write!(out, "already exists, see --overwrite"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_skipped_keys_are_listed_escaped() {
        let mut tally = Tally::default();
        for name in [&b"\x1b[2J\n\""[..], &[b'k'; 101], b"", b"d", b"e", b"f", b"g"] {
            tally.count(&Key { database: 0, name: name.to_vec(), expires_at_ms: None }, Err(Reason::Module));
        }
        let expected = format!(r#""\x1b[2J\n\"", "{}…", "", "d", "e" and 2 more"#, "k".repeat(100));
        assert_eq!(tally.left_out[&Reason::Module].to_string(), expected);
    }
}
