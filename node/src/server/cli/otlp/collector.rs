//! Sends one export request, and classifies the response as the OTLP/HTTP specification does.

use std::cmp::Reverse;
use std::io::Read;

use reqwest::blocking::{Client, Response};
use reqwest::header::{self, HeaderMap};
use reqwest::redirect::Policy;
use rumour_transport::certificates::explain;
use serde_json::Value;
use url::Url;

use crate::cli::admin_client::http;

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
    pub(super) client: Client,
}

/// Returns the redirects to follow. Others turn a POST into a GET, and another server must not receive the headers.
pub(super) fn redirects() -> Policy {
    Policy::custom(|attempt| {
        let is_same_server = attempt.previous().iter().all(|url| url.origin() == attempt.url().origin());
        let keeps_method = matches!(attempt.status().as_u16(), 307 | 308);
        if is_same_server && keeps_method && attempt.previous().len() <= REDIRECTS_LIMIT {
            attempt.follow()
        } else {
            attempt.stop()
        }
    })
}

impl Collector {
    /// The part of the URL that may be logged.
    pub(super) fn origin(&self) -> String {
        self.url.origin().ascii_serialization()
    }

    pub(super) fn send(&self, body: &str) -> Outcome {
        let request = self.client.post(self.url.clone()).header(header::CONTENT_TYPE, "application/json");
        match request.headers(self.headers.clone()).body(body.to_owned()).send() {
            Ok(response) => self.answered(response),
            Err(error) => self.unanswered(&error),
        }
    }

    fn unanswered(&self, error: &reqwest::Error) -> Outcome {
        let reason = self.loggable(&http::reason(error));
        let advice =
            "check the scheme, and OTEL_EXPORTER_OTLP_CERTIFICATE, _CLIENT_CERTIFICATE and _CLIENT_KEY";
        match http::tls_error(error) {
            Some(cause @ rustls::Error::InvalidCertificate(_)) => {
                Outcome::Failed(format!("its certificate {}; {advice}", explain(cause)))
            }
            Some(_) => Outcome::Failed(format!("{reason}; {advice}")),
            None if http::is_not_http(error) => {
                Outcome::Failed(format!("{reason}; is this the collector's OTLP/HTTP port, usually 4318?"))
            }
            None => Outcome::Retryable { reason, retry_after: None },
        }
    }

    fn answered(&self, response: Response) -> Outcome {
        let status = response.status();
        let retry_after = response.headers().get(header::RETRY_AFTER).and_then(|value| value.to_str().ok());
        let retry_after = retry_after.map(str::to_owned);
        // Read the body so that the connection can be reused. The status is valid even if reading fails.
        let reply = std::io::read_to_string(response.take(RESPONSE_BYTES_LIMIT)).unwrap_or_default();
        let reply: Value = serde_json::from_str(&reply).unwrap_or_default();
        let message =
            reply["message"].as_str().map_or_default(|message| format!(": {}", self.loggable(message)));
        let reason = format!("HTTP {status}{message}");
        match status.as_u16() {
            200..300 => self.accepted(&reply["partialSuccess"]),
            429 | 502 | 503 | 504 => Outcome::Retryable { reason, retry_after },
            300..400 => Outcome::Failed(format!("{reason}; configure the address that it redirects to")),
            _ => Outcome::Failed(reason),
        }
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
