//! TLS for commands that are clients of a node.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rumour_transport::certificates::{self, OwnCertificate};
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;

use super::admin_client::tls::{Tls, read_authorities};
use super::{Failure, text_file};

/// The client certificate, for a port that requires one.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct ClientCertificate {
    /// Client certificate (PEM) for a port that requires one
    #[arg(long, env = "RUMOUR_CLIENT_CERT_FILE", value_name = "FILE", requires = "client_key_file")]
    client_cert_file: Option<PathBuf>,
    /// Private key (PEM) for --client-cert-file
    #[arg(long, env = "RUMOUR_CLIENT_KEY_FILE", value_name = "FILE", requires = "client_cert_file")]
    client_key_file: Option<PathBuf>,
}

impl ClientCertificate {
    pub(super) fn files(&self) -> Option<(&Path, &Path)> {
        self.client_cert_file.as_deref().zip(self.client_key_file.as_deref())
    }

    pub(super) fn identity(&self) -> Result<Option<Arc<CertifiedKey>>, Failure> {
        self.files().map(|(certificate, key)| read_identity(certificate, key)).transpose()
    }

    /// Returns a TLS config that trusts only the CAs in the file `authorities`.
    pub(super) fn config(&self, authorities: &Path) -> Result<Arc<ClientConfig>, Failure> {
        let tls = Tls { verifier: Some(read_authorities(authorities)?), identity: self.identity()? };
        tls.config().map(Arc::new).map_err(Failure::failed)
    }
}

/// Reads a client's certificate chain and private key.
pub(super) fn read_identity(certificate: &Path, key: &Path) -> Result<Arc<CertifiedKey>, Failure> {
    let certificate_pem = text_file::read_pem(certificate, "the client's certificate")?;
    let key_pem = text_file::read_pem(key, "the client's private key")?;
    let own = OwnCertificate::from_pem(certificate_pem.as_bytes(), key_pem.as_bytes()).map_err(|error| {
        Failure::failed(format!("cannot use {} with {}: {error}", certificate.display(), key.display()))
    })?;
    Ok(own.certified)
}

pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Failure> {
    certificates::authorities(text_file::read_pem(path, "the CA certificates")?.as_bytes())
        .map_err(|error| Failure::failed(format!("{}: {error}", path.display())))
}
