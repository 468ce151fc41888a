//! `sslmode` and `sslrootcert` as libpq defines them. Where libpq would silently skip a check, this module
//! returns an error.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use rumour_transport::certificates::{self, OwnCertificate, Verifier, authorities};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use super::settings::{Parameters, in_home};

/// The `sslrootcert` that stands for the operating system's roots.
const SYSTEM: &str = "system";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// TLS settings. Certificates and the key are paths or PEM text.
#[derive(Clone)]
pub(super) struct Tls {
    pub(super) mode: Mode,
    root: Option<String>,
    certificate: Option<String>,
    key: Option<String>,
}

impl Tls {
    pub(super) fn new(given: &Parameters) -> Result<Self, String> {
        let [root, certificate, key] =
            ["sslrootcert", "sslcert", "sslkey"].map(|name| given.get(name).cloned());
        let is_system = root.as_deref() == Some(SYSTEM);
        let mode = match given.get("sslmode").map(|mode| mode.to_ascii_lowercase()).as_deref() {
            None if is_system => Mode::VerifyFull,
            Some("verify-full") => Mode::VerifyFull,
            Some(_) if is_system => {
                return Err(
                    "sslrootcert=system needs sslmode=verify-full: anyone can get a public certificate"
                        .into(),
                );
            }
            Some("disable") => Mode::Disable,
            Some("allow") => Mode::Allow,
            None | Some("prefer") => Mode::Prefer,
            Some("require") => Mode::Require,
            Some("verify-ca") => Mode::VerifyCa,
            Some(other) => {
                return Err(format!(
                    "the URL's sslmode or PGSSLMODE is {other:?}: use disable, allow, prefer, require, verify-ca or verify-full"
                ));
            }
        };
        Ok(Self { mode, root, certificate, key })
    }

    /// Builds the TLS configuration. Reads the files on every call, so that new connections use renewed
    /// certificates.
    pub(super) fn config(&self) -> Result<Arc<ClientConfig>, String> {
        let provider = certificates::provider();
        let verifier = ModeVerifier {
            roots: self.roots()?,
            checks_name: self.mode == Mode::VerifyFull,
            algorithms: provider.signature_verification_algorithms,
        };
        let builder = ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let Some(chain) = read("sslcert", self.certificate.as_deref(), "postgresql.crt")? else {
            return Ok(builder.with_no_client_auth().into());
        };
        let key = read("sslkey", self.key.as_deref(), "postgresql.key")?;
        let own = OwnCertificate::from_pem(&chain, &key.ok_or("sslcert needs an sslkey")?);
        let own = own.map_err(|error| format!("cannot use sslcert and sslkey: {error}"))?;
        Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own.certified))).into())
    }

    /// Loads the root certificates. As in libpq, roots that are present are used in every mode.
    fn roots(&self) -> Result<Option<Verifier>, String> {
        let unusable = |error| format!("cannot use sslrootcert: {error}");
        let file = match self.root.as_deref() {
            Some(SYSTEM) => None,
            given => read("sslrootcert", given, "root.crt")?,
        };
        let listed = if let Some(pem) = file {
            authorities(&pem).map_err(unusable)?
        } else if self.mode == Mode::VerifyFull {
            // libpq requires `sslrootcert=system` to use the system roots. They are safe without it here,
            // because the host name is checked.
            rustls_native_certs::load_native_certs().certs
        } else if self.mode == Mode::VerifyCa {
            return Err("this sslmode needs root certificates: add sslrootcert=FILE to the URL, \
                        or sslmode=verify-full&sslrootcert=system for a public authority"
                .into());
        } else {
            return Ok(None);
        };
        if let Some(path) = in_home(".postgresql/root.crl") {
            return Err(format!("revocation lists are not supported: remove {}", path.display()));
        }
        Verifier::new(listed).map(Some).map_err(unusable)
    }
}

/// Returns the PEM text of a parameter, or else that of its default file in `~/.postgresql`.
fn read(parameter: &str, given: Option<&str>, default: &str) -> Result<Option<Vec<u8>>, String> {
    if let Some(pem) = given.filter(|given| given.contains("-----BEGIN")) {
        return Ok(Some(pem.into()));
    }
    let path = given.map(PathBuf::from).or_else(|| in_home(&format!(".postgresql/{default}")));
    let read = |path: PathBuf| {
        fs::read(&path).map_err(|error| format!("cannot read {parameter} {}: {error}", path.display()))
    };
    path.map(read).transpose()
}

/// A certificate verifier that performs the checks that the mode requires.
#[derive(Debug)]
struct ModeVerifier {
    /// Without roots the connection is encrypted, and the server is not authenticated.
    roots: Option<Verifier>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ModeVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(roots) = &self.roots else { return Ok(ServerCertVerified::assertion()) };
        match roots.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            // The name is checked last, after the chain.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if !self.checks_name => Ok(ServerCertVerified::assertion()),
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
