//! Warnings about valid values that probably do not mean what their author intended.

use bytesize::ByteSize;
use clap::builder::Str;

use super::args::RunArgs;
use super::written::{Merged, definitions};
use crate::base::keyspace_events::KeyspaceEvents;
use crate::base::memory_plan::MaxMemory;
use crate::base::text;

/// A size below this probably lacks its unit.
const BYTES_MIN: u64 = 100_000;

/// Returns a warning for each such value. No warning quotes a path, which may be a misplaced secret.
pub fn warnings(settings: &Merged) -> Vec<String> {
    let mut warnings = size_warnings(&settings.args);
    for arg in definitions().get_arguments() {
        let key = arg.get_id().as_str();
        let Some((values, _)) = settings.written.0.get(key) else { continue };
        let Some(value) = values.first().and_then(|value| value.to_str()) else { continue };
        let kind = arg.get_value_names().unwrap_or_default().first().map_or("", Str::as_str);
        warnings.extend(text_problem(kind, value).map(|problem| format!("the setting {key} {problem}")));
    }
    let is_silent =
        |events: KeyspaceEvents| events != KeyspaceEvents::default() && !events.has('K') && !events.has('E');
    if settings.args.notify_keyspace_events.is_some_and(is_silent) {
        warnings.push("the setting notify_keyspace_events publishes nothing: it needs K or E and a class of events, as in Ex".to_owned());
    }
    warnings
}

/// Logs the [`warnings`].
pub fn log_warnings(settings: &Merged) {
    for warning in warnings(settings) {
        tracing::warn!("{warning}");
    }
}

fn size_warnings(args: &RunArgs) -> Vec<String> {
    let max_memory =
        if let Some(MaxMemory::Bytes(bytes)) = args.max_memory { Some(ByteSize(bytes)) } else { None };
    let sizes = [
        ("max_memory", max_memory),
        ("near_memory", args.near_memory),
        ("maxmemory_clients", args.maxmemory_clients),
        ("client_query_buffer_limit", args.client_query_buffer_limit),
        ("lua_memory_limit", args.lua_memory_limit),
        ("disk_write_rate", args.disk_write_rate),
        ("sync_rate", args.sync_rate),
    ];
    let mut warnings = Vec::new();
    for (key, size) in sizes {
        let Some(size) = size else { continue };
        let problem = match (key, size.as_u64()) {
            ("lua_memory_limit", 0) => "is 0, which means the minimum of 4mib, not unlimited".to_owned(),
            ("disk_write_rate", 0) => "is 0, which means that nothing is written, not unlimited".to_owned(),
            (_, bytes @ 1..BYTES_MIN) => format!("is only {bytes} bytes: a unit may be missing, as in 512mb"),
            _ => continue,
        };
        warnings.push(format!("the setting {key} {problem}"));
    }
    warnings
}

/// `kind` is the placeholder of the value in the help.
fn text_problem(kind: &str, value: &str) -> Option<&'static str> {
    let is_stray =
        |c: char| matches!(c, '"' | '\'') || text::is_typographic_quote(c) || text::is_invisible(c);
    match kind {
        "FILE" | "FOLDER" | "PLACE" if value.trim() != value => {
            Some("begins or ends with whitespace, which is part of the path")
        }
        "ZONE" if value.contains(is_stray) => {
            Some("has a quote or an invisible character, which is part of the zone's name")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::server::settings::written::Written;

    fn warnings_for(flag: &str) -> Vec<String> {
        let written = Written::by(&definitions().get_matches_from([flag]));
        warnings(&written.with_file("", Path::new("r.toml")).unwrap())
    }

    #[test]
    fn ambiguous_values_cause_one_warning_and_clear_ones_none() {
        for (flag, expected) in [
            ("--max-memory=512", "max_memory is only 512 bytes"),
            ("--disk-write-rate=0", "nothing is written"),
            ("--lua-memory-limit=0", "4mib"),
            ("--snapshots=saved\n", "whitespace"),
            ("--zone=\"west\"", "quote"),
            ("--notify-keyspace-events=ex", "publishes nothing"),
        ] {
            let said = warnings_for(flag);
            assert!(said.len() == 1 && said[0].contains(expected), "{flag}: {said:?}");
        }
        for flag in ["--max-memory=0", "--zone=west\n", "--notify-keyspace-events=Ex"] {
            let said = warnings_for(flag);
            assert!(said.is_empty(), "{flag}: {said:?}");
        }
    }
}
