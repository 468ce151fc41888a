//! Names the keys and signatures that ring does not support. ring itself only reports that something is invalid.

use der::asn1::{AnyRef, ObjectIdentifier};
use rustls::pki_types::PrivateKeyDer;

use super::fields::{children, sequence};

const RSA: &str = "1.2.840.113549.1.1.1";
const RSA_PSS: &str = "1.2.840.113549.1.1.10";
const ELLIPTIC_CURVE: &str = "1.2.840.10045.2.1";
const ED25519: &str = "1.3.101.112";
const ED448: &str = "1.3.101.113";

const SUPPORTED_KEYS: &str =
    "use ECDSA with the named curve P-256 or P-384, Ed25519, or plain RSA with 2048, 3072 or 4096 bits";

pub(super) enum KeyKind {
    Supported,
    Rsa {
        bits: usize,
    },
    /// A description of the key for error messages, such as "an Ed448 key".
    Unsupported(&'static str),
}

impl KeyKind {
    /// Reads a `SubjectPublicKeyInfo`.
    pub(super) fn from_public_key(der: &[u8]) -> Option<Self> {
        let [algorithm, key] = sequence(der)?[..] else { return None };
        Self::from_algorithm(algorithm, || Self::from_modulus(*sequence(key.value().get(1..)?)?.first()?))
    }

    fn from_private_key(key: &PrivateKeyDer<'_>) -> Option<Self> {
        let fields = sequence(key.secret_der())?;
        match key {
            PrivateKeyDer::Pkcs1(_) => Self::from_modulus(*fields.get(1)?),
            PrivateKeyDer::Sec1(_) => Some(Self::from_curve(*children(*fields.get(2)?)?.first()?)),
            _ => Self::from_algorithm(*fields.get(1)?, || {
                Self::from_modulus(*sequence(fields.get(2)?.value())?.get(1)?)
            }),
        }
    }

    fn from_algorithm(algorithm: AnyRef<'_>, rsa: impl FnOnce() -> Option<Self>) -> Option<Self> {
        let parts = children(algorithm)?;
        Some(match oid(*parts.first()?)?.as_str() {
            RSA => rsa()?,
            ELLIPTIC_CURVE => Self::from_curve(*parts.get(1)?),
            ED25519 => Self::Supported,
            ED448 => Self::Unsupported("an Ed448 key"),
            RSA_PSS => Self::Unsupported("an RSA-PSS key"),
            "1.2.840.10040.4.1" => Self::Unsupported("a DSA key"),
            _ => Self::Unsupported("a key of an unknown type"),
        })
    }

    fn from_curve(curve: AnyRef<'_>) -> Self {
        match oid(curve).as_deref() {
            Some("1.2.840.10045.3.1.7" | "1.3.132.0.34") => Self::Supported,
            Some("1.3.132.0.35") => Self::Unsupported("a P-521 key"),
            Some(_) => Self::Unsupported("a key on a curve other than P-256 or P-384"),
            None => Self::Unsupported("a key with explicit curve parameters"),
        }
    }

    fn from_modulus(modulus: AnyRef<'_>) -> Option<Self> {
        let bytes = modulus.value();
        Some(Self::Rsa { bits: bytes.len() * 8 - bytes.first()?.leading_zeros() as usize })
    }

    /// Returns why signatures by this kind of key cannot be verified, as the rest of a sentence about its
    /// certificate.
    pub(super) fn verifying_problem(&self) -> Option<String> {
        let name = self.name_if_unsupported(|bits| (2048..=8192).contains(&bits))?;
        Some(format!("has {name}, which is not supported: {SUPPORTED_KEYS}"))
    }

    /// Explains why ring refused to sign with this key.
    pub(super) fn signing_problem(key: &PrivateKeyDer<'_>) -> String {
        let kind = Self::from_private_key(key);
        match kind.and_then(|kind| kind.name_if_unsupported(|bits| matches!(bits, 2048 | 3072 | 4096))) {
            Some(name) => format!("the key file holds {name}, which is not supported: {SUPPORTED_KEYS}"),
            None => "the private key is damaged, lacks its public part, or has an RSA exponent below 65537: make a new one with `openssl genpkey`".to_owned(),
        }
    }

    fn name_if_unsupported(&self, supports_rsa: impl Fn(usize) -> bool) -> Option<String> {
        match *self {
            Self::Supported => None,
            Self::Rsa { bits } => (!supports_rsa(bits)).then(|| format!("a {bits}-bit RSA key")),
            Self::Unsupported(name) => Some(name.to_owned()),
        }
    }
}

/// Returns why a signature with this algorithm cannot be verified, as the rest of a sentence about the signed
/// certificate.
pub(super) fn signature_problem(algorithm: AnyRef<'_>) -> Option<String> {
    let supported = super::provider().signature_verification_algorithms.all;
    if supported.iter().any(|known| known.signature_alg_id().as_ref() == algorithm.value()) {
        return None;
    }
    let name = match oid(*children(algorithm)?.first()?)?.as_str() {
        "1.2.840.113549.1.1.5" | "1.2.840.10045.4.1" => "SHA-1",
        "1.2.840.113549.1.1.4" => "MD5",
        "1.2.840.113549.1.1.14" | "1.2.840.10045.4.3.1" => "SHA-224",
        "1.2.840.10045.4.3.4" => "ECDSA with SHA-512",
        ED448 => {
            return Some(format!(
                "is signed with Ed448, which is not supported: for its authority {SUPPORTED_KEYS}"
            ));
        }
        RSA_PSS => {
            return Some("is signed with RSA-PSS parameters that are not supported: sign it with `-sha256 -sigopt rsa_pss_saltlen:digest`".to_owned());
        }
        _ => "an unknown algorithm",
    };
    Some(format!(
        "is signed with {name}, which is not supported: sign it with SHA-256 (`-sha256` in OpenSSL)"
    ))
}

/// Decodes an object identifier into dotted form.
pub(super) fn oid(field: AnyRef<'_>) -> Option<String> {
    field.decode_as::<ObjectIdentifier>().ok().map(|oid| oid.to_string())
}
