//! The JSON encoding of an export request.

use std::collections::BTreeMap;
use std::time::SystemTime;

use rumour::traces::{Span, SpanKind};
use serde_json::{Value, json};

/// A span with the time at which it ended.
pub(super) type Ended = (Span, SystemTime);

pub(super) fn body(resource: &BTreeMap<String, String>, spans: &[Ended]) -> String {
    let attributes: Value = resource.iter().map(|(key, value)| attribute(key, value)).collect();
    let scope =
        json!({ "scope": { "name": "rumour" }, "spans": spans.iter().map(encode).collect::<Value>() });
    json!({ "resourceSpans": [{ "resource": { "attributes": attributes }, "scopeSpans": [scope] }] })
        .to_string()
}

fn attribute(key: &str, value: &str) -> Value {
    json!({ "key": key, "value": { "stringValue": value } })
}

fn encode((span, ended): &Ended) -> Value {
    let ended = ended.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    json!({
        "traceId": format!("{:032x}", span.context.trace_id),
        "spanId": format!("{:016x}", span.context.span_id),
        "parentSpanId": span.parent_id.map_or_default(|id| format!("{id:016x}")),
        "name": span.name,
        "kind": match span.kind { SpanKind::Server => 2, SpanKind::Client => 3, _ => 1 },
        "startTimeUnixNano": ended.saturating_sub(span.took).as_nanos().to_string(),
        "endTimeUnixNano": ended.as_nanos().to_string(),
        "attributes": span.peer.iter().map(|peer| attribute("rumour.peer", peer.as_str())).collect::<Value>(),
        "status": span.error.as_ref().map_or(json!({}), |error| json!({ "code": 2, "message": error })),
    })
}
