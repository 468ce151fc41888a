//! TLS for a port, with a certificate that can be replaced while the port is serving.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rumour_transport::certificates::{self, FileError, OwnCertificate, Verifier};
use rustls::ServerConfig;
use rustls::pki_types::UnixTime;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::SingleCertAndKey;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::failure_log::{self, FailureLog};
use crate::base::lock_order::Mutex;
use crate::replica::report::status::CertificateStatus;

/// The handshake timeout, which stops slow clients from occupying connections.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The TLS material of a port, as PEM text.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsPem {
    /// The port's certificate and any intermediate ones, in any order.
    pub certificate: String,
    /// The certificate's private key.
    pub key: String,
    /// If set, clients must present a certificate issued by one of these authorities.
    pub client_ca: Option<String>,
}

impl std::fmt::Debug for TlsPem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsPem").finish_non_exhaustive()
    }
}

/// The reason why a [`TlsPem`] cannot be used. The error leaves the previous state unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// No certificate can be read.
    #[error("the certificate file contains no PEM certificate")]
    Certificate,
    /// No key can be read.
    #[error("the key file contains no PEM private key")]
    Key,
    /// No authority can be read.
    #[error("the CA file contains no PEM certificate")]
    Authority,
    /// The files cannot be used for another reason. The text gives the reason and the fix.
    #[error("{0}")]
    Unusable(String),
}

impl TlsError {
    fn of_file(error: FileError) -> Self {
        match error {
            FileError::NoCertificate => Self::Certificate,
            FileError::NoKey => Self::Key,
            FileError::NoAuthority => Self::Authority,
            FileError::KeyMismatch => Self::Unusable(error.to_string()),
            FileError::Unusable(why) => Self::Unusable(why),
        }
    }
}

/// TLS 1.2 and 1.3 for a port. Clones share the certificate.
#[derive(Debug, Clone)]
pub struct DoorTls(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    loaded: ArcSwap<Loaded>,
    log: Mutex<FailureLog>,
}

#[derive(Debug)]
struct Loaded {
    config: Arc<ServerConfig>,
    expires_ms: u64,
    checks_clients: bool,
    /// The reason why some clients will refuse the certificate, if any.
    problem: Option<String>,
}

impl DoorTls {
    /// Loads the TLS material. An expired certificate is accepted, and the node's status warns about it.
    ///
    /// # Errors
    /// See [`TlsError`].
    pub fn new(pem: &TlsPem) -> Result<Self, TlsError> {
        let loaded = ArcSwap::from_pointee(Loaded::new(pem).map_err(TlsError::of_file)?);
        Ok(Self(Arc::new(Shared { loaded, log: Mutex::default() })))
    }

    /// Replaces the TLS material for new connections. Open connections are unaffected.
    ///
    /// # Errors
    /// See [`TlsError`]. On error, the previous material stays in use.
    pub fn renew(&self, pem: &TlsPem) -> Result<(), TlsError> {
        self.0.loaded.store(Arc::new(Loaded::new(pem).map_err(TlsError::of_file)?));
        self.warn_about_certificate("new");
        Ok(())
    }

    pub(crate) fn certificate(&self) -> CertificateStatus {
        CertificateStatus { expires_ms: self.0.loaded.load().expires_ms }
    }

    pub(crate) fn checks_clients(&self) -> bool {
        self.0.loaded.load().checks_clients
    }

    /// Logs why some clients will refuse the certificate, if they will. `which` is a word that identifies it.
    pub(super) fn warn_about_certificate(&self, which: &str) {
        if let Some(problem) = &self.0.loaded.load().problem {
            tracing::warn!("some clients will refuse the {which} certificate, which {problem}");
        }
    }

    /// Performs the handshake, and logs the cause if it fails.
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let port = stream.local_addr()?.port();
        let client = stream.peer_addr()?;
        let mut has_sent = false;
        let handshake = async {
            has_sent = stream.peek(&mut [0]).await? > 0;
            let acceptor = TlsAcceptor::from(Arc::clone(&self.0.loaded.load().config));
            acceptor.accept(stream).await
        };
        let accepted = timeout(HANDSHAKE_TIMEOUT, handshake).await.unwrap_or_else(|late| Err(late.into()));
        // Health checks connect and send nothing.
        if has_sent && let Err(error) = &accepted {
            let cause = failure_log::handshake_cause(error);
            let due = self.0.log.lock().record(&cause, Instant::now());
            if let Some(unlogged) = due {
                tracing::warn!(port, %client, unlogged, "a TLS handshake failed: {cause}");
            }
        }
        accepted
    }
}

impl Loaded {
    fn new(pem: &TlsPem) -> Result<Self, FileError> {
        let own = OwnCertificate::from_pem(pem.certificate.as_bytes(), pem.key.as_bytes())?;
        let clients = match &pem.client_ca {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(pem) => Arc::new(Verifier::new(certificates::authorities(pem.as_bytes())?)?),
        };
        let config = ServerConfig::builder_with_provider(Arc::new(certificates::provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| FileError::Unusable(error.to_string()))?
            .with_client_cert_verifier(clients)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&own.certified))));
        Ok(Self {
            config: Arc::new(config),
            expires_ms: own.expires_ms(),
            checks_clients: pem.client_ca.is_some(),
            problem: own.server_problem(UnixTime::now()),
        })
    }
}
