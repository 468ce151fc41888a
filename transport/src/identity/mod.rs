//! A node's TLS identity: its certificate, its private key and its trusted roots.
//!
//! An identity comes from either a shared cluster key or an operator's own CA. The `tls` module uses it in
//! handshakes.

use crate::certificates::{self, OwnCertificate};
use crate::error::IdentityError;
use crate::id::NodeId;
use crate::key::{self, ClusterKey};
use crate::tls;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ED25519, SanType, SerialNumber,
};
use ring::signature::KeyPair as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use rustls::time_provider::{DefaultTimeProvider, TimeProvider};
use std::fmt;
use std::sync::Arc;

/// A node's certificate, private key and trusted CAs, and the secrets derived from them.
///
/// Cheap to clone. `Debug` shows the name only.
#[derive(Clone)]
pub struct Identity(Arc<Parts>);

struct Parts {
    node: NodeId,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    roots: Vec<CertificateDer<'static>>,
    digest_secret: [u8; 32],
    reset_secret: [u8; 32],
}

impl Identity {
    /// Creates the identity of `node` from the cluster key `key`.
    ///
    /// The cluster's CA is derived from the key, so all nodes compute the same CA. The node's certificate is
    /// issued here with a fresh Ed25519 key and is never stored. `serial` distinguishes certificates of the
    /// same node; the incarnation is a suitable value. Every field has a fixed length, so handshakes have the
    /// same size in every run.
    ///
    /// # Errors
    /// [`IdentityError::Issue`] if a certificate cannot be issued because no random numbers are available.
    pub fn from_cluster_key(key: &ClusterKey, node: &NodeId, serial: u64) -> Result<Identity, IdentityError> {
        let authority_params = authority_params();
        let authority_of = |key: &ClusterKey| {
            let authority = ed25519_from_seed(key.derive(&[b"certificate authority"]))?;
            let root = authority_params.self_signed(&authority).map_err(issue)?;
            Ok::<_, IdentityError>((root.der().clone(), authority))
        };
        let (root, authority) = authority_of(key)?;
        let mut roots = vec![root];
        for accepted in key.accepted() {
            roots.push(authority_of(&accepted)?.0);
        }
        let issuer = Issuer::from_params(&authority_params, &authority);

        let leaf_key = KeyPair::generate_for(&PKCS_ED25519).map_err(issue)?;
        let leaf = leaf_params(node, serial)?.signed_by(&leaf_key, &issuer).map_err(issue)?;
        Ok(Identity(Arc::new(Parts {
            node: node.clone(),
            chain: vec![leaf.der().clone()],
            key: PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(leaf_key.serialize_der())),
            roots,
            digest_secret: key.digest_secret(),
            reset_secret: key.derive(&[b"stateless reset", node.as_str().as_bytes()]),
        })))
    }

    /// Creates the identity of `node` under an operator's own CA, from the contents of three PEM files.
    ///
    /// `cert_pem` holds the node's certificate and any intermediates, in any order. The certificate's
    /// **first** DNS name must be `node`, and it must be valid for both server and client authentication.
    /// `ca_pem` holds the trusted CAs. Its first certificate must be the same on all nodes, because the
    /// digest secret is derived from it.
    ///
    /// # Errors
    /// The error names the file that is invalid and the problem with it.
    pub fn from_pem(
        node: &NodeId,
        cert_pem: &[u8],
        key_pem: &[u8],
        ca_pem: &[u8],
    ) -> Result<Identity, IdentityError> {
        let OwnCertificate { certified, key } = OwnCertificate::from_pem(cert_pem, key_pem)?;
        let chain = certified.cert.clone();
        let roots = certificates::authorities(ca_pem)?;
        let leaf = chain.first().ok_or(IdentityError::Certificate)?;
        let first_root = roots.first().ok_or(IdentityError::Authority)?;
        if let Some(problem) = certificates::version_problem(leaf) {
            return Err(tls::own_certificate(&problem));
        }
        rustls::server::ParsedCertificate::try_from(leaf).map_err(|error| tls::refused(&error))?;
        match named_node(leaf) {
            Some(named) if named == *node => {}
            named => return Err(IdentityError::OtherName { node: node.clone(), named }),
        }
        let digest_secret = key::derive(b"rumour own authority v1", first_root, &[b"digest"]);
        let reset_secret = key::derive(b"rumour own authority v1", key.secret_der(), &[b"stateless reset"]);
        let parts = Parts { node: node.clone(), chain, key, roots, digest_secret, reset_secret };
        let identity = Identity(Arc::new(parts));
        let now = DefaultTimeProvider.current_time();
        let now = now.ok_or_else(|| IdentityError::Unusable("the system time is unavailable".to_owned()))?;
        tls::check(&identity, now)?;
        Ok(identity)
    }

    /// Returns the name of the node that this identity belongs to.
    #[must_use]
    pub fn node(&self) -> &NodeId {
        &self.0.node
    }

    /// Returns the time at which certificate expiry makes peers refuse this identity, in milliseconds
    /// since 1970.
    #[must_use]
    pub fn expires_ms(&self) -> u64 {
        tls::expiry(self).as_secs().saturating_mul(1_000)
    }

    /// Returns the secret that all nodes of the cluster use to key digests.
    ///
    /// With a cluster key, only holders of the key can compute it. With an operator's CA, anyone who has the
    /// CA certificate can.
    #[must_use]
    pub fn digest_secret(&self) -> [u8; 32] {
        self.0.digest_secret
    }

    /// Returns the key for QUIC stateless reset tokens, with which a restarted node notifies peers that their
    /// old connections are gone. The key is stable across restarts and differs between nodes.
    pub(crate) fn reset_secret(&self) -> [u8; 32] {
        self.0.reset_secret
    }

    pub(crate) fn chain(&self) -> &[CertificateDer<'static>] {
        &self.0.chain
    }

    pub(crate) fn private_key(&self) -> PrivateKeyDer<'static> {
        self.0.key.clone_key()
    }

    pub(crate) fn roots(&self) -> &[CertificateDer<'static>] {
        &self.0.roots
    }

    pub(crate) fn certified_key(&self) -> Result<CertifiedKey, IdentityError> {
        let key = rustls::crypto::ring::sign::any_supported_type(&self.0.key)
            .map_err(|_| IdentityError::PrivateKey)?;
        Ok(CertifiedKey::new(self.0.chain.clone(), key))
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("node", &self.0.node).finish_non_exhaustive()
    }
}

/// Returns the first DNS name of a certificate, if it is a valid node name.
///
/// Does not verify the certificate.
pub(crate) fn named_node(leaf: &CertificateDer<'_>) -> Option<NodeId> {
    let leaf = webpki::EndEntityCert::try_from(leaf).ok()?;
    let name = leaf.valid_dns_names().next()?;
    name.to_ascii_lowercase().parse().ok()
}

#[allow(clippy::needless_pass_by_value, reason = "it stands in map_err")]
fn issue(error: impl fmt::Display) -> IdentityError {
    IdentityError::Issue(error.to_string())
}

fn ed25519_from_seed(seed: [u8; 32]) -> Result<KeyPair, IdentityError> {
    let pair = ring::signature::Ed25519KeyPair::from_seed_unchecked(&seed).map_err(issue)?;
    let public: [u8; 32] = pair.public_key().as_ref().try_into().map_err(issue)?;
    let bytes =
        ed25519::KeypairBytes { secret_key: seed, public_key: Some(ed25519::pkcs8::PublicKeyBytes(public)) };
    let document = ed25519::pkcs8::EncodePrivateKey::to_pkcs8_der(&bytes).map_err(issue)?;
    KeyPair::try_from(&PrivatePkcs8KeyDer::from(document.as_bytes())).map_err(issue)
}

/// Returns the CA certificate parameters, which are identical in every cluster. Only the CA key differs.
fn authority_params() -> CertificateParams {
    let mut params = base_params("rumour cluster");
    params.serial_number = Some(SerialNumber::from_slice(&[1]));
    // The CA may issue node certificates but no intermediate CAs.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

fn leaf_params(node: &NodeId, serial: u64) -> Result<CertificateParams, IdentityError> {
    let mut params = base_params("rumour node");
    params.subject_alt_names = vec![SanType::DnsName(node.as_str().try_into().map_err(issue)?)];
    // A leading 1 keeps the encoded length the same for every serial number.
    let mut bytes = [1; 9];
    bytes[1..].copy_from_slice(&serial.to_be_bytes());
    params.serial_number = Some(SerialNumber::from_slice(&bytes));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

/// Returns parameters with a very wide validity period, because membership is revoked by changing the key rather
/// than by expiry, and a node's clock may be wrong by years. A clock without a battery starts in 1970; earlier
/// dates cannot be parsed.
fn base_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(name);
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    params.not_after = rcgen::date_time_ymd(4096, 1, 1);
    params
}

fn common_name(name: &str) -> DistinguishedName {
    let mut distinguished_name = DistinguishedName::new();
    distinguished_name.push(DnType::CommonName, name);
    distinguished_name
}

#[cfg(test)]
mod tests;
