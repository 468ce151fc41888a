//! Names the keys and signatures that ring does not support. ring itself only reports that something is invalid.

use x509_cert::der::asn1::{AnyRef, ObjectIdentifier, UintRef};
use x509_cert::der::oid::db::{rfc5912, rfc8410};
use x509_cert::der::{Decode, Encode};
use x509_cert::spki::{AlgorithmIdentifierOwned, SubjectPublicKeyInfoOwned};

const SUPPORTED_KEYS: &str =
    "use ECDSA with the named curve P-256 or P-384, Ed25519, or plain RSA with 2048, 3072 or 4096 bits";
const ECDSA_WITH_SHA_1: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.4.1");

pub(super) enum KeyKind {
    Supported,
    Rsa {
        bits: usize,
    },
    /// A description of the key for error messages, such as "an Ed448 key".
    Unsupported(&'static str),
}

impl KeyKind {
    pub(super) fn of(key: &SubjectPublicKeyInfoOwned) -> Self {
        match key.algorithm.oid {
            rfc5912::RSA_ENCRYPTION => match Vec::<UintRef<'_>>::from_der(key.subject_public_key.raw_bytes())
                .as_deref()
            {
                Ok([modulus, _exponent]) => {
                    let bytes = modulus.as_bytes();
                    Self::Rsa {
                        bits: bytes.len() * 8 - bytes.first().map_or(0, |byte| byte.leading_zeros() as usize),
                    }
                }
                _ => Self::Unsupported("a damaged RSA key"),
            },
            rfc5912::ID_EC_PUBLIC_KEY => {
                match key.algorithm.parameters.as_ref().and_then(|curve| curve.decode_as().ok()) {
                    Some(rfc5912::SECP_256_R_1 | rfc5912::SECP_384_R_1) => Self::Supported,
                    Some(rfc5912::SECP_521_R_1) => Self::Unsupported("a P-521 key"),
                    Some(_) => Self::Unsupported("a key on a curve other than P-256 or P-384"),
                    None => Self::Unsupported("a key with explicit curve parameters"),
                }
            }
            rfc8410::ID_ED_25519 => Self::Supported,
            rfc8410::ID_ED_448 => Self::Unsupported("an Ed448 key"),
            rfc5912::ID_RSASSA_PSS => Self::Unsupported("an RSA-PSS key"),
            rfc5912::ID_DSA => Self::Unsupported("a DSA key"),
            _ => Self::Unsupported("a key of an unknown type"),
        }
    }

    /// Returns why signatures by this kind of key cannot be verified, as the rest of a sentence about its
    /// certificate.
    pub(super) fn verifying_problem(&self) -> Option<String> {
        let name = self.name_if_unsupported(|bits| (2048..=8192).contains(&bits))?;
        Some(format!("has {name}, which is not supported: {SUPPORTED_KEYS}"))
    }

    /// Explains why ring refused to sign with the private key of a certificate for this kind of key.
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
pub(super) fn signature_problem(algorithm: &AlgorithmIdentifierOwned) -> Option<String> {
    // rustls identifies an algorithm by the contents of its sequence.
    let encoded = algorithm.to_der().ok()?;
    let contents = AnyRef::from_der(&encoded).ok()?.value();
    let supported = super::provider().signature_verification_algorithms.all;
    if supported.iter().any(|known| known.signature_alg_id().as_ref() == contents) {
        return None;
    }
    let name = match algorithm.oid {
        rfc5912::SHA_1_WITH_RSA_ENCRYPTION | ECDSA_WITH_SHA_1 => "SHA-1",
        rfc5912::MD_5_WITH_RSA_ENCRYPTION => "MD5",
        rfc5912::SHA_224_WITH_RSA_ENCRYPTION | rfc5912::ECDSA_WITH_SHA_224 => "SHA-224",
        rfc5912::ECDSA_WITH_SHA_512 => "ECDSA with SHA-512",
        rfc8410::ID_ED_448 => {
            return Some(format!(
                "is signed with Ed448, which is not supported: for its authority {SUPPORTED_KEYS}"
            ));
        }
        rfc5912::ID_RSASSA_PSS => {
            return Some("is signed with RSA-PSS parameters that are not supported: sign it with `-sha256 -sigopt rsa_pss_saltlen:digest`".to_owned());
        }
        _ => "an unknown algorithm",
    };
    Some(format!(
        "is signed with {name}, which is not supported: sign it with SHA-256 (`-sha256` in OpenSSL)"
    ))
}
