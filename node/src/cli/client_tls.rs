//! TLS for commands that are clients of a node.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use super::{Failure, text_file};

/// For a door that asks for a certificate.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct ClientCertificate {
    /// Certificate (PEM) to show to a port that asks for one
    #[arg(long, env = "RUMOUR_CLIENT_CERT_FILE", value_name = "FILE", requires = "client_key_file")]
    client_cert_file: Option<PathBuf>,
    /// Private key (PEM) of that certificate
    #[arg(long, env = "RUMOUR_CLIENT_KEY_FILE", value_name = "FILE", requires = "client_cert_file")]
    client_key_file: Option<PathBuf>,
}

impl ClientCertificate {
    pub(super) fn files(&self) -> Option<(&Path, &Path)> {
        self.client_cert_file.as_deref().zip(self.client_key_file.as_deref())
    }

    /// Trusts the authorities in this file, and no others.
    pub(super) fn config(&self, authorities: &Path) -> Result<Arc<ClientConfig>, Failure> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(authorities)?);
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let builder = builder
            .with_safe_default_protocol_versions()
            .map_err(Failure::failed)?
            .with_root_certificates(roots);
        let Some((certificate, key)) = self.files() else { return Ok(builder.with_no_client_auth().into()) };
        let pem = text_file::read(key, "the key of the client's certificate")?;
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| no_key(key))?;
        builder.with_client_auth_cert(certificates(certificate)?, key).map(Arc::new).map_err(Failure::failed)
    }
}

pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let all: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(text_file::read(path, "certificates")?.as_bytes()).collect();
    all.ok()
        .filter(|all| !all.is_empty())
        .ok_or_else(|| Failure::failed(format!("{} holds no certificate in PEM", path.display())))
}

pub(super) fn no_key(path: &Path) -> Failure {
    Failure::failed(format!("{} holds no private key in PEM", path.display()))
}
