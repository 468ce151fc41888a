//! Reads and verifies certificates from PEM files, and explains why a certificate cannot be used.
//!
//! The `rumour` crate uses this for its ports and clients too, so that a mistake gets the same message everywhere. It is not part of
//! the public API.

mod algorithms;
mod explanation;
mod fields;
mod pem;
mod provider;
mod verifier;

use std::sync::Arc;

use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::CertifiedKey;

pub use explanation::explain;
pub(crate) use explanation::version_problem;
pub use fields::prepare_parser;
use fields::{Fields, Purpose};
pub use provider::provider;
pub use verifier::Verifier;

/// Why a certificate, key or CA file cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    /// The certificate file contains no recognisable certificate.
    #[error("the certificate file contains no PEM certificate")]
    NoCertificate,
    /// The key file contains no recognisable private key.
    #[error("the key file contains no PEM private key")]
    NoKey,
    /// The CA file contains no recognisable certificate.
    #[error("the CA file contains no PEM certificate")]
    NoAuthority,
    /// No certificate in the file matches the private key.
    #[error("the private key does not belong to the certificate: give the pair that was issued together")]
    KeyMismatch,
    /// Any other cause. The text includes the fix.
    #[error("{0}")]
    Unusable(String),
}

/// A certificate, the chain to its authority, and its private key.
#[derive(Debug)]
pub struct OwnCertificate {
    /// The chain and signing key. The chain starts with the key's certificate, and each following certificate
    /// is the issuer of the previous one.
    pub certified: Arc<CertifiedKey>,
    /// The private key as it was read.
    pub key: PrivateKeyDer<'static>,
}

impl OwnCertificate {
    /// Reads a certificate file, which may list its chain in any order, and a key file. Both may be the same file.
    ///
    /// # Errors
    /// See [`FileError`].
    pub fn from_pem(certificate: &[u8], key: &[u8]) -> Result<Self, FileError> {
        let mut rest =
            pem::certificates(certificate, "the certificate file")?.ok_or(FileError::NoCertificate)?;
        let key = pem::private_key(key)?.ok_or(FileError::NoKey)?;
        let first = rest.iter().find_map(|der| Fields::parse(der)).ok_or(FileError::NoCertificate)?;
        let signer =
            any_supported_type(&key).map_err(|_| FileError::Unusable(first.key_kind().signing_problem()))?;
        // rustls can compare the keys too, but only in certificates of version 3.
        let public_key = signer.public_key().ok_or(FileError::NoKey)?;
        let own = position(&rest, |fields| fields.has_public_key(&public_key));
        let mut chain = vec![rest.remove(own.ok_or(FileError::KeyMismatch)?)];
        while let Some(last) = chain.last().and_then(|der| Fields::parse(der))
            && let Some(issuer) = position(&rest, |fields| fields.is_issuer_of(&last))
        {
            chain.push(rest.remove(issuer));
        }
        chain.append(&mut rest);
        Ok(Self { certified: Arc::new(CertifiedKey::new(chain, signer)), key })
    }

    /// Returns the earliest expiry of any certificate in the chain, in Unix milliseconds.
    #[must_use]
    pub fn expires_ms(&self) -> u64 {
        let all = self.certified.cert.iter().filter_map(|der| Fields::parse(der));
        all.map(|fields| fields.not_after().as_secs() * 1_000).min().unwrap_or_default()
    }

    /// Returns why some clients would reject this as a server certificate, as the rest of a sentence about
    /// it. Does not check expiry.
    #[must_use]
    pub fn server_problem(&self, now: UnixTime) -> Option<String> {
        let own = Fields::parse(self.certified.cert.first()?)?;
        version_problem(self.certified.cert.first()?)
            .or_else(|| own.usage_problem(Purpose::Server))
            .or_else(|| (!own.has_alternative_names()).then(|| explanation::NO_NAMES.to_owned()))
            .or_else(|| (now < own.not_before()).then(|| explanation::not_valid_yet(own.not_before())))
            .or_else(|| if own.is_self_issued() { None } else { own.signature_problem() })
    }
}

/// Reads a CA file. A bundle may include unusable authorities, as long as at least one is usable.
///
/// # Errors
/// See [`FileError`].
pub fn authorities(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let all = pem::certificates(pem, "the CA file")?.ok_or(FileError::NoAuthority)?;
    let problems: Option<Vec<String>> =
        all.iter().filter_map(|der| Fields::parse(der)).map(|fields| fields.key_problem()).collect();
    match problems.as_deref() {
        None => Ok(all),
        Some([]) => Err(FileError::NoAuthority),
        Some([problem, ..]) => Err(FileError::Unusable(format!("the authority in the CA file {problem}"))),
    }
}

fn position(all: &[CertificateDer<'_>], is_wanted: impl Fn(&Fields<'_>) -> bool) -> Option<usize> {
    all.iter().position(|der| Fields::parse(der).is_some_and(|fields| is_wanted(&fields)))
}
