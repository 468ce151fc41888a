//! Tests of nodes with certificates from an operator's own CA.

use super::memory::{FixedTime, Memory};
use bytes::Bytes;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rumour_transport::contract::Network;
use rumour_transport::{
    Binding, BoxFuture, DialError, FrameReceiver, FrameSender, Handler, Identity, IdentityError, Peer,
    PeerInfo, Refusal, RequestRefused, Transport, TransportConfig,
};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

struct Echo;

impl Handler for Echo {
    fn admit(&self, _peer: PeerInfo) -> BoxFuture<'static, Result<(), Refusal>> {
        Box::pin(async { Ok(()) })
    }

    fn connected(&self, _peer: Peer) {}

    fn disconnected(&self, _peer: PeerInfo, _reason: String) {}

    fn gossip(&self, _from: PeerInfo, _body: Bytes) {}

    fn request(
        &self,
        _from: PeerInfo,
        _kind: u8,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, RequestRefused>> {
        Box::pin(async { Ok(body) })
    }

    fn channel(&self, _from: PeerInfo, _tx: FrameSender, _rx: FrameReceiver) {}
}

/// A root CA and the intermediate CA that issues the nodes' certificates.
struct Authorities {
    root_pem: String,
    intermediate_pem: String,
    params: CertificateParams,
    key: KeyPair,
}

fn authorities() -> Authorities {
    let ca = |name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        (params, KeyPair::generate().expect("a key pair"))
    };
    let ((root, root_key), (params, key)) = (ca("root"), ca("intermediate"));
    let root_pem = root.self_signed(&root_key).expect("a certificate").pem();
    let intermediate_pem =
        params.signed_by(&key, &Issuer::from_params(&root, &root_key)).expect("a certificate").pem();
    Authorities { root_pem, intermediate_pem, params, key }
}

impl Authorities {
    fn identity(&self, name: &str, last_year: i32) -> Identity {
        let key = KeyPair::generate().expect("a key pair");
        let mut params = CertificateParams::new(vec![name.to_owned()]).expect("a DNS name");
        params.not_after = rcgen::date_time_ymd(last_year, 12, 31);
        let leaf = params
            .signed_by(&key, &Issuer::from_params(&self.params, &self.key))
            .expect("a certificate")
            .pem();
        let chain = format!("{leaf}{}", self.intermediate_pem);
        let identity = Identity::from_pem(
            &name.parse().expect("a node name"),
            chain.as_bytes(),
            key.serialize_pem().as_bytes(),
            self.root_pem.as_bytes(),
        );
        identity.expect("an identity")
    }

    /// Opens a transport on a real UDP socket.
    fn open(&self, name: &str) -> Transport {
        let anywhere = "127.0.0.1:0".parse().expect("an address");
        open(self.identity(name, 2999), (Binding::Udp(anywhere), anywhere))
    }
}

fn open(identity: Identity, (binding, addr): (Binding, SocketAddr)) -> Transport {
    let config = TransportConfig::new(identity, Default::default(), addr, binding);
    Transport::open(config.started(1, 1), Arc::new(Echo)).expect("the transport opens")
}

#[tokio::test]
async fn only_nodes_with_the_same_ca_can_connect() {
    let ours = authorities();
    let (a, b) = (ours.open("a"), ours.open("b.example.org"));
    let peer = a.dial(b.info().addr).await.unwrap();
    assert_eq!(peer.node().as_str(), "b.example.org");
    let reply = peer.request(0, Bytes::from_static(b"hello"), Duration::from_secs(30)).await;
    assert_eq!(reply.unwrap(), "hello");

    let stranger = authorities().open("c");
    assert_eq!(stranger.dial(b.info().addr).await.unwrap_err(), DialError::UnknownCertificate);
    assert_eq!(a.dial(stranger.info().addr).await.unwrap_err(), DialError::UnknownCertificate);
    assert_eq!(a.stats().refused.unknown_certificate, 1);
    assert!(peer.is_open());
}

#[tokio::test(start_paused = true)]
async fn renewed_certificate_applies_to_new_connections() {
    let (ours, network) = (authorities(), Memory::default());
    let a = open(ours.identity("a", 2100), network.endpoint(0).await);
    let b = open(ours.identity("b", 2999), network.endpoint(1).await);
    let early = a.dial(b.info().addr).await.unwrap();
    let (mut binding, addr) = network.endpoint(2).await;
    if let Binding::Custom { tls_time, .. } = &mut binding {
        let in_2101 = Duration::from_secs(4_150_000_000);
        *tls_time = Arc::new(FixedTime(in_2101));
    }
    let late = open(ours.identity("late", 2999), (binding, addr));
    assert_eq!(late.dial(a.info().addr).await.unwrap_err(), DialError::PeerCertificateExpired);

    let other_name = a.renew(&ours.identity("b", 2999)).unwrap_err();
    assert!(matches!(other_name, IdentityError::OtherName { .. }), "{other_name}");
    assert_eq!(a.renew(&authorities().identity("a", 2999)), Err(IdentityError::OtherAuthority));
    assert_eq!(late.dial(a.info().addr).await.unwrap_err(), DialError::PeerCertificateExpired);

    a.renew(&ours.identity("a", 2999)).unwrap();
    assert_eq!(late.dial(a.info().addr).await.unwrap().node().as_str(), "a");
    assert!(early.is_open());
}
