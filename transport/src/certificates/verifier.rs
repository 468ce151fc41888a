//! Verifies the peer's certificate with webpki, and replaces webpki's vague errors with their causes.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};

use super::FileError;
use super::explanation::{refusal, unsupported_in_chain};
use super::fields::{Fields, Purpose};

/// Accepts the clients and servers whose certificates come from the given authorities.
///
/// Unlike plain webpki, it also accepts a self-signed CA certificate, as made by `openssl req -x509`, as the
/// end-entity certificate if exactly that certificate is among the authorities. This grants its holder
/// nothing new, because the same key could issue any certificate. Dates, usage, the server name and the
/// handshake signature are still checked.
#[derive(Debug)]
pub struct Verifier {
    authorities: Vec<CertificateDer<'static>>,
    clients: Arc<dyn ClientCertVerifier>,
    servers: Arc<WebPkiServerVerifier>,
}

impl Verifier {
    /// Trusts these authorities and no others.
    ///
    /// # Errors
    /// [`FileError::NoAuthority`] if none of them can be read.
    pub fn new(authorities: Vec<CertificateDer<'static>>) -> Result<Self, FileError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities.iter().cloned());
        let roots = Arc::new(roots);
        let provider = Arc::new(super::provider());
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let servers = WebPkiServerVerifier::builder_with_provider(roots, provider).build();
        let (clients, servers) = clients.ok().zip(servers.ok()).ok_or(FileError::NoAuthority)?;
        Ok(Self { authorities, clients, servers })
    }

    /// Turns webpki's result for a chain into the final result.
    fn review(
        &self,
        verdict: Result<(), Error>,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        let Some(fields) = Fields::parse(leaf) else { return verdict };
        // Report an unsupported key now, or it would fail later as a bad handshake signature.
        if let Some(problem) = fields.key_problem() {
            return Err(refusal(problem));
        }
        let Err(error) = verdict else { return Ok(()) };
        let is_listed = self.authorities.iter().any(|authority| authority.as_ref() == leaf.as_ref());
        if is_ca_used_as_leaf(&error) && fields.is_self_issued() {
            if !is_listed {
                return Err(CertificateError::UnknownIssuer.into());
            }
            // webpki has already checked the dates at this point, but does not guarantee that order of
            // checks.
            if (fields.not_before()..=fields.not_after()).contains(&now) {
                return fields.usage_problem(purpose).map(refusal).map_or(Ok(()), Err);
            }
        }
        let problem = match &error {
            Error::InvalidCertificate(
                CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYetContext { .. }
                | CertificateError::NotValidForNameContext { .. }
                | CertificateError::InvalidPurposeContext { .. },
            ) => None,
            Error::InvalidCertificate(CertificateError::UnknownIssuer) if is_listed => Some(
                "is itself in the CA file, in place of the authority that issued it: put the issuer's \
                 certificate there"
                    .to_owned(),
            ),
            _ => unsupported_in_chain(leaf, intermediates, &self.authorities),
        };
        Err(problem.map_or(error, refusal))
    }
}

fn is_ca_used_as_leaf(error: &Error) -> bool {
    matches!(error, Error::InvalidCertificate(CertificateError::Other(OtherError(other)))
        if matches!(other.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)))
}

/// Implements the methods common to both verifier traits by delegating to the verifier in the given field.
macro_rules! delegate_signatures {
    ($inner:ident) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.$inner.verify_tls12_signature(message, certificate, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.$inner.verify_tls13_signature(message, certificate, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.$inner.supported_verify_schemes()
        }
    };
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verdict = self.clients.verify_client_cert(leaf, intermediates, now).map(drop);
        self.review(verdict, leaf, intermediates, Purpose::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    delegate_signatures!(clients);
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verdict =
            self.servers.verify_server_cert(leaf, intermediates, name, ocsp_response, now).map(drop);
        self.review(verdict, leaf, intermediates, Purpose::Server, now)?;
        // For a self-signed authority, webpki fails before it checks the server name.
        rustls::client::verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    delegate_signatures!(servers);
}
