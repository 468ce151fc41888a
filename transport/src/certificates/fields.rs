//! The fields of an X.509 certificate that webpki does not expose, or refuses to read in version 1. Nothing here checks a signature.

use std::time::Duration;

use rustls::pki_types::UnixTime;
use x509_parser::prelude::{
    ASN1Time, ExtendedKeyUsage, FromDer, X509Certificate, X509Extension, X509Version, parse_x509_certificate,
};

use super::algorithms::{KeyKind, signature_problem};

/// The role of a certificate's holder in a handshake.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Server,
    Client,
}

impl Purpose {
    /// Returns the rest of a sentence about a certificate that is not valid for this purpose.
    pub(super) fn problem(self) -> String {
        let name = match self {
            Self::Server => "serverAuth",
            Self::Client => "clientAuth",
        };
        format!("is for another purpose (its extendedKeyUsage lacks {name}): issue one that includes it")
    }
}

pub(super) struct Fields<'a>(X509Certificate<'a>);

impl<'a> Fields<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let (rest, certificate) = parse_x509_certificate(der).ok()?;
        rest.is_empty().then_some(Self(certificate))
    }

    pub(super) fn is_version_1(&self) -> bool {
        self.0.version() == X509Version::V1
    }

    pub(super) fn is_issuer_of(&self, other: &Fields<'_>) -> bool {
        self.0.subject().as_raw() == other.0.issuer().as_raw()
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.is_issuer_of(self)
    }

    pub(super) fn not_before(&self) -> UnixTime {
        unix_time(self.0.validity().not_before)
    }

    pub(super) fn not_after(&self) -> UnixTime {
        unix_time(self.0.validity().not_after)
    }

    /// Returns whether the certificate is for this encoded `SubjectPublicKeyInfo`.
    pub(super) fn has_public_key(&self, key: &[u8]) -> bool {
        self.0.public_key().raw == key
    }

    pub(super) fn has_alternative_names(&self) -> bool {
        !matches!(self.0.subject_alternative_name(), Ok(None))
    }

    pub(super) fn key_kind(&self) -> KeyKind {
        KeyKind::of(self.0.public_key())
    }

    /// Returns why signatures by this certificate's key cannot be verified.
    pub(super) fn key_problem(&self) -> Option<String> {
        self.key_kind().verifying_problem()
    }

    /// Returns why the issuer's signature cannot be verified.
    pub(super) fn signature_problem(&self) -> Option<String> {
        signature_problem(&self.0.signature)
    }

    /// Returns why the usage extensions forbid this purpose. An unreadable extension allows nothing.
    pub(super) fn usage_problem(&self, purpose: Purpose) -> Option<String> {
        let lists_purpose = |listed: &ExtendedKeyUsage<'_>| match purpose {
            Purpose::Server => listed.server_auth,
            Purpose::Client => listed.client_auth,
        };
        if !self
            .0
            .extended_key_usage()
            .is_ok_and(|found| found.is_none_or(|found| lists_purpose(found.value)))
        {
            return Some(purpose.problem());
        }
        let may_sign =
            self.0.key_usage().is_ok_and(|found| found.is_none_or(|found| found.value.digital_signature()));
        let problem =
            "may not sign handshakes (its keyUsage lacks digitalSignature): issue one that includes it";
        (!may_sign).then(|| problem.to_owned())
    }
}

/// Builds the parser's global table now, instead of at its first use. The table takes the keys of a hash map from its
/// thread, which would change the order of that thread's later maps in the simulator.
pub fn prepare_parser() {
    const BASIC_CONSTRAINTS: &[u8] = &[0x30, 9, 6, 3, 0x55, 0x1D, 0x13, 4, 2, 0x30, 0];
    let _ = X509Extension::from_der(BASIC_CONSTRAINTS);
}

/// A time before 1970 is treated as the start of 1970.
fn unix_time(time: ASN1Time) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(time.timestamp().try_into().unwrap_or(0)))
}
