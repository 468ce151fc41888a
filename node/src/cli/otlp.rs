//! Sends spans to a collector of OpenTelemetry, as OTLP over HTTP with JSON.
//!
//! The spans are whole when they come here, so of its libraries only the encoding would be used.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, SystemTime};

use rumour::traces::{Span, SpanKind, SpanSink};
use serde_json::{Value, json};
use ureq::tls::{RootCerts, TlsConfig};

use super::Failure;

/// Spans that wait at most; further ones are lost, and no client waits for the collector.
const WAITING_LIMIT: usize = 8_192;
const BATCH_LIMIT: usize = 1_024;
const GATHERING: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(10);

/// Spans that the collector has not got.
static LOST: AtomicU64 = AtomicU64::new(0);

pub(super) fn lost() -> u64 {
    LOST.load(Relaxed)
}

#[derive(Debug)]
pub(super) struct Exporter(SyncSender<(Span, SystemTime)>);

impl Exporter {
    pub(super) fn start(url: &str, node: &str) -> Result<Arc<Self>, Failure> {
        let parsed = url::Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let mut url = parsed.ok_or_else(|| {
            Failure::usage("--otlp takes the address of a collector, such as http://127.0.0.1:4318")
        })?;
        if url.path() == "/" {
            url.set_path("/v1/traces");
        }
        let attributes = [
            ("service.name", "rumour"),
            ("service.instance.id", node),
            ("service.version", env!("CARGO_PKG_VERSION")),
        ];
        let (resource, (sender, spans)) =
            (json!({ "attributes": attributes.map(attribute) }), sync_channel(WAITING_LIMIT));
        std::thread::Builder::new()
            .name("otlp".into())
            .spawn(move || export(url.as_str(), &resource, &spans))
            .map_err(Failure::failed)?;
        Ok(Arc::new(Self(sender)))
    }
}

impl SpanSink for Exporter {
    #[expect(clippy::disallowed_methods, reason = "a span needs microseconds, and decides nothing")]
    fn take(&self, span: Span) {
        if self.0.try_send((span, SystemTime::now())).is_err() {
            LOST.fetch_add(1, Relaxed);
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "a thread of its own, outside the node")]
fn export(url: &str, resource: &Value, waiting: &Receiver<(Span, SystemTime)>) {
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let config =
        ureq::Agent::config_builder().tls_config(tls.root_certs(RootCerts::PlatformVerifier).build());
    let (agent, mut is_failing): (ureq::Agent, _) =
        (config.timeout_global(Some(TIMEOUT)).build().into(), false);
    while let Ok(first) = waiting.recv() {
        let spans: Vec<Value> =
            [first].into_iter().chain(waiting.try_iter()).take(BATCH_LIMIT).map(encode).collect();
        let body = json!({ "resourceSpans": [{ "resource": resource, "scopeSpans": [{ "scope": { "name": "rumour" }, "spans": spans }] }] });
        let sent = agent.post(url).content_type("application/json").send(body.to_string());
        if let Err(error) = &sent {
            LOST.fetch_add(spans.len() as u64, Relaxed);
            if !is_failing {
                tracing::warn!(%error, "spans are lost until the collector at --otlp takes them");
            }
        }
        is_failing = sent.is_err();
        if spans.len() < BATCH_LIMIT {
            std::thread::sleep(GATHERING);
        }
    }
}

fn attribute((key, value): (&str, &str)) -> Value {
    json!({ "key": key, "value": { "stringValue": value } })
}

fn encode((span, ended): (Span, SystemTime)) -> Value {
    let ended = ended.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    json!({
        "traceId": format!("{:032x}", span.context.trace_id),
        "spanId": format!("{:016x}", span.context.span_id),
        "parentSpanId": span.parent_id.map(|id| format!("{id:016x}")).unwrap_or_default(),
        "name": span.name,
        "kind": match span.kind { SpanKind::Server => 2, SpanKind::Client => 3, _ => 1 },
        "startTimeUnixNano": ended.saturating_sub(span.took).as_nanos().to_string(),
        "endTimeUnixNano": ended.as_nanos().to_string(),
        "attributes": span.peer.iter().map(|peer| attribute(("rumour.peer", peer.as_str()))).collect::<Value>(),
        "status": span.error.map_or(json!({}), |error| json!({ "code": 2, "message": error })),
    })
}
