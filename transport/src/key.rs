//! The cluster key: the shared secret that grants membership.
//!
//! The `identity` module derives certificates and secrets from the key. Storing the key is up to the node.

use crate::error::KeyError;
use ring::hkdf;
use ring::rand::{SecureRandom, SystemRandom};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The secret shared by all nodes of a cluster. Anyone who holds it can join the cluster and read all data.
///
/// Its text form is one line, `rumour-key-` and 64 hexadecimal digits, or 128 for a [successor](Self::successor). `Debug` never shows it.
#[derive(Clone)]
pub struct ClusterKey {
    bytes: [u8; ClusterKey::BYTES],
    /// The digest secret of the cluster's first key. It must survive key rotation, or all digests would
    /// differ between nodes.
    inherited: Option<[u8; 32]>,
    /// Additional keys whose holders are accepted as peers.
    accepted: Vec<[u8; ClusterKey::BYTES]>,
    /// Whether the key was generated in this process, and no node has used it or a clone of it.
    is_new: Arc<AtomicBool>,
}

impl Eq for ClusterKey {}

impl PartialEq for ClusterKey {
    fn eq(&self, other: &Self) -> bool {
        (self.bytes, self.inherited, &self.accepted) == (other.bytes, other.inherited, &other.accepted)
    }
}

const PREFIX: &str = "rumour-key-";
/// HKDF salt that binds every derived secret to this use of the key and this version of the derivation.
const SALT: &[u8] = b"rumour cluster key v1";

impl ClusterKey {
    /// Length of a key in bytes.
    pub const BYTES: usize = 32;

    /// Generates a key from the operating system's random number generator.
    ///
    /// # Errors
    /// [`KeyError::NoRandomness`] if the random number generator fails.
    pub fn generate() -> Result<ClusterKey, KeyError> {
        let mut bytes = [0; Self::BYTES];
        SystemRandom::new().fill(&mut bytes).map_err(|_| KeyError::NoRandomness)?;
        Ok(Self { is_new: Arc::new(true.into()), ..Self::from_bytes(bytes) })
    }

    /// Returns `true` at the first call for a [generated](Self::generate) key and all its clones. A cluster that
    /// the caller then founds has no predecessor.
    #[doc(hidden)]
    #[must_use]
    pub fn claim_first_use(&self) -> bool {
        self.is_new.swap(false, Ordering::Relaxed)
    }

    /// Generates a key that can replace this one in a running cluster; see [`accepting`](Self::accepting).
    ///
    /// # Errors
    /// [`KeyError::NoRandomness`] if the random number generator fails.
    pub fn successor(&self) -> Result<ClusterKey, KeyError> {
        Ok(Self { inherited: Some(self.digest_secret()), is_new: Arc::default(), ..Self::generate()? })
    }

    /// Returns this key, extended to also accept peers that use `other`. The text form omits accepted keys.
    ///
    /// To rotate the key, first make all nodes accept its successor, then switch them to the successor while
    /// they accept the old key, and finally remove the old key.
    ///
    /// # Errors
    /// [`KeyError::Unrelated`] unless both keys descend from the same first key.
    pub fn accepting(mut self, other: &ClusterKey) -> Result<ClusterKey, KeyError> {
        if self.digest_secret() != other.digest_secret() {
            return Err(KeyError::Unrelated);
        }
        self.accepted.push(other.bytes);
        Ok(self)
    }

    /// Returns the [`admin_token`] of this key, and those of the other accepted keys.
    #[doc(hidden)]
    #[must_use]
    pub fn admin_tokens(&self) -> Vec<String> {
        std::iter::once(&self.bytes).chain(&self.accepted).map(|bytes| admin_token(bytes)).collect()
    }

    pub(crate) fn accepted(&self) -> impl Iterator<Item = ClusterKey> {
        self.accepted.iter().copied().map(Self::from_bytes)
    }

    pub(crate) fn digest_secret(&self) -> [u8; 32] {
        self.inherited.unwrap_or_else(|| self.derive(&[b"digest"]))
    }

    /// Creates a key from raw bytes, which must come from a secure random number generator.
    #[must_use]
    pub fn from_bytes(bytes: [u8; Self::BYTES]) -> ClusterKey {
        ClusterKey { bytes, inherited: None, accepted: Vec::new(), is_new: Arc::default() }
    }

    /// Derives a secret from the key and `purpose`. The result reveals nothing about the key.
    pub(crate) fn derive(&self, purpose: &[&[u8]]) -> [u8; 32] {
        derive(SALT, &self.bytes, purpose)
    }
}

/// Derives a token for the admin port from a secret key. The token reveals nothing about the key.
#[must_use]
pub fn admin_token(secret: &[u8]) -> String {
    format!("rumour-token-{}", hex::encode(derive(SALT, secret, &[b"admin token"])))
}

/// Derives 32 bytes for `purpose` from `salt` and `secret` with HKDF-SHA256.
pub(crate) fn derive(salt: &[u8], secret: &[u8], purpose: &[&[u8]]) -> [u8; 32] {
    let mut bytes = [0; 32];
    let pseudorandom_key = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(secret);
    // Both calls fail only for outputs over 8160 bytes.
    let filled = pseudorandom_key.expand(purpose, hkdf::HKDF_SHA256).and_then(|okm| okm.fill(&mut bytes));
    debug_assert!(filled.is_ok(), "32 bytes are within what HKDF can give");
    bytes
}

impl fmt::Display for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}{}", hex::encode(self.bytes), self.inherited.map_or_default(hex::encode))
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterKey(hidden)")
    }
}

impl FromStr for ClusterKey {
    type Err = KeyError;

    /// Parses the text form, ignoring case and any surrounding whitespace or invisible characters.
    fn from_str(text: &str) -> Result<Self, KeyError> {
        let text = text.trim_matches(|c: char| !c.is_ascii_graphic());
        let (prefix, digits) = text.split_at_checked(PREFIX.len()).ok_or(KeyError::NotAKey)?;
        if !prefix.eq_ignore_ascii_case(PREFIX) {
            return Err(KeyError::NotAKey);
        }
        match hex::decode(digits).map_err(|_| KeyError::NotAKey)?.as_chunks() {
            ([bytes], []) => Ok(Self::from_bytes(*bytes)),
            ([bytes, inherited], []) => Ok(Self { inherited: Some(*inherited), ..Self::from_bytes(*bytes) }),
            _ => Err(KeyError::NotAKey),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_round_trips_through_its_text_form() {
        let key = ClusterKey::generate().unwrap();
        assert_eq!(format!("\u{FEFF} {key}\n").parse::<ClusterKey>().unwrap(), key);
        assert_eq!(key.to_string().to_uppercase().parse::<ClusterKey>().unwrap(), key);
        assert_ne!(key, ClusterKey::generate().unwrap());
        assert_eq!(key.to_string().len(), PREFIX.len() + 64);
    }

    #[test]
    fn successors_keep_digest_secret_and_reject_unrelated_keys() {
        let first = ClusterKey::generate().unwrap();
        let third: ClusterKey = first.successor().unwrap().successor().unwrap().to_string().parse().unwrap();
        assert_eq!(third.digest_secret(), first.digest_secret());
        assert_ne!(third.derive(&[b"a"]), first.derive(&[b"a"]));
        assert!(third.accepting(&first).is_ok());
        assert_eq!(first.accepting(&ClusterKey::generate().unwrap()), Err(KeyError::Unrelated));
    }

    #[test]
    fn debug_and_errors_never_show_a_key() {
        let key = ClusterKey::from_bytes([0xab; 32]);
        assert!(!format!("{key:?}").contains("ab"));
        let typo = key.to_string().replace("rumour-key-", "rumor-key-");
        assert!(!typo.parse::<ClusterKey>().unwrap_err().to_string().contains("abab"));
    }

    #[test]
    fn malformed_keys_are_refused() {
        for bad in ["", "rumour-key-", "rumour-key-zz", &format!("rumour-key-{}", "a".repeat(63))] {
            assert!(bad.parse::<ClusterKey>().is_err(), "{bad}");
        }
    }

    #[test]
    fn different_purposes_derive_different_secrets() {
        let key = ClusterKey::from_bytes([1; 32]);
        assert_ne!(key.derive(&[b"a"]), key.derive(&[b"b"]));
        assert_ne!(key.derive(&[b"a"]), ClusterKey::from_bytes([2; 32]).derive(&[b"a"]));
        assert_eq!(key.derive(&[b"a"]), key.derive(&[b"a"]));
    }
}
