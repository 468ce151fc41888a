//! The fields of an X.509 certificate that webpki does not expose, or refuses to read in version 1. Nothing here checks a signature.

use rustls::pki_types::UnixTime;
use x509_cert::Version;
use x509_cert::certificate::{CertificateInner, Raw, TbsCertificateInner};
use x509_cert::der::oid::db::rfc5280::{ID_KP_CLIENT_AUTH, ID_KP_SERVER_AUTH};
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::{ExtendedKeyUsage, KeyUsage, SubjectAltName};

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

/// The profile `Raw` accepts the overlong serial numbers that webpki accepts too.
pub(super) struct Fields(TbsCertificateInner<Raw>);

impl Fields {
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        Some(Self(CertificateInner::from_der(der).ok()?.tbs_certificate().clone()))
    }

    pub(super) fn is_version_1(&self) -> bool {
        self.0.version() == Version::V1
    }

    pub(super) fn is_issuer_of(&self, other: &Self) -> bool {
        self.0.subject() == other.0.issuer()
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.is_issuer_of(self)
    }

    pub(super) fn not_before(&self) -> UnixTime {
        UnixTime::since_unix_epoch(self.0.validity().not_before.to_unix_duration())
    }

    pub(super) fn not_after(&self) -> UnixTime {
        UnixTime::since_unix_epoch(self.0.validity().not_after.to_unix_duration())
    }

    /// Returns whether the certificate is for this encoded `SubjectPublicKeyInfo`.
    pub(super) fn has_public_key(&self, key: &[u8]) -> bool {
        self.0.subject_public_key_info().to_der().is_ok_and(|own| own == key)
    }

    pub(super) fn has_alternative_names(&self) -> bool {
        self.0.filter_extensions::<SubjectAltName>().next().is_some()
    }

    pub(super) fn key_kind(&self) -> KeyKind {
        KeyKind::of(self.0.subject_public_key_info())
    }

    /// Returns why signatures by this certificate's key cannot be verified.
    pub(super) fn key_problem(&self) -> Option<String> {
        self.key_kind().verifying_problem()
    }

    /// Returns why the issuer's signature cannot be verified.
    pub(super) fn signature_problem(&self) -> Option<String> {
        signature_problem(self.0.signature())
    }

    /// Returns why the usage extensions forbid this purpose. An unreadable extension allows nothing.
    pub(super) fn usage_problem(&self, purpose: Purpose) -> Option<String> {
        let wanted = match purpose {
            Purpose::Server => ID_KP_SERVER_AUTH,
            Purpose::Client => ID_KP_CLIENT_AUTH,
        };
        let purposes = self.0.get_extension::<ExtendedKeyUsage>();
        if !purposes.is_ok_and(|found| found.is_none_or(|(_, listed)| listed.0.contains(&wanted))) {
            return Some(purpose.problem());
        }
        let usage = self.0.get_extension::<KeyUsage>();
        let may_sign = usage.is_ok_and(|found| found.is_none_or(|(_, usage)| usage.digital_signature()));
        let problem =
            "may not sign handshakes (its keyUsage lacks digitalSignature): issue one that includes it";
        (!may_sign).then(|| problem.to_owned())
    }
}
