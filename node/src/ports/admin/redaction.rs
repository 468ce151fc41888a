//! Redacts responses for callers that may not see keys or values.

use serde::Serialize;
use serde_json::{Value, json};

use super::access::Right;

/// Redacts a status or events in JSON. Removes the keys that a source rejected and the source's error
/// messages, which may quote a row.
#[must_use]
pub fn without_data(mut value: Value) -> Value {
    redact_data(&mut value, false);
    value
}

/// Serializes `value` as JSON, redacted according to `right`.
pub(super) fn shown(value: &impl Serialize, right: Right) -> String {
    // Serializing plain data cannot fail.
    match right {
        Right::Change => serde_json::to_string(value).unwrap_or_default(),
        _ => without_data(serde_json::to_value(value).unwrap_or_default()).to_string(),
    }
}

fn redact_data(value: &mut Value, is_of_source: bool) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| redact_data(item, is_of_source)),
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
                redact_data(field, is_of_source || name == "sources");
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_errors_and_keys_are_redacted() {
        let bundle = json!({
            "status": { "sources": { "users": { "error": "row secret", "queued": 7 } }, "snapshots": { "error": "disk full" } },
            "events": [{ "event": "source_rejected", "key": "secret", "reason": "secret" }],
        });
        let text = without_data(bundle).to_string();
        assert!(!text.contains("secret") && text.contains("disk full") && text.contains('7'), "{text}");
    }
}
