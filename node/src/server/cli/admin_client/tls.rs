//! TLS for the binary's HTTP clients.
//!
//! ureq does not accept a custom verifier, so this module provides its own connector. It accepts the same
//! certificates as the other ports and clients.

use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;

use rumour_transport::certificates::{self, Verifier};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, SignatureScheme, StreamOwned,
};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, Transport, TransportAdapter,
};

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

/// Returns the TLS error that made a request fail, if any.
pub(in crate::cli) fn cause(error: &ureq::Error) -> Option<&rustls::Error> {
    match error {
        ureq::Error::Rustls(error) => Some(error),
        ureq::Error::Io(error) => error.get_ref()?.downcast_ref(),
        _ => None,
    }
}

impl Tls {
    /// Builds the config for one TLS connection. This is done lazily so that plain HTTP works on a system
    /// without CA certificates.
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

impl<Tcp: Transport> Connector<Tcp> for Tls {
    type Out = Either<Tcp, TlsTransport>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        tcp: Option<Tcp>,
    ) -> Result<Option<Self::Out>, ureq::Error> {
        let tcp = match tcp {
            Some(tcp) if details.needs_tls() => tcp,
            plain => return Ok(plain.map(Either::A)),
        };
        let host = details.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let name =
            ServerName::try_from(host.to_owned()).map_err(|_| ureq::Error::Tls("invalid host name"))?;
        let session = ClientConnection::new(self.config()?.into(), name)?;
        let socket = TransportAdapter::new(tcp.boxed(), Arc::clone(&details.current_time));
        let buffers =
            LazyBuffers::new(details.config.input_buffer_size(), details.config.output_buffer_size());
        // The first write performs the handshake.
        Ok(Some(Either::B(TlsTransport { stream: StreamOwned::new(session, socket), buffers })))
    }
}

pub(in crate::cli) struct TlsTransport {
    stream: StreamOwned<ClientConnection, TransportAdapter>,
    buffers: LazyBuffers,
}

impl std::fmt::Debug for TlsTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TlsTransport")
    }
}

impl Transport for TlsTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, bytes: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        Ok(self.stream.write_all(&self.buffers.output()[..bytes])?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        let bytes = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(bytes);
        Ok(bytes > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}
