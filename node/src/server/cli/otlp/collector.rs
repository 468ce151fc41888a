//! Sends one export request, and classifies the response as the OTLP/HTTP specification does.

use std::cmp::Reverse;

use rumour_transport::certificates::explain;
use serde_json::Value;
use ureq::Agent;
use ureq::http::{HeaderMap, header};
use url::Url;

use crate::cli::admin_client::tls;

const RESPONSE_BYTES_LIMIT: u64 = 1 << 20;
const MESSAGE_CHARS_LIMIT: usize = 300;
const REDIRECTS_LIMIT: usize = 5;
/// The minimum length of a word in a header value that is treated as a secret. Redacting shorter words would
/// garble messages.
const SECRET_BYTES_MIN: usize = 4;

pub(super) enum Outcome {
    /// A full or partial success, which must not be retried.
    Accepted {
        rejected: u64,
        message: String,
    },
    Retryable {
        reason: String,
        retry_after: Option<String>,
    },
    Failed(String),
}

/// A collector endpoint. It does not implement `Debug`, because the URL and the headers may contain secrets.
pub(super) struct Collector {
    pub(super) url: Url,
    pub(super) headers: HeaderMap,
    pub(super) agent: Agent,
}

impl Collector {
    /// The part of the URL that may be logged.
    pub(super) fn origin(&self) -> String {
        self.url.origin().ascii_serialization()
    }

    pub(super) fn send(&self, body: &str) -> Outcome {
        // At the trace level ureq logs every byte that it sends, headers included.
        let sent = tracing::dispatcher::with_default(&tracing::Dispatch::none(), || self.post(body));
        sent.unwrap_or_else(|error| {
            let reason = self.loggable(&error.to_string());
            if let Some(cause) = tls::cause(&error) {
                let is_of_certificate = matches!(cause, rustls::Error::InvalidCertificate(_));
                let reason = if is_of_certificate { format!("its certificate {}", explain(cause)) } else { reason };
                return Outcome::Failed(format!(
                    "{reason}; check the scheme, and OTEL_EXPORTER_OTLP_CERTIFICATE, _CLIENT_CERTIFICATE and _CLIENT_KEY"
                ));
            }
            match error {
                ureq::Error::Io(_)
                | ureq::Error::Timeout(_)
                | ureq::Error::HostNotFound
                | ureq::Error::ConnectionFailed
                | ureq::Error::ConnectProxyFailed(_) => Outcome::Retryable { reason, retry_after: None },
                _ => Outcome::Failed(format!("{reason}; is this the collector's OTLP/HTTP port, usually 4318?")),
            }
        })
    }

    fn post(&self, body: &str) -> Result<Outcome, ureq::Error> {
        let mut url = self.url.clone();
        for _ in 0..=REDIRECTS_LIMIT {
            let request = self.agent.post(url.as_str()).content_type("application/json");
            let request =
                self.headers.iter().fold(request, |request, (name, value)| request.header(name, value));
            let (head, mut reply) = request.send(body)?.into_parts();
            // Read the body so that the connection can be reused. The status is valid even if reading fails.
            let reply = reply.with_config().limit(RESPONSE_BYTES_LIMIT).read_to_vec().unwrap_or_default();
            let reply: Value = serde_json::from_slice(&reply).unwrap_or_default();
            let header = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
            let reason = || {
                let message =
                    reply["message"].as_str().map(|message| format!(": {}", self.loggable(message)));
                format!("HTTP {}{}", head.status, message.unwrap_or_default())
            };
            return Ok(match head.status.as_u16() {
                200..300 => self.accepted(&reply["partialSuccess"]),
                429 | 502 | 503 | 504 => Outcome::Retryable {
                    reason: reason(),
                    retry_after: header(header::RETRY_AFTER).map(str::to_owned),
                },
                // Other redirects turn a POST into a GET, and another server must not receive the headers.
                status @ 300..400 => match header(header::LOCATION).and_then(|to| url.join(to).ok()) {
                    Some(to) if matches!(status, 307 | 308) && to.origin() == url.origin() => {
                        url = to;
                        continue;
                    }
                    _ => Outcome::Failed(format!("{}; configure the address that it redirects to", reason())),
                },
                _ => Outcome::Failed(reason()),
            });
        }
        Err(ureq::Error::TooManyRedirects)
    }

    fn accepted(&self, partial: &Value) -> Outcome {
        // JSON for protobuf allows a 64-bit integer as a number or as a string.
        let count = &partial["rejectedSpans"];
        Outcome::Accepted {
            rejected: count.as_u64().or_else(|| count.as_str()?.parse().ok()).unwrap_or_default(),
            message: self.loggable(partial["errorMessage"].as_str().unwrap_or_default()),
        }
    }

    /// Truncates a message and redacts credentials, because a collector may quote the credentials that it
    /// rejects.
    fn loggable(&self, message: &str) -> String {
        let values = self.headers.values().filter_map(|value| str::from_utf8(value.as_bytes()).ok());
        let mut secrets: Vec<&str> =
            values.flat_map(str::split_whitespace).chain(self.url.password()).collect();
        secrets.retain(|secret| secret.len() >= SECRET_BYTES_MIN);
        secrets.sort_by_key(|secret| Reverse(secret.len()));
        let hidden = secrets.iter().fold(message.to_owned(), |text, secret| text.replace(secret, "(hidden)"));
        hidden.chars().take(MESSAGE_CHARS_LIMIT).collect()
    }
}
