//! Explains why a certificate was rejected and how to fix it. Each text continues a sentence that begins like
//! "the client's certificate".

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, ExtendedKeyPurpose, OtherError};

use super::fields::{Fields, Purpose};

pub(super) const NO_NAMES: &str = "has no subjectAltName, and its common name is ignored: issue one with the \
    extension `subjectAltName=DNS:NAME,IP:ADDRESS`";
const VERSION_1: &str = "is X.509 version 1, which `openssl x509 -req` makes without extensions: sign it again with `-extfile FILE`, where FILE has the line `subjectAltName=DNS:NAME`";

/// Maximum chain length that webpki follows.
const CHAIN_LIMIT: usize = 8;

/// A cause for which rustls has no error of its own.
#[derive(thiserror::Error)]
#[error("{0}")]
struct Problem(String);

// rustls displays a foreign error through `Debug`.
impl fmt::Debug for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the certificate {}", self.0)
    }
}

pub(super) fn refusal(problem: String) -> rustls::Error {
    CertificateError::Other(OtherError(Arc::new(Problem(problem)))).into()
}

/// Returns the cause of a certificate error and its fix, worded to follow a subject like "the client's
/// certificate".
#[must_use]
pub fn explain(error: &rustls::Error) -> String {
    let rustls::Error::InvalidCertificate(error) = error else { return format!("is refused: {error}") };
    match error {
        CertificateError::UnknownIssuer => "is not issued by an authority in the CA file: add its authority there, or its intermediate certificates to the certificate file".to_owned(),
        CertificateError::BadSignature => "comes with a signature that does not verify: check that its private key is the right one, and that the CA file has its authority and not another of the same name".to_owned(),
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("or one in its chain expired at {}: renew it", date(*not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => not_valid_yet(*not_before),
        CertificateError::InvalidPurposeContext { required: ExtendedKeyPurpose::ClientAuth, .. } => {
            Purpose::Client.problem()
        }
        CertificateError::InvalidPurposeContext { .. } => Purpose::Server.problem(),
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => NO_NAMES.to_owned(),
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "is not for {} but for {}: use one of those names, or add this one to its subjectAltName",
            expected.to_str(),
            presented.join(", ").replace(char::is_control, " "),
        ),
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => "has a signature in its chain that is not supported, such as SHA-1 or P-521: use SHA-256 with a P-256 or RSA key".to_owned(),
        CertificateError::Other(OtherError(other)) => match (other.downcast_ref(), other.downcast_ref()) {
            (Some(Problem(problem)), _) => problem.clone(),
            (_, Some(webpki::Error::UnsupportedCertVersion)) => VERSION_1.to_owned(),
            (_, Some(webpki::Error::CaUsedAsEndEntity)) => "is a CA certificate (CA:TRUE): issue one with \
                `basicConstraints=CA:FALSE`".to_owned(),
            (_, Some(webpki::Error::EndEntityUsedAsCa)) => "has an issuer that is not an authority: issue that one with `basicConstraints=CA:TRUE`".to_owned(),
            (_, Some(webpki::Error::UnsupportedCriticalExtension)) => "has a critical extension that is not supported: issue one in which it is not critical".to_owned(),
            _ => format!("is refused: {other}"),
        },
        other => format!("is refused: {other}"),
    }
}

pub(super) fn not_valid_yet(not_before: UnixTime) -> String {
    format!("is not valid before {}: wait, or correct the clock", date(not_before))
}

pub(crate) fn version_problem(der: &[u8]) -> Option<String> {
    Fields::parse(der)?.is_version_1().then(|| VERSION_1.to_owned())
}

/// Describes the first version, key or signature that webpki does not support in the chain from `leaf` to an
/// authority.
pub(super) fn unsupported_in_chain(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'_>],
) -> Option<String> {
    let mut current: &[u8] = leaf;
    for depth in 0..CHAIN_LIMIT {
        let fields = Fields::parse(current)?;
        let is_issuer = |der: &&[u8]| Fields::parse(der).is_some_and(|other| other.is_issuer_of(&fields));
        let authority = authorities.iter().map(AsRef::as_ref).find(is_issuer);
        let issuer = authority.or_else(|| intermediates.iter().map(AsRef::as_ref).find(is_issuer));
        if depth > 0 && authority.is_none() && fields.is_self_issued() {
            // The chain ends in a root that is not trusted, whatever its algorithms.
            return None;
        }
        let issuer_problem =
            || Some(format!("has an issuer that {}", Fields::parse(issuer?)?.key_problem()?));
        let problem = version_problem(current)
            .or_else(|| fields.key_problem())
            .or_else(issuer_problem)
            .or_else(|| fields.signature_problem());
        match problem {
            Some(problem) if depth > 0 => {
                return Some(format!("has an intermediate certificate that {problem}"));
            }
            None if authority.is_none() => current = issuer?,
            problem => return problem,
        }
    }
    None
}

fn date(time: UnixTime) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(time.as_secs())).to_string()
}
