//! Names the keys and signatures that ring does not support. ring itself only reports that something is invalid.

use x509_parser::asn1_rs::{Tag, ToDer};
use x509_parser::public_key::PublicKey;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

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
    pub(super) fn of(key: &SubjectPublicKeyInfo<'_>) -> Self {
        match key.algorithm.algorithm.to_id_string().as_str() {
            RSA => match key.parsed() {
                Ok(PublicKey::RSA(rsa)) => {
                    let unused_bits = rsa.modulus.first().map_or(0, |byte| byte.leading_zeros() as usize);
                    Self::Rsa { bits: rsa.modulus.len() * 8 - unused_bits }
                }
                _ => Self::Unsupported("a damaged RSA key"),
            },
            ELLIPTIC_CURVE => Self::of_curve(&key.algorithm),
            ED25519 => Self::Supported,
            ED448 => Self::Unsupported("an Ed448 key"),
            RSA_PSS => Self::Unsupported("an RSA-PSS key"),
            "1.2.840.10040.4.1" => Self::Unsupported("a DSA key"),
            _ => Self::Unsupported("a key of an unknown type"),
        }
    }

    fn of_curve(algorithm: &AlgorithmIdentifier<'_>) -> Self {
        let curve = algorithm
            .parameters()
            .filter(|curve| curve.tag() == Tag::Oid)
            .and_then(|name| name.as_oid().ok());
        match curve.map(|curve| curve.to_id_string()).as_deref() {
            Some("1.2.840.10045.3.1.7" | "1.3.132.0.34") => Self::Supported,
            Some("1.3.132.0.35") => Self::Unsupported("a P-521 key"),
            Some(_) => Self::Unsupported("a key on a curve other than P-256 or P-384"),
            None => Self::Unsupported("a key with explicit curve parameters"),
        }
    }

    /// Returns why signatures by this kind of key cannot be verified, as the rest of a sentence about its
    /// certificate.
    pub(super) fn verifying_problem(&self) -> Option<String> {
        let name = self.name_if_unsupported(|bits| (2048..=8192).contains(&bits))?;
        Some(format!("has {name}, which is not supported: {SUPPORTED_KEYS}"))
    }

    /// Explains why the `ring` crate rejected the private key, given that its certificate has this kind of key.
    pub(super) fn signing_problem(&self) -> String {
        match self.name_if_unsupported(|bits| matches!(bits, 2048 | 3072 | 4096)) {
            Some(name) => format!("the certificate is for {name}, which is not supported: {SUPPORTED_KEYS}"),
            None => "the private key is not the certificate's, is damaged, lacks its public part, or has an RSA exponent \
                     below 65537: make a new one with `openssl genpkey`"
                .to_owned(),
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
pub(super) fn signature_problem(algorithm: &AlgorithmIdentifier<'_>) -> Option<String> {
    // rustls identifies an algorithm by the contents of its sequence.
    let mut contents = algorithm.algorithm.to_der_vec().ok()?;
    if let Some(parameters) = algorithm.parameters() {
        contents.extend(parameters.to_der_vec().ok()?);
    }
    let supported = super::provider().signature_verification_algorithms.all;
    if supported.iter().any(|known| known.signature_alg_id().as_ref() == contents) {
        return None;
    }
    let name = match algorithm.algorithm.to_id_string().as_str() {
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
