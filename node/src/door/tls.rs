//! TLS at a door, with a certificate that can be replaced while it serves.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::status::CertificateStatus;

/// Who takes longer holds a connection for nothing.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);
/// No certificate is good for longer.
const YEAR_9999: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(253_402_300_799));

/// What a door needs for TLS, as PEM texts.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsPem {
    /// The door's certificate, followed by those between it and its authority.
    pub certificate: String,
    /// Its private key.
    pub key: String,
    /// If given, clients must show a certificate of one of these authorities.
    pub client_ca: Option<String>,
}

impl std::fmt::Debug for TlsPem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsPem").finish_non_exhaustive()
    }
}

/// Why a [`TlsPem`] cannot be used. Nothing has changed then.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// No certificate can be read.
    #[error("the certificate file holds no certificate in PEM")]
    Certificate,
    /// No key can be read.
    #[error("the key file holds no private key in PEM, or one with a passphrase")]
    Key,
    /// No authority can be read.
    #[error("the file of authorities holds no certificate in PEM")]
    Authority,
    /// The two do not go together, or are of a kind that is not supported.
    #[error("the key does not go with the certificate: {0}")]
    Unusable(String),
}

/// TLS 1.2 and 1.3 for a door. Clones share the certificate.
#[derive(Debug, Clone)]
pub struct DoorTls(Arc<ArcSwap<Loaded>>);

#[derive(Debug)]
struct Loaded {
    config: Arc<ServerConfig>,
    expires_ms: u64,
    checks_clients: bool,
}

impl DoorTls {
    /// A certificate that has expired is taken too: the node's status warns of it.
    ///
    /// # Errors
    /// See [`TlsError`].
    pub fn new(pem: &TlsPem) -> Result<Self, TlsError> {
        Ok(Self(Arc::new(ArcSwap::from_pointee(Loaded::new(pem)?))))
    }

    /// New connections use these from now on, and those that are open stay.
    ///
    /// # Errors
    /// See [`TlsError`]; the former ones stay.
    pub fn renew(&self, pem: &TlsPem) -> Result<(), TlsError> {
        self.0.store(Arc::new(Loaded::new(pem)?));
        Ok(())
    }

    pub(crate) fn certificate(&self) -> CertificateStatus {
        CertificateStatus { expires_ms: self.0.load().expires_ms }
    }

    pub(crate) fn checks_clients(&self) -> bool {
        self.0.load().checks_clients
    }

    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let acceptor = TlsAcceptor::from(Arc::clone(&self.0.load().config));
        timeout(HANDSHAKE_LIMIT, acceptor.accept(stream)).await?
    }
}

impl Loaded {
    fn new(pem: &TlsPem) -> Result<Self, TlsError> {
        let unusable = |error: rustls::Error| TlsError::Unusable(error.to_string());
        let chain = certificates(&pem.certificate).ok_or(TlsError::Certificate)?;
        let key = PrivateKeyDer::from_pem_slice(pem.key.as_bytes()).map_err(|_| TlsError::Key)?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let clients = match &pem.client_ca {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(authorities) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(certificates(authorities).ok_or(TlsError::Authority)?);
                let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
                verifier.build().map_err(|_| TlsError::Authority)?
            }
        };
        let expires_ms = chain.iter().map(expiry).min().unwrap_or(YEAR_9999).as_secs() * 1_000;
        let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config =
            builder.map_err(unusable)?.with_client_cert_verifier(clients).with_single_cert(chain, key);
        Ok(Self {
            config: Arc::new(config.map_err(unusable)?),
            expires_ms,
            checks_clients: pem.client_ca.is_some(),
        })
    }
}

fn certificates(pem: &str) -> Option<Vec<CertificateDer<'static>>> {
    let all: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>().ok()?;
    (!all.is_empty()).then_some(all)
}

/// The library tells the end of a certificate only to who asks about a later time.
fn expiry(certificate: &CertificateDer<'_>) -> UnixTime {
    let verified = webpki::EndEntityCert::try_from(certificate).and_then(|certificate| {
        certificate
            .verify_for_usage(&[], &[], &[], YEAR_9999, webpki::KeyUsage::server_auth(), None, None)
            .map(drop)
    });
    match verified {
        Err(webpki::Error::CertExpired { not_after, .. }) => not_after,
        _ => YEAR_9999,
    }
}
