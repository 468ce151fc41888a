//! `rumour debug`: what somebody needs who is to help, in one file without secrets, keys or values.

use std::fs::OpenOptions;
use std::io::Write;

use serde_json::{Map, Value, json};

use super::admin_client::AdminClient;
use super::args::DebugArgs;
use super::output::{complain, say};
use super::{Failure, text_file};

const PARTS: [&str; 4] = ["overview", "config-history", "events/recent", "slots"];

pub(super) fn debug(args: &DebugArgs) -> Result<(), Failure> {
    let client = AdminClient::new(&args.door)?;
    let mut bundle = Map::from_iter([("status".to_owned(), client.get("status")?)]);
    // A node of the former release lacks some.
    let or_missing = |part: &str, answer: Result<Value, Failure>| {
        answer.map_err(Failure::into_text).unwrap_or_else(|why| {
            complain(&format!("{part} is left out: {why}"));
            Value::Null
        })
    };
    bundle.extend(PARTS.map(|part| (part.to_owned(), or_missing(part, client.get(part)))));
    bundle.insert(
        "metrics".to_owned(),
        or_missing("metrics", client.text("metrics").map(|text| text.lines().collect())),
    );
    let mut bundle = Value::Object(bundle);
    leave_out_data(&mut bundle, false);
    let file = text_file::private(OpenOptions::new().write(true).create_new(true)).open(&args.out);
    let written = file.and_then(|mut file| file.write_all(format!("{bundle:#}\n").as_bytes()));
    written.map_err(|error| {
        Failure::failed(format!("cannot write {}: {error}; name another file with --out", args.out.display()))
    })?;
    say!(
        "{} has names, addresses, numbers and events of the cluster, and no secrets, keys or values",
        args.out.display()
    )
}

/// What a source has said may quote a row.
fn leave_out_data(value: &mut Value, is_of_source: bool) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| leave_out_data(item, is_of_source)),
        Value::Object(fields) => {
            let is_of_source = is_of_source
                || fields
                    .get("event")
                    .and_then(Value::as_str)
                    .is_some_and(|event| event.starts_with("source_"));
            for (name, field) in fields {
                if is_of_source
                    && !field.is_null()
                    && !field.is_object()
                    && ["key", "reason", "error"].contains(&name.as_str())
                {
                    *field = json!("(left out)");
                }
                leave_out_data(field, is_of_source || name == "sources");
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_that_a_source_has_said_stays() {
        let mut bundle = json!({
            "status": { "sources": { "users": { "error": "row secret", "queued": 7 } }, "snapshots": { "error": "disk full" } },
            "events": [{ "event": "source_rejected", "key": "secret", "reason": "secret" }],
        });
        leave_out_data(&mut bundle, false);
        let text = bundle.to_string();
        assert!(!text.contains("secret") && text.contains("disk full") && text.contains('7'), "{text}");
    }
}
