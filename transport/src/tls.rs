//! Mutual authentication between nodes, using TLS 1.3 with certificates on both sides.
//!
//! Session resumption, 0-RTT and tickets are disabled, so every connection performs a full handshake. The
//! `refusal` module classifies failed handshakes.

use crate::certificates::{Verifier, explain};
use crate::error::IdentityError;
use crate::id::{ClusterName, NodeId};
use crate::identity::{Identity, named_node};
use crate::peer::Peer;
use crate::stats::Reason;
use parking_lot::RwLock;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::time_provider::{DefaultTimeProvider, TimeProvider};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, ServerConfig, SignatureScheme};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The version of the peer protocol, which covers all messages between nodes.
pub const PROTOCOL_VERSION: u16 = 7;

/// A placeholder server name. A dialer does not know the peer's name in advance, and SNI is not sent.
pub(crate) const SERVER_NAME: &str = "rumour";

/// The TLS state of one endpoint.
pub(crate) struct Tls {
    protocols: Protocols,
    time: Arc<dyn TimeProvider>,
    /// The current configurations. Each handshake uses those in effect when it starts.
    configs: RwLock<Configs>,
    is_renewed: AtomicBool,
}

/// The client and server TLS configurations for one identity.
struct Configs {
    identity: Identity,
    client: Arc<QuicClientConfig>,
    server: ServerConfig,
    key: Arc<CertifiedKey>,
}

/// The ALPN protocol names that a node offers and accepts, in order of preference.
#[derive(Debug, Clone)]
pub(crate) struct Protocols {
    cluster_prefix: Vec<u8>,
    offered: Vec<(u16, Vec<u8>)>,
    /// The versions before the offered ones. They pass the handshake and are refused afterwards, because
    /// a TLS alert cannot tell an old release from another cluster name.
    retired: Vec<Vec<u8>>,
}

/// The reason to refuse an incoming handshake, if its ClientHello revealed one.
pub(crate) type Note = Arc<OnceLock<Reason>>;

impl Tls {
    pub(crate) fn new(
        identity: &Identity,
        protocols: Protocols,
        time: Option<Arc<dyn TimeProvider>>,
    ) -> Result<Tls, IdentityError> {
        let time = time.unwrap_or_else(|| Arc::new(DefaultTimeProvider));
        let configs = RwLock::new(Configs::new(identity, &protocols, &time)?);
        Ok(Tls { protocols, time, configs, is_renewed: AtomicBool::new(false) })
    }

    /// Switches new handshakes to `identity`, which must belong to the same node and cluster.
    pub(crate) fn renew(&self, identity: &Identity) -> Result<(), IdentityError> {
        let renewed = Configs::new(identity, &self.protocols, &self.time)?;
        let mut configs = self.configs.write();
        let former = &configs.identity;
        let node = identity.node();
        if former.node() != node {
            return Err(IdentityError::OtherName { node: former.node().clone(), named: Some(node.clone()) });
        }
        if former.digest_secret() != identity.digest_secret() {
            return Err(IdentityError::OtherAuthority);
        }
        *configs = renewed;
        self.is_renewed.store(true, SeqCst);
        Ok(())
    }

    /// Returns whether the peer's certificate comes from a CA that is no longer trusted. Expiry alone does
    /// not count.
    fn distrusts(&self, connection: &quinn::Connection) -> bool {
        let verifier = verifier(&self.configs.read().identity);
        let chain = connection
            .peer_identity()
            .and_then(|chain| chain.downcast::<Vec<CertificateDer<'static>>>().ok());
        let (Ok(verifier), Some([leaf, between @ ..]), Some(now)) =
            (verifier, chain.as_deref().map(Vec::as_slice), self.time.current_time())
        else {
            return false;
        };
        let mut at = now;
        // The verifier reports expiry first, which would mask an unknown issuer, so retry at the expiry time.
        for _ in 0..between.len() + 2 {
            match verifier.verify_client_cert(leaf, between, at) {
                Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext {
                    not_after,
                    ..
                })) => at = not_after,
                Err(rustls::Error::InvalidCertificate(
                    CertificateError::UnknownIssuer | CertificateError::BadSignature,
                )) => return true,
                _ => break,
            }
        }
        false
    }

    /// Closes the connection if the peer is no longer trusted.
    pub(crate) fn check_trust(&self, peer: &Peer) {
        if self.is_renewed.load(SeqCst) && self.distrusts(peer.connection()) {
            peer.close("the peer's key or authority is no longer trusted");
        }
    }

    pub(crate) fn client(&self) -> Arc<QuicClientConfig> {
        self.configs.read().client.clone()
    }

    /// Returns the configuration for one incoming handshake, and the cell in which it records a refusal
    /// reason.
    pub(crate) fn server(&self) -> Result<(Arc<QuicServerConfig>, Note), IdentityError> {
        let note = Note::default();
        let (mut config, key) = {
            let configs = self.configs.read();
            (configs.server.clone(), configs.key.clone())
        };
        config.cert_resolver =
            Arc::new(Resolver { key, protocols: self.protocols.clone(), note: note.clone() });
        Ok((Arc::new(QuicServerConfig::try_from(config).map_err(unusable)?), note))
    }

    /// Returns the negotiated protocol version, or `None` if the peer supports only retired versions.
    pub(crate) fn agreed_version(&self, connection: &quinn::Connection) -> Option<u16> {
        let data = connection.handshake_data()?.downcast::<quinn::crypto::rustls::HandshakeData>().ok()?;
        self.protocols.version(&data.protocol?)
    }
}

impl Configs {
    fn new(
        identity: &Identity,
        protocols: &Protocols,
        time: &Arc<dyn TimeProvider>,
    ) -> Result<Configs, IdentityError> {
        let key = Arc::new(identity.certified_key()?);
        let resolver = Resolver { key: key.clone(), protocols: protocols.clone(), note: Note::default() };
        Ok(Configs {
            identity: identity.clone(),
            client: Arc::new(client(identity, protocols, time.clone())?),
            server: server(identity, protocols, time.clone(), resolver)?,
            key,
        })
    }
}

impl Protocols {
    /// Creates the list that offers `version` and the previous version, if there is one.
    pub(crate) fn new(cluster: &ClusterName, version: u16) -> Protocols {
        let cluster_prefix = format!("rumour/{cluster}/").into_bytes();
        let mut versions =
            (1..=version).rev().map(|version| (version, format!("rumour/{cluster}/{version}").into_bytes()));
        let offered = versions.by_ref().take(2).collect();
        Protocols { cluster_prefix, offered, retired: versions.map(|(_, name)| name).collect() }
    }

    /// Returns the names for a handshake, with the retired ones last.
    fn names(&self) -> Vec<Vec<u8>> {
        self.offered.iter().map(|(_, name)| name).chain(&self.retired).cloned().collect()
    }

    fn version(&self, name: &[u8]) -> Option<u16> {
        self.offered.iter().find(|(_, offered)| offered == name).map(|(version, _)| *version)
    }

    /// Returns the reason to refuse a peer that offers `theirs`, or `None` if one of its protocols is
    /// supported.
    fn judge(&self, theirs: &[&[u8]]) -> Option<Reason> {
        if theirs.iter().any(|name| self.version(name).is_some()) {
            None
        } else if theirs.iter().any(|name| name.starts_with(&self.cluster_prefix)) {
            Some(Reason::WrongVersion)
        } else if theirs.iter().any(|name| name.starts_with(b"rumour/")) {
            Some(Reason::WrongCluster)
        } else {
            Some(Reason::ForeignProtocol)
        }
    }
}

/// Checks that peers with the same trusted CAs would accept `identity` as both client and server at time
/// `at`.
pub(crate) fn check(identity: &Identity, at: UnixTime) -> Result<(), IdentityError> {
    let protocols = Protocols::new(&ClusterName::default(), PROTOCOL_VERSION);
    Tls::new(identity, protocols, None)?;
    let (leaf, intermediates) = identity.chain().split_first().ok_or(IdentityError::Certificate)?;
    check_server(identity, at).map_err(|error| refused(&error))?;
    verifier(identity)?.verify_client_cert(leaf, intermediates, at).map_err(|error| refused(&error))?;
    Ok(())
}

pub(crate) fn refused(error: &rustls::Error) -> IdentityError {
    own_certificate(&explain(error))
}

pub(crate) fn own_certificate(problem: &str) -> IdentityError {
    IdentityError::Unusable(format!("the node's certificate {problem}"))
}

/// Returns the time until which peers with the same trusted CAs accept `identity`. It is read from the expiry
/// errors of verifying the chain at later times.
pub(crate) fn expiry(identity: &Identity) -> UnixTime {
    let mut until = YEAR_9999;
    // An intermediate certificate may expire before the node's certificate, so check once per chain element.
    for _ in identity.chain() {
        match check_server(identity, until) {
            Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext {
                not_after, ..
            })) => {
                until = not_after;
            }
            _ => break,
        }
    }
    until
}

/// The latest date that a certificate can encode.
const YEAR_9999: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(253_402_300_799));

fn check_server(identity: &Identity, at: UnixTime) -> Result<(), rustls::Error> {
    let general = |error: IdentityError| rustls::Error::General(error.to_string());
    let verifier = server_verifier(identity).map_err(general)?;
    let (leaf, intermediates) =
        identity.chain().split_first().ok_or(IdentityError::Certificate).map_err(general)?;
    let anybody = ServerName::try_from(SERVER_NAME).map_err(|error| general(unusable(error)))?;
    verifier.verify_server_cert(leaf, intermediates, &anybody, &[], at).map(drop)
}

/// Returns the node name in the peer's certificate, which the handshake has already verified.
pub(crate) fn certified_node(connection: &quinn::Connection) -> Option<NodeId> {
    let chain = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    named_node(chain.first()?)
}

pub(crate) fn provider() -> Arc<CryptoProvider> {
    use rustls::crypto::ring::{cipher_suite, kx_group};
    Arc::new(CryptoProvider {
        // Prefer AES-128: it is the cheapest cipher, and per-packet work limits throughput.
        cipher_suites: vec![
            cipher_suite::TLS13_AES_128_GCM_SHA256,
            cipher_suite::TLS13_AES_256_GCM_SHA384,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ],
        kx_groups: vec![kx_group::X25519],
        ..crate::certificates::provider()
    })
}

fn client(
    identity: &Identity,
    protocols: &Protocols,
    time: Arc<dyn TimeProvider>,
) -> Result<QuicClientConfig, IdentityError> {
    let mut config = ClientConfig::builder_with_details(provider(), time)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(unusable)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(server_verifier(identity)?))
        .with_client_auth_cert(identity.chain().to_vec(), identity.private_key())
        .map_err(unusable)?;
    config.alpn_protocols = protocols.names();
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    QuicClientConfig::try_from(config).map_err(unusable)
}

fn server(
    identity: &Identity,
    protocols: &Protocols,
    time: Arc<dyn TimeProvider>,
    resolver: Resolver,
) -> Result<ServerConfig, IdentityError> {
    let mut config = ServerConfig::builder_with_details(provider(), time)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(unusable)?
        .with_client_cert_verifier(Arc::new(verifier(identity)?))
        .with_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = protocols.names();
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Ok(config)
}

pub(crate) fn server_verifier(identity: &Identity) -> Result<AnyMember, IdentityError> {
    verifier(identity).map(AnyMember)
}

fn verifier(identity: &Identity) -> Result<Verifier, IdentityError> {
    Ok(Verifier::new(identity.roots().to_vec())?)
}

#[allow(clippy::needless_pass_by_value, reason = "it stands in map_err")]
fn unusable(error: impl std::fmt::Display) -> IdentityError {
    IdentityError::Unusable(format!("the certificate, key and CA cannot be used together: {error}"))
}

/// A verifier that accepts any cluster member. The chain must lead to a trusted root, but any valid node name
/// is allowed, because a dialer knows only an address. The name is later checked against the greeting.
#[derive(Debug)]
pub(crate) struct AnyMember(Verifier);

impl ServerCertVerifier for AnyMember {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let bad_name = || CertificateError::NotValidForName;
        let node = named_node(end_entity).ok_or_else(bad_name)?;
        let name = ServerName::try_from(node.as_str()).map_err(|_| bad_name())?;
        self.0.verify_server_cert(end_entity, intermediates, &name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::PeerIncompatible(rustls::PeerIncompatible::Tls13RequiredForQuic))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        ServerCertVerifier::verify_tls13_signature(&self.0, message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ServerCertVerifier::supported_verify_schemes(&self.0)
    }
}

/// Supplies the node's certificate and records why a dialer's protocols are unacceptable. It sees the ALPN
/// offer just before rustls rejects it with the same alert for every cause.
#[derive(Debug)]
struct Resolver {
    key: Arc<CertifiedKey>,
    protocols: Protocols,
    note: Note,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let theirs: Vec<&[u8]> = hello.alpn().map_or_else(Vec::new, Iterator::collect);
        if let Some(reason) = self.protocols.judge(&theirs) {
            // Ignore a second ClientHello in the same handshake, because it repeats the first offer.
            let _ = self.note.set(reason);
        }
        Some(self.key.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(version: u16, theirs: &[&str]) -> Option<Reason> {
        let protocols = Protocols::new(&"prod".parse().unwrap(), version);
        let theirs: Vec<&[u8]> = theirs.iter().map(|name| name.as_bytes()).collect();
        protocols.judge(&theirs)
    }

    #[test]
    fn later_versions_are_preferred() {
        let names = |version| {
            let names = Protocols::new(&ClusterName::default(), version).names();
            names.into_iter().map(|name| String::from_utf8(name).unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(names(1), ["rumour/rumour/1"]);
        assert_eq!(names(3), ["rumour/rumour/3", "rumour/rumour/2", "rumour/rumour/1"]);
    }

    #[test]
    fn alpn_offer_determines_the_refusal_reason() {
        assert_eq!(judged(3, &["rumour/prod/3"]), None);
        assert_eq!(judged(3, &["rumour/prod/4", "rumour/prod/3"]), None);
        assert_eq!(judged(3, &["rumour/prod/2"]), None);
        assert_eq!(judged(3, &["rumour/prod/1"]), Some(Reason::WrongVersion));
        assert_eq!(judged(3, &["rumour/prod/9", "rumour/prod/8"]), Some(Reason::WrongVersion));
        assert_eq!(judged(3, &["rumour/prod-eu/3"]), Some(Reason::WrongCluster));
        assert_eq!(judged(3, &["h3"]), Some(Reason::ForeignProtocol));
        assert_eq!(judged(3, &[]), Some(Reason::ForeignProtocol));
    }
}
