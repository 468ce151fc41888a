//! Code shared by the Redis port and the admin port: TLS, secrets and client limits.

mod admission;
mod failure_log;
mod secret;
mod tls;

use std::net::SocketAddr;
use std::sync::Arc;

use crate::replica::report::status::{DoorStatus, Status, warnings};
pub use admission::ClientLimits;
pub(crate) use admission::{Admission, ConnectionPermit};
#[cfg(feature = "redis")]
pub(crate) use failure_log::FailureLog;
pub(crate) use secret::SecretDigest;
pub use tls::{DoorTls, TlsError, TlsPem};

/// Returns a callback that adds a port to the node's status. Logs a warning immediately if the port is
/// unprotected.
pub(crate) fn status_reporter(
    name: &'static str,
    addr: SocketAddr,
    admission: Arc<Admission>,
    tls: Option<DoorTls>,
    asks_for_secret: impl Fn() -> bool + Send + 'static,
) -> impl Fn(&mut Status) + Send + 'static {
    tls.iter().for_each(|tls| tls.warn_about_certificate(name));
    let door = move || DoorStatus {
        addr: addr.to_string(),
        connections: admission.connections(),
        is_unprotected: !(addr.ip().to_canonical().is_loopback()
            || asks_for_secret()
            || tls.as_ref().is_some_and(DoorTls::checks_clients)),
        certificate: tls.as_ref().map(DoorTls::certificate),
    };
    if door().is_unprotected {
        let warning = warnings::unprotected(name);
        tracing::warn!(%addr, "{}. {}", warning.cause, warning.action);
    }
    move |status| _ = status.doors.insert(name.to_owned(), door())
}
