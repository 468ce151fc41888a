//! Tests which certificates pass a TLS handshake, and how the log and the commands report the others.

use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;

use rcgen::{ExtendedKeyUsagePurpose, KeyUsagePurpose};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::{Authority, P256, P521, openssl_certificate, openssl_version_1, self_signed, signed_by};
use crate::support::{
    Node, PATIENCE, Spec, TempDir, eventually, finish, local, one_line, run, run_line, wait_value,
};

/// Returns the spec of a node whose Redis port presents `NAME.pem` and requires a client certificate from the
/// CA file.
fn with_redis_tls(dir: &TempDir, name: &str, ca_file: &str) -> Spec {
    Spec::keyed(dir, "a")
        .with("--redis-cert-file", &format!("{name}.pem"))
        .with("--redis-cert-key-file", &format!("{name}.key"))
        .with("--redis-ca-file", ca_file)
}

/// Returns whether the node answers `PING` from a client that trusts `ca.pem`, presents `CERTIFICATE.pem` and
/// signs with `KEY.key`.
fn is_served(dir: &TempDir, node: &Node, certificate: &str, key: &str) -> bool {
    let pem = |name: &str| CertificateDer::from_pem_file(dir.path().join(format!("{name}.pem"))).unwrap();
    let key = PrivateKeyDer::from_pem_file(dir.path().join(format!("{key}.key"))).unwrap();
    let key = rustls::crypto::ring::sign::any_supported_type(&key).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(pem("ca")).unwrap();
    let own = SingleCertAndKey::from(CertifiedKey::new(vec![pem(certificate)], key));
    let config = ClientConfig::builder_with_provider(Arc::new(rumour_transport::certificates::provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_client_cert_resolver(Arc::new(own));
    let session = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    let mut stream = StreamOwned::new(session, TcpStream::connect(node.addr()).unwrap());
    let mut reply = [0; 5];
    stream.write_all(b"PING\r\n").and_then(|()| stream.read_exact(&mut reply)).is_ok() && reply == *b"+PONG"
}

#[test]
fn self_signed_client_certificate_is_accepted_only_if_listed_valid_and_proven() {
    let dir = TempDir::new();
    Authority::new(&dir, "ca").issue(&dir, "localhost");
    let listed = [
        self_signed(&dir, "listed", |_| ()),
        self_signed(&dir, "expired", |params| params.not_after = rcgen::date_time_ymd(2020, 1, 1)),
        self_signed(&dir, "early", |params| params.not_before = rcgen::date_time_ymd(2999, 1, 1)),
        self_signed(&dir, "server", |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        }),
        self_signed(&dir, "issuer", |params| params.key_usages = vec![KeyUsagePurpose::KeyCertSign]),
    ];
    dir.write("clients.pem", &listed.concat());
    self_signed(&dir, "namesake", |params| {
        params.distinguished_name.push(rcgen::DnType::CommonName, "listed");
    });
    let node = with_redis_tls(&dir, "localhost.ca", "clients.pem").serve();
    assert!(is_served(&dir, &node, "listed", "listed"));
    for (certificate, key, cause) in [
        ("namesake", "namesake", "not issued by an authority in the CA file"),
        ("listed", "namesake", "signature that does not verify"),
        ("expired", "expired", "expired at 2020-01-01"),
        ("early", "early", "not valid before 2999-01-01"),
        ("server", "server", "extendedKeyUsage lacks clientAuth"),
        ("issuer", "issuer", "keyUsage lacks digitalSignature"),
    ] {
        assert!(!is_served(&dir, &node, certificate, key), "{certificate}");
        node.wait_log(cause);
    }
}

#[test]
fn refused_handshakes_are_logged_once_for_each_cause_and_port() {
    let dir = TempDir::new();
    Authority::new(&dir, "ca").issue(&dir, "localhost");
    let node = with_redis_tls(&dir, "localhost.ca", "ca.pem")
        .with("--admin-cert-file", "localhost.ca.pem")
        .with("--admin-cert-key-file", "localhost.ca.key")
        .start();
    for port in [node.spec.redis(), node.spec.admin()] {
        // A load balancer's health check connects and sends nothing. That must not be logged.
        eventually("it listens", || TcpStream::connect(local(port)).is_ok());
        for _ in 0..20 {
            let mut plain = TcpStream::connect(local(port)).unwrap();
            plain.write_all(b"GET /\r\n").unwrap();
            _ = plain.read_to_end(&mut Vec::new());
        }
        node.wait_log(&format!("port={port}"));
    }
    let log = node.log();
    let counts = ["TLS handshake failed", "does not use TLS"].map(|part| log.matches(part).count());
    assert_eq!(counts, [2, 2], "{log}");
}

#[test]
fn one_self_signed_certificate_works_for_server_and_client() {
    let dir = TempDir::new();
    self_signed(&dir, "localhost", |_| ());
    self_signed(&dir, "other", |_| ());
    let node = with_redis_tls(&dir, "localhost", "localhost.pem").serve();
    let bench = |host: &str, ca: &str| {
        let words = format!(
            "bench --redis {host}:{} --redis-ca-file {ca} --client-cert-file localhost.pem --client-key-file localhost.key --keys 10 --time 50ms",
            node.spec.redis()
        );
        run_line(&dir, &words)
    };
    let output = bench("localhost", "localhost.pem");
    assert!(output.status.success(), "{output:?}");
    assert!(one_line(&bench("127.0.0.1", "localhost.pem"), 1).contains("127.0.0.1"));
    one_line(&bench("localhost", "other.pem"), 1);
    node.wait_log("the client does not trust");
}

#[test]
fn self_signed_admin_certificate_needs_a_subject_alt_name() {
    let dir = TempDir::new();
    self_signed(&dir, "localhost", |_| ());
    let node = Spec::keyed(&dir, "a")
        .with("--admin-cert-file", "localhost.pem")
        .with("--admin-cert-key-file", "localhost.key")
        .start();
    let url = format!("https://localhost:{}", node.spec.admin());
    let health = || run(dir.path(), &["health", "--admin", &url, "--admin-ca-file", "localhost.pem"]);
    wait_value("it is trusted", health, |output| output.status.success());
    self_signed(&dir, "localhost", |params| params.subject_alt_names.clear());
    node.wait_log("some clients will refuse the new certificate");
    assert!(one_line(&health(), 1).contains("its common name is ignored"));
}

#[test]
fn self_signed_peer_is_accepted_only_while_listed() {
    let dir = TempDir::new();
    let [a, b] = ["a", "b"].map(|name| self_signed(&dir, name, |_| ()));
    let spec = |name: &str| {
        dir.write(&format!("{name}.trusts"), &format!("{a}{b}"));
        Spec::bare(&dir, name)
            .with("--cert-file", &format!("{name}.pem"))
            .with("--cert-key-file", &format!("{name}.key"))
            .with("--ca-file", &format!("{name}.trusts"))
    };
    let first = spec("a").serve();
    let _second = spec("b").seed(first.spec.peer()).serve();
    first.wait_members(&["a healthy", "b healthy"], PATIENCE);
    dir.write("a.trusts", &a);
    first.wait_refused("unknown_certificate", 1);
}

#[test]
#[ignore = "needs openssl"]
fn v1_server_certificate_works_and_unsupported_clients_are_logged() {
    let dir = TempDir::new();
    let by_ca = signed_by("ca");
    openssl_certificate(&dir, "ca", P256, "");
    openssl_certificate(&dir, "good", P256, &by_ca);
    openssl_certificate(&dir, "p521", P521, &by_ca);
    openssl_certificate(&dir, "small", "rsa:1024", &by_ca);
    openssl_certificate(&dir, "sha1", P256, &format!("{by_ca} -sha1"));
    openssl_version_1(&dir);
    let node = with_redis_tls(&dir, "v1", "ca.pem").serve();
    node.wait_log("some clients will refuse");
    let requests = dir.write("requests", "PING\r\nQUIT\r\n");
    let is_served = |name: &str| {
        let words = format!(
            "s_client -quiet -connect {} -CAfile ca.pem -verify_return_error -cipher DEFAULT@SECLEVEL=0 -cert {name}.pem -key {name}.key",
            node.addr()
        );
        let mut command = Command::new("openssl");
        command.args(words.split(' ')).current_dir(dir.path()).stdin(File::open(&requests).unwrap());
        finish(command, &words).stdout.starts_with(b"+PONG")
    };
    assert!(is_served("good"));
    for (name, cause) in [
        ("v1", "client's certificate is X.509 version 1"),
        ("p521", "P-521"),
        ("small", "1024-bit RSA"),
        ("sha1", "SHA-1"),
    ] {
        assert!(!is_served(name), "{name}");
        node.wait_log(cause);
    }
}
