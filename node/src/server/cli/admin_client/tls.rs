//! TLS for the binary's clients. They accept the same certificates as the node's ports.

use std::path::Path;
use std::sync::Arc;

use rumour_transport::certificates::{self, Verifier};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, SignatureScheme};

use crate::cli::{Failure, client_tls};

#[derive(Debug)]
pub(in crate::cli) struct Tls {
    /// The server certificate verifier. `None` trusts the system's CAs.
    pub(in crate::cli) verifier: Option<Arc<dyn ServerCertVerifier>>,
    pub(in crate::cli) identity: Option<Arc<CertifiedKey>>,
}

/// Returns a verifier that trusts only the CAs in this file.
pub(in crate::cli) fn read_authorities(path: &Path) -> Result<Arc<dyn ServerCertVerifier>, Failure> {
    Ok(Arc::new(Verifier::new(client_tls::certificates(path)?).map_err(Failure::failed)?))
}

/// Returns a verifier that trusts only a server with the key of a certificate in this file, under any host
/// name.
///
/// This is for the local node: its certificate is rarely valid for its listen address, and its settings do
/// not name the issuing CA.
pub(super) fn read_pinned(path: &Path) -> Result<Arc<dyn ServerCertVerifier>, Failure> {
    let algorithms = certificates::provider().signature_verification_algorithms;
    Ok(Arc::new(Pinned { certificates: client_tls::certificates(path)?, algorithms }))
}

impl Tls {
    pub(in crate::cli) fn config(&self) -> Result<ClientConfig, rustls::Error> {
        let provider = Arc::new(certificates::provider());
        let verifier: Arc<dyn ServerCertVerifier> = match &self.verifier {
            Some(verifier) => Arc::clone(verifier),
            None => Arc::new(rustls_platform_verifier::Verifier::new(Arc::clone(&provider))?),
        };
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        Ok(match self.identity.clone() {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
            None => builder.with_no_client_auth(),
        })
    }
}

#[derive(Debug)]
struct Pinned {
    certificates: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.certificates.iter().any(|pinned| pinned.as_ref() == presented.as_ref()) {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
