//! Rate-limited logging of the reasons why clients fail to connect. Clients cannot raise the rate.

use std::io::{self, ErrorKind};
use std::time::Duration;

use rumour_transport::certificates::explain;
use rustls::{AlertDescription, Error};
use tokio::time::Instant;

const WINDOW: Duration = Duration::from_secs(60);
const LINES_PER_WINDOW: usize = 10;

/// A limiter that logs each cause at most once a minute, so that one client in a retry loop does not hide the
/// others.
#[derive(Debug, Default)]
pub(crate) struct FailureLog {
    window_ends: Option<Instant>,
    logged: Vec<String>,
    unlogged: u64,
}

impl FailureLog {
    /// Counts a failure. If it should be logged, returns the number of failures suppressed since the last log
    /// line.
    pub(crate) fn record(&mut self, cause: &str, now: Instant) -> Option<u64> {
        if self.window_ends.is_none_or(|end| now >= end) {
            self.window_ends = Some(now + WINDOW);
            self.logged.clear();
        }
        if self.logged.len() >= LINES_PER_WINDOW || self.logged.iter().any(|logged| logged == cause) {
            self.unlogged += 1;
            return None;
        }
        self.logged.push(cause.to_owned());
        Some(std::mem::take(&mut self.unlogged))
    }
}

/// Returns the cause of a failed handshake and how to fix it.
pub(super) fn handshake_cause(error: &io::Error) -> String {
    let Some(error) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
        return match error.kind() {
            ErrorKind::TimedOut => "the client did not finish the handshake in time".to_owned(),
            _ => "the client closed the connection: check that it trusts this port's certificate".to_owned(),
        };
    };
    match error {
        Error::InvalidCertificate(_) => format!("the client's certificate {}", explain(error)),
        Error::NoCertificatesPresented => "the client sent no certificate: give it one from an authority in the CA file. Clients also withhold one whose key is not supported (P-521, Ed448, RSA-PSS)".to_owned(),
        Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType) => {
            "the client does not use TLS: enable it in the client (`--tls`, `rediss://` or \
             `https://`)".to_owned()
        }
        Error::AlertReceived(AlertDescription::UnknownCA) => "the client does not trust this port's \
            certificate: give it the CA certificate, and add any intermediate certificates to the \
            certificate file".to_owned(),
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "this port's certificate has expired or is not valid yet according to the client's clock: renew \
             it".to_owned()
        }
        Error::AlertReceived(alert) => format!(
            "the client aborted the handshake ({alert:?}): check that it accepts this port's certificate, \
             and uses a name in its subjectAltName"
        ),
        Error::PeerIncompatible(why) => format!(
            "the client has no TLS version, cipher or signature algorithm in common with this port ({why:?}): it needs TLS 1.3, or 1.2 with ECDHE"
        ),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_ten_causes_per_minute_and_counts_the_rest() {
        let (mut log, now) = (FailureLog::default(), Instant::now());
        assert_eq!((0..100).filter_map(|cause| log.record(&cause.to_string(), now)).count(), 10);
        assert_eq!(log.record("0", now + WINDOW), Some(90));
        assert_eq!(log.record("0", now + WINDOW), None);
    }
}
