//! The fields of an X.509 certificate that webpki does not expose, or refuses to read in version 1. Nothing here checks a signature.

use std::time::Duration;

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode, Encode, Reader, SliceReader, Tagged};
use rustls::pki_types::UnixTime;

use super::algorithms::{KeyKind, oid};

const KEY_USAGE: &str = "2.5.29.15";
const ALTERNATIVE_NAMES: &str = "2.5.29.17";
const EXTENDED_KEY_USAGE: &str = "2.5.29.37";

/// The role of a certificate's holder in a handshake.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Server,
    Client,
}

impl Purpose {
    fn oid(self) -> &'static str {
        match self {
            Self::Server => "1.3.6.1.5.5.7.3.1",
            Self::Client => "1.3.6.1.5.5.7.3.2",
        }
    }

    /// Returns the rest of a sentence about a certificate that is not valid for this purpose.
    pub(super) fn problem(self) -> String {
        let name = match self {
            Self::Server => "serverAuth",
            Self::Client => "clientAuth",
        };
        format!("is for another purpose (its extendedKeyUsage lacks {name}): issue one that includes it")
    }
}

pub(super) struct Fields<'a> {
    pub(super) is_version_1: bool,
    pub(super) signature_algorithm: AnyRef<'a>,
    pub(super) issuer: AnyRef<'a>,
    pub(super) subject: AnyRef<'a>,
    pub(super) not_before: UnixTime,
    pub(super) not_after: UnixTime,
    /// The encoded `SubjectPublicKeyInfo`.
    pub(super) public_key: Vec<u8>,
    extensions: Vec<AnyRef<'a>>,
}

impl<'a> Fields<'a> {
    /// Parses a DER certificate with the layout of RFC 5280, section 4.1.
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let signed = children(*sequence(der)?.first()?)?;
        let is_version_1 = !signed.first()?.tag().is_context_specific();
        let [_serial, signature_algorithm, issuer, validity, subject, public_key, ref optional @ ..] =
            signed[usize::from(!is_version_1)..]
        else {
            return None;
        };
        let [not_before, not_after] = children(validity)?[..] else { return None };
        let extensions = optional.iter().find(|field| field.tag().number().value() == 3);
        Some(Self {
            is_version_1,
            signature_algorithm,
            issuer,
            subject,
            not_before: time(not_before),
            not_after: time(not_after),
            public_key: public_key.to_der().ok()?,
            extensions: extensions.map_or(Some(Vec::new()), |field| sequence(field.value()))?,
        })
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }

    pub(super) fn has_alternative_names(&self) -> bool {
        self.extension(ALTERNATIVE_NAMES).is_some()
    }

    /// Returns why signatures by this certificate's key cannot be verified.
    pub(super) fn key_problem(&self) -> Option<String> {
        KeyKind::from_public_key(&self.public_key)?.verifying_problem()
    }

    /// Returns why the usage extensions forbid this purpose. An unreadable extension allows nothing.
    pub(super) fn usage_problem(&self, purpose: Purpose) -> Option<String> {
        let is_purpose = |listed: &AnyRef<'_>| oid(*listed).as_deref() == Some(purpose.oid());
        let lists_purpose = |value| sequence(value).is_some_and(|listed| listed.iter().any(is_purpose));
        if !self.extension(EXTENDED_KEY_USAGE).is_none_or(lists_purpose) {
            return Some(purpose.problem());
        }
        // A bit string begins with the number of its unused bits. `digitalSignature` is the first bit after that.
        let may_sign =
            |value| AnyRef::from_der(value).is_ok_and(|bits| matches!(bits.value(), [_, 0x80..=0xFF, ..]));
        let problem =
            "may not sign handshakes (its keyUsage lacks digitalSignature): issue one that includes it";
        (!self.extension(KEY_USAGE).is_none_or(may_sign)).then(|| problem.to_owned())
    }

    fn extension(&self, wanted: &str) -> Option<&'a [u8]> {
        self.extensions.iter().find_map(|extension| match children(*extension)?[..] {
            [id, .., value] if oid(id)? == wanted => Some(value.value()),
            _ => None,
        })
    }
}

/// Returns the elements of a DER sequence.
pub(super) fn sequence(der: &[u8]) -> Option<Vec<AnyRef<'_>>> {
    children(AnyRef::from_der(der).ok()?)
}

pub(super) fn children(parent: AnyRef<'_>) -> Option<Vec<AnyRef<'_>>> {
    let mut reader = SliceReader::new(parent.value()).ok()?;
    let mut all = Vec::new();
    while !reader.is_finished() {
        all.push(reader.decode().ok()?);
    }
    Some(all)
}

/// Decodes a time. A time before 1970 cannot be decoded and is treated as the start of 1970.
fn time(field: AnyRef<'_>) -> UnixTime {
    let since_1970 = (field.decode_as().map(|time: UtcTime| time.to_unix_duration()))
        .or_else(|_| field.decode_as().map(|time: GeneralizedTime| time.to_unix_duration()));
    UnixTime::since_unix_epoch(since_1970.unwrap_or(Duration::ZERO))
}
